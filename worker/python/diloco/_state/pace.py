"""Keeps learning-rate schedulers in step with the job's tokens.

A scheduler counts one learner's steps or epochs, which says little about the job once learners come, go or shrink. So
it is stepped ahead or held back, to reach its *length* when the budget ends:

    a length that is declared, or shows in its function    That one.
    milestones that a learner alone would not reach        The steps of all learners together, as in the script alone.
    any other decay                                        The steps of one learner in the job as it began.

_core/rate_judge.py deals with the schedulers that cannot be moved.
"""
from __future__ import annotations

import contextlib
import types
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch.optim import lr_scheduler

from .._core.checks import decay_end, rises_after, stairs
from .._core.rate_judge import MISMATCH_MAX, Source
from .._libraries.pytorch import inner_schedulers, last_milestone, milestones
from .._optim import deepspeed
from .._optim.adapter import set_rates

REPLAY_MAX = 10_000_000  # Scheduler steps.
STRETCH_MAX = 8  # A length that is further from the job's than this factor is not meant to be the job's.
SEARCH_MAX = 1024  # The end of a function's decay is sought up to this multiple of the job's length.
SLACK = 0.01  # Share of the remaining length by which a scheduler may be off, so an undisturbed job is left alone.
DRIFT, DRIFT_STEPS = 0.05, 20  # The same for a length that is estimated.
REACHED = 1.1  # A last milestone up to this multiple of a learner's steps is meant for their end.
MEASURED_STEPS = 16  # Steps may differ in size.
QUIET_STEPS = 4  # A scheduler that rests for so long after a move is stepped per epoch.
_ENDLESS = (lr_scheduler.ConstantLR, lr_scheduler.LinearLR, lr_scheduler.CyclicLR,
            lr_scheduler.CosineAnnealingWarmRestarts, lr_scheduler.ReduceLROnPlateau)
_GEOMETRIC = (lr_scheduler.StepLR, lr_scheduler.ExponentialLR, lr_scheduler.MultiplicativeLR)


class JobPace(NamedTuple):
    """How the job stands, as this learner sees it."""

    progress: float
    steps: float  # The job's length if all its learners took steps like this one's; 0 before its first step.
    is_steady: bool  # Whether the job has one learner, whose size has not changed.
    has_epochs: bool = False  # Whether the script loops over Learner.epochs.
    learners: int = 1
    budget: int = 0


def position_of(scheduler: Any) -> int:
    if isinstance(scheduler, lr_scheduler.ChainedScheduler):
        return position_of(inner_schedulers(scheduler)[0])
    if deepspeed.is_scheduler(scheduler):
        return deepspeed.scheduler_position(scheduler)
    return int(getattr(scheduler, "last_epoch", 0))


def hold_at_end(scheduler: Any) -> None:
    """OneCycleLR raises past its last step, which a fast learner reaches before the job ends."""
    if isinstance(scheduler, lr_scheduler.OneCycleLR):
        scheduler.last_epoch = min(scheduler.last_epoch, scheduler.total_steps - 2)


def replace_functions(scheduler: Any, replace: Callable[[Any], Any]) -> None:
    """Pass the functions of each LambdaLR through `replace`. Other callables are part of the scheduler's state, and
    a module's own function stays unless it asks for a length, so that the scheduler can still be pickled."""
    if isinstance(scheduler, (lr_scheduler.SequentialLR, lr_scheduler.ChainedScheduler)):
        for part in inner_schedulers(scheduler):
            replace_functions(part, replace)
    elif isinstance(scheduler, lr_scheduler.LambdaLR):
        replaced = {id(one): replace(one) for one in scheduler.lr_lambdas if isinstance(one, types.FunctionType)
                    and ("<" in one.__qualname__ or "len" in one.__code__.co_names)}
        scheduler.lr_lambdas = [replaced.get(id(one), one) for one in scheduler.lr_lambdas]


def _length_of(scheduler: Any) -> int:
    """Return the position at which a decay ends, or 0 if there is none or it is unknown."""
    if isinstance(scheduler, lr_scheduler.SequentialLR):
        last = _length_of(inner_schedulers(scheduler)[-1])
        return last and last_milestone(scheduler) + last
    if isinstance(scheduler, lr_scheduler.ChainedScheduler):
        return max(map(_length_of, inner_schedulers(scheduler)))
    if isinstance(scheduler, lr_scheduler.OneCycleLR):
        return int(scheduler.total_steps) - 1
    if isinstance(scheduler, lr_scheduler.CosineAnnealingLR):
        return int(scheduler.T_max)
    if isinstance(scheduler, lr_scheduler.PolynomialLR) or (
            isinstance(scheduler, lr_scheduler.LinearLR) and scheduler.end_factor < scheduler.start_factor):
        return int(scheduler.total_iters)
    if isinstance(scheduler, lr_scheduler.LambdaLR):  # The schedules of transformers are partial functions.
        given = getattr(scheduler.lr_lambdas[0], "keywords", {})
        phases = [given.get(f"num_{phase}_steps") for phase in ("warmup", "stable", "decay")]
        return int(given.get("num_training_steps") or (0 if None in phases else sum(filter(None, phases))))
    return deepspeed.scheduler_length(scheduler) if deepspeed.is_scheduler(scheduler) else 0


