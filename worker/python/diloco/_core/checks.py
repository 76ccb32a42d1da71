"""Checks what the job assumes about a script, in the same way for every framework. Each looks at what the script does.

rate_judge.py judges the learning rate, and the syncer whatever needs several learners (audit.py)."""
from __future__ import annotations

import enum
import functools
import hashlib
import math
from collections.abc import Callable, Iterator

from .library import Info, announce, log, warn_once
from .orders import Orders

FIRST_BATCH, LAST_BATCH = 2, 9  # The steps whose batches the syncer compares between learners.
# With fewer steps than this, a model is usually short of updates rather than of data, so it matters that each of N
# learners takes only an Nth of them.
FEW_STEPS = 200
TRAINING_STEPS_MIN = 10  # A smaller budget was probably meant as a number of steps.
LOSSES_COMPARED = 8  # Steps. First losses are equal on all ranks if the output layer starts at zero.
GRID = 200  # A schedule is sampled at distances of one such part of the step.
FLAT = 1e-4  # The share of its fall that a decay still has ahead at nine tenths of its length, at least.


class Data(enum.Enum):
    """Who gives each learner its own batches."""

    JOB = enum.auto()
    SCRIPT = enum.auto()  # It has said so with data=False.
    UNKNOWN = enum.auto()


class Checks:
    """The checks of one learner. Only its leading process has them.

    Args:
        note: Adds an entry to the tape: its kind, three numbers and a text.
        is_restart: Whether the job had trained before this learner joined.
    """

    def __init__(self, data: Data, is_restart: bool, note: Callable[[bytes, int, int, int, None], object]) -> None:
        self._data, self._is_restart, self._note = data, is_restart, note
        self._steps = 0
        self._digests: list[str] = []

    @property
    def wants_batch(self) -> bool:
        """Whether `see` should be called for the current step. Its later calls may get activations, not the batch."""
        return self._data is not Data.JOB and len(self._digests) <= self._steps + 1 - FIRST_BATCH and self.is_early

    @property
    def is_early(self) -> bool:
        return self._steps < LAST_BATCH

    def see(self, digest: str) -> None:
        self._digests.append(digest)

    def step(self, info: Info, tokens: int) -> None:
        """Call after each step, in which all ranks together have trained `tokens`."""
        self._steps += 1
        if self._steps == LAST_BATCH and self._sees_batches:
            text = f"[{len(self._digests)}" + "".join(f"{digest!r}," for digest in self._digests)
            self._note(b"batches", int(hashlib.sha256(text.encode()).hexdigest()[:16], 16) >> 2, 0, 0, None)
        if self._steps == 1 and info.token_budget and tokens:
            _check_budget(info, tokens)
        if self._steps >= LAST_BATCH and self._data is Data.UNKNOWN and (info.learners > 1 or self._is_restart):
            warn_once("coverage is not checked, so learners may repeat some data and miss the rest: pass the loader "
                      "as data=, or data=False if the script draws other batches on each learner")
        if self._steps == LAST_BATCH and self._data is not Data.JOB and info.learners > 1 and not self._sees_batches:
            announce("the job cannot see the batches, so it cannot check that learners do not train on identical "
                     "batches: pass the loader as data=, or each batch as learner.step(..., batch=batch)")

    @property
    def _sees_batches(self) -> bool:
        return len(set(self._digests)) > 1  # Constant digests are of something else than the batch.


def _check_budget(info: Info, tokens: int) -> None:
    steps = info.token_budget / tokens / max(info.learners, 1)
    if steps < TRAINING_STEPS_MIN:
        log.warning("the budget of %d lasts fewer than %d steps per learner, since one step counts as %d: raise "
                    "training.tokenBudget, which counts tokens or samples and not steps", info.token_budget,
                    TRAINING_STEPS_MIN, tokens)
    elif steps < FEW_STEPS and info.learners > 1:  # Only the owner knows whether the batch is divided already.
        announce(f"each of {info.learners} learners takes only about {float(f'{steps:.2g}'):.0f} steps")


