"""A learner's reports for the job's audit: its data, its learning rate, the state that it lacks, and its files.

They are entries of the event tape, which reach the syncer with the next push. syncer/core/report/audit.c judges them.
Files that are written after the last push are compared through the folder of `diloco run` when learners exit."""
from __future__ import annotations

import atexit
import collections
import contextlib
import functools
import hashlib
import math
import os
import stat
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from . import job
from .library import log
from .locks import locked

RATE_REPORTS, RATE_SECONDS = 200, 60.0  # Reports over the job's budget, and the longest time between two.
DATA_REPORTS = 50
FLOAT32_MAX = 3.4e38
FILES_MAX = 1024  # Files that wait for a step, and files that are remembered.
FILES_PER_STEP = 16
FILES_AT_ONCE = 256  # Reports beyond these are limited to one a second, since the syncer limits a learner's tape.
FILE_SECONDS = 30.0  # A file is reported again after so long, because a restarted syncer has forgotten it.
NAME_BYTES_MAX = 63
EXIT_BYTES_MAX = 1 << 20  # The list of files that all learners of a local run leave behind.
_CACHE_VARIABLES = ("XDG_CACHE_HOME", "HF_HOME", "HF_HUB_CACHE", "HF_DATASETS_CACHE", "TORCH_HOME", "TRITON_CACHE_DIR",
                    "TORCHINDUCTOR_CACHE_DIR", "TORCH_EXTENSIONS_DIR", "PYTHONPYCACHEPREFIX")
_NETWORK_TYPES = ("nfs", "cifs", "smb", "ceph", "lustre", "gpfs", "beegfs", "weka", "fuse.", "9p", "virtiofs")

_written: collections.deque[str] = collections.deque(maxlen=FILES_MAX)
_shared: set[str] = set()
_thread = threading.local()


def wrote(path: Any) -> None:
    """Note that this process replaces a file. Call it for writers in native code, which Python's audit events miss."""
    if isinstance(path, (str, bytes, os.PathLike)) and not getattr(_thread, "is_unreported", False):
        with contextlib.suppress(OSError):  # The working directory is gone.
            _written.append(os.path.abspath(os.fsdecode(path)))


def written_in(folder: str) -> set[str]:
    """Return the names of the files that this process has replaced in a folder, and that no step has reported."""
    return {name for parent, name in map(os.path.split, _written.copy()) if os.path.realpath(parent) == folder}


@contextlib.contextmanager
def unreported() -> Iterator[None]:
    """Do not report the files that this thread writes meanwhile, because their writers take turns."""
    _thread.is_unreported = True
    try:
        yield
    finally:
        _thread.is_unreported = False


def _on_event(event: str, arguments: tuple[Any, ...]) -> None:
    """Appending to a file loses nothing, so only truncating and replacing count."""
    if event == "open":
        if isinstance(arguments[2], int) and arguments[2] & os.O_TRUNC:
            wrote(arguments[0])
    elif event == "os.rename" or event == "os.link":
        wrote(arguments[1])


@functools.cache
def _watch_files() -> None:
    sys.addaudithook(_on_event)  # Python cannot remove it again.


@functools.lru_cache(maxsize=64)
def _file_system(device: int) -> str:
    """Return a name that is equal on two machines only if they mount the same file system."""
    with contextlib.suppress(OSError, ValueError), open("/proc/self/mountinfo", errors="replace") as mounts:
        for line in mounts:
            own, _, source = line.partition(" - ")
            if own.split()[2] == f"{os.major(device)}:{os.minor(device)}" and source.startswith(_NETWORK_TYPES):
                return " ".join(source.split()[:2])
    with contextlib.suppress(OSError), open("/proc/sys/kernel/random/boot_id") as boot:
        return f"{boot.read()} {device}"
    return f"{os.uname().nodename} {device}"


def share(*folders: str | os.PathLike[str] | None) -> None:
    """Declare folders whose writers expect one another, so that their files are not reported."""
    _shared.update(os.path.join(os.path.realpath(folder), "") for folder in folders if folder)


def path_key(path: str) -> int:
    """Return a number that two learners get only for the same file or folder, whatever path they reach it by.

    A file may have been renamed since, so its folder is identified. Raises OSError if that folder is missing."""
    folder, name = os.path.split(path)
    status = os.stat(folder)
    is_root = os.path.ismount(folder)  # Inode numbers are reused, so the folder's name counts, unless a mount chose it.
    words = [_file_system(status.st_dev), status.st_ino, "" if is_root else os.path.basename(folder), name]
    return int.from_bytes(hashlib.sha256(ascii(words).encode()).digest()[:7], "little")


def file_key(path: str) -> int | None:
    """Return the `path_key` of a file. None: it is an empty lock file, or no file."""
    with contextlib.suppress(OSError):
        if not stat.S_ISREG((status := os.stat(path)).st_mode) or status.st_size == 0 and path.endswith(".lock"):
            return None
    try:
        return path_key(path)
    except OSError:
        return None


