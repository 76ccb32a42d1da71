"""Moves one large file to and from all shards at once. Its chunks go to the shards in turn.

Each shard has a thread and a connection. The caller's thread produces or consumes the bytes, since that involves the
other ranks and the device."""
from __future__ import annotations

import contextlib
import io
import itertools
import queue
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from . import state_files
from .artifacts import CHUNK_BYTES, Client, shard_count

POLL_SECONDS = 0.1  # How soon a waiting thread notices that another one has failed.


class _CancelledError(Exception):
    """The caller has left."""


class _Lanes:
    """Runs `work` for each shard, with a bounded queue between it and the caller. A failure ends all of them."""

    def __init__(self, work: Callable[[_Lanes, int, Client], None]) -> None:
        self.count = shard_count()
        depth = max(2, state_files.CHUNK_BYTES // CHUNK_BYTES // self.count)  # They hold one batch of the caller's.
        self._queues: list[queue.Queue[bytes]] = [queue.Queue(depth) for _ in range(self.count)]
        self._failures: list[Exception] = []
        self._threads = [threading.Thread(target=self._run, args=(work, shard), name="diloco-stripe", daemon=True)
                         for shard in range(self.count)]
        try:
            for thread in self._threads:
                thread.start()
        except RuntimeError:
            self.close()
            raise

    def _run(self, work: Callable[[_Lanes, int, Client], None], shard: int) -> None:
        try:
            with contextlib.closing(Client(shard)) as client:
                work(self, shard, client)
        except Exception as error:
            self._failures.append(error)

    def _check(self) -> None:
        if self._failures:
            raise self._failures[0]

    def put(self, shard: int, chunk: bytes) -> None:
        while True:
            self._check()
            with contextlib.suppress(queue.Full):
                return self._queues[shard].put(chunk, timeout=POLL_SECONDS)

    def get(self, shard: int) -> bytes:
        while True:
            self._check()
            with contextlib.suppress(queue.Empty):
                return self._queues[shard].get(timeout=POLL_SECONDS)

    def join(self) -> None:
        for thread in self._threads:
            thread.join()
        self._check()

    def close(self) -> None:
        """The threads end after their current request."""
        self._failures.append(_CancelledError())


def share(size: int, shard: int, shards: int) -> int:
    """Return how many bytes of a file one shard holds."""
    rounds, rest = divmod(size, shards * CHUNK_BYTES)
    return rounds * CHUNK_BYTES + min(max(rest - shard * CHUNK_BYTES, 0), CHUNK_BYTES)


def _chunks(pieces: Iterable[Any]) -> Iterator[bytes]:
    parts: list[memoryview] = []
    room = CHUNK_BYTES
    for piece in pieces:
        rest = memoryview(piece).cast("B")
        while len(rest) >= room:
            yield b"".join([*parts, rest[:room]])
            parts, rest, room = [], rest[room:], CHUNK_BYTES
        if rest:
            parts.append(rest)
            room -= len(rest)
    if parts:
        yield b"".join(parts)


def write(name: str, upload: int, size: int, pieces: Iterable[Any], on_progress: Callable[[int], None]) -> None:
    """Store `pieces`, which have `size` bytes in all, and return once they are durable.

    Args:
        on_progress: Gets the bytes that were passed on so far, and may raise an error to end the upload.

    Raises:
        OSError: If a shard fails.
    """
    def send(lanes: _Lanes, shard: int, client: Client) -> None:
        own = share(size, shard, lanes.count)
        for offset in range(0, own, CHUNK_BYTES):
            client.call("write", name, lanes.get(shard), upload=upload, offset=offset, size=own)

    try:
        lanes = _Lanes(send)
    except RuntimeError:  # Python 3.12 starts no thread in an atexit handler.
        _write_in_turn(name, upload, size, pieces, on_progress)
        return
    with contextlib.closing(lanes):
        for number, chunk in enumerate(_chunks(pieces)):
            lanes.put(number % lanes.count, chunk)
            on_progress(number * CHUNK_BYTES + len(chunk))
        lanes.join()


def _write_in_turn(name: str, upload: int, size: int, pieces: Iterable[Any],
                   on_progress: Callable[[int], None]) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Client(shard))) for shard in range(shard_count())]
        for number, chunk in enumerate(_chunks(pieces)):
            index, shard = divmod(number, len(clients))
            clients[shard].call("write", name, chunk, upload=upload, offset=index * CHUNK_BYTES,
                                size=share(size, shard, len(clients)))
            on_progress(number * CHUNK_BYTES + len(chunk))


class Reader(io.RawIOBase):
    """Reads a stored file, a few chunks ahead. It ends early where a shard lacks its stripe."""

    def __init__(self, name: str) -> None:
        def fetch(lanes: _Lanes, shard: int, client: Client) -> None:
            stored = client.list("training").get(name)
            for chunk in itertools.chain(client.read(name, stored) if stored else (), [b""]):
                lanes.put(shard, chunk)

        self._lanes, self._chunk, self._has_ended = _Lanes(fetch), io.BytesIO(), False
        self._turns = itertools.cycle(range(self._lanes.count))

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not (count := self._chunk.readinto(buffer)) and not self._has_ended:
            chunk = self._lanes.get(next(self._turns))
            self._chunk, self._has_ended = io.BytesIO(chunk), not chunk
        return count

    def close(self) -> None:
        self._lanes.close()
        super().close()