def _measured_length(scheduler: Any, limit: int) -> int:
    """Like `_length_of`, for a schedule that is a function of the step."""
    if isinstance(scheduler, lr_scheduler.SequentialLR):
        last = _measured_length(inner_schedulers(scheduler)[-1], limit)
        return last and last_milestone(scheduler) + last
    if isinstance(scheduler, lr_scheduler.LambdaLR):
        return max(decay_end(factor, limit) for factor in {id(one): one for one in scheduler.lr_lambdas}.values())
    return 0


def _climbs_after(scheduler: Any, end: int) -> bool:
    """Call with the result of `_measured_length`."""
    if isinstance(scheduler, lr_scheduler.SequentialLR):
        return _climbs_after(inner_schedulers(scheduler)[-1], end - last_milestone(scheduler))
    return any(rises_after(factor, end) for factor in scheduler.lr_lambdas)


def _milestones_of(scheduler: Any, limit: int) -> list[int]:
    """Return the positions at which a staircase drops, in order. A function is only searched up to `limit`."""
    if isinstance(scheduler, lr_scheduler.SequentialLR):
        parts, switches = inner_schedulers(scheduler), milestones(scheduler)
        drops = [at for at, before, after in zip(switches, parts, parts[1:])
                 if type(before) is type(after) is lr_scheduler.ConstantLR and after.factor < before.factor]
        return drops + [last_milestone(scheduler) + at for at in _milestones_of(parts[-1], limit)]
    if isinstance(scheduler, lr_scheduler.ChainedScheduler):
        return sorted(at for part in inner_schedulers(scheduler) for at in _milestones_of(part, limit))
    if isinstance(scheduler, lr_scheduler.LambdaLR):
        return sorted(at for factor in {id(one): one for one in scheduler.lr_lambdas}.values()
                      for at in stairs(factor, limit))
    return sorted(scheduler.milestones) if isinstance(scheduler, lr_scheduler.MultiStepLR) else []


def is_for_all_learners(scheduler: Any, own: float, total: float) -> bool:
    """Return whether a scheduler's end or milestones lie beyond a learner's `own` steps, and within the `total` of all.

    So they do if the script has kept its batch and its budget. With a divided batch, each learner reaches them."""
    if length := _length_of(scheduler):
        return own * MISMATCH_MAX < length <= total * MISMATCH_MAX
    drops = _milestones_of(scheduler, round(2 * total)) if total > own else []
    return bool(drops) and (own * (1 - SLACK) <= drops[0] < total or own * REACHED < drops[-1] <= total * REACHED)


