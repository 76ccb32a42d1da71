"""Tells libdiloco's watchdog what only Python knows: how to print the stack, and when the script waits for its GPU."""
from __future__ import annotations

import ctypes
import faulthandler
import signal
import threading
from collections.abc import Callable

from . import library

POLL_SECONDS, POLLS = 1.0, 10
# The interpreter empties this set once its main thread runs bytecode again. A C function does that, since a Python
# callback would swallow a KeyboardInterrupt. Pending calls may outlive a Watchdog, so the set is global.
_probe: set[bool] = set()


def main_thread_has_run() -> bool:
    """Return whether the main thread has run bytecode since the last call that returned True."""
    if _probe:
        return False
    _probe.add(True)
    if ctypes.pythonapi.Py_AddPendingCall(ctypes.pythonapi.PySet_Clear, ctypes.py_object(_probe)) != 0:
        _probe.clear()
    return True


class Watchdog:
    """Configures the watchdog of `link`, which has not joined yet.

    A thread that waits for a GPU spins, so a hung GPU looks like computation. It is told apart from an evaluation by
    the main thread staying in one call while the GPU has work.

    Args:
        min_seconds: How long this rank may have to wait for the learner's other ranks.
        is_device_busy: Returns whether the GPU has unfinished work; None without a GPU.
    """

    def __init__(self, link: library.Link, min_seconds: float, is_device_busy: Callable[[], bool] | None) -> None:
        self._link, self._lock, self._closed = link, threading.Lock(), threading.Event()
        stack_signal = signal.SIGRTMAX - 1
        faulthandler.register(stack_signal, file=2, all_threads=True)  # It needs no interpreter lock.
        link.call("configure_watchdog", library.Watchdog(ctypes.sizeof(library.Watchdog), stack_signal, min_seconds))
        if is_device_busy is not None and threading.current_thread() is threading.main_thread():
            threading.Thread(target=self._watch, args=(is_device_busy,), name="diloco-watch", daemon=True).start()

    def close(self) -> None:
        """Call before the link is closed."""
        with self._lock:
            self._closed.set()

    def _watch(self, is_device_busy: Callable[[], bool]) -> None:
        stuck_polls = 0
        while not self._closed.wait(POLL_SECONDS):
            stuck_polls = 0 if main_thread_has_run() else stuck_polls + 1
            waits = stuck_polls >= POLLS and is_device_busy()
            with self._lock:
                if not self._closed.is_set():
                    self._link.library.diloco_waits_for_device(self._link.handle, waits)
