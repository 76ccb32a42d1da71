"""Orders say which item of a dataset lies at each position of the job's ledger. All learners need the same one.

`word` names an order in the data's identity. `length` is the number of positions in one pass, or None if unknown."""
from __future__ import annotations

import array
import collections
import contextlib
import copy
import itertools
import zlib
from collections.abc import Iterator, Sequence, Sized
from typing import Any

import torch

from .. import chance
from .._core import library
from .._core.bookmarks import Bookmarks, Place
from .._core.ledger import JobOrder  # noqa: F401
from . import fingerprint, sampler_state
from .sampler_state import PassStart

UNLEASED_FIRST = 1 << 60  # WK_UNLEASED_FIRST: a learner without a lease gets random positions from here on.
CHUNK = 4096  # Positions that are drawn from a script's sampler at a time.
KEPT_MAX = 1 << 24  # Indices that stay in memory, for leases that come back from lost learners.
STARTS_MAX = 3  # Starts of passes that are remembered: the latest, and earlier ones for leases that come back.
HANDED_BYTES_MAX = 26_000  # Compressed by a quarter, they share 32 KiB with the schedule (_core/handover.py).
BOOKMARK_POSITIONS = 1 << 18  # The least distance between two starts that a rank saves.
DIGESTED = 32  # Draws at each end of a pass's first chunk that identify the pass.


class TorchOrder:
    """The shuffle of DistributedSampler and of the Trainer's sampler, for any number of ranks."""

    is_shuffle = True

    def __init__(self, items: int, seed: int) -> None:
        self._items, self._seed, self._passes = items, seed, dict[int, torch.Tensor]()
        self.length: int | None = items
        self.word = f"order=torch{seed}"

    def at(self, first: int, count: int) -> list[Any]:
        found: list[int] = []
        while len(found) < count:
            number, start = divmod(first + len(found), self._items)
            if number not in self._passes:
                generator = torch.Generator().manual_seed((self._seed + number) % (1 << 64))
                self._passes = dict(list(self._passes.items())[-1:])
                self._passes[number] = torch.randperm(self._items, generator=generator, device="cpu")
            found += self._passes[number][start:start + count - len(found)].tolist()
        return found


