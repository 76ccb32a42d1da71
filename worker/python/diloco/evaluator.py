"""An evaluator in the user's own code: follows the ensemble's parameters and reports their validation loss."""
from __future__ import annotations

import time

from ._core import library
from .member import Member
from .ranks import PATIENCE

POLL_SECONDS = 1.0  # Python sees signals only between two calls of the library.


class Evaluator(Member):
    """Receives the ensemble's parameters, and changes nothing.

        evaluator = diloco.Evaluator(model)
        while evaluator.wait():
            evaluator.report(validation_loss(model), sequences=256)
        evaluator.close()

    Arguments are a Learner's. Of several processes all call each function, and the first one's loss is reported.
    Without DILOCO_JOB in the environment `wait` returns True once, so that the model is evaluated as it is."""

    def __init__(self, model, *, group=None, masters=None, buffers=(), embeddings=None):
        super().__init__(model, library.EVALUATOR, group=group, masters=masters, buffers=buffers, embeddings=embeddings)
        self._seen, self._began = None, 0.0  # How many updates the last `wait` brought with it, and when.

    def wait(self, every=0.0):
        """Waits for new parameters, which are in the model then, and until `every` seconds after the last ones.
        False: the job is over, and its last parameters have been seen. They stay in the model."""
        if self._seen is not None and self.in_job and self.ended is None:
            self._lead(lambda: self._poll(every))
        if self._seen == self.info.updates_total or (self._seen is None and self.ended is not None):
            return False  # Nothing new came, or the job was over before this evaluator got anything.
        self._seen, self._began = self.info.updates_total, time.monotonic()
        return True

    def _poll(self, every):
        while True:
            result = self._link.call("poll", POLL_SECONDS, self.info)
            is_new = self.info.updates_total > self._seen and time.monotonic() >= self._began + every
            if result != library.CONTINUE or is_new:
                return result
            self.ranks.order(PATIENCE)

    def report(self, loss, sequences=1):
        """Reports the validation loss of the parameters as they are now, measured on so many sequences."""
        if self._link is not None:
            self._link.call("report", float(loss), int(sequences))
