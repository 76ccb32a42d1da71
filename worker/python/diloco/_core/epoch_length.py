"""Keeps len(loader) and the loops over the loader in agreement inside Learner.epochs.

Under DDP a rank knows its batches beforehand. In a job, a learner's share of an epoch depends on the budget and on the
others, so it is planned. What the plan means depends on when the script reads the length:

    before Learner.epochs   The length stays one whole pass, and no loop exceeds it.
    before the loop         The plan is a promise. The next epoch's plan makes up for its error.
    only inside the loop    While the job is off the plan, `index / length` is the job's position in the epoch.

A length that is only displayed (display.py) does not count as read.
"""
from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable

from .library import announce, warn_once

SLACK_OF_EPOCH, SLACK_OF_JOB, SLACK_STEPS = 0.05, 0.01, 2  # How far the job may stray from the plan.
# In a disturbed job the last plans overstate by so much, since that epoch comes again if they add up to too little.
MARGIN_OF_EPOCH, MARGIN_OF_JOB = 0.15, 0.03
# The first plan assumes that an epoch is one pass. A promise is broken if it would last longer than both of these.
OVERRUN_EPOCHS, OVERRUN_OF_JOB = 2.5, 0.05
LAST_EPOCH_MIN = 0.3  # It is also broken if it would outlast the job, once only this share of the last epoch is left.
MEASURED_SHARE, MEASURED_BATCHES = 0.5, 8  # For a pace. The job's position jumps with the first reports.
LENGTH_MIN = 100  # Or half a share. Scripts accumulate batches, and log at every `len(loader) // 100`.


@dataclasses.dataclass
class Loop:
    """An iteration over the loader on which steps are taken."""

    drawn: int = 0
    limit: float = math.inf
    is_open: bool = True
    is_promised: bool = False
    is_final: bool = False  # The job has ended, or the learner must leave.
    steps: int = 0


