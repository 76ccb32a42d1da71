"""Keeps a learner that was interrupted from publishing its model through a trainer's own calls.

An interruption ends the script, unless that handles the signal itself or saves in a `finally` block. Such a script
would save or upload a half-trained model, perhaps over the job's result."""
from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from .._core.library import announce


def guard(trainer: Any, name: str, obstacle: Callable[..., str | None]) -> None:
    """Make a method of `trainer` do nothing whenever `obstacle`, given the same arguments, returns a reason."""
    method = getattr(trainer, name)

    @functools.wraps(method)
    def guarded(*arguments: Any, **options: Any) -> Any:
        if (reason := obstacle(*arguments, **options)) is None:
            return method(*arguments, **options)
        if reason:
            announce("trainer.%s is skipped in a learner that %s", name, reason)
        return None

    setattr(trainer, name, guarded)


INTERRUPTED = ("was interrupted, since its model is not the result. Put other code that saves or uploads the model "
               "under `if callback.learner.has_result`")
