"""Judges whether a learner's learning rate follows the job, for every framework.

A rate that cannot end with the budget is refused. One that may be as the user wants it gets at most one warning.
Only a decay can miss the budget. A warm-up that lasts longer, or comes again after a restart, does no harm."""
from __future__ import annotations

import enum
import math
from typing import Any

from .epochs import Epochs
from .library import Refused, announce, log, warn_once

FALLS_MIN = 6  # Steps in a row. A scheduler is known to count steps after fewer.
SHIFT_MAX = 0.04  # The share of the job by which a loop's position may be off.
JUMP, JUMP_MAX = 8, 0.05  # A jump is so many times the change before it, and harmless below this share of the peak.
MISMATCH_MAX, DRIFT_MAX, DRIFT_STEPS_MIN = 1.25, 0.1, 20  # For a scheduler's length and position.
LATE, FINAL_MAX = 0.95, 0.25  # At this progress, common schedules are below this share of their peak.
LATE_DECAY_MIN = 0.4  # A schedule that has levelled off makes less of its decay in the second half.
_FIX = "compute the rate from learner.progress"


class Source(enum.IntEnum):
    """What sets the rate in a step. Of several, the highest counts."""

    LOOP = 0  # The script's own counters, which start over in each process.
    STEPS = 1  # learner.steps or a scheduler, which survive a restart but count one learner's steps.
    JOB = 2  # The job's progress, or a schedule that has no end to miss.