class EpochLength:
    """The batches of one learner in the current epoch. All its ranks plan the same.

    Args:
        whole: The length of the loader outside `epochs`, which is one pass over the data.
        is_fixed: Whether the script has read that length.
        passes: The passes over the data in an epoch, as far as they are known.

    Attributes:
        holds: Whether the job keeps to the plan.
        slack: The share of an epoch by which it may stray.
        ahead: The batches that the training loop draws before it trains on them.
        step_batches: The batches of its whole steps.
        is_read: Whether the script has read the length in this epoch.
        is_passing: Whether the latest loop takes no steps.
    """

    def __init__(self, whole: int, learners: int, count: int, is_fixed: bool, passes: float = 1.0) -> None:
        self.whole, self.is_fixed, self.passes = whole, is_fixed, passes
        self.learners, self._count, self.slack = learners, count, min(SLACK_OF_EPOCH, SLACK_OF_JOB * count)
        self.planned = self._value = self._share = max(math.ceil(passes * whole / learners - 1e-6), 1)
        self._planned_share, self._first_step, self.ahead, self.step_batches = self._share, 0, 0, 1
        self._equal_share, self._epochs_begun = self._share, 0
        self._start = self._own = 0.0
        self._trained, self._step_batches = 0, 1
        self.holds = True
        self.is_read = self.is_passing = self._in_schedule = self._is_outdated = False
        self._read_between = 0  # What the script has read since its last training loop.
        if is_fixed and learners > 1 and self._share < whole:
            announce("len(loader) stays %d, while this learner's loops get about %d batches. Code for a loop's last "
                     "batch belongs after the loop", whole, self._share)

    def read(self, loop: Loop | None, is_displayed: bool = False) -> int:
        """Return len(loader), given this epoch's training loop."""
        if is_displayed:
            return self.whole if self.is_passing else self.reported(loop)
        if self._in_schedule or self.is_passing:
            self._is_outdated = False
            return self.whole
        is_after = loop is not None and not loop.is_open
        is_shared = self._share < (1 - self.slack) * self.whole
        if self.is_fixed and is_after and loop and loop.limit < self.whole and (is_shared or not loop.is_final):
            warn_once("len(loader) stays %d, since it may have been read before learner.epochs, but this learner's "
                      "training loop had %d batches: for a mean, count the batches", self.whole, loop.drawn)
        self.is_read, length = True, self.reported(loop)
        self._read_between = length if is_after or loop is None else 0
        return length

    def reported(self, loop: Loop | None) -> int:
        if self.is_fixed or loop is None:
            return self.whole if self.is_fixed else self.planned
        if not loop.is_open:
            return loop.drawn
        if loop.limit == math.inf:
            return max(self._value, loop.drawn)
        return max(int(loop.limit), min(self._shortest, self.planned))

    def shield(self, schedule: Callable[[int], float]) -> Callable[[int], float]:
        """Return a scheduler's function that keeps getting the whole length, should it ask at each call. The job
        stretches such a schedule to its budget, which needs a fixed end."""
        def shielded(step: int) -> float:
            self._in_schedule = True
            try:
                return schedule(step)
            finally:
                self._in_schedule = False

        return shielded

    def plan(self, position: float, should_overstate: bool, others_left: float = math.inf) -> None:
        """Plan the rest of an epoch of which the job has trained the share `position`. It is negative if the learner
        is ahead of the job, and above 1 if it is behind. `others_left` is the most that each other learner will still
        train, as a fraction of its share."""
        margin = min(MARGIN_OF_EPOCH, MARGIN_OF_JOB * self._count) * (should_overstate and self.learners > 1)
        rest = 1 - position * (abs(position) > self.slack or not self.holds) + margin
        if others_left < 1 - position:
            rest += (self.learners - 1) * (1 - position - others_left)
        if margin and self._epochs_begun == 1 and self._start > self.slack:
            self._share = max(self._share, self._equal_share)  # A joiner's first pace includes its slow start.
        self.planned, self._planned_share = max(round(rest * self._share), self._shortest), self._share

    def begin(self, position: float) -> None:
        """Call before each epoch's loops, and after the last ones."""
        if self._is_outdated:
            warn_once("the script has read len(loader) as this learner's share of an epoch, and then taken no steps in "
                      "a whole pass of %d batches: to evaluate, use a second loader, or read the length after that "
                      "loop", self.whole)
        self._value, self._start, self._own, self._trained, self._read_between = self.planned, position, 0.0, 0, 0
        self.holds, self.is_read, self.is_passing = True, False, False
        self._epochs_begun += 1

    def end_pass(self) -> None:
        """A loop has ended without a step."""
        self.is_passing, self._is_outdated = True, self._read_between not in (0, self.whole)

    def step(self, drawn: int, position: float, own: float) -> None:
        """Note a step of the training loop. `own` is the share of an epoch that it has trained."""
        if 0 < self._trained == self._first_step < drawn:
            self.step_batches = drawn - self._trained
            self.ahead = max(self._first_step - self.step_batches, 0)
        self._first_step = self._first_step if self._trained else drawn
        self._step_batches, self._trained, self._own = max(drawn - self._trained, 1), drawn, self._own + own
        self.is_passing, self._read_between = False, 0
        self.passes = drawn / (self._own * self.whole) if self._own else self.passes
        error = abs(drawn - position * self.planned)
        self.holds = error <= max(self.slack * self.planned, SLACK_STEPS * self._step_batches)
        if self.holds:  # Late reports make a job seem to stray for a while.
            self._value, self._share = self.planned, self._planned_share
        elif position > max(self._start, 0):
            is_measured = position - self._start > MEASURED_SHARE - self.slack and drawn >= MEASURED_BATCHES
            if is_measured or drawn >= self.planned:
                self._share = max(round(drawn / (position - self._start)), 1)
            self._value = max(round(drawn / position), drawn + 1, self._shortest)

    def breaks_promise(self, number: int, position: float) -> bool:
        """Call once the job is past this epoch. Return whether the loop must end, or whole epochs would never come."""
        lasts = self.planned / self._share
        takes_last = (number + position >= self._count - LAST_EPOCH_MIN
                      and number + self._start + lasts >= self._count - self.slack)
        if lasts + min(self._start, 0) <= max(OVERRUN_EPOCHS, OVERRUN_OF_JOB * self._count) and not takes_last:
            return False
        warn_once("a training loop has ended with its epoch after %d batches, although len(loader) was %d before it: "
                  "count the batches, and move any code for the last batch after the loop", self._trained, self.planned)
        return True

    @property
    def share(self) -> int:
        """The batches of this learner in a whole epoch, as far as they are known."""
        return self._share

    @property
    def rest_max(self) -> float:
        """The batches that any learner's loop may get after the job's end. They cover the margin of the last plan."""
        return max((SLACK_OF_JOB + MARGIN_OF_JOB) * self._count * self._share, SLACK_STEPS * self._step_batches)

    @property
    def is_padded(self) -> bool:
        """Whether the length is held at its minimum, as in a joiner's first batches."""
        return not self.holds and self._value <= self._shortest

    @property
    def _shortest(self) -> int:
        return max(min(self._share // 2, LENGTH_MIN), min(SLACK_STEPS * self._step_batches, self._share))
