"""Verifies during a learner's first steps what was assumed about the script's optimizers."""
from __future__ import annotations

import importlib
from typing import Any

from .._core.library import log
from ..parameters import Exchanged
from ..shards import local
from . import family
from .schedule import uncompiled

STEPS_MAX = 16  # A gradient scaler may skip the first steps.


class OptimizerWatch:
    """Notices optimizers that step the model but were not passed, and a model that has moved to another device."""

    def __init__(self, members: list[Any], tensors: list[Exchanged]) -> None:
        self._members, self._steps = members, 0
        self._entries = [entry for entry in tensors if not entry.is_buffer and not entry.is_absent]
        self._devices = self._current_devices()
        self._stepped: dict[int, Any] = {}
        register = getattr(importlib.import_module("torch.optim.optimizer"), "register_optimizer_step_pre_hook", None)
        self._hook = register(uncompiled(self._before_step)) if register else None  # From PyTorch 2.0 on.

    def unknown(self) -> list[Any]:
        """Call after each step. Return the outermost optimizers that were seen for the first time."""
        if self._hook is None:
            return []
        self._steps += 1
        if not self._stepped and self._steps < STEPS_MAX:
            return []
        self.close()
        trained = {id(entry.in_model) for entry in self._entries}
        known = {id(one) for member in self._members for one in family.inside(member)}
        found = [one for key, one in self._stepped.items() if key not in known
                 and any(id(tensor) in trained for group in one.param_groups for tensor in group["params"])]
        if found and self._members:
            log.warning("%s trains the model too, but was not passed as optimizer=, so its state is not handed over "
                        "to joiners or saved", type(found[0]).__name__)
        return family.Family(found).roots

    def close(self) -> None:
        if self._hook is not None:
            self._hook.remove()
            self._hook = None

    def _current_devices(self) -> list[Any]:
        return [local(entry.in_model).device for entry in self._entries]

    def _before_step(self, optimizer: Any, *_: object) -> None:
        self._stepped[id(optimizer)] = optimizer
        if self._devices != (devices := self._current_devices()):
            self._devices = devices
            log.warning("the model has moved to %s after diloco.Learner(model), which makes the exchange slow: move it "
                        "before that call", devices[0])
            for member in self._members:  # The learner has created their state. Loading puts it beside the parameters.
                member.load_state_dict(member.state_dict())