class RateJudge:
    """Only a learner's leading process has one.

    Attributes:
        may_refuse: False if the script's counters may survive a restart and count the job's steps.
        pass_steps: The steps of a loop over the script's loader, if that is a whole pass in each learner.
    """

    def __init__(self, is_restart: bool) -> None:
        self._is_restart, self.has_warned, self.may_refuse, self.pass_steps = is_restart, False, True, 0.0
        self._refusal = ""
        self._jump: tuple[float, float, bool] | None = None
        self._rate: float | None = None
        self._middle = self._fall = self._peak = 0.0
        self._lowest, self._falls, self._epoch = math.inf, 0, -1
        self._follows = self._has_judged_end = False  # `_follows`: the job has caused the latest change.

    def step(self, rate: float, source: Source, progress: float, learners: int, epochs: Epochs | None) -> None:
        """Call after each step, before `epochs` hears of it."""
        if self._jump is not None and source is Source.LOOP:
            self._object(self._jump[2], "the learning rate is %.3g, but the job had reached %.3g: in place of a loop "
                         "counter, use learner.steps or learner.progress", *self._jump[:2])
        self._jump = None
        is_new_epoch = epochs is not None and epochs.number != self._epoch
        fall = 0.0 if self._rate is None else self._rate - rate
        if self._falls >= FALLS_MIN and source is Source.LOOP and not self.has_warned and progress < 1:
            if epochs is not None and epochs.length is not None:
                self._judge_position(epochs, fall if is_new_epoch else None)
            elif self._is_restart or learners > 1:
                self._object(True, "the learning rate decays by the script's own loop counter, which counts one "
                             "learner's steps and starts over after a restart: %s", _FIX)
        if fall:
            self._follows = source is Source.JOB or is_new_epoch
        self._middle = rate if progress <= 0.5 or self._rate is None else self._middle
        self._falls = self._falls + 1 if fall > 0 and source is Source.LOOP else 0
        self._rate, self._fall, self._epoch = rate, fall, epochs.number if epochs else -1
        self._lowest, self._peak = min(self._lowest, rate), max(self._peak, rate)
        if progress >= LATE and not (self._follows or self._has_judged_end):
            self._judge_end(rate, learners)

    def _judge_position(self, epochs: Epochs, jump: float | None) -> None:
        """Compare `index / len(loader)` with the job. A rate that uses another length jumps with each epoch, and one
        from a running counter never does."""
        length, loop = epochs.length, epochs.loop
        assert length is not None
        is_current = length.is_read and not length.is_fixed
        if is_current and length.is_padded and not (loop and loop.is_promised):
            return
        batches = length.reported(loop) if is_current else length.whole
        is_off = abs((loop.drawn - 1 if loop else 0) / batches - epochs.position) > SHIFT_MAX * epochs.count
        if jump is not None and abs(length.planned - length.whole) > 2 * JUMP:
            is_off |= jump > JUMP_MAX * self._peak if abs(jump) > JUMP * self._fall else not is_current
        if is_off:  # A disturbance puts one epoch off. A count of whole passes is off in all of them.
            self._object(not is_current and abs(length.share / length.whole - 1) > DRIFT_MAX,
                         "the learning rate decays by the script's count of batches, which is not the job's position "
                         "in the epoch: %s", _FIX)

    def _judge_end(self, rate: float, learners: int) -> None:
        self._has_judged_end, late_decay = True, self._middle - rate
        if rate > FINAL_MAX * self._peak and late_decay >= max(LATE_DECAY_MIN * (self._peak - rate), self._peak / 100):
            self._object(False, "the learning rate is still falling, at %.0f %% of its peak, as the budget ends: %s",
                         100 * rate / self._peak, _FIX)
        elif learners > 1 and self._lowest < self._peak == rate:
            announce(f"the learning rate is still at its peak as the budget ends. If it should decay, {_FIX}")

    def resumed(self, now: float, before: float, is_certain: bool) -> None:
        """Compare a rate that the script sets with the one of the learner whose state this one continues.
        `is_certain`: the script has the same settings, and no epoch may have begun in between."""
        if now > 2 * before > 0:
            self._jump = now, before, is_certain

    def scheduler(self, pace: Any, job: Any) -> None:
        """Judge a scheduler that the job cannot move, by its Pace and the JobPace of _state/pace.py."""
        if pace.has_other_epochs:  # The rate is right, so the audit does not hear of this.
            warn_once("the script's epochs are not the job's. Its scheduler follows the job, but nothing else that "
                      "depends on the epoch does, such as a warm-up or a file's name: loop with `for epoch in "
                      "learner.epochs(n)`")
        if self.has_warned or pace.follows or not pace.job_steps:
            return
        name = type(pace.scheduler).__name__
        if pace.length and not 1 / MISMATCH_MAX <= pace.job_steps / pace.length <= MISMATCH_MAX:
            self._object(False, "%s lasts %d steps, but the job's budget lasts about %.0f: make them equal, or %s",
                         name, pace.length, float(f"{pace.job_steps:.2g}"), _FIX)
        elif not pace.move and (pace.is_unclear or pace.misses_end):
            counts_passes = abs(self.pass_steps * pace.epoch_move - 1) < DRIFT_MAX
            self._object(counts_passes, "the learning rate scheduler %s counts this learner's epochs, so it will "
                         "not end with the budget: loop with `for epoch in learner.epochs(n)`", name)
        elif pace.misses_end or (pace.move and not job.is_steady and self._has_drifted(pace, job)):
            self._object(True, "%s counts this learner's steps, which have drifted from the job's tokens, so it will "
                         "not end with the budget: %s", name, _FIX)

    @staticmethod
    def _has_drifted(pace: Any, job: Any) -> bool:
        drift = abs(pace.position - pace.position_at(job.progress, pace.planned))
        return bool(drift > max(DRIFT_MAX * pace.planned, DRIFT_STEPS_MIN * pace.move)
                    and pace.decays_within(pace.planned))

    def raise_if_refused(self) -> None:
        if self._refusal:
            raise Refused(f"{self._refusal}. If the rate is as you want it, pass scheduler=False to diloco.Learner")

    def hidden_schedule(self, learners: int) -> None:
        """Judge a schedule in an Optax state, whose length is unknown."""
        if learners > 1 or self._rate is None:
            self._object(False, "the learning rate schedule counts this learner's steps, so the job cannot check that "
                         "it ends with the budget: pass its length as schedule_steps=")

    def _object(self, is_certain: bool, text: str, *values: object) -> None:
        if is_certain and self.may_refuse:
            self._refusal = self._refusal or text % values
        elif not self.has_warned:
            self.has_warned = True
            log.warning(text, *values)
