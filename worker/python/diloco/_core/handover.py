"""Carries a learner's training state over to joiners and restarts, whatever framework holds it.

libdiloco moves it between learners as parts of fixed sizes: one for each optimizer tensor, and a last one with all the
rest as compressed JSON. A learner that gets nothing from a peer looks for saved files, and asks for peers again
while one that has essential state is paused or away. Then it confirms to the job what it has."""
from __future__ import annotations

import abc
import ctypes
import functools
import hashlib
import itertools
import json
import os
import zlib
from collections.abc import Callable
from typing import Any

from . import job, library
from .library import Info, log
from .orders import READ, WRITE
from .registry import Registry
from .state_files import STEPS_BEHIND_MAX, StateFiles
from .stored_state import StoredState

Storage = StateFiles | StoredState
REST_BYTES, REST_BYTES_PER_TENSOR = 1 << 15, 16  # The size of the last part.
JSON_BYTES_MAX = 1 << 26
WINDOW_BYTES = 0  # libdiloco chooses how much of the state is handed over per step.
UNDER_WAY, UNDER_WAY_STEPS = 0.02, 500  # A learner that joins before both of these has missed next to nothing.
NAME_MAX = 159  # libdiloco's limit for the name of a part.


def _part_names(names: list[str]) -> list[str]:
    """Make names unique and short enough. Others stay as they are, since older learners use them too."""
    unique: dict[str, None] = {}
    for name in names:
        fits = name not in unique and len(name) <= NAME_MAX and " " not in name
        unique[name if fits else hashlib.sha256(f"{len(unique)}{name}".encode()).hexdigest()] = None
    return list(unique)


def _is_early(position: dict[str, Any]) -> bool:
    """Return whether the job has taken only a few steps since it loaded the stored state."""
    steps, resumed = position.get("steps"), position.get("resumed")
    return isinstance(steps, int) and isinstance(resumed, int) and steps - resumed <= STEPS_BEHIND_MAX


