"""Training state on disk, for a learner that has no peer to ask. Only the first rank of a learner uses it.

Each learner keeps its position (step count, schedule, scalers) in a small file as it trains. The optimizers' tensors
are large, so one learner writes them when training ends in an orderly way, unsharded and as float32. A position names
the optimizer file that existed while its learner was still training, which is therefore out of date."""
from __future__ import annotations

import contextlib
import ctypes
import hashlib
import io
import itertools
import json
import os
import pathlib
import time
import zlib
from collections.abc import Callable, Iterator
from typing import Any

from . import job
from .library import StateRange, log

INTERVAL_MIN = 0.1  # Seconds between two saves of the position.
TIME_SHARE = 0.005  # On a slow file system the interval grows, so that saving takes this share of the time.
CHUNK_BYTES = 32 << 20  # The last part, which cannot be divided, is always smaller than a chunk.
ID_PARTS = 8  # Their checksums are read at each save of the position.
STEPS_BEHIND_MAX = 100  # Moments of this age still serve the learners that join a resumed job a little later.
AHEAD_MAX = 1.05  # A position further ahead of the job's tokens than this is from before a rollback.


class _Chunk:
    """Consecutive bytes of one part."""

    def __init__(self, part: int, offset: int, part_size: int) -> None:
        self.data = ctypes.create_string_buffer(min(CHUNK_BYTES, part_size - offset))
        self.range = StateRange(state=part, offset=offset, size=len(self.data), bytes=ctypes.addressof(self.data))
        self.ends_part = offset + len(self.data) == part_size


def _batches(sizes: list[int]) -> Iterator[list[_Chunk]]:
    """Yield the chunks of all parts in order, up to CHUNK_BYTES at a time, since each transfer involves all ranks."""
    batch: list[_Chunk] = []
    room = CHUNK_BYTES
    for part, size in enumerate(sizes):
        for offset in range(0, size, CHUNK_BYTES):
            if min(CHUNK_BYTES, size - offset) > room:
                yield batch
                batch, room = [], CHUNK_BYTES
            batch.append(_Chunk(part, offset, size))
            room -= len(batch[-1].data)
    if batch:
        yield batch


class DamagedError(OSError):
    """The saved state cannot be used."""


def layout_id(parts: list[tuple[str, int]]) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]


def file_bytes(sizes: list[int]) -> int:
    return sum(size + 4 for size in sizes if size)


def serialize(sizes: list[int], read: Callable[[list[StateRange]], object]) -> Iterator[Any]:
    """Yield the pieces of an optimizer file: each part, which `read` provides in chunks, and its CRC-32."""
    crc = 0
    for batch in _batches(sizes):
        read([chunk.range for chunk in batch])
        for chunk in batch:
            yield chunk.data
            crc = zlib.crc32(chunk.data, crc if chunk.range.offset else 0)
            if chunk.ends_part:
                yield crc.to_bytes(4, "little")


def deserialize(file: io.BufferedIOBase, sizes: list[int], write: Callable[[list[StateRange]], object]) -> None:
    """Pass each part of an optimizer file to `write` in chunks."""
    crc = 0
    for batch in _batches(sizes):
        for chunk in batch:
            is_whole = file.readinto(chunk.data) == len(chunk.data)
            crc = zlib.crc32(chunk.data, crc if chunk.range.offset else 0)
            if not is_whole or (chunk.ends_part and file.read(4) != crc.to_bytes(4, "little")):
                raise DamagedError(f"part {chunk.range.state} is damaged")
        write([chunk.range for chunk in batch])


