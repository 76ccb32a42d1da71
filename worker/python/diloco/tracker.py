"""Logs a job as one run in Weights & Biases or MLflow, from whichever learner is the main one."""
from __future__ import annotations

import hashlib
import importlib
import math
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Any

from ._core.library import log
from ._core.outbox import Outbox
from ._core.tracking import Outcome, Row

__all__ = ["Tracker"]

SERVICES = ("wandb", "mlflow")
# The script waits so long for the run to open, since it may use it at once, and in the end for its last rows.
OPEN_SECONDS, CLOSE_SECONDS = 20.0, 25.0
RETRY_SECONDS = 60


class Tracker:
    """Create it and call it in every learner. Outside a job it logs an ordinary run, by steps.

        with diloco.Tracker(learner, "wandb", project="llama") as tracker:
            ...
            tracker.log({"lr": lr})

    The service is called on a thread of its own.

    Args:
        learner: A PyTorch or JAX learner.
        service: "wandb" or "mlflow".
        rank: The rank of the main learner that logs.
        options: For wandb.init, or for MlflowClient.create_run.

    Raises:
        ValueError: If the service is unknown.
    """

    def __init__(self, learner: Any, service: str, *, rank: int = 0, **options: Any) -> None:
        if service not in SERVICES:
            raise ValueError(f"diloco.Tracker logs to {' or '.join(SERVICES)}, not to {service!r}")
        self._learner, self._service, self._process = learner, service, os.getpid()
        self._run = importlib.import_module(f"._libraries.{service}", __package__).Run(options)
        self._name = os.environ.get("DILOCO_JOB") or None
        identity = f"{self._name}/{learner.info.run}" if learner.in_job else uuid.uuid4().hex
        self._key = hashlib.sha256(identity.encode()).hexdigest()[:16]
        self._is_wanted = False  # Whether this learner should hold the run. Only the script's thread sets it.
        self._is_open = self._is_prepared = False  # Only the outbox's thread sets these.
        self._outbox: Outbox | None = None
        if learner.ranks.rank == rank if learner.in_job else learner.is_main:
            self._outbox = Outbox(service, self._connect, self._deliver, RETRY_SECONDS)
            # This comes before the exit handler of W&B, which would mark the run as finished.
            threading._register_atexit(self._at_exit)  # type: ignore[attr-defined]
            if self._follow():
                self._outbox.wait(OPEN_SECONDS)

    def log(self, metrics: Mapping[str, Any] | None = None) -> None:
        """Add `metrics` and `learner.metrics()` at the job's token count, if this is the main learner.

        It does not wait for the service. A failure of that is a warning, and the rows are sent once it is back."""
        if self._follow():
            row = self._row()
            self._submit(Row({**row, **on_host(metrics or {})}, row["diloco/tokens"], time.time()))

    def close(self) -> None:
        """Send the last rows, and mark the run as finished if the job has ended, or else as interrupted."""
        self._end(isinstance(sys.exc_info()[1], Exception))

    def __enter__(self) -> Tracker:
        return self

    def __exit__(self, _kind: object = None, error: BaseException | None = None, *_: object) -> None:
        self._end(error is not None and not (isinstance(error, SystemExit) and error.code in (None, 0, 143)))

    # --- the script's thread ---

    def _at_exit(self) -> None:
        self._end(getattr(sys, "last_value", None) is not None, self._run.FINISHES_AT_EXIT)

    def _end(self, has_failed: bool, finishes_itself: bool = False) -> bool:
        """Return whether the service has got everything."""
        outbox, learner = self._outbox, self._learner
        if outbox is None or os.getpid() != self._process:
            return False
        if learner.in_job and learner.has_result:
            self.log()
        outcome = Outcome.FAILED if has_failed else Outcome.FINISHED if learner.has_result else Outcome.INTERRUPTED
        if outcome is not Outcome.FINISHED or not finishes_itself:  # The client may still be uploading a model.
            outbox.put(lambda: self._release(outcome))
        seconds_left = learner._notice.seconds_left() if learner._notice else math.inf
        is_delivered = outbox.wait(min(CLOSE_SECONDS, max(seconds_left / 2, 1)))
        outbox.close()
        self._outbox = None
        if not is_delivered:
            log.warning("the job's run in %s may lack this learner's last rows", self._service)
            if not self._is_open or outcome is not Outcome.FINISHED:
                self._run.abandon()
        return is_delivered

    def _row(self) -> dict[str, Any]:
        learner = self._learner
        tokens = round(learner._progress.tokens) if learner.in_job else learner.steps
        return {**learner.metrics(), "diloco/tokens": tokens}

    def _submit(self, item: Row | Callable[[], object]) -> None:
        if self._outbox is not None:
            self._outbox.put(item)

    def _follow(self) -> bool:
        """Hold the run for as long as this is the main learner, and return whether it is."""
        if self._outbox is None:
            return False
        self._run.look()
        was_wanted, self._is_wanted = self._is_wanted, bool(self._learner.is_main_learner)
        if was_wanted and not self._is_wanted:
            self._outbox.put(lambda: self._release(Outcome.INTERRUPTED))
        elif self._outbox.is_idle or self._is_wanted != was_wanted:
            self._outbox.put(lambda: self._run.stand_by(self._key))
        return self._is_wanted

    # --- the outbox's thread ---

    def _connect(self) -> None:
        if not self._is_prepared:
            self._prepare()
            self._is_prepared = True
        if self._is_wanted and not self._is_open:
            self._run.open(self._key, self._name)
            self._is_open = True

    def _prepare(self) -> None:
        """A subclass may do something before the run opens."""

    def _deliver(self, items: list[Any]) -> None:
        while items:
            count = next((i for i, item in enumerate(items) if not isinstance(item, Row)), len(items))
            if count == 0:
                items[0]()
            elif self._is_open:  # Otherwise a successor has the run by now.
                count = self._run.log(items[:count])
            del items[:max(count, 1)]

    def _release(self, outcome: Outcome) -> None:
        if self._is_open:
            self._run.close(outcome)
            self._is_open = False


def on_host(value: Any) -> Any:
    """Return a value that stays as it is now, and that another thread can read without calling the accelerator."""
    if isinstance(value, Mapping):
        return {name: on_host(part) for name, part in value.items()}
    if getattr(value, "shape", None) in ((), (1,)) and hasattr(value, "item"):
        return value.item()
    if hasattr(value, "detach"):
        return value.detach().to("cpu", copy=True)
    return value.__array__().copy() if hasattr(value, "__array__") and hasattr(value, "dtype") else value