class Handover(abc.ABC):
    """All ranks call its methods together, except where the leader is named.

    Args:
        parts: The name and the bytes of each tensor.
        groups: For each of those and for the last part, its number in struct diloco_state_stream.
        objects: How many further objects keep their state in the last part.
        expendable: How many first parts a joiner goes without if they are large, as in struct diloco_state_stream.
    """

    exchange: Any  # Its `obey` does the leader's orders on other ranks, and its `finish` completes a read.
    _keeps_moments = False  # Whether the optimizers have tensors to hand over.

    def __init__(self, parts: list[tuple[str, int]], groups: list[int], objects: int = 0, expendable: int = 0) -> None:
        self.steps, self.registry, self._groups = 0, Registry(), groups
        self.parts = list(zip(_part_names([name for name, _ in parts]), (size for _, size in parts)))
        self.parts.append(("optional/rest", REST_BYTES * (1 + objects) + REST_BYTES_PER_TENSOR * len(parts)))
        self._has_file = bool(parts)  # Besides the position.
        self._rest: dict[str, Any] = {}  # What has arrived.
        self._resumed: int | None = None  # The step count of the stored state that the job has loaded last.
        self._is_touched = self._has_tensors = self._has_stepped = self._is_closed = False
        self._has_moments = self._has_touched_moments = self._is_damaged = self._has_loaded = False
        self._search = library.NOWHERE  # How the search for a peer has ended.
        self._is_trusted = self._is_under_way = False
        self._expendable, self._has_skipped = expendable, expendable > 0  # Until some of them arrive.
        self._failure: BaseException | None = None
        self._files: Storage | None = None

    def begin(self, collected: bytes, info: Info) -> None:
        """Continue from what the leader has collected."""
        self._rest, self._has_tensors, self._is_damaged, self._is_trusted, self._has_skipped = json.loads(collected)
        self._resumed = self._rest["resumed"] if _is_early(self._rest) else None
        self._has_moments = self._has_tensors and not self._has_skipped  # Until a subclass discards them.
        self._is_under_way = info.tokens_all > UNDER_WAY * info.token_budget > 0 or info.job_steps > UNDER_WAY_STEPS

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

    def _counters(self) -> dict[str, Any]:
        """Return what every position begins with."""
        return {"steps": self.steps, "resumed": self._resumed}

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
        self._link = link
        self._announce_search({})

    def _announce_search(self, position: dict[str, Any]) -> None:
        """Tell the job whether anything essential is missing if this learner has only that position."""
        has_essential_tensors = len(self.parts) - 1 > self._expendable
        is_missing = has_essential_tensors or any(position.get(key) is None for key in self.registry.essential_keys)
        self._link.call("confirm_state", library.SEEKING if is_missing else library.LOADING, library.NOTHING,
                        library.NOTHING)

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
            if kind == WRITE and ranges[0].state < self._expendable:
                self._has_skipped, self._has_touched_moments = False, True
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
        """After joining, get what no peer has given yet, and update `info`. Return the argument for `begin`."""
        self._raise_failure()
        if (folder := job.training_state_folder()) is not None:
            self._files = StateFiles(folder, info.learner, self.parts)
        elif os.environ.get("DILOCO_ARTIFACTS"):
            self._files = StoredState(self.parts)
        if info.recovered_from < 0 and info.tokens_all > 0:
            self._look_further(info)
        has_peer = info.recovered_from >= 0
        is_trusted = not has_peer or settings.get("sync.trust", "open") != "open"
        if has_peer and "sync.trust" not in settings:
            log.warning("the peer's schedule is ignored, since the job's sync.trust is unknown: upgrade the syncers, "
                        "or let DILOCO_JOB_FILE name the job's manifest as JSON")
        if not is_trusted:  # An untrusted peer must not choose this learner's rate.
            self._rest = {"optimizers": self._rest.get("optimizers", [])}
        if has_peer and "steps" not in self._rest:
            self._add_position(self._stored_position(info))
        if has_peer and self._has_skipped and _is_early(self._rest):
            self._load_moments(info)
        has_tensors = has_peer or self._has_loaded
        has_skipped = has_tensors and self._has_skipped
        is_damaged = self._has_touched_moments if has_skipped else self._is_touched and not has_tensors
        return json.dumps([self._rest, has_tensors, is_damaged, is_trusted, has_skipped]).encode()

    def _stored_position(self, info: Info) -> dict[str, Any]:
        return (self._files and info.tokens_all > 0 and self._files.load_position(info.tokens_all)) or {}

    def _add_position(self, position: dict[str, Any]) -> None:
        """A position has nothing of use for optimizers and objects with tensors, whose entries go with those."""
        self._rest.update({key: value for key, value in position.items()
                           if value is not None and key not in ("optimizers", "resumed")})
        self._rest.setdefault("resumed", position.get("resumed"))

    def _look_further(self, info: Info) -> None:
        """Take the stored state if nobody has trained since, else a peer's, else a recent stored one."""
        position, tried = self._stored_position(info), None
        self._search = library.AWAITED
        for attempt in itertools.count():
            if position.get("final") and not position.get("overtaken") and position != tried:
                tried = position
                if self._load(position):
                    break
            if self._search != library.AWAITED:
                break
            if attempt == 1:
                library.announce("waiting for the training state, whose holder is paused, away or storing it")
            self._announce_search(position)
            self._has_skipped = self._expendable > 0
            self._search = self._link.call("seek_state", info)
            self._raise_failure()
            if self._search == library.FOUND:
                return
            position = self._stored_position(info)
        if not self._has_loaded and position != tried and (position.get("final") or _is_early(position)):
            tried = position
            self._load(position)
        self._add_position(position)
        if self._files is None and len(self.parts) > 1:
            log.warning("the optimizer state starts fresh, since no running learner provided it. To keep it when all "
                        "learners stop, set DILOCO_STATE_DIR to a folder on a persistent volume")
        elif self._files is not None and self._files.warning and tried is None:
            library.announce(self._files.warning)

    def _load(self, position: dict[str, Any], parts: int | None = None) -> bool:
        """Load the stored tensors, or those of the first `parts`. Their own position goes to `_rest`."""
        def write(ranges: list[library.StateRange]) -> None:
            self._copy_now(WRITE, [one for one in ranges
                                   if parts is None or one.state < parts or one.state == len(self.parts) - 1])

        self._rest = {}
        is_intact = self._files is not None and self._has_file and self._files.load_optimizers(write)
        steps = self._rest.get("steps", 0)
        # A folder keeps the file of a history that was rolled back, which is ahead of the job.
        self._has_loaded = is_intact and (position.get("final") or position["resumed"] <= steps <= position["steps"])
        self._rest = {**self._rest, "resumed": steps} if self._has_loaded else {}
        return self._has_loaded

    def _load_moments(self, info: Info) -> None:
        """The peer's moments are too large to copy, and the stored ones are only a few steps older."""
        rest = self._rest
        if self._stored_position(info) and self._load({**rest, "final": False}, self._expendable):
            for own, stored in zip(rest.get("optimizers", ()), self._rest.get("optimizers", ())):
                own.update(scalars=stored["scalars"], per_rank=stored.get("per_rank"))
        self._rest, self._has_skipped = rest, not self._has_loaded

    def confirm(self, info: Info) -> None:
        """After `begin`, tell the job and the log what this learner has got."""
        has_peer = info.recovered_from >= 0
        moments = essential = library.NOTHING
        if has_peer or info.tokens_all > 0:
            if self._keeps_moments and self._has_moments:
                moments = library.FROM_STORE if self._has_loaded else library.FROM_PEER
            elif self._keeps_moments:
                moments = library.SKIPPED if self._has_skipped else library.FRESH
            if self.registry.is_incomplete:
                essential = library.FRESH
            elif has_peer or "steps" in self._rest:
                essential = library.FROM_PEER if has_peer else library.FROM_STORE
        is_lacking = essential == library.FRESH and (self._search == library.ELSEWHERE or not self._is_trusted)
        self._link.call("confirm_state", library.LACKING if is_lacking else library.HELD, moments, essential)
        if text := self._link.text():
            library.announce(f"this learner {text}")

    @property
    def should_leave(self) -> bool:
        """Whether the job is about to stop, and wants this learner's state."""
        return self._files is not None and self._files.should_leave

    def save(self, info: Info, has_ended: bool, seconds_left: Callable[[], float]) -> None:
        """Save everything, because training ends. `has_ended`: it does for the whole job."""
        if self._files is not None and self._has_stepped:
            read = functools.partial(self._copy_now, READ) if self._has_file else None
            self._files.save(read, self._position, info.tokens_all, has_ended, seconds_left)
