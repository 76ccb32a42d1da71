"""Passes the package's warnings on to the job's owner, because few people read a learner's log.

They travel through the syncer. Under `diloco run` they also go to a file, which serves processes without a connection:
other ranks, and scripts that never join."""
from __future__ import annotations

import collections
import contextlib
import logging
import os
import re
import threading
import time
from collections.abc import Callable

from .locks import locked

_FILE_BYTES_MAX = 16384
_TEXT_BYTES_MAX = 639  # As in diloco_warn.
_BURST = 32  # So many warnings pass at once, and after that one in _PAUSE_SECONDS.
_PAUSE_SECONDS = 60.0
_REMEMBERED_MAX = 256


class Outbox:
    """Sends each warning once, and keeps those that come while this process has not joined."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # A signal handler may warn.
        self._pid = os.getpid()
        self._send: Callable[[bytes], None] | None = None
        self._waiting: collections.deque[bytes] = collections.deque(maxlen=_BURST)
        self._seen: collections.deque[bytes] = collections.deque(maxlen=_REMEMBERED_MAX)
        self._paid_until = float("-inf")

    def add(self, text: bytes) -> None:
        """Send a warning, unless it differs from an earlier one only in its numbers."""
        words, now = re.sub(rb"[0-9.]", b"", text), time.monotonic()
        with self._own_lock():
            if words not in self._seen and self._paid_until - now <= (_BURST - 1) * _PAUSE_SECONDS:
                self._paid_until = max(self._paid_until, now) + _PAUSE_SECONDS
                self._seen.append(words)
                self._waiting.append(text)
                self._flush()

    def connect(self, send: Callable[[bytes], None]) -> None:
        """Call after the join."""
        with self._own_lock():
            self._send = send
            self._flush()

    def disconnect(self, send: Callable[[bytes], None]) -> None:
        """Call before the link is closed. Afterwards no thread is in `send`."""
        with self._own_lock():
            self._send = None if self._send == send else self._send

    def _own_lock(self) -> threading.RLock:
        """A forked process has neither the link's threads nor the one that may have held the lock."""
        if self._pid != os.getpid():
            self._lock, self._pid, self._send = threading.RLock(), os.getpid(), None
        return self._lock

    def _flush(self) -> None:
        while self._send is not None and self._waiting:
            self._send(self._waiting.popleft())


outbox = Outbox()


def _shorten(text: bytes) -> bytes:
    """Cut the middle out of a long text, since the remedy comes last."""
    if len(text) <= _TEXT_BYTES_MAX:
        return text
    half = (_TEXT_BYTES_MAX - len(b" ... ")) // 2
    return (text[:half] + b" ... " + text[-half:]).decode(errors="ignore").encode()


def _append(run: str, line: bytes) -> None:
    with contextlib.suppress(OSError), locked(os.path.join(run, "logs", "warnings.txt"), "a+b") as file:
        file.seek(0)
        written = file.read(_FILE_BYTES_MAX)
        if line not in written and len(written) + len(line) <= _FILE_BYTES_MAX:
            file.write(line)


def forward(record: logging.LogRecord) -> bool:
    """Pass a warning on. This is a logging filter that lets every record pass: a handler would switch off Python's
    default output to stderr."""
    # libdiloco's other lines are about connections, which the syncer reports by itself.
    if record.levelno >= logging.WARNING and (record.module != "library" or "may be hung" in record.getMessage()):
        text = _shorten(" ".join(record.getMessage().split()).encode(errors="replace"))
        outbox.add(text)
        if run := os.environ.get("DILOCO_RUN"):
            _append(run, text + b"\n")
    return True
