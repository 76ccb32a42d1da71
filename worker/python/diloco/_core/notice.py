"""The notice of a preemption, which reaches a learner as SIGTERM."""
from __future__ import annotations

import ctypes
import multiprocessing.util
import os
import signal
import sys
import threading
from collections.abc import Iterable
from typing import Any

PR_SET_PDEATHSIG = 1  # From <linux/prctl.h>.


class Notice:
    """Notes a SIGTERM, by which clusters tell a process that its machine is taken away. A second one ends the
    process. Programs that handle the signal themselves are left alone. So are processes that they fork: multiprocessing
    ends its workers by this signal, and waits for them."""

    def __init__(self) -> None:
        self.came = self._shields = False
        self._mask: Iterable[int] = ()
        self._replace(signal.SIG_DFL, self._note)
        # Python loses signals that come to a new process before it is complete, so they wait until then.
        os.register_at_fork(before=self._hold, after_in_parent=self._let, after_in_child=self._end_in_child)
        multiprocessing.util.register_after_fork(self, Notice._shield_loader_worker)

    def _note(self, number: int, _frame: object) -> None:
        if self.came:
            sys.exit(128 + number)
        self.came = True

    def end(self) -> None:
        """The job is over, and the signal ends the process again."""
        self._replace(self._note, signal.SIG_DFL)

    def _hold(self) -> None:
        self._shields = (threading.current_thread() is threading.main_thread()
                         and signal.getsignal(signal.SIGTERM) == self._note)
        self._mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

    def _let(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)

    def _end_in_child(self) -> None:
        self.end()
        self._let()

    def _shield_loader_worker(self) -> None:
        """torchrun sends SIGTERM to a rank's whole process group, and a DataLoader raises if that ends its workers.
        The learner could then neither leave in order nor save its state. So they leave the group, and die with it."""
        target = getattr(multiprocessing.current_process(), "_target", None)
        is_worker = getattr(target, "__name__", "") == "_worker_loop"
        if not (self._shields and is_worker):
            return
        if ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)) == 0:
            os.setpgid(0, 0)

    @staticmethod
    def _replace(old: Any, new: Any) -> None:
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == old:
            signal.signal(signal.SIGTERM, new)
