"""Lets a test's learner report what it has seen after a stop or a notice, which would end an ordinary script."""
import contextlib

from diloco import Interrupted
from diloco._core.learner import BaseLearner

_exit = BaseLearner._exit_if_interrupted


def outlive_interruptions():
    """From now on `step` returns False instead, as if the script caught the exception around each call."""
    def caught(learner):
        with contextlib.suppress(Interrupted):
            _exit(learner)

    BaseLearner._exit_if_interrupted = caught
