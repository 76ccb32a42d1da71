"""What an evaluator of any framework does once it has joined: waits for new parameters, and reports their loss."""
from __future__ import annotations

import time
from typing import Any

from . import library
from .member import BaseMember
from .orders import PATIENCE

POLL_SECONDS = 1.0  # Python sees signals only between two calls of the library.


class BaseEvaluator(BaseMember):
    _seen: Any = None  # How many updates the last `wait` brought with it; None before the first.
    _began = 0.0  # When that was.

    def wait(self, every: float = 0.0) -> bool:
        """Waits for new parameters, which are in the model then, and until `every` seconds after the last ones.
        False: the job is over, and its last parameters have been seen. They stay in the model."""
        if self._seen is not None and self.in_job and self.ended is None:
            self._lead(lambda: self._poll(every))
        if self._seen == self.info.updates_total or (self._seen is None and self.ended is not None):
            return False  # Nothing new came, or the job was over before this evaluator got anything.
        self._seen, self._began = self.info.updates_total, time.monotonic()
        return True

    def _poll(self, every: float) -> int:
        while True:
            result = self._link.call("poll", POLL_SECONDS, self.info)
            is_new = self.info.updates_total > self._seen and time.monotonic() >= self._began + every
            if result != library.CONTINUE or is_new:
                return result
            self.ranks.order(PATIENCE)

    def report(self, loss: Any, sequences: int = 1) -> None:
        """Reports the validation loss of the parameters as they are now, measured on so many sequences."""
        if self._link is not None:
            self._link.call("report", float(loss), int(sequences))
        self._end_evaluation()

    def _end_evaluation(self) -> None:
        """Runs on every rank, when the memory that an evaluation needs is known."""
