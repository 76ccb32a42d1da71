"""Lets the learners of a machine, or of a shared file system, take turns at a file."""
from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from typing import IO, Any


@contextlib.contextmanager
def locked(path: str | os.PathLike[str], mode: str, *, waits: bool = True) -> Iterator[IO[Any]]:
    """Open a file and hold its exclusive lock until it is closed.

    Raises:
        BlockingIOError: If another process has the lock, and `waits` is false.
    """
    with open(path, mode) as file:
        fcntl.flock(file, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
        yield file
