"""Keeps a DataLoader's workers alive through a preemption notice, with every start method.

torchrun sends SIGTERM to a rank's whole process group, and a DataLoader raises if that ends a worker. The learner could
then neither push its work nor save its state. So workers start with the signal blocked, leave the group, and end with
their rank. A fork server has to survive too. The script's may already be running, so workers get a separate one, in
which the signal stays blocked."""
from __future__ import annotations

import contextlib
import ctypes
import functools
import multiprocessing
import os
import signal
import threading
from collections.abc import Callable, Iterator
from multiprocessing import forkserver, resource_tracker
from multiprocessing.process import BaseProcess
from typing import Any

from . import patches

PR_SET_PDEATHSIG = 1  # From <linux/prctl.h>.


@functools.cache
def shield(is_wanted: Callable[[], bool]) -> None:
    """From now on, protect each worker that starts while `is_wanted()` holds, whichever loader it belongs to."""
    def shielding_start(start: Any, process: Any) -> None:
        if getattr(getattr(process, "_target", None), "__name__", "") != "_worker_loop" or not is_wanted():
            start(process)
            return
        method = process._start_method or multiprocessing.get_start_method()
        process._target = functools.partial(_run_worker, os.getpid(), process._target)
        if method != "fork":
            resource_tracker.ensure_running()  # Starting it would unblock the signal.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        try:
            with _separate_server() if method == "forkserver" else contextlib.nullcontext():
                start(process)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    patches.wrap(BaseProcess, "start", shielding_start)


@functools.cache
def _server(_owner: int) -> forkserver.ForkServer:
    """Return the fork server for the workers of a process. It imports PyTorch once for all of them."""
    server = forkserver.ForkServer()
    server.set_forkserver_preload([*vars(forkserver)["_forkserver"]._preload_modules, "torch"])
    return server


@contextlib.contextmanager
def _separate_server() -> Iterator[None]:
    usual, thread = forkserver.connect_to_new_process, threading.get_ident()

    def connect(fds: Any) -> tuple[int, int]:
        return _server(os.getpid()).connect_to_new_process(fds) if threading.get_ident() == thread else usual(fds)

    forkserver.connect_to_new_process = connect
    try:
        yield
    finally:
        forkserver.connect_to_new_process = usual


def _run_worker(rank: int, loop: Callable[..., None], /, *arguments: Any, **options: Any) -> None:
    if ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)) == 0:
        os.setpgid(0, 0)
    if os.getppid() != rank:  # A fork server outlives the rank for as long as its children run.
        threading.Thread(target=_end_with_rank, name="diloco-rank", daemon=True).start()
    pending = signal.sigtimedwait({signal.SIGTERM}, 0)
    if pending is not None and pending.si_pid == rank:  # Process.terminate(), not a notice.
        return
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
    loop(*arguments, **options)


def _end_with_rank() -> None:
    if (rank := multiprocessing.parent_process()) is not None:
        rank.join()
        os._exit(0)