class DataParallelism:
    """Finds out how many ranks train on data of their own, where neither a wrapper nor the script says so. Ranks with
    the same batches have the same losses. All ranks call `step` together, until `is_settled`.

    Args:
        are_whole: Whether every rank holds the whole model. Otherwise a loss may be a part or a placeholder.
    """

    def __init__(self, ranks: Orders, are_whole: bool) -> None:
        self._ranks, self._are_whole = ranks, are_whole
        self._losses: list[list[float]] = []
        self.is_settled = False

    def step(self, loss: float) -> int:
        """Return the number as far as it is known, given this rank's loss or NaN."""
        self._losses.append(self._ranks.gather_numbers(loss))
        size = self._ranks.size
        count = len({own for own in zip(*self._losses) if all(map(math.isfinite, own))})
        is_sure = self._are_whole and count > 1 and size % count == 0
        self.is_settled = (is_sure and count == size) or len(self._losses) == LOSSES_COMPARED
        if self.is_settled and not is_sure and (self._are_whole or count > 1) and self._ranks.is_leader:
            log.warning("it is unknown how many of this learner's %d ranks train on data of their own, so only the "
                        "tokens of rank 0 count: pass that number as diloco.Learner(..., data_parallel=N)", size)
        return count if is_sure and self.is_settled else 1


def check_total(ranks: Orders, tokens: int, records: int) -> None:
    """Warn if `tokens` cannot be what all processes together have trained on `records`. They call this together."""
    counts = ranks.gather_numbers(tokens)
    if ranks.is_leader and ranks.size > 1 and (len(set(counts)) > 1 or 0 < tokens < records):
        log.warning("the processes of this learner pass %s as tokens, so the job miscounts its budget: each must pass "
                    "the tokens of all processes together", sorted({int(count) for count in counts}))


def _value(schedule: Callable[[int], float], step: int) -> float:
    try:
        return max(float(schedule(step)), 0.0)
    except Exception:  # A schedule may refuse steps beyond its end in any way.
        return math.inf


def _grid(step: int, limit: int) -> Iterator[int]:
    while step <= limit:
        yield step
        step += 1 + step // GRID


def stairs(schedule: Callable[[int], float], limit: int) -> list[int]:
    """Return about where, up to `limit`, a function of the step drops from one level to the next."""
    if _value(schedule, 1) != _value(schedule, 1):  # It has a state, which further calls would disturb.
        return []
    steps = list(_grid(0, limit))
    values = [_value(schedule, step) for step in steps]
    return [step for step, *near in zip(steps[2:], values, values[1:], values[2:], values[3:])
            if near[0] == near[1] > near[2] == near[3]]


def rises_after(schedule: Callable[[int], float], end: int) -> bool:
    return _value(schedule, end) < _value(schedule, end + 1 + end // 4) < math.inf


def decay_end(schedule: Callable[[int], float], limit: int) -> int:
    """Return the step at which a function of the step has gradually fallen to its lowest value.

    It is 0 if there is no such step up to `limit`, as with a constant rate, a staircase, restarts, or a decay that only
    approaches its floor."""
    at, grid = functools.partial(_value, schedule), functools.partial(_grid, limit=limit)

    def is_falling(step: int) -> bool:
        return at(step + 1) < at(step)

    peak, low, end = at(1), 0, 0
    if at(1) != peak:  # It has a state, which further calls would disturb.
        return 0
    for step in grid(1):
        if is_falling(step):
            low = step
        elif low or at(step) == math.inf:
            end = step
            break
        peak = max(peak, at(step))
    if not (low and end):
        return 0
    while end - low > 1:
        middle = (low + end) // 2
        low, end = (middle, end) if is_falling(middle) else (low, middle)
    floor = at(end)
    is_gradual = is_falling(end - 2) and at(end * 9 // 10) - floor > FLAT * (peak - floor)
    restarts = (peak + floor) / 2 < at(end + 1) < math.inf
    return end if is_gradual and not restarts and all(at(step) >= floor for step in grid(end)) else 0
