"""Connects a Learner to its data: a Sampler, a Stream, or data that the script reads by itself."""
from __future__ import annotations

import contextlib
import math
import os
import types
from collections.abc import Mapping
from typing import Any

import torch

from .._core import loader_lengths
from .._core.bookmarks import Bookmarks, default_folder
from .._core.checks import Checks, DataParallelism
from .._core.ledger import Leases
from .._core.registry import Entry, Registry
from .._libraries import pytorch
from ..data import Sampler
from ..ranks import Ranks
from ..shards import local
from . import fingerprint, loaders
from .order import ScriptOrder
from .stream import Stream

_NO_STATE = types.SimpleNamespace(state_dict=dict, load_state_dict=lambda _: None)


class Feed:
    """The calls that a Learner makes, in their order."""

    def __init__(self, data: Any, data_parallel: int) -> None:
        self._source: Sampler | Stream | None = None if data is None else Sampler.of(data)
        self._parallelism: DataParallelism | None = None
        self.data_parallel = data_parallel
        self._hooks: list[Any] | None = None  # None before the first step.

    def without_loader(self, state: Any) -> Any:
        """Return `state=` with a stand-in for the loader: the job keeps its position, and state_dict() starts it."""
        if self._source is None or not isinstance(state, Mapping):
            return state
        loader = loaders.unwrap(getattr(self._source, "_loader", self._source))
        return {name: _NO_STATE if loaders.unwrap(owner) is loader else owner for name, owner in state.items()}

    def prepare(self, ranks: Ranks) -> None:
        """Call on every rank before joining."""
        self._ranks = ranks
        with loaders.adapting(getattr(self._source, "_loader", self._source)), loader_lengths.unwatched():
            if isinstance(self._source, Stream):
                self._source.prepare(ranks, self.data_parallel)
            elif self._source is not None:
                self._source._prepare(ranks.gather_objects)

    def adopt(self, differences: dict[str, str]) -> bool:
        """Call on every rank if the job refuses this learner. Return whether joining again can succeed."""
        if isinstance(self._source, Stream):
            return self._source.adopt(differences)
        return self._source is not None and bool(self._source._adopt(differences, self._ranks.gather_objects))

    def advice(self) -> str:
        """Return sentences to append if the job has refused this learner's data."""
        if not isinstance(self._source, Stream):
            return ""
        return ". A stream must have no position loaded from a checkpoint" + self._source.advice

    def register(self, link: Any) -> None:
        """Call on rank 0 before joining."""
        if self._source is not None:
            link.call("lease_data", self._source.lease_step)
            link.call("pace_data", self._source._pass_length())
            link.call("describe_data", self._source.identity().encode())

    def add_state(self, registry: Registry) -> None:
        """Call on every rank before joining. A joiner that misses this state only takes longer."""
        def capture(_is_late: bool) -> Any:
            return None if (order := self._script_order()) is None else order.capture()

        def restore(captured: Any) -> bool:
            if (order := self._script_order()) is not None:
                order.restore(captured)
            return True

        registry["order"] = Entry(list, capture, restore)

    def _script_order(self) -> ScriptOrder | None:
        order = self._source._order if isinstance(self._source, Sampler) else None
        return order if isinstance(order, ScriptOrder) else None

    def begin(self, learner: Any) -> None:
        """Call on every rank after joining."""
        has_ranks, order, folder = learner.ranks.size > 1, self._script_order(), default_folder()
        if order is not None and folder is not None:
            key = order.word, os.environ.get("DILOCO_JOB"), learner.ranks.rank, learner.ranks.size
            order.bookmarks = Bookmarks(folder, fingerprint.digest(key))
        if isinstance(self._source, Stream):
            self._source.begin(Leases(learner, has_ranks and not self._source.only_leader_reads))
        elif self._source is not None:
            self._source.begin(Leases(learner, has_ranks).take, has_ranks)

    @property
    def source(self) -> Sampler | Stream | None:
        return self._source

    def report_fields(self, learner: Any) -> None:
        """Call on rank 0 once the audit has begun."""
        if isinstance(self._source, Sampler) and (fields := self._source._constant_fields()):
            learner._audit.fields(Leases(learner, False).history(), fields)

    def find_data_parallelism(self, are_whole: bool) -> None:
        """For a script that runs its own collectives: ask the loader, or else compare the ranks' first losses."""
        if isinstance(self._source, Stream):
            self.data_parallel = self._source._survey.shares.size if self._source._survey and self._source._ranks else 1
        elif self._source is not None:
            self.data_parallel = int(self._source.ranks)
        self._parallelism = DataParallelism(self._ranks, are_whole) if self.data_parallel == 1 else None

    def compare_losses(self, loss: Any) -> None:
        if self._parallelism is not None and not self._parallelism.is_settled:
            own = local(loss.detach()) if isinstance(loss, torch.Tensor) else loss
            self.data_parallel = self._parallelism.step(math.nan if own is None else float(own))

    def show_batch(self, checks: Checks, model: torch.nn.Module, batch: Any) -> None:
        """Call on rank 0 after a step, with its batch if the script has passed it. Otherwise hooks see the model's
        inputs. They come after the first step, because torch.cuda.make_graphed_callables refuses a module with any."""
        if batch is not None and checks.wants_batch:
            checks.see(fingerprint.digest(batch))
        if self._hooks is None:
            is_needed = self._source is None and batch is None
            self._hooks = [_InputHook(checks).register(module) for module in _entry_points(model) if is_needed]
        elif self._hooks and not checks.is_early:
            self._remove_hooks()

    def _remove_hooks(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()

    def trained(self) -> int:
        """Return how many positions the step that has just ended has used. Call on every rank."""
        if not isinstance(self._source, Sampler):
            return 0 if self._source is None else int(self._source.trained())
        self._source._find_trained_iteration()
        if self._ranks.is_leader:
            self._source._check_read()
        return int(self._source.trained(self._ranks.gather_numbers))

    @property
    def outlasts_the_job(self) -> bool:
        """Whether a loop can go on drawing batches after `end`."""
        return isinstance(self._source, Sampler)

    @property
    def pass_steps(self) -> float:
        """The steps of a whole pass over a dataset with a length; otherwise 0."""
        return self._source._pass_length() / self._source.sequences if isinstance(self._source, Sampler) else 0.0

    def script_pass_length(self) -> int:
        """Return the length of a pass if the script's own sampler permutes the data; otherwise 0."""
        order = self._script_order()
        return (order.length or 0) if order is not None and order.is_shuffle else 0

    def tokens_of_all_ranks(self, tokens: int) -> int:
        """Return the tokens of the learner's step, given this rank's. Call on every rank."""
        if self._ranks.size == 1:
            return tokens * self.data_parallel
        counts = self._ranks.gather_numbers(tokens)
        # Under model parallelism several ranks see the same batch, and which ones is not known here.
        return int(sum(counts) if self.data_parallel == self._ranks.size else counts[0] * self.data_parallel)

    def fill(self) -> None:
        """Call on every rank after a step."""
        if isinstance(self._source, Sampler):
            self._source.fill()

    def end(self) -> None:
        """Call when the learner has left the job."""
        if isinstance(self._source, Stream):
            self._source.end()
        self._remove_hooks()


class _InputHook:
    """A forward pre-hook that does nothing in compiled code, or in a copy of the model."""

    def __init__(self, checks: Checks | None = None) -> None:
        self._checks = checks

    def register(self, module: torch.nn.Module) -> Any:
        return module.register_forward_pre_hook(self, with_kwargs=True)

    def __call__(self, _module: torch.nn.Module, *arguments: Any) -> None:
        if torch.compiler.is_compiling() or self._checks is None:
            return
        if self._checks.wants_batch and torch.is_grad_enabled() and not pytorch.is_capturing():
            with contextlib.suppress(RuntimeError):  # Tensors inside vmap or a tracer have no values to read.
                self._checks.see(fingerprint.digest(list(arguments)))

    def __reduce__(self) -> tuple[Any, ...]:
        return _InputHook, ()


def _entry_points(model: torch.nn.Module) -> list[torch.nn.Module]:
    """Return the modules that a script may call with a batch: the model, and its children if it is a container."""
    if isinstance(model, torch.jit.ScriptModule):  # These take no hooks.
        return []
    if type(model).forward is torch.nn.Module.forward or hasattr(model, "training_step"):
        return [model, *(module for child in model.children() for module in _entry_points(child))]
    return [model]