class StateFiles:
    """The files of learner number `learner`. `parts` has the name and size in bytes of each part of the state."""

    should_leave = False  # Whoever stops this learner sends SIGTERM.
    warning = ""  # From load_position: why the optimizer file does not go with that position.

    def __init__(self, folder: pathlib.Path, learner: int, parts: list[tuple[str, int]]) -> None:
        self._position = folder / f"learner-{learner}.json"
        self._optimizers = folder / f"optimizers-{layout_id(parts)}.bin"
        self._sizes = [size for _, size in parts]
        checksums = [end - 4 for end in itertools.accumulate(file_bytes([size]) for size in self._sizes if size)]
        self._id_offsets = checksums[:-1:len(checksums) // ID_PARTS + 1] + checksums[-1:]
        self._due, self._cost, self._has_warned = 0.0, 0.0, False
        self._outdated = self._optimizers_id()

    def _optimizers_id(self) -> str | None:
        """Identify the optimizer file by the checksums of a few parts. That of the last part, which has the step count,
        repeats if a run is rolled back and stopped at the same step. Positions of 0.3.0 have only that one."""
        try:
            with open(self._optimizers, "rb") as file:
                return "".join(os.pread(file.fileno(), 4, offset).hex() for offset in self._id_offsets)
        except OSError:
            return None

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self._due

    def save_position(self, capture: Callable[[], dict[str, Any]], tokens: int, is_final: bool = False) -> None:
        """Save the position if that is due. `is_final`: this or another learner saves its optimizer state now."""
        began = time.monotonic()
        if began < self._due and not is_final:
            return
        if not is_final:
            self._outdated = self._optimizers_id()
        partial = self._position.with_suffix(".partial")
        try:
            partial.parent.mkdir(parents=True, exist_ok=True)
            partial.write_text(json.dumps({**capture(), "tokens": tokens, "final": is_final,
                                           "outdated": self._outdated}))
            os.replace(partial, self._position)
        except OSError as error:
            if not self._has_warned:
                log.warning("cannot save the learning rate schedule in %s: %s", partial.parent, error)
            self._has_warned = True
        cost = time.monotonic() - began
        self._due = began + max(INTERVAL_MIN, min(cost, self._cost) / TIME_SHARE)  # One slow write is no trend.
        self._cost = cost

    def load_position(self, tokens: int) -> dict[str, Any] | None:
        """Return the newest position of any learner that fits a job which has trained `tokens`."""
        found, ahead_ns = {}, 0
        for path in self._position.parent.glob("learner-*.json"):
            with contextlib.suppress(OSError, ValueError, KeyError, TypeError):  # A crash may have cut it short.
                position = json.loads(path.read_bytes())
                if position["tokens"] <= tokens * AHEAD_MAX:
                    found[path] = (path.stat().st_mtime_ns, position["final"], position)
                else:
                    ahead_ns = max(ahead_ns, path.stat().st_mtime_ns)
        if not found:
            return None
        saved_ns, is_final, newest = max(found.values(), key=lambda entry: entry[0])
        outdated = newest.pop("outdated", None)
        if saved_ns < ahead_ns:  # After a rollback, what remains may be the file of a learner that left long before.
            return {**newest, "final": False} if newest["tokens"] * AHEAD_MAX >= tokens else None
        is_final = is_final or (self._position in found and found[self._position][1])
        if is_final and outdated and (self._optimizers_id() or "").endswith(outdated):
            self.warning = f"the optimizer state in {self._optimizers} is from an earlier stop, so it is not loaded"
            is_final = False
        return {**newest, "final": is_final}

    def save(self, read: Callable[[list[StateRange]], object] | None, capture: Callable[[], dict[str, Any]],
             tokens: int, _has_ended: bool, _seconds_left: Callable[[], float] | None = None) -> None:
        """Save everything, because training ends. `read` is None if there are no tensors."""
        if read is None or self.save_optimizers(read):
            self.save_position(capture, tokens, is_final=True)

    def close(self) -> None:
        """No file stays open."""

    def save_optimizers(self, read: Callable[[list[StateRange]], object]) -> bool:
        """Return whether the file is written, by this or another learner."""
        try:
            with job.replacing(self._optimizers) as file:
                if file is None:
                    return True
                file.writelines(serialize(self._sizes, read))
        except OSError as error:
            log.warning("cannot save the optimizer state in %s, so it will start fresh: %s", self._optimizers, error)
            return False
        self._outdated = None  # A deterministic run may write the same bytes again.
        return True

    def load_optimizers(self, write: Callable[[list[StateRange]], object]) -> bool:
        """Pass each saved part to `write` in chunks. Return whether all were there and intact."""
        try:
            with open(self._optimizers, "rb") as file:
                deserialize(file, self._sizes, write)
        except OSError as error:
            log.warning("cannot load the optimizer state from %s, so it starts fresh: %s", self._optimizers, error)
            return False
        return True
