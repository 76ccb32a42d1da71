"""Finds the folder whose files a job keeps, and keeps a learner from being the main one until that is current.

uploader.py explains the files through which this module talks to it."""
from __future__ import annotations

import contextlib
import functools
import multiprocessing
import os
import sys
import threading
import time
from pathlib import Path

from .library import Error, in_job, log

WAIT_SECONDS, POLL_SECONDS = 900, 0.1
JOIN_SECONDS = 20.0  # Longer than the lease of a main learner that was lost (syncer/artifacts/lead.h).
END_SECONDS = 300.0
SIGNALED_FOLDER = "state/shard-0/artifacts/.signaled"  # In a local run (common/artifacts.h).


def _await_small_results(ready: Path) -> None:
    """uploader.py writes this file."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not ready.exists():
        if time.monotonic() > deadline:
            raise Error(f"the job's earlier results have not arrived after {WAIT_SECONDS} s: check that its first "
                        "syncer runs, and that this pod has room in /tmp")
        time.sleep(POLL_SECONDS)
    if problem := ready.read_text():
        raise Error(f"results cannot be kept: {problem}")


@functools.cache
def _announce(signs: Path) -> None:
    """Let the uploader tell a file that this process has finished from one that its failure has closed."""
    def write(word: str) -> None:
        with contextlib.suppress(OSError):
            if os.getpid() == pid:
                (signs / f"{pid}.process").write_text(word)

    pid = os.getpid()
    if not multiprocessing.current_process().daemon:  # Such workers are killed in the normal course.
        with contextlib.suppress(RuntimeError):  # It is shutting down already.
            threading._register_atexit(  # type: ignore[attr-defined]
                lambda: write("failed" if hasattr(sys, "last_value") else "ended"))
            write("")


def _await_restore(ready: Path) -> None:
    _await_small_results(ready)
    with contextlib.suppress(FileNotFoundError):  # The sign goes when the large results are here.
        partial = ready.parent / "signs" / "partial"
        asked = max(partial.stat().st_mtime, time.time())
        partial.with_name("wanted").touch()
        while time.time() - max(partial.stat().st_mtime, asked) < WAIT_SECONDS:
            time.sleep(POLL_SECONDS)
        raise Error(f"the download of the job's earlier results has stalled for {WAIT_SECONDS} s: check that its "
                    "first syncer runs")


class MainGate:
    """Delays the job's choice of this learner as its main one, until the pod has its predecessor's results."""

    def __init__(self) -> None:
        ready = os.environ.get("DILOCO_RESULTS_READY")
        self._ready = Path(ready) if ready and Path(ready).with_name("signs").is_dir() else None
        self._term, self._since, self._is_open, self._has_joined = "", 0.0, False, False
        self._stepped = 0.0

    def _is_current(self, ready: Path) -> bool:
        with contextlib.suppress(OSError):
            if ready.read_text():  # Nothing is stored, so there is nothing to wait for.
                return True
            return (ready.parent / "signs" / "current").read_text() == self._term
        return False

    def _show_step(self) -> None:
        """Among other things, a step shows that no earlier signal has cut a save short."""
        with contextlib.suppress(OSError):
            if self._ready is not None:
                _announce(self._ready.with_name("signs"))
                (self._ready.parent / "signs" / "step").touch()
            elif (run := os.environ.get("DILOCO_RUN")) and (uid := os.environ.get("DILOCO_UID")):
                Path(run, SIGNALED_FOLDER, uid).unlink()

    def admits(self, is_chosen: bool, is_over: bool) -> bool:
        """Call with each answer of the job, up to the one that ends training. Only that and the first may wait."""
        seconds, self._has_joined = END_SECONDS if is_over else 0.0 if self._has_joined else JOIN_SECONDS, True
        if is_over or time.monotonic() - self._stepped >= 1:
            self._stepped = time.monotonic()
            self._show_step()
        if self._ready is None or (is_chosen and self._is_open) or not (is_chosen or self._term):
            return is_chosen
        sign = self._ready.parent / "signs" / "main"
        if not is_chosen:
            if not is_over:  # A learner that leaves may still save, so its term lasts as long as its process.
                self._term, self._is_open = "", False
                sign.unlink(missing_ok=True)
            return False
        if not self._term:
            self._term, self._since = f"{os.getpid()} {time.monotonic_ns()}", time.monotonic()
            with contextlib.suppress(OSError):  # On a full disk, the limit below applies.
                sign.with_suffix(".new").write_text(self._term)
                sign.with_suffix(".new").replace(sign)
        deadline = time.monotonic() + seconds
        while not (is_current := self._is_current(self._ready)) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS / 4)
        self._is_open = is_current or is_over or time.monotonic() - self._since > WAIT_SECONDS
        if self._is_open and not is_current:
            log.warning("this learner becomes the main one although its results folder is not current: what it "
                        "overwrites moves to artifacts/replaced")
        return self._is_open


def small_results_dir() -> Path:
    """Return the results folder for reading, without making a pod download its large files."""
    if ready := os.environ.get("DILOCO_RESULTS_READY"):
        _await_small_results(Path(ready))
    return Path(os.environ.get("DILOCO_RESULTS_DIR") or "results").absolute()


@functools.cache
def results_dir() -> Path:
    """Return the folder for files that the job keeps and exports with the weights, such as evaluation results.

    It holds the results that the job had when this process started. Outside a job it is `./results`.

    Raises:
        Error: If this is a pod of the job's owner, and files written there would be lost."""
    named = os.environ.get("DILOCO_RESULTS_DIR")
    folder = Path(named or "results").absolute()
    if ready := os.environ.get("DILOCO_RESULTS_READY"):
        _await_restore(Path(ready))
        _announce(Path(ready).with_name("signs"))
    elif not named and os.environ.get("DILOCO_ARTIFACTS"):
        raise Error("results cannot be kept, because diloco-agent does not run in this container: give it a `command`, "
                    "or set DILOCO_RESULTS_DIR to a folder on a volume")
    elif not named and in_job():
        log.warning("the job does not keep the files in %s, because this learner runs at another site or was started "
                    "by hand: set DILOCO_RESULTS_DIR to a folder that outlives it", folder)
    folder.mkdir(parents=True, exist_ok=True)
    return folder
