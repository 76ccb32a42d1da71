"""A model as a learner of a job: exchanges its parameters with the ensemble between two steps of the optimiser."""
from __future__ import annotations

import math
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import torch

from . import chance
from ._core import library, loader_lengths
from ._core.display import is_displayed
from ._core.epoch_length import SLACK_STEPS, EpochLength
from ._core.epochs import STEPS_MIN, Epochs
from ._core.learner import BaseLearner
from ._core.notice import Notice
from ._core.overtime import Overtime
from ._core.progress import Progress
from ._core.rate_judge import Source
from ._data.feed import Feed
from ._data.stream import Stream
from ._diagnostics import Diagnostics
from ._libraries import pytorch
from ._model import fsdp1, stages, unsupported
from ._model.extra import with_extra
from ._optim import deepspeed
from ._state import outcome
from .member import Member, on_host
from .shards import local

_set_class = vars(object)["__class__"].__set__  # Accelerate's loaders hide this attribute.


class _Report(NamedTuple):
    tokens: int
    loss: float
    used: int  # Positions of the ledger.


class LateLoss:
    """Reads a loss one step after it was computed where it is on an accelerator, so that nobody waits for that."""

    def __init__(self):
        self.host, self.arrived = None, None

    def number(self, loss):
        """`loss` as a number, or the one that was given a step earlier; NaN for none, and infinity for NaN."""
        is_none = loss is None
        if isinstance(loss, torch.Tensor):
            loss = local(loss.detach())
            if loss.device.type == "cuda":
                is_none, loss = self.host is None, self.later(loss)
        number = math.nan if is_none else float(loss)
        return math.inf if math.isnan(number) and not is_none else number

    def later(self, loss):
        """Begins to read a loss on an accelerator, and returns the one before."""
        if self.host is None:
            self.host, self.arrived = torch.full((1,), math.nan, device="cpu", pin_memory=True), torch.cuda.Event()
        self.arrived.synchronize()
        earlier = self.host.item()
        self.host.copy_(loss.reshape(1), non_blocking=True)
        self.arrived.record(torch.cuda.current_stream(loss.device))
        return earlier


