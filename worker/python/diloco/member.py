"""What a learner and an evaluator of a job have in common: the model's tensors and the way to the job's syncers."""
from __future__ import annotations

import functools

import torch

from . import parameters
from ._core import library, transport
from ._core.member import BaseMember
from ._exchange import devices, memory
from ._exchange.shard_exchange import ShardExchange, reshard
from ._libraries import pytorch
from ._model import fsdp1, stages, unsupported
from ._model.description import Description
from ._model.masks import watch_masks
from ._model.unexchanged import Unexchanged
from ._optim import deepspeed
from ._optim.family import Family
from ._optim.masters import Masters
from ._optim.weight_copies import WeightCopies
from ._state.training_state import TrainingState
from .ranks import Ranks


def on_host():
    """A context in which new tensors are in host memory, whatever torch.set_default_device says."""
    return torch.device("cpu")


class Member(BaseMember):
    """Joins the job with a PyTorch model."""

    _owner = Masters()  # A learner sets it before joining if its optimizer owns master weights.

    def __init__(self, model, role, *, group=None, data=None, optimizer=None, scheduler=None, scaler=None,
                 tokenizer=None, state=None, **which):
        super().__init__()
        self._description = None
        if not self.in_job:
            return
        pytorch.check()
        if role == library.LEARNER:
            devices.check_gpu()
        model = stages.as_module(model)
        unsupported.check_model(model)
        if role != library.LEARNER and deepspeed.is_used(model):
            raise library.Error("DeepSpeed is not supported in an evaluator: give it the model without an engine")
        self._sharded = [module for module in model.modules()
                         if hasattr(module, "reshard") and hasattr(module, "unshard")] + fsdp1.units(model)
        reshard(self._sharded)
        self._attach(Ranks(group))
        if role == library.LEARNER and self.ranks.size > 1:
            transport.report(self.ranks, torch.cuda.is_initialized() and torch.distributed.get_backend(group) != "gloo")
        if data is not None:
            data.prepare(self.ranks)
        self._family, self._copies = Family(optimizer), WeightCopies()
        optimizers = self._family.members
        is_learner = role == library.LEARNER
        in_place = unsupported.updated_in_place(optimizers) if is_learner else set(map(id, model.parameters()))
        choose = functools.partial(parameters.exchanged, model, in_place=in_place, ranks=self.ranks, **which)
        try:
            with on_host(), self._owner.in_groups():
                tensors = choose()
                stages.check_pipeline(model, {id(entry.in_model): entry.name for entry in tensors}, self.ranks)
                self._has_stages = self.ranks.any(any(entry.is_absent for entry in tensors))
                self._exchange = ShardExchange(tensors, self.ranks, self._sharded, self._copies)
                if is_learner:
                    unsupported.check_optimizers(optimizers, tensors)
                    self._has_masters = bool(which.get("masters") or self._owner.parts)  # Merges go into these.
                    self._copies.add(() if self._has_masters else self._family.roots)
                    self._state = TrainingState(model, tensors, self.ranks, self._family, scheduler, scaler,
                                                state or {}, self._owner)
                    data.add_state(self._state.registry)
                memory.check(self._exchange, self.ranks)
                with self._copies.following((entry.in_model for entry in tensors), self._state and self._state.has_received):
                    self._join_any_layout(functools.partial(self._join, model, role, data, tokenizer), choose)
                    if is_learner:
                        self._begin_state()
                self._copies.resume()
                self._publish()
                if is_learner:
                    self._state.begin_averages(self.ended is not None and self.is_main_learner)
                self._exchange.has_joined = True
        except BaseException:
            self.close()
            raise

    def _await_device(self, will_wait):
        self._exchange.device.await_steps(will_wait)

    def _publish(self):
        """Pass on to the model what the exchange has written into an optimizer's master weights."""
        if self._exchange.has_written:
            self._exchange.has_written = False
            self._owner.publish()

    def _layouts(self, choose):
        """Yield the tensors that a stored job may have, today's first. A job keeps the layout that it began with:
        version 0.1 exchanged no buffers, and up to version 0.3 some heads passed for ordinary matrices."""
        own = self._exchange.tensors
        has_buffers = any(entry.is_buffer for entry in own)
        yield own
        if has_buffers:
            yield choose(all_buffers=False)
        earlier = choose(asks_model=False)
        if sum(entry.is_embedding for entry in earlier) != sum(entry.is_embedding for entry in own):
            yield earlier
            if has_buffers:
                yield choose(asks_model=False, all_buffers=False)

    def _join_any_layout(self, join, choose):
        """Only a refusal shows that the job has another layout. If none fits, the first refusal is raised."""
        first = None
        for tensors in self._layouts(choose):
            if first is not None:
                self._close_link()
                self._exchange = ShardExchange(tensors, self.ranks, self._sharded, self._copies)
            try:
                join()
                return
            except library.Refused as refusal:
                if refusal.reason != "tensors":
                    raise
                first = first or refusal.with_traceback(None)  # Its frames would keep the refused tensors alive.
        raise first

    def _join(self, model, role, data, tokenizer):
        tensors, described = self._exchange.tensors, b""
        self._unexchanged, self._masks = Unexchanged(model, tensors, self.ranks), watch_masks(tensors)
        if role == library.LEARNER:
            self._description = Description(model, tensors, tokenizer, self.ranks)
            described = self._description.limited()  # libdiloco borrows it until the join returns.
        else:
            self._description = None
        device = self._exchange.device
        try:
            self._connect(role, f"torch {torch.__version__} {device.device.type} x{self.ranks.size}",
                          self._unexchanged.word, described, data, device.busy_check)
        except library.Refused as refusal:
            if data is None or not data.adopt(refusal.fields):
                raise
            self._close_link()
            self._join(model, role, data, tokenizer)