class Audit:
    """Reports for one learner. Only its leading process has one.

    Args:
        learner: Its id.
        note: Adds an entry to the tape: its kind, three numbers and a text.
    """

    def __init__(self, learner: int, note: Callable[[bytes, int, int, int, bytes | None], object]) -> None:
        self._learner, self._note = learner, note
        self._peak, self._steps, self._zero_steps = 0.0, 0, 0
        self._due_progress = self._due_time = self._data_due_progress = 0.0
        self._lost = self._items = self._scores = 0
        share(*map(os.environ.get, _CACHE_VARIABLES), *map(os.path.expanduser, ("~/.cache", "~/.triton")),
              job.training_state_folder())
        self._reported: dict[tuple[str, bool], float] = {}
        self._files_paid = -math.inf  # Until when the reports of files have used up their allowance.
        self._was_main = False
        _written.clear()
        _watch_files()
        self._recent: collections.deque[tuple[int, bool, str]] = collections.deque(maxlen=FILES_MAX)
        if run := os.environ.get("DILOCO_RUN"):
            share(*(os.path.join(run, name) for name in ("state", "logs", "final", "whole")))
            atexit.register(self._compare_at_exit, os.path.join(run, "logs", "files.txt"))

    def step(self, rate: float | None, progress: float, *, is_adrift: bool, is_main: bool, lost: Sequence[str]) -> None:
        """Call after each optimizer step.

        Args:
            rate: The script's highest learning rate; None if unknown.
            progress: The share of the job's budget that is spent.
            is_adrift: The verdict of rate_judge.py.
            is_main: Whether this learner is the one that should save.
            lost: The names of all state that was not carried over so far.
        """
        if rate is not None and 0 <= rate <= FLOAT32_MAX:
            self._count(rate, progress, b"adrift" if is_adrift else None)
        for name in lost[self._lost:]:
            self._note(b"audit_lost", 0, 0, 0, name.encode("ascii", "replace")[:NAME_BYTES_MAX])
        self._lost = len(lost)
        for _ in range(min(len(_written), FILES_PER_STEP)) if _written else ():
            self._report_file(_written.popleft(), is_main or self._was_main)
        self._was_main = is_main

    def pass_length(self, items: int) -> None:
        """Report the length of a pass, where a script's own sampler decides it."""
        if items != self._items:
            self._items = items
            self._note(b"audit_pass", items, 0, 0, None)

    def trained(self, positions: int, progress: float) -> None:
        """Report how many positions of the ledger this process has trained on. Steps beyond the budget may stay
        unmerged, so they are left out."""
        if positions > 0 and self._data_due_progress <= progress < 1:
            self._data_due_progress = progress + 1 / DATA_REPORTS
            self._note(b"audit_trained", positions, 0, 0, None)

    def fields(self, history: str, fields: Mapping[str, tuple[str, float]]) -> None:
        """Report a digest and a sum of floats for each field that all learners should read alike. `history` changes
        with every revision of the job's data."""
        for name, (digest, total) in fields.items():
            key = int.from_bytes(hashlib.sha256(ascii([history, name]).encode()).digest()[:7], "little")
            bits = int.from_bytes(struct.pack("<f", min(total, FLOAT32_MAX)), "little")
            self._note(b"audit_field", key, int(digest[:14], 16), bits,
                       name.encode("ascii", "replace")[:NAME_BYTES_MAX])

    def plateau(self, scores: int, factor: float) -> None:
        """Report the share of its first rate that a scheduler has left after so many scores. All learners skip the
        same counts, so that the syncer can compare the others."""
        if scores != self._scores and scores % (1 + scores // RATE_REPORTS) == 0:
            self._scores = scores
            self._note(b"audit_plateau", int.from_bytes(struct.pack("<f", factor), "little"), scores, 0, None)

    def _count(self, rate: float, progress: float, course: bytes | None) -> None:
        self._peak, self._steps = max(self._peak, rate), self._steps + 1
        self._zero_steps += rate == 0
        if progress >= self._due_progress or time.monotonic() >= self._due_time:
            self._due_progress, self._due_time = progress + 1 / RATE_REPORTS, time.monotonic() + RATE_SECONDS
            rates = int.from_bytes(struct.pack("<ff", abs(rate), self._peak), "little")
            self._note(b"audit_rate", rates, self._steps, self._zero_steps, course)

    def _report_file(self, path: str, is_main: bool) -> None:
        now = time.monotonic()
        is_known = now < self._reported.get((path, is_main), -math.inf) + FILE_SECONDS
        if is_known or now < self._files_paid - FILES_AT_ONCE:
            return
        if len(self._reported) >= FILES_MAX:
            self._reported.clear()
        self._reported[path, is_main] = now
        if (file := self._identify(path, is_main)) is not None:
            self._files_paid = max(self._files_paid, now) + 1
            self._note(b"audit_file", file[0], int(is_main), 0, file[2].encode())

    def _identify(self, path: str, is_main: bool) -> tuple[int, bool, str] | None:
        """Remember a file that learners should not share, and return its key, `is_main` and its name."""
        path = os.path.realpath(path)
        is_cache = path.startswith(tuple(_shared)) or "/__pycache__/" in path or "/torchinductor_" in path
        if is_cache or path.startswith(("/proc/", "/sys/")) or (key := file_key(path)) is None:
            return None
        self._recent.append((key, is_main, ascii("/".join(path.split("/")[-2:]))[1:-1][-NAME_BYTES_MAX:]))
        return self._recent[-1]

    def _compare_at_exit(self, list_path: str) -> None:
        """Add this learner's files to the run's list, and warn if a learner that has exited wrote one of them."""
        for path in dict.fromkeys(_written.copy()):
            self._identify(path, self._was_main)
        files = dict.fromkeys(self._recent)
        if not files:
            return
        with contextlib.suppress(OSError, ValueError), locked(list_path, "a+") as listed:
            listed.seek(0)
            text = listed.read(EXIT_BYTES_MAX)
            if len(text) < EXIT_BYTES_MAX:
                listed.writelines(f"{self._learner} {key} {is_main:d}\n" for key, is_main, _ in files)
            rows = (map(int, line.split()) for line in text.split("\n")[:-1])
            others = {(key, by_main) for learner, key, by_main in rows if learner != self._learner}
            for key, is_main, name in files:
                if (key, 0) in others or ((key, 1) in others and not is_main):
                    log.warning("two learners wrote the same file, %s: save only if learner.is_main, or give each "
                                "learner its own folder", name)
                    break