class Learner(BaseLearner, Member):
    """Trains a model as one learner of a job: loads the job's weights, and exchanges updates with its syncers.

        learner = diloco.Learner(model, data=loader, optimizer=optimizer)  # On every process.
        for epoch in learner.epochs(10):
            for batch in loader:
                ...
                optimizer.step()
                learner.step(tokens=batch.numel(), loss=loss)

    Outside a job it does nothing, and `step` always returns True. After a SIGTERM or a stop of the job, `step` pushes
    the unmerged work, saves the training state, and ends the script by raising Interrupted. If the job keeps rejecting
    this learner's pushes, as after a NaN, `step` raises an Error, so that the learner is restarted.

    Give it the model as it is trained: wrapped, resized, unfrozen, and with a checkpoint loaded if there is one. Random
    numbers (torch, random, NumPy) differ between learners from then on, also where the program sets a seed.

    When the job has finished, every learner holds the same final parameters, and `has_result` is True. It is False
    after a stop and for a learner that has left, and always True without a job.

    model          a module, a DeepSpeed engine, or a list of this rank's pipeline stages
    data           the DataLoader that training reads, or its diloco.Sampler or diloco.Stream: the job trains on each
                   item once before any comes again. False: the script draws other batches on each learner
    optimizer      one, or several in any container. Their state comes from a running learner, a part at each of
                   its steps, or from the file that was saved when the job was stopped. They keep the script's
                   rate, except that a fresh one ramps up
    scheduler      the learning-rate schedulers that continue where the job is, and end with its budget; default: those
                   that drive the model's parameters; False: schedulers and rates are left alone
    scaler         the gradient scalers; default: the script's GradScaler, if it has exactly one
    state          {name: object}: anything else with state_dict and load_state_dict that joiners should take over,
                   such as a moving average
    extra          {name: module or parameter}: trained weights outside the model, such as those of a loss. They are
                   merged like the model's, and exported under these names
    tokenizer      a tokenizer or processor (anything with save_pretrained) to export with the model
    group          processes that train this one model together; default: all of torch.distributed
    masters        {name: tensor}: the float32 copies of parameters that have a lower precision
    buffers        names of non-persistent buffers and frozen parameters that are averaged like persistent buffers
    embeddings     names of the input embeddings and the output head; default: found by the types of modules
    experts        {name: count} for parameters that fuse several experts along their first dimension; default: those
                   with three or more dimensions, except convolutions
    bounds         {name: (lowest, highest)} for parameters that the script clamps; None: no limit. Merged weights and
                   the export are clamped, too
    data_parallel  how many processes train on data of their own; default: what FSDP, DDP or the loader says, or
                   else the number of processes whose first losses differ"""

    _diagnostics = _epochs = None

    def __init__(self, model, *, data=None, optimizer=None, group=None, masters=None, buffers=(), embeddings=None,
                 data_parallel=None, scheduler=None, scaler=None, tokenizer=None, experts=None, state=None,
                 bounds=None, extra=None):
        model = stages.as_module(model)
        if library.in_job() and deepspeed.is_used(model, optimizer):
            if masters:
                raise library.Error("DeepSpeed has master weights of its own: leave out masters=")
            if extra:
                raise library.Error("DeepSpeed trains only its engine's module: move the weights of extra= into it")
            owner = self._owner = deepspeed.masters_of(model, optimizer)
            model, optimizer, data_parallel = owner.model, owner.optimizer, data_parallel or owner.data_parallel
            scaler = owner.scaler if scaler is None else scaler
        model = with_extra(model, extra) if library.in_job() else model
        self._shares = data_parallel or (data_parallel_size(model) if hasattr(model, "modules") else 1)
        given, data = data, None if data is False else data
        self._loader = _loader_of(data)
        self._data = data = Feed(data if library.in_job() else None, self._shares)
        try:
            super().__init__(model, library.LEARNER, group=group, data=data, optimizer=optimizer, masters=masters,
                             buffers=buffers, embeddings=embeddings, scheduler=scheduler, scaler=scaler,
                             experts=experts, tokenizer=tokenizer, state=data.without_loader(state), bounds=bounds)
        except library.Refused as error:
            if error.reason != "data":
                raise
            raise library.Refused(f"{error}. All learners need the same dataset: where it is split or shuffled beforehand, "
                                  f"as by random_split, give that a fixed seed{data.advice()}", error.words) from None
        self._progress = Progress(self.info.tokens_all)
        if self.in_job and self.ended is None:
            self._exchange.is_training = True
            self._notice = Notice(has_peers=self.ranks.size > 1)
            trained = [entry.in_model for entry in self._exchange.tensors if not entry.is_buffer and not entry.is_absent]
            with self._owner.in_groups():
                self._state.adapter.begin(self._family, trained, is_late=self.info.tokens_all > 0)
            # The first learner keeps the script's numbers. One that comes again draws others than before.
            if self.info.learner or self.info.tokens_all:
                chance.diverge(self.info.learner, self.info.tokens_all)
            self._diagnostics = Diagnostics(model, self._exchange.tensors)
            data.begin(self)
            if not data_parallel and self._shares == 1 and self.ranks.size > 1:
                is_sharded = self.ranks.any(any(hasattr(entry.tensor, "to_local") for entry in self._exchange.tensors))
                data.find_data_parallelism(not (is_sharded or self._sharded or self._has_stages))
            if self.ranks.is_leader:
                self._begin_audit(given, data.source)
                self._judge.may_refuse, self._judge.pass_steps = not self._state.has_counters, data.pass_steps
                data.report_fields(self)
                outcome.watch_torch_save()
        if self.ended is not None:  # A loop that counts steps hears of the end only from its first step.
            self._steps_after_end = -1
        self._loss = LateLoss()
        self._exit_if_interrupted()

    @property
    def is_main(self) -> bool:
        """True in one process of the job at a time, for logging and saving: rank 0 of the learner that has been
        connected for longest. Outside a job it is true on rank 0."""
        if not self.in_job:
            return not (torch.distributed.is_available() and torch.distributed.is_initialized()
                        and torch.distributed.get_rank())
        return self._is_chosen()

    def epochs(self, count: int) -> Iterator[int]:
        """Yield the numbers of the job's epochs, which are `count` equal shares of its budget; `range(count)` outside
        a job. A learner that joins late starts at the current one.

        A training loop over the loader that was passed as `data` gets this learner's share of the epoch: as many
        batches as `len(loader)` said before it. A length that was read before this call stays, and no loop exceeds it.
        Without such a loader, `step` returns False at the epoch's end. If a loop ends while the job has over half of
        the epoch left, that epoch is yielded again, with a warning.

        Raises:
            Error: If the job has no token budget, or the script takes no step in an epoch."""
        if not self.in_job or count < 1:
            yield from range(count)
        if self.in_job and self.has_result and self.ended is not None and self.is_main:
            library.announce("training has ended, so the loop over learner.epochs is skipped and sets no variables")
        if not self.in_job or count < 1 or self.ended is not None:
            return
        if not self.info.token_budget:
            raise library.Error("learner.epochs divides the job's budget, so set training.tokenBudget")
        state, loader, kind = self._state, self._loader, type(self._loader)
        length = None if loader is None else self._epoch_length(count)
        epochs = self._epochs = Epochs(count, self.info.token_budget, self._progress.tokens, state.epoch, length,
                                       self.ranks.gather_numbers, state.peer_left)
        if loader is not None:
            methods = {"__iter__": lambda _: epochs.batches(lambda: kind.__iter__(loader))}
            if length is not None:
                methods["__len__"] = lambda _: length.read(epochs.loop, is_displayed())
            _set_class(loader, type(kind.__name__, (kind,), methods))
            if length is not None and state.schedule is not None:
                state.schedule.replace_functions(length.shield)
        ours, state.has_epochs, was_main = type(loader), True, False
        try:
            while self.ended is None:
                state.epoch, steps = epochs.number, self._steps
                if state.schedule is not None:
                    state.schedule.begin_epoch(epochs.number)
                yield epochs.number
                if self.is_main and not was_main and epochs.number > 0:
                    library.announce("this learner became the main one in epoch %d: if its predecessor left during an "
                                     "earlier epoch, that epoch's files are missing", epochs.number)
                was_main = self.is_main
                if self._steps == steps and self.ended is None:
                    raise library.Error("an epoch has passed without a call of learner.step, so the job cannot end: "
                                        "remove a step limit or a break of the script's own")
                if self.ended is None and epochs.may_wait:
                    self._await_others()
                    self._exit_if_interrupted()
                epochs.is_over |= self.ended is not None  # The script may have closed the learner.
                epochs.advance()
                if loader is None and epochs.is_behind and self._steps - steps > STEPS_MIN:
                    library.warn_once("the script's epochs last longer than the job's, so the last ones will not "
                                      "come: leave the inner loop when learner.step returns False")
        finally:
            self._epochs = None
            if loader is not None and type(loader) is ours:  # A Stream may have restored it.
                _set_class(loader, kind)

    def _epoch_length(self, count: int) -> EpochLength | None:
        lengths, were_read = zip(*self.ranks.gather_objects(loader_lengths.measure(self._loader)))
        if min(lengths) == 0 or len(set(lengths)) > 1:
            return None
        return EpochLength(lengths[0], self.info.sharing_learners, count, any(were_read), self._state.passes)

    def step(self, tokens, loss=None, *, batch=None):
        """Call after each optimizer step, on every rank. Returns False when the loop should end.

        tokens  the tokens that this rank has trained in this step; samples, if the job has training.unit: samples
        loss    this step's, a number or a tensor; None: not known
        batch   without `data`, this step's tensors, so that the job can warn of identical batches"""
        if self.in_job and self.ended is None:
            report = self._measure(tokens, loss)
            self._diagnostics.on_step(self, report.tokens, batch)
            self._exchange_step(report)
            self._follow_job()
            self._exit_if_interrupted()
        elif not self.in_job:
            self._steps += 1
        elif self._has_last_weights and not self._exchange.is_closed:
            self._undo_step()
        if self.ended is not None:
            return self._epochs is not None and self._epochs.is_finishing
        return not (self._epochs and self._epochs.is_over and self._loader is None)

    def _measure(self, tokens: int, loss: Any) -> _Report:
        used, self._steps = self._data.trained(), self._steps + 1
        number = self._loss_of_all_ranks(loss)
        self._data.compare_losses(loss)
        tokens = self._data.tokens_of_all_ranks(int(tokens))
        self._notice.step(self.ranks)
        self._state.stepped(tokens, self.info)
        if (unknown := self._state.adapter.unknown()) and not self._has_masters:
            unsupported.check_optimizers(unknown, self._exchange.tensors)
            self._copies.add(unknown)
        self._state.adapter.end_step()
        return _Report(tokens, number, used)

    def _exchange_step(self, report: _Report) -> None:
        self._advance(report.tokens, lambda: self._step(*report))
        self._raise_if_lost()
        if self.ended is None and self._epochs is not None and self._epochs.has_last_batch:
            self._await_others()
        elif self._has_spent_the_budget_alone():
            self._await_budget()
        if self.ended is None:
            self._exchange.end_step()

    def _follow_job(self) -> None:
        if self.ended is None or (self._epochs is not None and self._epochs.is_finishing):
            self._state.follow(self.progress, self._progress.own / self._steps, self.info, self._epochs)
            self._data.fill()
        self._source = Source.LOOP

    def _has_spent_the_budget_alone(self) -> bool:
        """Further steps until the job's end would run past the end of a table of rates."""
        epochs, info = self._epochs, self.info
        is_spent = self.ended is None and info.sharing_learners == 1 and self._progress.certain >= info.token_budget
        return bool(is_spent and epochs and epochs.is_last and epochs.loop and (
            epochs.is_complete or (epochs.length and epochs.loop.drawn == epochs.length.planned)))

    def _advance(self, tokens, step):
        """The leader tells libdiloco of a step, and all processes do what is due."""
        with self._exchange.transfers:
            self._lead(step)
        self._state.adapter.rare_rows.learners = self.info.learners_training if self.ended is None else 1
        self._exchange.transfers.check()
        self._publish()
        self._progress.step(tokens, self.info.tokens_all)
        if self._epochs is not None:
            self._epochs.step(self._progress.tokens, self.ended is not None, tokens,
                              may_finish=self.has_result and self._data.outlasts_the_job, is_main=self.is_main_learner)
            self._steps_after_end = -1 - self._epochs.is_finishing  # A loader that reads ahead yields one more batch.
        if self.ended is not None:
            self._data.end()
            self._finish()
            self._notice.end()
            self._begin_overtime()
        self._copies.resume(is_final=self._has_last_weights)

    def _begin_overtime(self) -> None:
        if self._epochs is None or not self._epochs.is_finishing:
            return
        self._overtime = Overtime(time.monotonic())
        if self.is_main and self._epochs.steps_left > SLACK_STEPS:
            library.announce("training is over, and the last loop takes %d more steps to reach its len(loader). They "
                             "are undone. To skip them, add `if learner.ended: break`", self._epochs.steps_left)

    def _limit_overtime(self, epochs: Epochs) -> None:
        if epochs.is_finishing and self.ranks.any(not self._overtime.allows(epochs.steps_left, time.monotonic())):
            if self.is_main:
                library.announce("the last loop ends %d steps before its len(loader), since they would take too much "
                                 "of learners.afterTrainingSeconds: raise that if the script saves at its last batch",
                                 math.ceil(epochs.steps_left))
            epochs.cut()

    def _loss_of_all_ranks(self, loss):
        """The leader's loss; in a pipeline that of the last rank that has one."""
        if not self._has_stages:
            return self._loss.number(loss) if self.ranks.is_leader else math.nan
        losses = self.ranks.gather_numbers(self._loss.number(loss))
        return next((number for number in reversed(losses) if not math.isnan(number)), math.nan)

    def _finish(self):
        """Training has ended: saves what a resumed job and the export need."""
        with on_host():
            self._copies.evaluate()
            if self.has_result:
                self._state.check_averages()
            if self._has_last_weights:
                self._state.end_averages()
            self._save_state()
            if self._has_last_weights:
                self._exchange.end_training()
                self._unexchanged.warn_of_changes()
                self._masks.warn_of_fractions()
                if self._description is not None:
                    self._description.save(self.has_result)

    def _undo_step(self):
        """`break` leaves only the inner loop of a script with epochs, which then takes one more step in each."""
        self._lead(lambda: self._link.call("restore"))
        self._publish()
        self._copies.resume(is_final=True)
        if self._epochs is not None and self._epochs.is_finishing:  # The script has been promised these batches.
            self._data.trained()
            self._epochs.step(self._progress.tokens, has_ended=False)
            self._limit_overtime(self._epochs)
            if self._state.schedule is not None:
                self._state.schedule.stepped(self._state.steps)
            self._follow_job()
            return
        self._steps_after_end += 1
        if self._steps_after_end == 1:
            library.log.warning("the script trains on after the end of the job; step() undoes that and restores the final "
                                "weights. Leave the outer loop, too: `if learner.ended: break`")

    def close(self):
        """Leaves the job and frees everything; happens by itself when the program ends."""
        if self._diagnostics is not None:
            self._diagnostics.allow_loading()
        if self._leaves_early():
            self._finish()
            self._copies.resume()
        self._data.end()
        super().close()

    def _is_finite(self):
        return not self.ranks.any(not all(local(entry.tensor).isfinite().all() for entry in self._exchange.tensors))


def _loader_of(data):
    """Return what the script's loop iterates over, if `data` tells."""
    return getattr(data, "_loader", None) if isinstance(data, (torch.utils.data.Sampler, Stream)) else data


def data_parallel_size(model):
    """How many processes train on data of their own, as DDP and FSDP2 know it. FSDP2 has no public way to tell."""
    if units := fsdp1.units(model):
        return max(unit.data_parallel for unit in units)
    is_sharded = False
    for module in model.modules():
        if isinstance(module, torch.nn.parallel.DistributedDataParallel):
            return torch.distributed.get_world_size(module.process_group)
        if hasattr(module, "reshard") and hasattr(module, "unshard"):
            is_sharded = True
            if (size := pytorch.fsdp2_data_parallel(module)) is not None:
                return size
    if is_sharded:
        library.log.warning("FSDP does not say how many processes train on data of their own, so tokens are counted as of "
                            "one: give Learner(data_parallel=...)")
    return 1
