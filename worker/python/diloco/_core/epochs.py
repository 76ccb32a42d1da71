"""Divides a job's token budget into epochs, and ends a loader's iteration with each."""
from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from .epoch_length import EpochLength, Loop

# An epoch that begins late has so many steps, which tells per-epoch schedulers from per-step ones.
STEPS_MIN = 2


class Epochs:
    """`count` equal shares of the budget. The last one lasts until the job ends.

    Args:
        tokens: The job's tokens so far.
        resumed: The epoch of the learner whose state this one continues, if any.
        length: The batches in an epoch, if the loader has a length.
        on_any_rank: A collective. Often only one rank reads the length, for its progress bar.

    Attributes:
        loop: The current epoch's training loop.
    """

    def __init__(self, count: int, budget: int, tokens: float, resumed: int | None, length: EpochLength | None = None,
                 on_any_rank: Callable[[bool], bool] = bool) -> None:
        self.count, self._budget, self._tokens, self.length = count, budget, tokens, length
        self._steps, self.is_over, self._on_any_rank = 0, False, on_any_rank
        # Epoch and schedulers must agree, and the other learner may have been just before or after a boundary.
        self.number = min(resumed, count - 1) if resumed is not None and abs(resumed - self._due) <= 1 else self._due
        self._steps_min = STEPS_MIN if tokens > 0 else 0
        self.loop: Loop | None = None
        self._newest: Loop | None = None
        self._begin(should_plan=True)

    def step(self, tokens: float, has_ended: bool, own_tokens: int = 0) -> None:
        self._steps, self._tokens = self._steps + 1, tokens
        if self._newest is not None and self._newest.is_open and not (self.loop and self.loop.is_open):
            self._train_on(self._newest)
        is_due, loop, length = self.is_behind, self.loop, self.length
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
            loop.limit, loop.is_final = loop.drawn, has_ended

    def _train_on(self, loop: Loop) -> None:
        earlier, self.loop, length = self.loop, loop, self.length
        if length is not None and length.is_fixed:
            loop.limit, loop.is_promised = length.whole, False
        elif length is not None and earlier is not None and earlier.drawn >= earlier.limit:
            loop.limit, length.is_passing = earlier.drawn, False  # A second phase, as for a GAN's other half.
            loop.is_promised = earlier.is_promised
        elif length is not None:
            loop.is_promised = earlier is None and self._on_any_rank(loop.is_promised)
            loop.limit = length.planned if loop.is_promised else math.inf

    def advance(self) -> None:
        """Begin the next epoch, or the same one again if the script's loop has ended before it. None is skipped."""
        is_promised = self.loop is not None and self.loop.is_promised
        moves_on = self.is_over or (is_promised and (self.is_behind or (self.is_complete and not self.is_last)))
        if moves_on:
            self.number, self.is_over = self.number + 1, False
            self._steps_min = self._steps + STEPS_MIN * self.is_behind
        self._begin(should_plan=moves_on or self.is_complete)

    def _begin(self, should_plan: bool) -> None:
        if self.loop is not None:  # The script may keep its iterator for the next epoch.
            self.loop.drawn, self.loop.limit = 0, math.inf
        self.loop = self._newest = None
        if self.length is not None:
            if should_plan:
                self.length.plan(self.position, self.is_last)
            self.length.begin(self.position)

    def batches(self, iterate: Callable[[], Iterable[Any]]) -> Iterator[Any]:
        """Yield batches up to the limit that steps set. A loop without steps gets one pass."""
        loop, length, steps = Loop(), self.length, -1
        while steps < 0 or (steps != self._steps and (not self.is_over or loop.limit < math.inf)):
            steps, loop.is_open = self._steps, True
            try:
                for batch in iterate():
                    if length is not None and loop.drawn == 0:
                        loop.is_promised, length.is_passing = length.is_read, self.loop is not None
                    loop.drawn, self._newest = loop.drawn + 1, loop
                    yield batch
                    if loop.drawn >= loop.limit:
                        return
            finally:
                loop.is_open = False
                if length is not None and loop is self._newest:
                    length.is_passing = False
        if length is not None and loop is not self.loop:
            length.end_pass()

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
