"""Limits the time of the steps that a loop takes after the job's end, to get the batches that it was promised."""
import math

from . import job


class Overtime:
    """These steps may take half of the script's time after training, which leaves the rest for its last lines."""

    def __init__(self, now: float) -> None:
        seconds = job.manifest_settings().get("learners.afterTrainingSeconds", math.inf)
        self._deadline, self._stepped_at, self._shortest_step = now + seconds / 2, now, math.inf

    def allows(self, steps_left: float, now: float) -> bool:
        """Call after each step. The shortest step sets the pace, since others may include an evaluation."""
        self._shortest_step, self._stepped_at = min(self._shortest_step, now - self._stepped_at), now
        return now + steps_left * self._shortest_step <= self._deadline
