"""The notice of a preemption, which reaches a learner as SIGTERM."""
from __future__ import annotations

import math
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterable
from typing import Any

from . import loader_workers
from .library import Error
from .watchdog import main_thread_has_run

FLUSH_SHARE, FLUSH_SECONDS_MIN = 2 / 3, 2.0  # The rest of the grace period is for saving state.
BLOCKED_SECONDS_MIN, POLL_SECONDS = 5.0, 0.25


def _is_expected() -> bool:
    """Return whether this is the main thread of a process in which a Notice handles the signal."""
    owner = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    return isinstance(owner, Notice) and owner._is_installed()


class Notice:
    """Notes a SIGTERM, by which clusters tell a process that its machine is taken away. A second one ends the
    process. Programs that handle the signal themselves are left alone. So are processes that they fork: multiprocessing
    ends its workers by this signal, and waits for them.

    Slurm signals every process of a job, and their launchers do so again. So there a second signal means nothing.

    With `has_peers`, the process may wait in a collective for a rank that is gone, and would never reach its next
    step. It then ends two step times after the signal."""

    def __init__(self, has_peers: bool = False) -> None:
        self.came = self.is_heeded = self._has_wakeup = False
        try:
            self._grace = float(os.environ.get("DILOCO_GRACE_SECONDS") or 15)
        except ValueError as error:
            raise Error(f"DILOCO_GRACE_SECONDS must be a number of seconds: {error}") from None
        self._came_at = self._stepped_at = self._step_seconds = 0.0
        self._may_repeat = "SLURM_JOB_ID" in os.environ
        self._mask: Iterable[int] = ()
        self._replace(signal.SIG_DFL, self._note)
        # Python loses signals that come to a new process before it is complete, so they wait until then.
        os.register_at_fork(before=self._hold, after_in_parent=self._let, after_in_child=self._end_in_child)
        loader_workers.shield(_is_expected)
        if has_peers and self._is_installed():
            reader, self._writer = socket.socketpair()
            self._writer.setblocking(False)
            if (other := signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)) != -1:
                signal.set_wakeup_fd(other)  # An event loop needs it.
            self._has_wakeup = other == -1
            threading.Thread(target=self._watch, args=(reader,), name="diloco-notice", daemon=True).start()

    @property
    def flush_seconds(self) -> float:
        """The time that is left for the last pushes."""
        passed = time.monotonic() - self._came_at if self.came else 0.0
        return max(FLUSH_SHARE * self._grace - passed, FLUSH_SECONDS_MIN)

    @property
    def step_seconds(self) -> float:
        """The longest of the recent steps."""
        return self._step_seconds

    def seconds_left(self) -> float:
        """Return the time until the process is killed, which is infinite without a notice."""
        if self.came:
            return self._grace - (time.monotonic() - self._came_at)
        return self._grace if self.is_heeded else math.inf

    def step(self, ranks: Any) -> None:
        """Call on all ranks before they tell the job of a step. Sets `is_heeded` if any of them has had notice."""
        self.is_heeded = any(ranks.gather_numbers(self.came))
        now = time.monotonic()
        self._step_seconds = max(now - (self._stepped_at or now), 0.9 * self._step_seconds)
        self._stepped_at = now

    def _watch(self, reader: socket.socket) -> None:
        """Python runs a handler only between two bytecodes, but writes the signal's number here at once."""
        with reader:
            while (number := reader.recv(1)) and number[0] != signal.SIGTERM:
                pass
        blocked = 0.0
        while number and not self.is_heeded and signal.getsignal(signal.SIGTERM) == self._note:
            blocked = 0.0 if main_thread_has_run() else blocked + POLL_SECONDS
            if blocked > max(2 * self._step_seconds, BLOCKED_SECONDS_MIN):
                os.write(2, b"diloco: ending after SIGTERM, since this rank is blocked, probably on a lost one\n")
                os._exit(128 + signal.SIGTERM)
            time.sleep(POLL_SECONDS)

    def _note(self, number: int, _frame: object) -> None:
        if not self.came:
            self.came, self._came_at = True, time.monotonic()
        elif not self._may_repeat:
            sys.exit(128 + number)

    def end(self) -> None:
        """The job is over, and the signal ends the process again."""
        if self._has_wakeup and threading.current_thread() is threading.main_thread():
            self._has_wakeup = False
            if (other := signal.set_wakeup_fd(-1)) != self._writer.fileno():
                signal.set_wakeup_fd(other)
            self._writer.close()
        if not (self.came and self._may_repeat):  # The script may still be saving.
            self._replace(self._note, signal.SIG_DFL)

    def _is_installed(self) -> bool:
        return threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == self._note

    def _hold(self) -> None:
        self._mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

    def _let(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)

    def _end_in_child(self) -> None:
        self._may_repeat = False
        self.end()
        self._let()

    @staticmethod
    def _replace(old: Any, new: Any) -> None:
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == old:
            signal.signal(signal.SIGTERM, new)
