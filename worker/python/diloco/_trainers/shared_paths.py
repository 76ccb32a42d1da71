"""Lets the learners of a local run save the job's result to the same path.

Under DDP, a trainer writes its model from one process. In a job, every learner reaches the lines after training. So
the learners take turns, and a learner skips its save if another learner's copy is still there. The main
learner always writes, because only its model is sure to be the job's best one. In both cases, a model is there when
the call returns, but the main learner may be writing over that model while another learner reads it."""
from __future__ import annotations

import collections
import contextlib
import fcntl
import functools
import json
import os
import pathlib
import time
import zlib
from collections.abc import Callable
from typing import IO, Any, NamedTuple

from .._core import audit
from .._core.library import log

WAIT_SECONDS = 300.0  # The learner's other ranks may wait in a collective, which NCCL ends after ten minutes.
_LIST = "logs/saves.txt"  # A _Save in each line. Each start of `diloco run` removes it.
_LIST_BYTES_MAX = 1 << 20
_BESIDE_WEIGHTS = (".jinja", ".json", ".md", ".model", ".txt", "training_args.bin")
_calls: collections.Counter[str] = collections.Counter()


class _Save(NamedTuple):
    key: int
    number: int  # Counts a learner's saves to the path, since a script may change its model and save it again.
    learner: str | None
    is_main: bool
    files: dict[str, str]  # Those that the save has written, as `_files` describes them.


class _TakingTurns:
    def __init__(self, method: Callable[..., object], learner: Callable[[], Any], path_of: Callable[..., Any]) -> None:
        functools.update_wrapper(self, method, updated=())
        self._method, self._learner, self._path_of = method, learner, path_of

    def __call__(self, *arguments: Any, **options: Any) -> None:
        write = functools.partial(self._method, *arguments, **options)
        run, given = os.environ.get("DILOCO_RUN"), self._path_of(*arguments, **options)
        if run and given is not None and "://" not in (path := os.fsdecode(given).removeprefix("file://")):
            _save(os.path.join(run, _LIST), os.path.realpath(path), write, is_main=self._learner().is_main_learner)
        else:
            write()

    def __reduce__(self) -> Any:
        """A pickled copy of the method's owner gets the original method."""
        return self._method.__reduce__()


def take_turns(owner: Any, name: str, learner: Callable[[], Any], path_of: Callable[..., Any]) -> None:
    """Wrap a method of `owner` that writes a file or a folder, and that other ranks do not take part in.

    `path_of` gets the method's arguments, and returns the path, or None for a call that does not save the result."""
    setattr(owner, name, _TakingTurns(getattr(owner, name), learner, path_of))


def _save(list_path: str, path: str, write: Callable[[], object], *, is_main: bool) -> None:
    _calls[path] += 1
    with contextlib.ExitStack() as turn:
        try:
            listed = turn.enter_context(open(list_path, "a+"))
            key = _await_turn(listed, path)
        except OSError:  # The file system has no locks, or the trainer will fail with an error of its own.
            key = None
        if key is None:
            write()
            return
        own = _Save(key, _calls[path], os.environ.get("DILOCO_LEARNER"), is_main, _files(path))
        other = None if is_main else _made_already(own, _read(listed))
        if other is None or not _is_intact(other.files, own.files, audit.written_in(path)):
            if other is not None and other.is_main:
                log.warning("the script has changed or removed the main learner's copy in %s, so this learner saves "
                            "its own, which may not be the job's best model: put the save and the code that changes "
                            "its files together under `if callback.learner.is_main_learner`", path)
            with audit.unreported():
                write()
            own = own._replace(files=dict(_files(path).items() - own.files.items()))
            with contextlib.suppress(OSError):  # Without this line, the next learner writes the path again.
                os.write(listed.fileno(), f"{json.dumps(own)}\n".encode())


def _made_already(own: _Save, earlier: list[_Save]) -> _Save | None:
    """Return the path's latest save if another learner has made it, and was at least as far in the script."""
    latest = next((save for save in reversed(earlier) if save.key == own.key), own)
    return latest if latest.learner != own.learner and latest.number >= own.number and latest.files else None


def _is_intact(saved: dict[str, str], found: dict[str, str], written_here: set[str]) -> bool:
    """Return whether all saved files exist and are unchanged. Another learner may have rewritten a tokenizer or a
    configuration after its save. A file that this learner has rewritten counts, because its save would replace it."""
    weights = {name for name in saved if not name.endswith(_BESIDE_WEIGHTS)} or set(saved)
    compared = weights | (written_here & saved.keys())
    return saved.keys() <= found.keys() and all(found[name] == saved[name] for name in compared)


def _files(path: str) -> dict[str, str]:
    """Return the size and the time of the last change of a file, or of each file in a folder."""
    found = {}
    with contextlib.suppress(OSError):
        for file in pathlib.Path(path).iterdir() if os.path.isdir(path) else [pathlib.Path(path)]:
            with contextlib.suppress(OSError):
                if file.is_file():
                    found[file.name] = f"{(status := file.stat()).st_size} {status.st_mtime_ns}"
    return found


def _read(listed: IO[str]) -> list[_Save]:
    """A list that is too long or damaged counts as empty, so that every learner writes."""
    with contextlib.suppress(OSError, TypeError, ValueError):
        listed.seek(0)
        if len(text := listed.read(_LIST_BYTES_MAX)) < _LIST_BYTES_MAX:
            return [_Save(*json.loads(line)) for line in text.split("\n")[:-1]]
    return []


def _await_turn(listed: IO[str], path: str) -> int | None:
    """Return the path's key once this learner has its lock. That is one byte beyond the list's end, so that saves to
    other paths do not wait."""
    key, deadline = zlib.crc32(os.fsencode(path)), time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(BlockingIOError, PermissionError):
            fcntl.lockf(listed, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, _LIST_BYTES_MAX + key)
            return key
        time.sleep(0.05)
    log.warning("another learner has not finished saving to %s after %.0f s, so this learner writes there too: save "
                "only if callback.learner.is_main_learner", path, WAIT_SECONDS)
    return None
