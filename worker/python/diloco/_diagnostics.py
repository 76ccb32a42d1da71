"""Checks at each step what a PyTorch learner assumes about its model and its script, and feeds the job's audit."""
from __future__ import annotations

from typing import Any

import torch

from . import parameters
from ._core import library
from ._core.rate_judge import Source
from ._exchange.shard_exchange import reshard
from ._state import outcome
from .member import on_host

COPIES_CHECKED_AT = 4  # A step at which the rate is above zero, and merges have not yet moved the weights far.
LOOKS_EVERY = 64  # Steps between two looks whether the model still has the parameters that are exchanged.


class Diagnostics:
    """All ranks call it together. It keeps no reference to the learner, which leaves when the script drops it."""

    def __init__(self, model: torch.nn.Module, tensors: list[parameters.Exchanged]) -> None:
        known = {id(entry.in_module) for entry in tensors}
        self._model, self._frozen = model, [tensor for tensor in model.parameters() if id(tensor) not in known]
        first = next((entry.in_module for entry in tensors if not entry.is_buffer and not entry.is_absent), None)
        owners: list[Any] = [module for module in model.modules() if not isinstance(module, torch.jit.ScriptModule)
                             and any(own is first for own in module.parameters(recurse=False))]
        self._hooks = [owner.register_load_state_dict_post_hook(_refuse_loading) for owner in owners[:1]]

    def allow_loading(self) -> None:
        """From the first step on, scripts load what they like, such as averages to evaluate and their own again."""
        while self._hooks:
            self._hooks.pop().remove()

    def on_step(self, learner: Any, tokens: int, batch: Any) -> None:
        """Call before the exchange, whose push carries the audit's entries."""
        self.allow_loading()
        if learner._steps % LOOKS_EVERY == 1 or any(tensor.requires_grad for tensor in self._frozen):
            self._check_model(learner)
        if learner._steps == COPIES_CHECKED_AT:
            with on_host():
                learner._exchange.holdings.warn_of_diverging_copies()
        if learner._audit is not None:
            schedule = learner._state.schedule
            source = Source.JOB if schedule is None else schedule.report(learner._judge, learner._audit)
            learner._data.show_batch(learner._checks, self._model, batch)
            learner._report(tokens, outcome.highest_rate(learner._family.leaves), source, learner._epochs)

    def _check_model(self, learner: Any) -> None:
        """Raise if the model is trained where nothing is exchanged: there each learner would go its own way."""
        reshard(learner._sharded)
        if learner._steps == LOOKS_EVERY + 1:
            learner._unexchanged.warn_of_changes()
            learner._state.warn_of_omissions()
        learner._masks.step(learner._steps - 1)
        if learner._audit is not None:
            learner._audit.pass_length(learner._data.script_pass_length())
        if (name := parameters.appeared(self._model, learner._exchange.tensors)) is not None:
            raise library.Error(f"{name} is trained, but was not when diloco.Learner(model) was called, so the job "
                                "does not exchange it. Wrap, resize and unfreeze the model before; what is trained "
                                "only later may be frozen again after that call, or with a callback when training "
                                "starts")


def _refuse_loading(_module: torch.nn.Module, _keys: Any) -> None:
    raise library.Error("load_state_dict would replace the ensemble's parameters by older ones: call it before "
                        "diloco.Learner(model)")
