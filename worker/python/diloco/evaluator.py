"""An evaluator in the user's own code: follows the ensemble's parameters and reports their validation loss."""
from __future__ import annotations

from ._core import library
from ._core.evaluator import BaseEvaluator
from ._model import stages
from ._model.extra import with_extra
from .member import Member


class Evaluator(BaseEvaluator, Member):
    """Loads the job's merged weights into a model, and reports their validation loss.

        evaluator = diloco.Evaluator(model)
        while evaluator.wait():
            evaluator.report(validation_loss(model), sequences=256)
        evaluator.close()

    It takes the same arguments as Learner. Every rank must call each method, and rank 0's loss is reported.
    Outside a job, `wait` returns True once, so that the model is evaluated as it is."""

    def __init__(self, model, *, group=None, masters=None, buffers=(), embeddings=None, bounds=None, extra=None):
        model = with_extra(stages.as_module(model), extra) if library.in_job() else model
        super().__init__(model, library.EVALUATOR, group=group, masters=masters, buffers=buffers, embeddings=embeddings,
                         bounds=bounds)

    def _end_evaluation(self) -> None:
        if self.in_job and self.ended is None and not self._exchange.is_closed:
            self._exchange.end_step()
