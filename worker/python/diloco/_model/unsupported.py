"""Rejects, before training, the setups in which merged updates would not reach the weights that are trained."""
from __future__ import annotations

from typing import Any

import torch

from .._core.library import Error, Refused
from ..parameters import Exchanged


def check_model(model: torch.nn.Module) -> None:
    """Raise an Error if `model` is no module."""
    if not isinstance(model, torch.nn.Module):
        raise Error(f"the model is a {type(model).__name__}: pass a torch.nn.Module, several in a ModuleList, or "
                    "a rank's pipeline stages as a list of modules")


def updated_in_place(optimizers: list[Any]) -> set[int]:
    """Return the ids of the tensors that optimizers update directly, and not from master weights of their own."""
    return {id(tensor) for optimizer in optimizers if not getattr(optimizer, "master_weights", False)
            for group in optimizer.param_groups for tensor in group["params"]}


def check_optimizers(optimizers: list[Any], tensors: list[Exchanged]) -> None:
    """Raise an Error if the optimizers train tensors that are not exchanged."""
    known = {id(tensor) for entry in tensors for tensor in (entry.tensor, entry.in_model)}
    held = [tensor for optimizer in optimizers for group in optimizer.param_groups for tensor in group["params"]]
    foreign = [tensor for tensor in held if tensor.requires_grad and id(tensor) not in known]
    if held and not any(id(tensor) in known for tensor in held):
        raise Error("the optimizer holds none of the model's parameters, so merged updates would not reach what it "
                    "trains. Create it after sharding the model, or pass its float32 copies as masters={name: tensor}")
    if foreign:
        raise Refused(f"the optimizer trains {len(foreign)} tensors outside the model (the first has shape "
                      f"{tuple(foreign[0].shape)}), which would be neither exchanged nor exported: pass their module "
                      "to diloco.Learner or the callback as extra={'loss': loss}. Weights that each learner should "
                      "keep for itself need an optimizer of their own, which you do not pass")
