"""Logs a job as one run in Weights & Biases or MLflow, from whichever learner is the main one."""
from __future__ import annotations

import contextlib
import hashlib
import importlib
import os
import time
import uuid
from collections.abc import Iterator, Mapping
from typing import Any

from ._core.library import log

__all__ = ["Tracker"]

SERVICES = ("wandb", "mlflow")
WAIT_SECONDS = 600  # The watchdog allows this long for the service's client, which retries by itself.
RETRY_SECONDS = 300


class Tracker:
    """Create it and call it in every learner. Outside a job it logs an ordinary run, by steps.

        with diloco.Tracker(learner, "wandb", project="llama") as tracker:
            ...
            tracker.log({"lr": lr})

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
        self._learner, self._service = learner, service
        self._run = importlib.import_module(f"._libraries.{service}", __package__).Run(options)
        self._logs = learner.ranks.rank == rank if learner.in_job else learner.is_main
        self._name = os.environ.get("DILOCO_JOB") or None
        identity = f"{self._name}/{learner.info.run}" if learner.in_job else uuid.uuid4().hex
        self._key = hashlib.sha256(identity.encode()).hexdigest()[:16]
        self._is_open, self._retry_at = False, 0.0
        self._follow()

    def log(self, metrics: Mapping[str, Any] | None = None) -> None:
        """Add `metrics` and `learner.metrics()` at the job's token count, if this is the main learner.

        A failure of the service is a warning, and training goes on."""
        if self._follow():
            with self._surviving():
                row = self._row()
                self._run.log({**row, **(metrics or {})}, row["diloco/tokens"])

    def close(self) -> None:
        """Log the last state of a job that has ended, and mark its run as finished. Otherwise only flush."""
        if self._learner.in_job and self._learner.has_result:
            self.log()
        with self._surviving():
            self._release()
        self._logs = False

    def __enter__(self) -> Tracker:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _row(self) -> dict[str, Any]:
        learner = self._learner
        tokens = round(learner._progress.tokens) if learner.in_job else learner.steps
        return {**learner.metrics(), "diloco/tokens": tokens}

    def _follow(self) -> bool:
        """Hold the run for as long as this is the main learner, and return whether it is ready for a row."""
        if not self._logs or time.monotonic() < self._retry_at:
            return False
        if self._learner.is_main_learner != self._is_open:
            with self._surviving(), self._learner.paused(WAIT_SECONDS):
                if self._is_open:
                    self._release()
                else:
                    self._run.open(self._key, self._name)
                    self._is_open = True
        with self._surviving():
            self._run.stand_by(self._key)
        return self._is_open

    def _release(self) -> None:
        if self._is_open:
            self._is_open = False
            self._run.close(self._learner.has_result)

    @contextlib.contextmanager
    def _surviving(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self._retry_at = time.monotonic() + RETRY_SECONDS
            log.warning("cannot log to %s, so the job's run lacks the next %d s: %r", self._service, RETRY_SECONDS,
                        error)
