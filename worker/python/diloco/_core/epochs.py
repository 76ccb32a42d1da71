"""Divides a job's token budget into epochs, and ends a loader's iteration with each.

One rank alone may look at the data or read its length. So the ranks agree at each step on which loop trains, and all
that decides about a loop's end follows from that and from the job's tokens. Ranks that get their batches from rank 0
follow its loop."""
from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from .epoch_length import SLACK_OF_JOB, SLACK_STEPS, EpochLength, Loop
from .library import warn_once

# An epoch that begins late has so many steps, which tells per-epoch schedulers from per-step ones.
STEPS_MIN = 2
AHEAD_MAX = 0.5  # A learner runs so many epochs ahead of the job rather than repeat one.
_STARTS, _HAS_READ, _IS_READER = 1, 2, 4  # What a rank tells the others at a step.


@dataclasses.dataclass(eq=False)
class _Iteration:
    """One rank's iteration over the loader. It has a `loop` once a step has trained on it."""

    drawn: int = 0
    is_promised: bool = False
    loop: Loop | None = None

    @property
    def has_limit(self) -> bool:
        return self.loop is not None and self.loop.limit < math.inf


class Epochs:
    """`count` equal shares of the budget. The last one lasts until the job ends.

    Args:
        tokens: The job's tokens so far.
        resumed: The epoch of the learner whose state this one continues, if any.
        length: The batches in an epoch, if the loader has a length.
        gather: A collective that returns a number of each rank.
        peer_left: `left` of the running learner whose state this one continues.

    Attributes:
        loop: The current epoch's training loop.
        is_even: Whether all learners have trained as much as this one. Its own count then gives the job's position
            exactly, whereas the syncer's reports are late.
    """

    def __init__(self, count: int, budget: int, tokens: float, resumed: int | None, length: EpochLength | None = None,
                 gather: Callable[[float], list[float]] = lambda number: [number], peer_left: float | None = None
                 ) -> None:
        self.count, self._budget, self._tokens, self.length = count, budget, tokens, length
        self._steps, self.is_over, self._gather = 0, False, gather
        self._even_tokens, self._step_tokens, self.is_even = tokens, 0, True
        self._is_late = tokens > SLACK_OF_JOB * budget
        # Epoch and schedulers must agree, and the other learner may have been just before or after a boundary.
        self.number = min(resumed, count - 1) if resumed is not None and abs(resumed - self._due) <= 1 else self._due
        self._steps_min = STEPS_MIN if tokens > 0 else 0
        self._has_read = self._has_repeated = False
        self._is_reader = self._has_followers = False  # A follower has never drawn the batches of a training loop.
        self.loop: Loop | None = None
        self._drawing: list[_Iteration] = []  # The open ones that have drawn since the last step, the latest last.
        self._training: list[_Iteration] = []
        self._begin(should_plan=True, others_left=math.inf if peer_left is None else peer_left)

    def step(self, tokens: float, has_ended: bool, own_tokens: int = 0, may_finish: bool = False,
             is_main: bool = False) -> None:
        """Call on every rank. `may_finish`: a loop that is nearly complete may outlast the job's budget. In the main
        learner, whose script may save at its last batch, so may any loop that was promised its length."""
        self._steps += 1
        self._locate(tokens, own_tokens)
        self._find_loop()
        is_due, loop, length = self.is_behind, self.loop, self.length
        if loop is not None:
            loop.steps += 1
        if self.is_over and not has_ended:
            return
        if length is not None and loop is not None:
            length.step(loop.drawn, self.position, own_tokens * self.count / self._budget)
            if loop.is_promised:
                is_due = is_due and (self.is_complete or length.breaks_promise(self.number, self.position))
            elif length.holds:
                is_due = loop.drawn >= length.planned and not self.is_last
        self.is_over = has_ended or (is_due and self._steps >= self._steps_min)
        if self.is_over and loop is not None:
            rest = self._last_batch - loop.drawn
            is_spent = self._budget - tokens <= max(SLACK_OF_JOB * self._budget, SLACK_STEPS * self._step_tokens)
            is_owed = length is not None and (rest <= length.rest_max or (is_main and loop.is_promised))
            finishes = may_finish and is_spent and is_owed and 0 < rest < math.inf
            loop.limit, loop.is_final = self._last_batch if finishes else loop.drawn, has_ended

    def _locate(self, tokens: float, own_tokens: int) -> None:
        self._tokens = tokens
        if self.length is not None:
            self._step_tokens = max(self._step_tokens, own_tokens * self.length.learners)
            self._even_tokens += own_tokens * self.length.learners
            slack = max(self.length.slack * self._budget / self.count, SLACK_STEPS * self._step_tokens)
            self.is_even = abs(self._even_tokens - tokens) <= slack
            self._tokens = self._even_tokens if self.is_even else tokens

    def _find_loop(self) -> None:
        """A rank that keeps a second iterator open cannot tell at once which one trains. Both count until it shows."""
        drawing, self._drawing = self._drawing, []
        if continuing := [one for one in self._training if one in drawing]:
            self._train_on(continuing, self.loop)
        self._follow_leader()
        starts = bool(drawing) and not (self.loop and self.loop.is_open)
        has_read = self.length is not None and self.length.is_read
        own = _STARTS * starts + _HAS_READ * has_read + _IS_READER * self._is_reader
        told = [int(number) for number in self._gather(own)]
        self._has_read |= any(number & _HAS_READ for number in told)
        if told[0] & _STARTS and all(number & _STARTS for number in told if number & _IS_READER):
            self._is_reader, self._has_followers = starts, not all(number & _STARTS for number in told)
            drawing = drawing if starts else []
            counts = zip(self._gather(len(drawing)), self._gather(drawing[-1].drawn if starts else 0))
            _, drawn = min(count for count in counts if count[0])
            is_promised = any(self._gather(any(one.is_promised for one in drawing)))
            self._train_on(drawing, self._new_loop(int(drawn), is_promised))

    def _follow_leader(self) -> None:
        """Tell the ranks that draw no batches how far the loop has come. Call on every rank."""
        if self._has_followers and self.loop is not None:
            drawn, is_open = divmod(int(self._gather(2 * self.loop.drawn + self.loop.is_open)[0]), 2)
            if not self._is_reader:
                self.loop.drawn, self.loop.is_open = drawn, bool(is_open)

    def _train_on(self, iterations: list[_Iteration], loop: Loop | None) -> None:
        for one in (*self._training, *iterations):
            one.loop = loop if one in iterations else None
        self._training, self.loop = iterations, loop

    def _new_loop(self, drawn: int, is_promised: bool) -> Loop:
        earlier, length = self.loop, self.length
        if length is not None and length.is_fixed:
            return Loop(drawn, length.whole)
        if length is not None and earlier is not None and earlier.drawn >= earlier.limit:
            length.is_passing = False  # A second phase, as for a GAN's other half.
            return Loop(drawn, earlier.drawn, is_promised=earlier.is_promised)
        if length is not None and earlier is None and is_promised:
            return Loop(drawn, length.planned, is_promised=True)
        return Loop(drawn)

    def advance(self) -> None:
        """Begin the next epoch, or the same one again if the job has most of it left. None is skipped. Call on every
        rank."""
        self._follow_leader()
        keeps_promise = self.loop is not None and self.loop.is_promised and self.is_complete
        moves_on = self.is_over or (not self.is_last and (keeps_promise or self.position >= 1 - AHEAD_MAX))
        if moves_on:
            self.number, self.is_over = self.number + 1, False
            self._steps_min = self._steps + STEPS_MIN * self.is_behind
        else:
            self._has_repeated |= self.is_last
            warn_once("an epoch comes again, because %s", self._cause_of_repeat())
        self._begin(should_plan=moves_on or self.is_complete)

    def _cause_of_repeat(self) -> str:
        if not self.is_complete:
            return ("the script has left its loop long before the job's epoch ended: remove a step limit or a break of "
                    "its own, and let training.tokenBudget end the job")
        if self.length is not None and self.length.is_fixed:
            return ("no loop may exceed the len(loader) that was read before learner.epochs, and this learner's share "
                    "is larger: read the length inside the epoch, or count steps and use learner.progress")
        return ("the last loop had the len(loader) batches that were read before it, and the job still needs this "
                "learner, for the rest of its budget or for its part of a stream: count steps and use learner.progress")

    def _begin(self, should_plan: bool, others_left: float = math.inf) -> None:
        for one in self._training:  # The script may keep its iterator for the next epoch.
            one.drawn = 0
        self._train_on([], None)
        self._drawing = []
        if self.length is not None:
            if should_plan:
                self.length.plan(self.position, self.is_last and (self._is_late or not self.is_even), others_left)
            self.length.begin(self.position)

    def batches(self, iterate: Callable[[], Iterable[Any]]) -> Iterator[Any]:
        """Yield batches up to the limit that steps set. A loop without steps gets one pass."""
        own, steps = _Iteration(), -1
        try:
            while steps < 0 or (steps != self._steps and (not self.is_over or own.has_limit)):
                steps = self._steps
                for batch in iterate():
                    self._draw(own)
                    yield batch
                    if own.loop is not None and own.drawn >= own.loop.limit:
                        return
        finally:
            if own.loop is not None:
                own.loop.is_open = False
            if self.length is not None and self._drawing[-1:] == [own]:
                self.length.is_passing = False
            self._drawing = [one for one in self._drawing if one is not own]
        if self.length is not None and own.loop is None:
            self.length.end_pass()

    def _draw(self, own: _Iteration) -> None:
        if self.length is not None and own.drawn == 0:
            own.is_promised = self.length.is_read
        if self.length is not None and (own.drawn == 0 or own.loop is not None):
            self.length.is_passing = self.loop is not own.loop
        own.drawn += 1
        self._drawing = [*(one for one in self._drawing if one is not own), own]
        if own.loop is not None:
            own.loop.drawn, own.loop.is_open = own.drawn, True

    @property
    def _last_batch(self) -> float:
        """The count at which the script expects its last loop to end; infinite if it has no such expectation."""
        loop, length = self.loop, self.length
        if not self.is_last or loop is None or length is None:
            return math.inf
        is_planned = self._has_read and self.is_even and length.holds
        return length.planned if is_planned and loop.limit == math.inf else loop.limit

    @property
    def left(self) -> float | None:
        """What the script's last loop has left, as a fraction of this learner's share; None if it has no set end."""
        if self.loop is None or self.length is None or self._last_batch == math.inf:
            return None
        return max(self._last_batch - self.loop.drawn, 0) / self.length.share

    @property
    def has_last_batch(self) -> bool:
        """Whether the step that has just ended is the script's last, so that this learner should wait in it. The script
        then saves the job's final weights after its loop."""
        loop, length = self.loop, self.length
        if not self.may_wait or loop is None or length is None:
            return False
        trained = min(max(loop.drawn - length.ahead, loop.steps * length.step_batches), loop.drawn)
        # A rest of less than a step may get no step of its own. It only matters near the job's end.
        return 0 <= self._last_batch - trained < (length.step_batches if self._is_early else 1)

    @property
    def _is_early(self) -> bool:
        """Whether more than a trifle of the budget is left."""
        return self._tokens < (1 - SLACK_OF_JOB) * self._budget

    @property
    def may_wait(self) -> bool:
        """Whether a learner whose loop has ended should wait for the job's end rather than repeat the last epoch."""
        has_done_its_share = self._even_tokens >= (1 - SLACK_OF_JOB) * self._budget and self.length is not None
        return self.is_last and (self.position >= 1 - AHEAD_MAX or has_done_its_share) and not self._has_repeated

    @property
    def is_finishing(self) -> bool:
        """Whether the job has ended, and the training loop still gets its last batches."""
        return self.loop is not None and self.loop.is_final and not self.is_complete

    @property
    def steps_left(self) -> float:
        """The steps until a finishing loop is complete."""
        return (self.loop.limit - self.loop.drawn) / self.length.step_batches if self.loop and self.length else 0

    def cut(self) -> None:
        """End a finishing loop before its last batch."""
        if self.loop is not None:
            self.loop.limit = self.loop.drawn

    @property
    def is_complete(self) -> bool:
        """Whether the training loop has had all its batches."""
        return self.loop is not None and self.loop.drawn >= self.loop.limit

    @property
    def lag(self) -> int:
        """The epochs by which the job is ahead of a loop that has to keep its length."""
        is_bound = self.loop and self.loop.is_promised and self.length and not self.length.holds
        return self._due - self.number if is_bound and not self.is_complete else 0

    @property
    def is_last(self) -> bool:
        return self.number == self.count - 1

    @property
    def is_behind(self) -> bool:
        return self._due > self.number

    @property
    def position(self) -> float:
        """The share of the current epoch that the job has trained."""
        return self._tokens * self.count / self._budget - self.number

    @property
    def _due(self) -> int:
        return min(int(self._tokens * self.count // self._budget), self.count - 1)
