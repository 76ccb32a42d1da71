"""Carries a learner's training state over to joiners and restarts, whatever framework holds it.

libdiloco moves it between learners as parts of fixed sizes: one for each optimizer tensor, and a last one with all the
rest as compressed JSON. A learner that gets nothing from a peer looks for saved files."""
from __future__ import annotations

import abc
import ctypes
import functools
import hashlib
import json
import os
import zlib
from collections.abc import Callable
from typing import Any, Union

from . import job, library
from .library import Info, log
from .orders import READ, WRITE
from .registry import Registry
from .state_files import StateFiles
from .stored_state import StoredState

Storage = Union[StateFiles, StoredState]
REST_BYTES, REST_BYTES_PER_TENSOR = 1 << 15, 16  # The size of the last part.
JSON_BYTES_MAX = 1 << 26
WINDOW_BYTES = 0  # libdiloco chooses how much of the state is handed over per step.
UNDER_WAY = 0.02  # A learner that joins at less progress than this has missed next to nothing.
NAME_MAX = 159  # libdiloco's limit for the name of a part.


def _part_names(names: list[str]) -> list[str]:
    """Make names unique and short enough. Others stay as they are, since older learners use them too."""
    unique: dict[str, None] = {}
    for name in names:
        fits = name not in unique and len(name) <= NAME_MAX and " " not in name
        unique[name if fits else hashlib.sha256(f"{len(unique)}{name}".encode()).hexdigest()] = None
    return list(unique)


