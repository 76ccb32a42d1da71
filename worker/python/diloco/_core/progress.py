"""Estimates the job's token count between two reports of the syncer, so that schedules move at every step."""
from __future__ import annotations

import collections
import statistics


class Progress:
    """This learner's tokens are known exactly. The others are assumed to keep their recent pace relative to it."""

    def __init__(self, reported: int) -> None:
        self.tokens = float(reported)  # Decreases only when the job has lost work.
        self.own = 0
        self._heard = self._reported = self._others = reported
        self._own_at_report = 0
        # A median, because one pause of this learner, say to evaluate, makes the others look very fast.
        self._paces = collections.deque([0.0], maxlen=5)
        self._pace = 0.0

    @property
    def certain(self) -> int:
        """The tokens that are known to have been trained."""
        return max(self._reported, self.own + self._others)

    def step(self, tokens: int, reported: int) -> None:
        """Add a step of `tokens`. `reported` is the syncer's latest count for all learners."""
        self.own += tokens
        if reported < self._heard:  # Lost work has returned to the budget. It may have been this learner's.
            self.tokens = float(reported)
            self._reported, self._others, self._own_at_report = reported, reported - self.own, self.own
        self._heard = reported
        if reported > self._reported and self.own > self._own_at_report:
            others = max(self._others, reported - self.own)
            self._paces.append((others - self._others) / (self.own - self._own_at_report))
            self._pace = statistics.median_low(self._paces)
            self._reported, self._others, self._own_at_report = reported, others, self.own
        unreported = self._pace * (self.own - self._own_at_report)
        self.tokens = max(self.tokens, reported, self.own + self._others + unreported)