class ScriptOrder:
    """What the script's own sampler yields, pass after pass. Every learner draws every pass, so a sampler with a
    state gives them the same. It sees the global generators as if nothing else drew from them.

    A joiner gets the sampler's state at the start of recent passes, and so skips all earlier ones. That state is rank
    0's, so a rank with draws of its own uses its `bookmarks` instead.

    Args:
        sampler: Yields indices, or whole batches.
        loader: Its DataLoader, which takes a seed for its workers from a generator that the sampler may share.
        limit: How much of each pass the loop reads.
        is_shuffle: Whether the sampler only permutes the dataset.
        continues: Whether the global generators continue from their current state. Otherwise they start from `seed`,
            which also suits learners that the script has seeded differently or not at all.
    """

    def __init__(self, sampler: Any, loader: Any, limit: int | None, is_shuffle: bool, continues: bool) -> None:
        self._restore_globals = chance.saved() if continues else None
        self._sampler, self._limit, self.is_shuffle = sampler, limit, is_shuffle
        self._worker_seeds, self._workers_persist = loader.generator, loader.persistent_workers
        holders = (sampler, getattr(sampler, "sampler", None))
        values = [loader.generator, *(value for one in holders for value in getattr(one, "__dict__", {}).values())]
        self._states = {value: value.get_state() for value in values if isinstance(value, torch.Generator)}
        self.seed = 0  # Ranks that the script has seeded differently get different ones.
        self.word = ""
        self._chunks: collections.deque[tuple[int, int, Sequence[Any]]] = collections.deque()  # First, weight, items.
        self._kept = self._end = self._pass_first = 0
        self._number = -1
        self._last_length: int | None = None
        self._iterator: Iterator[Any] = iter(())
        self._peeked: list[Any] = []  # The next item; empty when the pass is complete.
        self._has_warned = False
        self._dataset = loader.dataset
        self._initial: sampler_state.State = {}  # At the start of the first pass.
        self._first_digest = ""
        self._starts: list[PassStart] = []
        self.bookmarks: Bookmarks | None = None
        self._bookmarked = 0

    @property
    def length(self) -> int | None:
        self._draw_until(1)
        if self._peeked and isinstance(self._sampler, Sized):
            with contextlib.suppress(TypeError, NotImplementedError):  # A batch sampler over an unsized sampler.
                return min(len(self._sampler), self._limit or UNLEASED_FIRST)
        return self._last_length

    def digest(self) -> str:
        """Return a digest of the first positions. Call before training."""
        self._draw_until(1)
        return fingerprint.digest([self.length, list(self._chunks[0][2])])

    def capture(self) -> dict[str, Any]:
        """Return the latest starts of passes, as JSON data."""
        starts = [start.packed(self._initial) for start in self._starts]
        while len(repr(starts)) > HANDED_BYTES_MAX:
            del starts[0]
        return {"word": self.word, "first": self._first_digest, "starts": starts}

    def restore(self, captured: Any) -> None:
        """Take over what another learner has captured, if this rank has drawn the same so far."""
        self._draw_until(1)
        with contextlib.suppress(LookupError, TypeError, ValueError, zlib.error):  # Then every pass is drawn.
            if (captured["word"], captured["first"]) == (self.word, self._first_digest):
                self._starts = [PassStart.unpack(start, self._initial) for start in captured["starts"][-STARTS_MAX:]]

    def at(self, first: int, count: int) -> list[Any]:
        if first < UNLEASED_FIRST:
            self._seek(first)
        self._draw_until(first + count if first < UNLEASED_FIRST else 1)
        oldest, found = self._chunks[0][0], list[Any]()
        if first < oldest and not self._has_warned:
            self._has_warned = True
            library.announce("a data lease from long ago has returned, and newer draws of the sampler replace it")
        while len(found) < count:
            position = oldest + (first + len(found) - oldest) % (self._end - oldest)
            start, _, items = next(chunk for chunk in reversed(self._chunks) if chunk[0] <= position)
            found += items[position - start:position - start + count - len(found)]
        return found

    def _seek(self, position: int) -> None:
        """Continue at the known start of a pass before `position`, unless drawing on gets there as soon."""
        start = next((start for start in reversed(self._starts) if start.first <= position), None)
        is_far = start is None and position > self._end + BOOKMARK_POSITIONS
        start = self._saved(position) if is_far else start
        is_nearer = start is not None and (start.first > self._end or position < self._chunks[0][0])
        if start is not None and is_nearer and self._reproduces(start):
            self._move_to(start)
        elif is_nearer or (is_far and position > self._end + 2 * (self.length or position)):
            self._starts = []
            library.announce("%s has no state that it can continue from, so joining draws all its earlier passes "
                             "again. Keep its state in attributes that are numbers or random generators. If its "
                             "draws differ between ranks, set DILOCO_STATE_DIR to a shared folder",
                             type(self._sampler).__name__)

    def _saved(self, position: int) -> PassStart | None:
        """Return this rank's last bookmark before `position`."""
        if self.bookmarks is not None:
            for place in self.bookmarks.between(0, position):
                with contextlib.suppress(TypeError, ValueError, zlib.error):  # It is damaged, or has been pruned.
                    return PassStart.unpack(self.bookmarks.load(place), self._initial)
        return None

    def _reproduces(self, start: PassStart) -> bool:
        """Try a state on a copy, since a failed attempt would change whatever that state leaves out."""
        trial = copy.copy(self)
        trial._states, trial._starts, trial.bookmarks = dict(self._states), [], None
        try:
            trial._sampler = copy.deepcopy(self._sampler, {id(one): one for one in (self._dataset, *self._states)})
            trial._move_to(start)
            trial._draw_until(start.first + 1)
        except Exception:  # A sampler may hold anything, and may not expect this state.
            return False
        return trial._starts[-1].digest == start.digest

    def _move_to(self, start: PassStart) -> None:
        with self._own_generators():
            self._iterator = iter(())  # Runs the `finally` clauses of an unfinished pass.
            sampler_state.restore(self._sampler, self._worker_seeds, start.state)
        self._chunks, self._peeked, self._kept = collections.deque(), [], 0
        self._number, self._end = start.number - 1, start.first

    def _remember(self, start: PassStart) -> None:
        """Keep the latest start, and earlier ones far enough apart to reach back KEPT_MAX positions."""
        if self._starts and start.first <= self._starts[-1].first:
            return
        is_close = len(self._starts) > 1 and self._starts[-1].first - self._starts[-2].first < KEPT_MAX
        self._starts = [*(self._starts[:-1] if is_close else self._starts), start][-STARTS_MAX:]
        if self.bookmarks is not None and start.first >= self._bookmarked + BOOKMARK_POSITIONS:
            self._bookmarked = start.first
            self.bookmarks.save(Place(start.first, start.number, 0), start.packed(self._initial))

    def _draw_until(self, end: int) -> None:
        while self._end < end:
            state = None
            with self._own_generators():
                if not self._peeked:
                    self._number, self._pass_first = self._number + 1, self._end
                    state = sampler_state.capture(self._sampler, self._worker_seeds)
                    self._begin_pass()
                drawn = self._peeked + list(itertools.islice(self._iterator, CHUNK + 1 - len(self._peeked)))
            items, self._peeked = drawn[:CHUNK], drawn[CHUNK:]
            if not items:
                raise library.Error(f"{type(self._sampler).__name__} yields nothing in pass {self._number + 1} over "
                                    "the data: every iteration over the sampler must start a new pass")
            if state is not None:
                digest = fingerprint.digest([items[:DIGESTED], items[-DIGESTED:]])
                if self._number == 0:
                    self._initial, self._first_digest = state, digest
                else:
                    self._remember(PassStart(self._number, self._end, digest, state))
            self._keep(items)
            if not self._peeked:
                self._last_length = self._end - self._pass_first

    def _begin_pass(self) -> None:
        for holder in (self._sampler, getattr(self._sampler, "sampler", None)):
            if callable(set_epoch := getattr(holder, "set_epoch", None)):
                set_epoch(self._number)
        if not (self._workers_persist and self._number > 0):
            torch.empty((), dtype=torch.int64, device="cpu").random_(generator=self._worker_seeds)
        # A batch sampler may reuse its list.
        self._iterator = (item.copy() if isinstance(item, list) else item
                          for item in itertools.islice(self._sampler, self._limit))

    def _keep(self, items: list[Any]) -> None:
        is_compact = all(type(item) is int and abs(item) < UNLEASED_FIRST for item in items)
        weight = len(items) if is_compact else 4 * sum(len(item) if isinstance(item, list) else 1 for item in items)
        self._chunks.append((self._end, weight, array.array("q", items) if is_compact else items))
        self._end, self._kept = self._end + len(items), self._kept + weight
        while self._kept > KEPT_MAX and len(self._chunks) > 2:
            self._kept -= self._chunks.popleft()[1]

    @contextlib.contextmanager
    def _own_generators(self) -> Iterator[None]:
        """Hide from the sampler what else the script draws from the same generators."""
        outside = {generator: generator.get_state() for generator in self._states}
        for generator, state in self._states.items():
            generator.set_state(state)
        try:
            with chance.seeded(self.seed):
                if self._restore_globals is not None:
                    self._restore_globals()
                yield
                self._restore_globals = chance.saved()
        finally:
            for generator, state in outside.items():
                self._states[generator] = generator.get_state()
                generator.set_state(state)
