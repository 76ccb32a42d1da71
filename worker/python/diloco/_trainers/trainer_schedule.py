"""Gives Hugging Face's Trainer the job's length, and moves its schedule with the job's progress."""
from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from torch.optim.lr_scheduler import LambdaLR

from .._libraries import pytorch
from .._libraries.transformers import set_intervals, start_at
from .._optim.adapter import set_rates
from .plan import Plan

_LOOP_EPOCHS = 10**9


class _Epochs(int):
    """The bound of the Trainer's loop over epochs, which is fixed before training and must outlast the job. The
    Trainer also logs it, so it prints as the real number."""

    real_epochs = 0

    def __format__(self, specification: str) -> str:
        return format(self.real_epochs, specification)


class Lengths:
    """The lengths and epoch counts in a Trainer's arguments and state."""

    def __init__(self, trainer: Any) -> None:
        self._trainer, self._script = trainer, (trainer.args.max_steps, trainer.args.num_train_epochs)
        self._script_steps = self._epoch_steps = 0  # The latter stays 0 for a stream.
        self._step_samples = self._epoch_offset = 0.0

    def restore(self) -> None:
        """Put the script's own numbers back."""
        self._trainer.args.max_steps, self._trainer.args.num_train_epochs = self._script

    def plan(self, compute: Callable[[], tuple[Any, ...]], make: Callable[[int, int], Plan]) -> tuple[Plan,
                                                                                                      tuple[Any, ...]]:
        """Return the plan, and what `compute`, the Trainer's set_initial_training_values, gives for its length.

        Args:
            make: Creates the plan from the Trainer's own steps, in all and per epoch.
        """
        epochs, epoch_steps, *_, self._script_steps = compute()
        self._epoch_steps = epoch_steps if epochs < _LOOP_EPOCHS else 0
        plan = make(self._script_steps, self._epoch_steps)
        self._set_arguments(plan.length)
        epochs, *values = compute()
        self._step_samples = values[2] / values[-1]
        bound = _Epochs(max(epochs, _LOOP_EPOCHS))
        bound.real_epochs = epochs
        return plan, (bound if self._epoch_steps else epochs, *values)

    def expose(self, total: int) -> None:
        """Let hooks see that this learner takes `total` steps."""
        state = self._trainer.state
        state.max_steps = total
        if self._epoch_steps:
            state.num_train_epochs = math.ceil(total / self._epoch_steps)
            self._set_arguments(total)
        elif self._script_steps:
            self._trainer.args.max_steps = total

    def continue_at(self, step: int) -> None:
        """Let a late joiner count from the job's step, as if it had resumed a checkpoint."""
        trainer, state = self._trainer, self._trainer.state
        if step > state.global_step:
            if self._epoch_steps:
                self._epoch_offset = step / self._epoch_steps - state.global_step // self._epoch_steps
                state.epoch = step / self._epoch_steps
            start_at(trainer, step)

    def correct_epoch(self) -> None:
        """Call after the Trainer has set the epoch from its own loop."""
        self._trainer.state.epoch += self._epoch_offset

    def correct_speed(self, logs: dict[str, float]) -> None:
        """The Trainer derives the samples from the planned length, not from the steps that it took."""
        if self._step_samples and {"train_samples_per_second", "train_steps_per_second"} <= logs.keys():
            logs["train_samples_per_second"] = round(logs["train_steps_per_second"] * self._step_samples, 3)

    def _set_arguments(self, total: int) -> None:
        args = self._trainer.args
        self.restore()
        if total != self._script_steps:
            epochs, rest = divmod(total, self._epoch_steps or total)
            if self._epoch_steps:
                args.num_train_epochs = total / self._epoch_steps if rest else epochs
            if rest or args.max_steps > 0:
                args.max_steps = total


class Schedule:
    """Sets the rate of the Trainer's own scheduler from the plan. One that the script has passed in is left alone."""

    def __init__(self, trainer: Any, plan: Plan, is_trainers: bool) -> None:
        self._trainer, self._plan, self._scheduler = trainer, plan, trainer.lr_scheduler
        self.drives_rate = is_trainers and isinstance(self._scheduler, LambdaLR)
        self._length = 0

    def follow(self) -> None:
        """Set the rate for the next step."""
        if self._length != self._plan.length:
            self._rebuild()
        if self.drives_rate:
            scheduler = self._scheduler
            rates = [base * factor(0) for base, factor in zip(scheduler.base_lrs, scheduler.lr_lambdas)]
            pytorch.set_last_rates(scheduler, rates)
            set_rates(scheduler.optimizer.param_groups, rates)

    def _rebuild(self) -> None:
        trainer, self._length = self._trainer, self._plan.length
        set_intervals(trainer, self._length)
        if not self.drives_rate:
            return
        trainer.lr_scheduler = None
        trainer.create_scheduler(num_training_steps=self._length)
        self._scheduler.lr_lambdas = [self._at_place(factor) for factor in trainer.lr_scheduler.lr_lambdas]
        trainer.lr_scheduler = self._scheduler

    def _at_place(self, factor: Callable[[int], float]) -> Callable[[int], float]:
        return lambda _own_steps: factor(self._plan.place)
