"""What the callbacks for the Trainer and for Lightning share: joining, stepping, and how training ends."""
from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterable
from typing import Any

import torch

from .._core.library import Refused, log
from ..learner import Learner, Notice
from . import unfreezing
from .plan import Plan

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


class _Signals:
    """Notes the signals that the script or its framework handles."""

    def __init__(self) -> None:
        self.came = False
        self._handlers: dict[int, Callable[..., Any]] = {}
        for number in _SIGNALS if threading.current_thread() is threading.main_thread() else ():
            handler = signal.getsignal(number)
            is_ours = isinstance(getattr(handler, "__self__", None), Notice)
            if callable(handler) and handler is not signal.default_int_handler and not is_ours:
                self._handlers[number] = handler
                signal.signal(number, self._note)

    def close(self) -> None:
        for number, handler in self._handlers.items():
            if signal.getsignal(number) == self._note:
                signal.signal(number, handler)

    def _note(self, number: int, frame: object) -> None:
        self.came = True
        self._handlers[number](number, frame)


class Driver:
    """Creates the learner of a framework's training run.

    Args:
        hooks: The script's callbacks, and other objects with hooks.
        options: As for diloco.Learner.

    Attributes:
        first_step: The job's position, at which the framework's counters continue. It is 0 if hooks unfreeze the
            model, since they would miss the epoch that they wait for.
        is_replanned: Whether the length differs from the one that the framework was given.
    """

    def __init__(self, model: torch.nn.Module, plan: Plan, hooks: Iterable[Any], **options: Any) -> None:
        frozen = unfreezing.candidates(model)
        frozen = frozen if frozen and unfreezing.is_expected(hooks, model) else []
        try:
            with unfreezing.trainable(frozen):
                self.learner: Any = Learner(model, **options)
        except Refused as refusal:
            if refusal.reason == "data":
                raise Refused(f"{refusal}. If the learners have different data on purpose, pass share_data=False to "
                              "the callback", refusal.words) from None
            if not frozen or refusal.reason != "tensors":
                raise
            self.learner = Learner(model, **options)  # The job began without them.
        if self.learner._audit is not None:
            self.learner._judge.may_refuse = False  # A framework's steps and epochs are the job's.
        self.plan, self.is_replanned = plan, plan.join(self.learner)
        self.first_step = 0 if frozen else plan.place
        self._signals: _Signals | None = None
        self.has_asked = False

    def step(self, tokens: int, loss: Any) -> bool:
        """Report an optimizer step, and return whether training goes on. It ends exactly with the budget if it can."""
        self._signals = self._signals or _Signals()  # Frameworks install their handlers after the learner is created.
        learner = self.learner
        goes_on = learner.step(tokens, loss)
        if goes_on and 0 < learner.info.token_budget <= learner._progress.certain:
            learner._await_budget()
            learner._exit_if_interrupted()
        self.plan.step()
        return learner.ended is None

    def stop(self) -> bool:
        """Handle the framework's wish to stop, and return whether it may.

        After a signal this learner leaves and is replaced. Any other stop, as by early stopping, is meant for the job.
        """
        if self.learner.ended is not None or self.learner.ranks.any(self._signals is not None and self._signals.came):
            return True
        self.has_asked = True
        self.learner.finish()
        return self.learner.ended is not None

    def warn_of_length(self) -> None:
        """Call if a scheduler was built with the length that the framework was given."""
        if self.is_replanned:
            log.warning("the job lasts %d steps, which was not known when the scheduler was built: let DILOCO_JOB_FILE "
                        "name the job's current manifest as JSON", self.plan.length)

    def close(self) -> None:
        if self._signals is not None:
            self._signals.close()
        self.learner.close()
