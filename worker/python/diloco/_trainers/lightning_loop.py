"""Gives Lightning's fit loop the job's data and length, before any hook reads them."""
from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable
from typing import Any

from torch.utils.data import DataLoader

from .. import chance
from .._core.job import planned_learners
from .._core.library import log
from .._data import loaders
from .._data.stream import Stream
from .._libraries import lightning
from .._state.pace import hold_at_end, is_for_all_learners
from .._state.schedule import WATCHED_STEPS
from ..data import Sampler
from ..learner import data_parallel_size
from . import tokens
from .driver import Driver
from .plan import Plan

_LENGTHS = ("max_steps", "max_epochs", "estimated_stepping_batches")
DRIFT_MAX = 0.02  # The share of the job by which a scheduler that has continued may be off.
_CONFIRM = "Pass share_data=False to diloco.LightningCallback to confirm that"
_NEVER = 1 << 62  # As a scheduler's frequency.


class FitLoop:
    """Wraps one `fit` of `trainer`, from its `setup` hook until `close`.

    Args:
        data: The callback's argument. Only a Sampler or a Stream takes precedence over the loader that Lightning reads.
        shares: Whether the job assigns the data.
        count: Returns the tokens of a batch.
    """

    def __init__(self, trainer: Any, data: Any, shares: bool, count: Callable[[Any], int]) -> None:
        lightning.check(trainer)
        self._trainer, self._loop = trainer, trainer.fit_loop
        self._given, self._shares, self._count = data, shares, count
        self._script = trainer.max_steps, trainer.max_epochs
        self._undo, self._class = contextlib.ExitStack(), type(trainer)
        self.data: Any = None
        self.driver: Driver | None = None
        self._plan: Plan | None = None
        self._batch: tokens.Estimate | None = None
        self._is_planning = False
        self._epoch_steps = self._steps = self._position = self._accumulate = 0
        self._paused: list[Any] = []
        self._wrap(lightning.data_source(trainer), "dataloader", lambda request: self._attach(request()))
        self._wrap(self._loop, "setup_data", self._set_up)
        self._wrap(trainer.strategy, "setup", lambda original, *arguments: (self.plan(), original(*arguments))[1])
        for loop in (self._loop, self._loop.epoch_loop):
            self._wrap(loop, "on_advance_end", self._watch_stop)
        # The data may need the module's `setup`, which comes later, so the plan waits until a length is read.
        loaders.override(trainer, **{name: property(functools.partial(self._read, name)) for name in _LENGTHS})

    def close(self) -> None:
        self._trainer.__class__ = self._class
        self._resume_schedulers()
        self._undo.close()

    # --- before joining ---

    def plan(self) -> Plan:
        """Load the data and set the lengths, unless that has happened."""
        if self._plan is not None:
            return self._plan
        trainer, lazy = self._trainer, type(self._trainer)
        trainer.__class__, self._is_planning = self._class, True
        try:
            with chance.preserved():
                lightning.forget_data(trainer)
                self._loop.setup_data()
        except Exception:
            trainer.__class__ = lazy
            raise
        finally:
            self._is_planning = False
        batches, step_batches = trainer.num_training_batches, trainer.accumulate_grad_batches
        self._accumulate = step_batches
        if 0 < batches < math.inf:
            self._epoch_steps = math.ceil(batches / step_batches)
            step_batches = batches / self._epoch_steps
        steps = trainer.estimated_stepping_batches
        steps = int(steps) if 0 < steps < math.inf else 0
        for callback in trainer.callbacks:
            if hasattr(callback, "get_accumulate_grad_batches") and steps and self._epoch_steps:
                step_batches = self._scheduled_batches(callback.get_accumulate_grad_batches, batches) / steps
        if self._batch is None:
            self._plan = Plan(steps)
        else:
            replicas = (getattr(trainer, "distributed_sampler_kwargs", None) or {}).get("num_replicas")
            ranks = replicas or data_parallel_size(trainer.lightning_module)
            self._plan = Plan(steps, self._batch.tokens * step_batches * ranks, self._batch.error)
        self._expose(self._plan.length)
        return self._plan

    def _scheduled_batches(self, accumulation: Callable[[int], int], epoch_batches: int) -> int:
        """Return the batches of the script's own run under a GradientAccumulationScheduler."""
        steps, epochs = (limit if limit >= 0 else _NEVER for limit in self._script)
        batches = 0
        for epoch in range(min(epochs, steps)):
            batches += min(epoch_batches, steps * accumulation(epoch))
            if (steps := steps - math.ceil(epoch_batches / accumulation(epoch))) <= 0:
                break
        return batches

    def _read(self, name: str, _trainer: object) -> Any:
        with contextlib.suppress(Exception):  # The data are not ready. The next attempt raises any other error.
            self.plan()
        return getattr(self._class, name).fget(self._trainer)

    def _set_up(self, original: Callable[[], None]) -> None:
        if not self._is_planning:
            self.plan()
        original()

    def _attach(self, loader: Any) -> Any:
        """Put the loader that Lightning has just requested on the ledger, and return it."""
        trainer = self._trainer
        if not self._is_planning:
            return loader
        found = loader[0] if isinstance(loader, list) and len(loader) == 1 else loader
        is_single = isinstance(found, DataLoader) or loaders.is_stream(found)
        is_lasting = is_single and not trainer.reload_dataloaders_every_n_epochs and not trainer.overfit_batches
        is_given = isinstance(self._given, (Sampler, Stream)) or (self._given is not None and not is_lasting)
        if self._shares and is_given:
            self.data = Sampler.of(self._given, trainer.accumulate_grad_batches)
        elif self._shares and is_lasting:
            prepared = lightning.with_distributed_sampler(trainer, found)
            try:
                self.data = Sampler._of(prepared, trainer.accumulate_grad_batches, True, self._batches_read(prepared))
            except (TypeError, ValueError) as error:
                if self._given is not None:
                    raise
                log.warning("%s. Until then each learner reads for itself. %s", error, _CONFIRM)
            loader, found = prepared if loader is found else [prepared], prepared
        elif self._shares:
            log.warning("the job cannot share out several or reloaded training loaders, so each learner reads for "
                        "itself. %s", _CONFIRM)
        if is_single:
            is_fed = isinstance(self.data, Sampler) and loaders.SamplerSlot(found).sampler is self.data
            if is_fed:
                self._share_epochs(found)
            self._batch = tokens.estimate(found, self.data if is_fed or loaders.is_stream(found) else None, self._count)
        return loader

    def _batches_read(self, loader: Any) -> int | None:
        """Return after how many batches Lightning ends an epoch without asking the sampler for more."""
        try:
            length, limit = len(loader), self._trainer.limit_train_batches
        except TypeError:
            return None
        batches = min(length, limit) if isinstance(limit, int) else int(length * limit)
        return None if batches == 0 or (batches == length and loader.num_workers > 0) else int(batches)

    def _share_epochs(self, loader: Any) -> None:
        trainer, learners = self._trainer, planned_learners()
        self.data._share_passes(learners)
        if self.data._slot is not None and not self.data._slot.is_custom and self._batches_read(loader):
            self._set(trainer, "limit_train_batches", 1.0)  # The order has the limit now.
        if learners > 1 and isinstance(trainer.val_check_interval, int) and trainer.check_val_every_n_epoch is not None:
            with contextlib.suppress(TypeError):
                self._set(trainer, "val_check_interval", min(trainer.val_check_interval, len(loader)))

    # --- in the job ---

    def begin(self, driver: Driver) -> None:
        """Call after joining."""
        self.driver, self._schedule = driver, driver.learner._state.schedule
        # A scheduler with the script's own numbers, not the trainer's, is stretched as in a plain loop.
        own, learners = driver.plan.length, driver.learner.info.sharing_learners
        has_own_numbers = self._schedule is not None and any(
            is_for_all_learners(config.scheduler, own, own * learners)
            for config in self._trainer.lr_scheduler_configs if config.interval == "step")
        self._follows_plan = self._trainer.lightning_module.automatic_optimization and not has_own_numbers
        if self._schedule is not None:
            self._schedule.is_paced = self._follows_plan
        if self._trainer.lr_scheduler_configs:
            driver.warn_of_length()
        self._expose(driver.plan.length)
        lightning.restart_data(self._trainer)  # The loader was started outside the job's order.

    def start(self) -> None:
        """Call when training starts, after a checkpoint was restored. A late joiner counts from the job's step."""
        assert self.driver is not None
        loop, first = self._loop, self.driver.first_step
        if self.driver.learner.ended is not None:
            self._end()
            return
        if first > self._trainer.global_step:
            epoch_loop, is_automatic = loop.epoch_loop, self._trainer.lightning_module.automatic_optimization
            progress = (epoch_loop.automatic_optimization.optim_progress.optimizer.step if is_automatic
                        else epoch_loop.manual_optimization.optim_step_progress)
            progress.total.completed = first
            lightning.set_logged_step(self._trainer, first)
            epochs = loop.epoch_progress.current
            if self._epoch_steps and not loop.restarting:
                epochs.ready = epochs.started = epochs.processed = epochs.completed = first // self._epoch_steps
        self._steps, self._position = self._trainer.global_step, self.driver.plan.place
        self._go_on()

    def before_batch(self) -> None:
        if isinstance(self.data, Sampler) and self._trainer.accumulate_grad_batches != self._accumulate:
            self._accumulate = self._trainer.accumulate_grad_batches
            self.data._set_accumulation(self._accumulate)
            self.data.fill()

    def step(self, step_tokens: int, loss: Any) -> None:
        """Report a batch with an optimizer step."""
        assert self.driver is not None
        self._steps += 1
        if self.driver.step(step_tokens, loss):
            self._go_on()
            self._follow_schedule(self.driver.plan)
        else:
            self._end()

    def _go_on(self) -> None:
        assert self.driver is not None
        trainer, plan, loop = self._trainer, self.driver.plan, self._loop
        if plan.length:
            self._expose(plan.total(self._steps))
        if 0 <= loop.max_steps <= trainer.global_step:  # Lightning counts the steps of each optimizer.
            loop.epoch_loop.max_steps = trainer.global_step + 1
        if 0 <= loop.max_epochs <= trainer.current_epoch:
            loop.max_epochs = trainer.current_epoch + 1

    def _end(self) -> None:
        self._trainer.should_stop, self._loop.min_epochs, self._loop.epoch_loop.min_steps = True, None, None
        if self.driver is not None and self.driver.learner.has_result:
            self._expose(self._steps)

    def _expose(self, total: int) -> None:
        """Let hooks see that this learner takes `total` steps."""
        assert self._plan is not None
        loop, (max_steps, max_epochs) = self._loop, self._script
        if total and total != self._plan.script_steps:
            if self._epoch_steps:
                max_epochs = math.ceil(total / self._epoch_steps)
            if max_steps != -1 or total != max_epochs * self._epoch_steps:
                max_steps = total + self._trainer.global_step - self._steps if self._steps else total
        loop.epoch_loop.max_steps, loop.max_epochs = max_steps, max_epochs

    def _follow_schedule(self, plan: Plan) -> None:
        """Step the schedulers as the job advances, not as this learner does, and never beyond their planned end."""
        module, configs = self._trainer.lightning_module, self._trainer.lr_scheduler_configs
        assert self.driver is not None
        if not self._follows_plan or not self.driver.learner.info.token_budget:
            return
        self._position += not any(config.interval == "step" for config in self._paused)
        self._resume_schedulers()
        regular = [config for config in configs if config.frequency == 1 and not config.reduce_on_plateau]
        for config in regular:
            if self._schedule and config.interval == "step" and self.driver.learner._steps == WATCHED_STEPS:
                self._schedule.place(config.scheduler, self._position, WATCHED_STEPS + DRIFT_MAX * plan.length)
            for _ in range(plan.place - self._position if config.interval == "step" else 0):
                module.lr_scheduler_step(config.scheduler, None)
                hold_at_end(config.scheduler)
            is_ahead = self._position > plan.place or plan.place >= plan.length
            is_over = self._trainer.current_epoch * self._epoch_steps >= plan.length
            if is_ahead if config.interval == "step" else is_over:
                config.frequency = _NEVER
                self._paused.append(config)
        self._position = max(self._position, plan.place)

    def _resume_schedulers(self) -> None:
        while self._paused:
            self._paused.pop().frequency = 1

    def _watch_stop(self, original: Callable[..., None], *arguments: Any) -> None:
        """Lightning decides whether to go on right after the end of a batch or of an epoch."""
        trainer, driver = self._trainer, self.driver
        if driver is not None and driver.has_asked and trainer.should_stop:  # It would validate after every batch.
            trainer.should_stop = driver.stop()
        original(*arguments)
        if driver is None or driver.learner.ended is not None:
            return
        if trainer.should_stop and lightning.can_stop_early(trainer):
            trainer.should_stop = driver.stop()
        if driver.learner.ended is not None:
            self._end()
        elif not trainer.should_stop:
            self._go_on()

    # --- inside ---

    def _wrap(self, owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
        original = getattr(owner, name)
        self._undo.callback(vars(owner).pop, name)
        setattr(owner, name, lambda *arguments: wrapper(original, *arguments))

    def _set(self, owner: Any, name: str, value: object) -> None:
        self._undo.callback(setattr, owner, name, getattr(owner, name))
        setattr(owner, name, value)
