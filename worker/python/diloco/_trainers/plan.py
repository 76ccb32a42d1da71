"""The length of a job in the steps of one learner, which frameworks need before they build a schedule."""
from __future__ import annotations

import math
from typing import Any

from .._core.job import manifest_settings, planned_learners

REPLAN_AT = 0.01  # Relative change of a measured length.
DRIFT_MAX = 0.1  # Share of the length by which a job's only learner may count its own steps, and not the tokens.


class Plan:
    """How many steps each learner takes if all are equally fast, and how far the job has come in them.

    The budget and the learners come from the manifest until the learner has joined. If the script's own length fits
    the budget as well as can be known, it stays.

    Args:
        script_steps: The framework's own length, or 0 if it has none.
        step_tokens: The estimated tokens of a step on all ranks, or 0.
        error: The relative error of that estimate. If it is infinite, the steps are measured.

    Attributes:
        length: The planned steps; 0 while they are not known.
        place: The job's position, from 0 to `length`.
    """

    def __init__(self, script_steps: int, step_tokens: float = 0, error: float = math.inf) -> None:
        self.script_steps, self._step_tokens = script_steps, step_tokens
        self._is_measured, self._error = error == math.inf, REPLAN_AT if error == math.inf else error
        self._budget, self._learners = manifest_settings().get("training.tokenBudget", 0), max(1, planned_learners())
        self.length, self.place, self._steps = self._fit(), 0, 0

    def join(self, learner: Any) -> bool:
        """Take the job's own figures. Return whether they have changed the length."""
        self._learner, before = learner, self.length
        if learner.info.token_budget != self._budget:
            self._budget, self._learners = learner.info.token_budget, max(1, learner.info.learners)
            self.length = self._fit()
        self.place = self._job_place()
        return self.length != before

    def measure(self, step_tokens: float) -> None:
        """Correct a length that could not be estimated, given the mean tokens of the steps so far."""
        if self._is_measured and step_tokens > 0:
            self._step_tokens = step_tokens
            if abs((length := self._fit()) - self.length) > REPLAN_AT * self.length:
                self.length = length
                self.place = self._job_place()

    def step(self) -> None:
        """Note a step of this learner."""
        self._steps += 1
        own, length = self.place + 1, self.length
        self.measure(self._learner._progress.own / self._steps)
        place = self._job_place()
        if self._learner.info.sharing_learners == 1 and self.length == length:  # Steps may differ in size.
            slack = length if length == self.script_steps else 2 + round(DRIFT_MAX * length)
            place = min(max(own, place - slack), place + slack)
        self.place = min(max(self.place, place), self.length)

    def total(self, steps: int) -> int:
        """Return the steps that a learner will have taken in the end, if it goes on after `steps`."""
        return max(self.length, steps + max(1, self.length - self.place))

    def _job_place(self) -> int:
        if self._budget:
            return int(round(self._learner.progress * self.length))
        return int(min(self._learner.info.ensemble_step, self.length))

    def _fit(self) -> int:
        if not self._budget or not self._step_tokens:
            return self.script_steps
        steps = self._budget / (self._step_tokens * self._learners)
        if self.script_steps and abs(self.script_steps - steps) < 1 + self._error * steps:
            return self.script_steps
        return max(1, math.ceil(round(steps, 6)))
