"""The interface to master weights that an optimizer owns: flat float32 shards, from which it overwrites the model.

A merge that was written into such a model would be lost at the next step. So the learner exchanges the shards, and then
has their owner publish them to the model. deepspeed.py implements this for ZeRO."""
from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable
from typing import Any

import torch

from ..shards import Box, Held

_OWNERS: weakref.WeakValueDictionary[int, Masters] = weakref.WeakValueDictionary()  # By the id of their model.


class Master(Held):
    """This rank's elements of the model's parameter `original`, from `offset` of the optimizer's `flat` shard on."""

    def __init__(self, original: torch.Tensor, flat: torch.Tensor, shape: torch.Size, box: Box, offset: int) -> None:
        super().__init__(flat, shape, box, offset)
        self.original = original


class Masters:
    """The owner of a model's master weights. This base class stands for a model that has none.

    Attributes:
        model: The module without the owner's wrapper.
        optimizer: What updates the masters, as for `diloco.Learner(optimizer=)`.
        parts: This rank's part of each parameter that the owner manages, by the id of the parameter.
        scaler: The owner's loss scaler, if it has one.
        data_parallel: How many ranks train on data of their own, or 0 if the owner does not decide that.
    """

    scaler: Any = None
    data_parallel = 0

    def __init__(self, model: Any = None, optimizer: Any = None, parts: dict[int, Held] | None = None) -> None:
        self.model, self.optimizer, self.parts = model, optimizer, parts or {}
        if parts:
            _OWNERS[id(model)] = self

    def publish(self) -> None:
        """Give the model the values of the masters. All ranks call this together."""

    def in_groups(self) -> contextlib.AbstractContextManager[None]:
        """Return a context in which the optimizer's groups list all the tensors that it updates."""
        return contextlib.nullcontext()

    def hook_step(self, optimizer: Any, before: Callable[..., Any], after: Callable[..., None]) -> list[Any]:
        """Register PyTorch step hooks around one update of all groups, and return their handles."""
        return [optimizer.register_step_pre_hook(before), optimizer.register_step_post_hook(after)]


def parts_of(model: torch.nn.Module) -> dict[int, Held]:
    """Return the `parts` of a learner's model, which are empty if no optimizer owns its weights."""
    owner = _OWNERS.get(id(model))
    return {} if owner is None else owner.parts
