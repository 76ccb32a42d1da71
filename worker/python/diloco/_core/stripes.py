"""Moves one large file to and from all shards at once. Its chunks go to the shards in turn.

A lane is a thread with a connection to one shard. The caller's thread produces or consumes the bytes, since that
involves the other ranks and the device."""
from __future__ import annotations

import contextlib
import functools
import io
import itertools
import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from . import state_files
from .artifacts import CHUNK_BYTES, Client, shard_count

POLL_SECONDS = 0.1  # How soon a waiting thread notices that another one has failed.
LAST_REQUEST_SECONDS = 1.0
WRITES_PER_SHARD = 2  # One chunk travels while the volume takes the one before.
Chunk = bytes | memoryview


class _CancelledError(Exception):
    """The caller has left, or another lane has failed."""


class _Lanes:
    """Runs `work` for each lane, with a bounded queue between it and the caller. A failure ends all of them."""

    def __init__(self, work: Callable[[_Lanes, int, Client], None], per_shard: int = 1) -> None:
        self.count = per_shard * shard_count()
        depth = max(1, state_files.CHUNK_BYTES // CHUNK_BYTES // self.count)  # They hold one batch of the caller's.
        self._queues: list[queue.Queue[Chunk]] = [queue.Queue(depth) for _ in range(self.count)]
        self._failures: list[Exception] = []
        self._threads = [threading.Thread(target=self._run, args=(work, lane), name="diloco-stripe", daemon=True)
                         for lane in range(self.count)]
        try:
            for thread in self._threads:
                thread.start()
        except RuntimeError:
            self.close()
            raise

    def _run(self, work: Callable[[_Lanes, int, Client], None], lane: int) -> None:
        try:
            with contextlib.closing(Client(lane % shard_count())) as client:
                work(self, lane, client)
        except Exception as error:
            self._failures.append(error)

    def _check(self) -> None:
        if self._failures:
            raise self._failures[0]

    def put(self, lane: int, chunk: Chunk) -> None:
        while True:
            self._check()
            with contextlib.suppress(queue.Full):
                return self._queues[lane].put(chunk, timeout=POLL_SECONDS)

    def get(self, lane: int) -> Chunk:
        while True:
            self._check()
            with contextlib.suppress(queue.Empty):
                return self._queues[lane].get(timeout=POLL_SECONDS)

    def acquire(self, turn: threading.Semaphore) -> None:
        while not turn.acquire(timeout=POLL_SECONDS):
            if self._failures:  # The client would take another lane's OSError for its own, and repeat the request.
                raise _CancelledError

    def join(self) -> None:
        for thread in self._threads:
            thread.join()
        self._check()

    def close(self, seconds: float = 0) -> None:
        """Let the threads end after their current request, and wait up to `seconds` for that."""
        self._failures.append(_CancelledError())
        deadline = time.monotonic() + seconds
        for thread in filter(threading.Thread.is_alive, self._threads):
            thread.join(max(deadline - time.monotonic(), 0))


def share(size: int, shard: int, shards: int) -> int:
    """Return how many bytes of a file one shard holds."""
    rounds, rest = divmod(size, shards * CHUNK_BYTES)
    return rounds * CHUNK_BYTES + min(max(rest - shard * CHUNK_BYTES, 0), CHUNK_BYTES)


def _chunks(pieces: Iterable[Any]) -> Iterator[memoryview]:
    """Only a chunk that spans pieces is copied, so the pieces must not change afterwards."""
    parts: list[memoryview] = []
    room = CHUNK_BYTES
    for piece in pieces:
        rest = memoryview(piece).cast("B")
        while len(rest) >= room:
            yield memoryview(b"".join([*parts, rest[:room]])) if parts else rest[:room]
            parts, rest, room = [], rest[room:], CHUNK_BYTES
        if rest:
            parts.append(rest)
            room -= len(rest)
    if parts:
        yield memoryview(b"".join(parts))


def write(name: str, upload: int, size: int, pieces: Iterable[Any], on_progress: Callable[[int], None]) -> None:
    """Store `pieces`, which have `size` bytes in all, and return once they are durable.

    Args:
        on_progress: Gets the bytes that were passed on so far, and may raise an error to end the upload.

    Raises:
        OSError: If a shard fails.
    """
    shards = shard_count()
    turns = [threading.Semaphore(int(lane < shards)) for lane in range(WRITES_PER_SHARD * shards)]

    def send(lanes: _Lanes, lane: int, client: Client) -> None:
        own = share(size, lane % shards, shards)
        for offset in range(lane // shards * CHUNK_BYTES, own, WRITES_PER_SHARD * CHUNK_BYTES):
            client.request("write", name, lanes.get(lane), {"upload": upload, "offset": offset, "size": own},
                           functools.partial(lanes.acquire, turns[lane]))
            turns[(lane + shards) % lanes.count].release()  # A shard must get its chunks in order.

    try:
        lanes = _Lanes(send, WRITES_PER_SHARD)
    except RuntimeError:  # Python 3.12 starts no thread in an atexit handler.
        _write_in_turn(name, upload, size, pieces, on_progress)
        return
    try:
        for number, chunk in enumerate(_chunks(pieces)):
            lanes.put(number % lanes.count, chunk)
            on_progress(number * CHUNK_BYTES + len(chunk))
        lanes.join()
    finally:
        lanes.close(LAST_REQUEST_SECONDS)  # A chunk that arrived later would look like the upload's progress.


def _write_in_turn(name: str, upload: int, size: int, pieces: Iterable[Any],
                   on_progress: Callable[[int], None]) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Client(shard))) for shard in range(shard_count())]
        for number, chunk in enumerate(_chunks(pieces)):
            index, shard = divmod(number, len(clients))
            clients[shard].request("write", name, chunk, {"upload": upload, "offset": index * CHUNK_BYTES,
                                                          "size": share(size, shard, len(clients))})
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
