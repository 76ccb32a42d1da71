"""The transfer thread of a rank, which runs jobs in order beside the training."""
from __future__ import annotations

import queue
import threading
from collections.abc import Callable

HOLD_SECONDS_MAX = 0.05  # libdiloco may be waiting for a job that is held.


class Transfers:
    """After a job has failed, later ones are skipped and every method but `close` raises its error. The thread is a
    daemon, so that a program that ends does not wait for lost ranks."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._changed = threading.Condition()
        self._added = self._finished = 0
        self._failure: Exception | None = None
        self._may_run = threading.Event()
        self._may_run.set()
        self._is_held = False

    def __enter__(self) -> None:
        """Delay the start of jobs, which would compete with the caller for the interpreter lock and for memory."""
        self._is_held = True
        if self._finished < self._added:  # Most steps have no job, and then spare the event's lock.
            self._may_run.clear()

    def __exit__(self, *_: object) -> None:
        self._is_held = False
        if not self._may_run.is_set():
            self._may_run.set()

    def add(self, job: Callable[[], None]) -> int:
        """Queue a job and return its number."""
        self.check()
        if self._added == 0:
            threading.Thread(target=self._run, name="diloco-transfer", daemon=True).start()
        if self._is_held:
            self._may_run.clear()
        self._added += 1
        self._jobs.put(job)
        return self._added

    def wait(self, number: int) -> None:
        """Wait for the jobs up to `number`. Each job has a time limit of its own."""
        if self._finished < number:
            with self._changed:
                self._changed.wait_for(lambda: self._finished >= number)
        self.check()

    def finish(self, number: int | None = None) -> None:
        """Like `wait`, for the thread that may hold the jobs. The default is all of them."""
        number = self._added if number is None else number
        if self._finished < number:
            self.__exit__()
        self.wait(number)

    def check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def close(self) -> None:
        self._jobs.put(None)
        with self._changed:
            self._changed.wait_for(lambda: self._finished == self._added)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            if not self._may_run.wait(HOLD_SECONDS_MAX):
                self.__exit__()
            try:
                if self._failure is None:
                    job()
            except Exception as error:  # The training thread raises it.
                self._failure = error
            del job
            with self._changed:
                self._finished += 1
                self._changed.notify_all()
