"""Stretches the schedule of Hugging Face's Trainer over the job's token budget."""
from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from torch.optim.lr_scheduler import LambdaLR

from ..library import log

_REPLAN_AT = 0.01  # Relative change of the estimated length.


class Schedule:
    """The schedule's length is the number of steps that each learner takes if all are equally fast. It is estimated
    from the mean size of the steps so far, and the place in it follows the job's progress.

    Args:
        trainer: The Trainer, with its optimizer and scheduler created.
        script_steps: The script's `max_steps`, for jobs without a token budget.
        is_trainers: Whether the Trainer created the scheduler. One that the script passed in is left alone.
    """

    def __init__(self, trainer: Any, script_steps: int, is_trainers: bool) -> None:
        self._trainer, self._script_steps, self._scheduler = trainer, script_steps, trainer.lr_scheduler
        self.drives_rate = is_trainers and isinstance(self._scheduler, LambdaLR)
        self.has_begun = False
        self._length = self._steps = self._place = 0
        if is_trainers and not self.drives_rate and not trainer.create_scheduler.__module__.startswith("transformers."):
            log.warning("create_scheduler returned a %s, which cannot be stretched over the job. Its num_training_steps"
                        " is practically infinite: return a LambdaLR, or choose the length yourself",
                        type(self._scheduler).__name__)

    def begin(self, learner: Any, tokens: int) -> None:
        """Set the rate for the first step, in which this rank has seen `tokens`. Call on every rank."""
        self._learner, self._learners, self.has_begun = learner, max(1, learner.info.learners), True
        self._follow(learner._data.tokens_of_all_ranks(tokens))

    def step(self) -> None:
        """Set the rate for the next step."""
        self._steps += 1
        self._follow(self._learner._progress.own / self._steps)

    def _follow(self, step_tokens: float) -> None:
        info, state = self._learner.info, self._trainer.state
        if info.token_budget:
            length = max(1, round(info.token_budget / max(1.0, step_tokens * self._learners)))
        else:
            length = self._length or self._script_length()
        if abs(length - self._length) > _REPLAN_AT * self._length:
            self._plan(length)
        place = round(self._learner.progress * self._length) if info.token_budget else info.ensemble_step
        self._place = min(place, self._length)
        state.max_steps = max(self._length, state.global_step + 2)  # Only the end of the job ends training.
        if self.drives_rate:
            scheduler = self._scheduler
            scheduler._last_lr = [base * factor(0) for base, factor in zip(scheduler.base_lrs, scheduler.lr_lambdas)]
            for group, rate in zip(scheduler.optimizer.param_groups, scheduler._last_lr):
                if hasattr(group["lr"], "fill_"):
                    group["lr"].fill_(rate)
                else:
                    group["lr"] = rate

    def _script_length(self) -> int:
        if self._script_steps > 0:
            return self._script_steps
        args, batches = self._trainer.args, len(self._trainer.callback_handler.train_dataloader)
        steps: float = args.num_train_epochs * batches / args.gradient_accumulation_steps
        return max(1, math.ceil(steps / self._learners))

    def _plan(self, length: int) -> None:
        trainer, self._length = self._trainer, length
        trainer.state.compute_steps(trainer.args, length)  # Intervals may be fractions of the length.
        if not self.drives_rate:
            return
        trainer.lr_scheduler = None
        trainer.create_scheduler(num_training_steps=length)
        self._scheduler.lr_lambdas = [self._at_place(factor) for factor in trainer.lr_scheduler.lr_lambdas]
        trainer.lr_scheduler = self._scheduler

    def _at_place(self, factor: Callable[[int], float]) -> Callable[[int], float]:
        return lambda _own_steps: factor(self._place)