class Handover(abc.ABC):
    """All ranks call its methods together, except where the leader is named.

    Args:
        parts: The name and the bytes of each tensor.
        groups: For each of those and for the last part, its number in struct diloco_state_stream.
        objects: How many further objects keep their state in the last part.
        expendable: How many first parts a joiner goes without if they are large, as in struct diloco_state_stream.
    """

    exchange: Any  # Its `obey` does the leader's orders on other ranks, and its `finish` completes a read.

    def __init__(self, parts: list[tuple[str, int]], groups: list[int], objects: int = 0, expendable: int = 0) -> None:
        self.steps, self.registry, self._groups = 0, Registry(), groups
        self.parts = list(zip(_part_names([name for name, _ in parts]), (size for _, size in parts)))
        self.parts.append(("optional/rest", REST_BYTES * (1 + objects) + REST_BYTES_PER_TENSOR * len(parts)))
        self._has_file = bool(parts)  # Besides the position.
        self._rest: dict[str, Any] = {}  # What has arrived.
        self._is_touched = self._has_tensors = self._has_stepped = self._is_closed = False
        self._is_trusted = self._is_under_way = False
        self._expendable, self._has_skipped = expendable, expendable > 0  # Until some of them arrive.
        self._failure: BaseException | None = None
        self._files: Storage | None = None

    def begin(self, collected: bytes, info: Info) -> None:
        """Continue from what the leader has collected."""
        self._rest, self._has_tensors, self._is_touched, self._is_trusted, self._has_skipped = json.loads(collected)
        self._is_under_way = info.tokens_all > UNDER_WAY * info.token_budget > 0

    def stepped(self, tokens: int, info: Info) -> None:
        """Note a step in which all ranks together have trained `tokens`."""
        self._raise_failure()
        if not self._has_stepped and self.steps == 0 and tokens > 0:
            self.steps = info.job_steps or info.tokens_all // (tokens * info.sharing_learners)
        self.steps, self._has_stepped = self.steps + 1, True

    def close(self) -> None:
        self._is_closed = True
        if self._files is not None:
            self._files.close()

    # --- the leader ---

    @abc.abstractmethod
    def _copy_tensors(self, kind: int, ranges: list[library.StateRange]) -> None:
        """Have all ranks copy ranges of the tensors to (READ) or from (WRITE) the leader's memory."""

    @abc.abstractmethod
    def _position(self) -> dict[str, Any]:
        """Return everything but the tensors, as JSON data."""

    def register(self, link: library.Link) -> None:
        """Declare the parts to libdiloco, and how it streams them."""
        for name, size in self.parts:
            link.call("register_state", name.encode(), None, size)
        self._stream = library.StateStream(  # libdiloco borrows the functions.
            struct_size=ctypes.sizeof(library.StateStream), window_bytes=WINDOW_BYTES,
            expendable_parts=self._expendable,
            groups=(library.U32 * len(self._groups))(*self._groups),
            read=library.StateCopy(lambda _, ranges, count: self._guard(self._copy, READ, ranges[:count])),
            finish=library.StateFinish(lambda _: self._guard(self.exchange.finish)),
            write=library.StateCopy(lambda _, ranges, count: self._guard(self._copy, WRITE, ranges[:count])))
        link.call("stream_state", self._stream)

    def _guard(self, function: Callable[..., None], *arguments: Any) -> int:
        """Run a callback of libdiloco. An exception cannot pass through C, so it waits for `_raise_failure`."""
        if self._is_closed or self._failure is not None:
            return -1
        try:
            function(*arguments)
        except BaseException as error:
            self._failure = error
            return -1
        return 0

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure

    def lead_state(self, kind: int, part: int, address: int | None) -> int:
        """Copy a whole part to (READ) or from (WRITE) an address. Writing without one discards what has arrived."""
        if address:
            self._copy_now(kind, [library.StateRange(state=part, size=self.parts[part][1], bytes=address)])
        else:
            self._rest = {}  # `begin` resets the tensors.
        return 0

    def _copy_now(self, kind: int, ranges: list[library.StateRange]) -> None:
        self._copy(kind, ranges)
        self.exchange.finish()

    def _copy(self, kind: int, ranges: list[library.StateRange]) -> None:
        if ranges and ranges[-1].state == len(self.parts) - 1:
            *ranges, rest = ranges
            self._copy_rest(kind, rest.bytes, rest.size)
        if ranges:
            self._is_touched |= kind == WRITE
            self._has_skipped &= kind != WRITE or ranges[0].state >= self._expendable
            self._copy_tensors(kind, ranges)

    def _copy_rest(self, kind: int, address: int, size: int) -> None:
        if kind == WRITE:
            try:
                packed = ctypes.string_at(address, size)
                self._rest = dict(json.loads(zlib.decompressobj().decompress(packed, JSON_BYTES_MAX)))
            except (zlib.error, ValueError, TypeError) as error:
                log.warning("the schedule and scaler state that arrived cannot be read and is ignored: %s", error)
        else:
            packed = zlib.compress(json.dumps(self._position()).encode())
            if len(packed) > size:
                log.warning("scheduler and scaler state of %d bytes is not handed over: at most %d", len(packed), size)
                packed = zlib.compress(b"{}")
            ctypes.memmove(address, packed.ljust(size, b"\0"), size)

    def collect(self, info: Info, settings: dict[str, Any]) -> bytes:
        """After joining, add from files what no peer has given. Return the argument for `begin`."""
        self._raise_failure()
        has_tensors = info.recovered_from >= 0
        is_trusted = not has_tensors or settings.get("sync.trust", "open") != "open"
        if has_tensors and "sync.trust" not in settings:
            log.warning("the peer's schedule is ignored, since the job's sync.trust is unknown: upgrade the syncers, "
                        "or let DILOCO_JOB_FILE name the job's manifest as JSON")
        if (folder := job.training_state_folder()) is not None:
            self._files = StateFiles(folder, info.learner, self.parts)
        elif os.environ.get("DILOCO_ARTIFACTS"):
            self._files = StoredState(self.parts)
        if self._files is not None and not self._rest and info.tokens_all > 0:
            position = self._files.load_position(info.tokens_all) or {}
            if position.get("final") and self._has_file and not has_tensors:
                has_tensors = self._files.load_optimizers(functools.partial(self._copy_now, WRITE))
            position.pop("optimizers", None)  # They count only together with their tensors.
            self._rest.update(position)
        if self._files is None and len(self.parts) > 1 and not has_tensors and info.tokens_all > 0:
            log.warning("the optimizer state starts fresh, since no running learner provided it. To keep it when all "
                        "learners stop, set DILOCO_STATE_DIR to a folder on a persistent volume")
        if not is_trusted:  # An untrusted peer must not choose this learner's rate.
            self._rest = {"optimizers": self._rest.get("optimizers", [])}
        has_skipped = has_tensors and self._has_skipped
        return json.dumps([self._rest, has_tensors, self._is_touched, is_trusted, has_skipped]).encode()

    @property
    def should_leave(self) -> bool:
        """Whether the job is about to stop, and wants this learner's state."""
        return self._files is not None and self._files.should_leave

    def save(self, info: Info, has_ended: bool = False) -> None:
        """Save everything, because training ends. `has_ended`: it does for the whole job."""
        if self._files is not None and self._has_stepped:
            read = functools.partial(self._copy_now, READ) if self._has_file else None
            self._files.save(read, self._position, info.tokens_all, has_ended)