def _decays_by_position(scheduler: Any, length: int) -> bool:
    if isinstance(scheduler, lr_scheduler.SequentialLR):
        return _decays_by_position(inner_schedulers(scheduler)[-1], length - last_milestone(scheduler))
    if isinstance(scheduler, lr_scheduler.ChainedScheduler):
        return any(_decays_by_position(part, length) for part in inner_schedulers(scheduler))
    if isinstance(scheduler, lr_scheduler.LambdaLR):
        with contextlib.suppress(LookupError, ValueError, ArithmeticError, AssertionError):  # It may end earlier.
            return any(factor(length // 2) != factor(length - 1) for factor in scheduler.lr_lambdas)
    return _length_of(scheduler) > 0 or not (isinstance(scheduler, _ENDLESS) or deepspeed.only_warms_up(scheduler))


def _has_no_end(scheduler: Any) -> bool:
    if isinstance(scheduler, (lr_scheduler.SequentialLR, lr_scheduler.ChainedScheduler)):
        return all(map(_has_no_end, inner_schedulers(scheduler)))
    return isinstance(scheduler, _ENDLESS + _GEOMETRIC)


class _Snapshot:
    """A scheduler's state and its optimizer's rates. Most schedulers derive the next rate from the present one."""

    def __init__(self, scheduler: Any) -> None:
        self.position, self._scheduler, self._state = position_of(scheduler), scheduler, scheduler.state_dict()
        self._rates = [rate.clone() if isinstance(rate, torch.Tensor) else rate
                       for rate in (group["lr"] for group in scheduler.optimizer.param_groups)]

    def restore(self) -> None:
        self._scheduler.load_state_dict(self._state)
        set_rates(self._scheduler.optimizer.param_groups, self._rates)


class Pace:
    """Watches one of PyTorch's or DeepSpeed's schedulers, from before it has taken over any state.

    Args:
        is_alone: Whether no other scheduler changes the same rates.

    Attributes:
        follows: Whether the scheduler follows the job.
        start: The position at which the job began.
        move: The script's scheduler steps per training step, once they are known. 0 if it is stepped less often.
        epoch_move: The same as a fraction, between its last two moves.
        job_steps: The job's length in scheduler steps, once it is measured.
        planned: The same, when the job began.
        misses_end: Whether it is made for the steps of all learners, and cannot be moved.
        has_other_epochs: Whether it follows the job because the script's own epochs are not the job's.
        is_unclear: Whether it counts epochs, and may be made for those of one learner or of all.
    """

    def __init__(self, scheduler: Any, is_alone: bool) -> None:
        self.scheduler, self.length = scheduler, _length_of(scheduler) if is_alone else 0
        self.follows = self._fits = self._followed = False
        self.start, self.is_alone = 0, is_alone
        self._may_measure = self._may_estimate = is_alone and not self.length
        self.misses_end = self.is_unclear = self.has_other_epochs = self._has_planned_epochs = False
        self._lowest: int | None = None  # Set for a scheduler that is held back, but never stepped back.
        self.job_steps = self.planned = 0.0
        self._first = self._last = _Snapshot(scheduler)
        self._position: int | None = None
        self.move = self._steps = 0
        self._has_moved = False
        self.epoch_move = 0.0
        self._moved_at, self._decays = -QUIET_STEPS, (0.0, False)

    def capture(self) -> list[Any]:
        return [self.follows, self._fits, self.planned]

    def restore(self, captured: list[Any], is_steady: bool, growth: float) -> None:
        """Continue from another process, so that even the first step has the right rate. The budget has changed by
        the factor `growth` since."""
        follows, fits, planned = captured
        self._followed, self.planned = bool(follows or (fits and not is_steady)), growth * planned
        self.follows = self.length > 0 and self._followed

    def step(self, job: JobPace) -> None:
        """Call after each training step."""
        position, self._steps = position_of(self.scheduler), self._steps + 1
        move = 0 if self._position is None else position - self._position
        if move > 0 and self._has_moved and not self.move:  # Two in a row: it is not stepped once per epoch.
            self.move = move
            if self._has_planned_epochs:  # The script has only skipped some steps, as after an overflow.
                self.length, self.planned = self.length * (not self._may_estimate), 0.0
                self.follows = self.is_unclear = self.misses_end = self.has_other_epochs = False
        if move > 0:
            self.epoch_move, self._moved_at = move / (self._steps - max(self._moved_at, 0)), self._steps
        self._has_moved = move > 0
        if self.follows and self.move and not 0 <= move <= self.move:  # The script sets the position, as by step(n).
            self.length, self.follows, self._may_estimate = 0, False, False
        if self.move:
            self._plan_steps(job)
        elif job.has_epochs and self._steps > QUIET_STEPS:
            self.follows = False
        elif not job.has_epochs and self.counts_epochs and (self.has_ended_epoch or self._is_left_following):
            self._plan_epochs(job)
        if self.follows:
            self._follow(job.progress)
        elif self._fits:
            self._hold()
        self._position = position_of(self.scheduler)

    def _plan_steps(self, job: JobPace) -> None:
        own, is_measured = self.start + job.steps * self.move, self._steps >= MEASURED_STEPS
        self._measure(own)
        if not self.follows and (is_measured or self._followed):
            self._estimate(own, job, DRIFT_STEPS * self.move)
        self._fits = self._is_near(own, job)
        ends_early = is_measured and own > self.length * MISMATCH_MAX
        if self._fits and not self.follows and (not job.is_steady or ends_early):
            self.follows, self._lowest = True, self.position if job.is_steady else None

    def _plan_epochs(self, job: JobPace) -> None:
        """In a loop of the script's own, each learner makes whole passes, and the script starts over when it ends."""
        own, is_first = self.start + job.steps * self.epoch_move or self.planned, not self.planned
        self._has_planned_epochs |= is_first
        self._measure(own)
        if not self.follows:
            self._estimate(own, job, 1)
        is_cut_short = job.is_steady and own * MISMATCH_MAX < self.length  # As the script alone would be.
        if not self.follows and self._is_near(own, job) and not is_cut_short:
            drift = abs(self.position - self.position_at(job.progress, self.length))
            if self._is_off(own) or drift > max(DRIFT * self.length, 0.5):
                self.follows, self._lowest = True, self.position
        self.has_other_epochs = self.follows and self._is_off(own)
        self.is_unclear = (is_first and job.learners > 1 and not self.length and self.decays_within(own)
                           and not _milestones_of(self.scheduler, round(2 * own)))

    @property
    def _is_left_following(self) -> bool:
        """Whether a predecessor's scheduler followed the job with a length that this one has yet to find."""
        return self._followed and not self.follows and self._steps == QUIET_STEPS + 1 and self.planned > 0

    def _total(self, own: float, job: JobPace) -> float:
        return self.start + (own - self.start) * job.learners

    def _is_near(self, own: float, job: JobPace) -> bool:
        return self.length / STRETCH_MAX <= self._total(own, job) and 0 < own <= self.length * STRETCH_MAX

    def _is_off(self, own: float) -> bool:
        return not 1 / MISMATCH_MAX <= own / self.length <= MISMATCH_MAX

    def _estimate(self, own: float, job: JobPace, drift_min: int) -> None:
        """Note the job's length, and let a scheduler without a length of its own follow if it has to."""
        is_first, total = not self.planned, self._total(own, job)
        self.job_steps, self.planned = own, self.planned or own
        is_for_all = is_first and not self.length and is_for_all_learners(self.scheduler, own, total)
        if not self._may_estimate:
            self.misses_end |= is_for_all
            return
        self.planned = total if is_for_all else self.planned
        drift = abs(self.position - self.position_at(job.progress, self.planned))
        has_drifted = drift > max(DRIFT * self.planned, drift_min) and not (job.is_steady and self.move)
        if is_for_all or self._followed or (has_drifted and self.decays_within(self.planned)):
            self.length, self.follows, self._lowest = max(round(self.planned), 1), True, self.position

    @property
    def position(self) -> int:
        return position_of(self.scheduler)

    @property
    def source(self) -> Source:
        if self.follows or (self.move and not self.length and _has_no_end(self.scheduler)):
            return Source.JOB
        return Source.STEPS if self.move else Source.LOOP if self.counts_epochs else Source.JOB

    @property
    def has_ended_epoch(self) -> bool:
        """True once for each move of a scheduler that is stepped per epoch."""
        return not self.move and self._steps == self._moved_at + QUIET_STEPS > 0

    @property
    def counts_epochs(self) -> bool:
        return not self.move and not isinstance(self.scheduler, lr_scheduler.ReduceLROnPlateau)

    def decays_within(self, length: float) -> bool:
        """The last answer is kept, since it takes calls of the script's function."""
        if self._decays[0] != length:
            self._decays = length, _decays_by_position(self.scheduler, round(length))
        return self._decays[1]

    def mark(self) -> None:
        """Remember the present state, because the script's next step of the scheduler may have to be undone."""
        self._last = _Snapshot(self.scheduler)

    def position_at(self, progress: float, end: float) -> float:
        return self.start + progress * (end - self.start)

    def move_to(self, position: int) -> None:
        """Step the scheduler to `position`, from an earlier state if that lies behind it."""
        if self._position is not None and not self.move:  # Only the script's own moves show what it counts.
            self._position += position - self.position
        if position < position_of(self.scheduler):
            (self._last if self._last.position <= position else self._first).restore()
        for _ in range(min(position - position_of(self.scheduler), REPLAY_MAX)):
            hold_at_end(self.scheduler)
            self.scheduler.step()

    def _measure(self, steps: float) -> None:
        """A decay that ends well before the job does may be meant to, and is left alone unless it climbs again."""
        if not self._may_measure:
            return
        self._may_measure, length = False, _measured_length(self.scheduler, round(SEARCH_MAX * steps))
        if length > 0 and (self._followed or length * MISMATCH_MAX >= steps
                           or (length * STRETCH_MAX >= steps and _climbs_after(self.scheduler, length))):
            self.length, self.follows = length, self._followed
        self._may_estimate &= length == 0

    def _hold(self) -> None:
        """A cosine would climb again after its end."""
        if self.position > self.length:
            self.move_to(self.length)
        if self.position + self.move > self.length:
            self.mark()
        hold_at_end(self.scheduler)

    def _follow(self, progress: float) -> None:
        target, position = self.position_at(progress, self.length), position_of(self.scheduler)
        slack = (1 - progress) * max(SLACK * self.length, 2 * self.move)
        lowest, highest = round(target - slack), min(round(target + slack), self.length)
        if not self.move:  # An epoch has one rate. In the first steps, it is not known what the scheduler counts.
            epoch = min(int(target), self.length - 1)
            lowest, highest = (epoch, epoch) if self._steps > QUIET_STEPS else (min(lowest, epoch), highest)
        if self._lowest is not None:
            lowest, highest = (max(one, min(self._lowest, self.length)) for one in (lowest, highest))
            self._lowest = min(max(position, lowest), highest)
        if not lowest <= position <= highest:
            self.move_to(min(max(position, lowest), highest))
        if position_of(self.scheduler) + self.move > highest:
            self.mark()
        hold_at_end(self.scheduler)
