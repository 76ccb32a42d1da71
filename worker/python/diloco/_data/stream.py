"""Puts a streamed dataset on the job's ledger.

A position is a block of items (stream_lanes.py), so learners may differ. Where the items depend on who reads them, and
in jobs that began that way, it is one batch of every rank (stream_reader.py).
"""
from __future__ import annotations

import collections
import functools
import itertools
import os
import re
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import torch

from .. import chance
from .._core import library
from .._core.job import admits_older_packages
from ..ranks import Ranks
from . import fingerprint, loaders
from .bookmarks import Bookmarks
from .stream_batches import Batch, Batcher
from .stream_lanes import LaneReader, Layout
from .stream_parts import NoItems, Parts, clone, has_state
from .stream_reader import END, EXCLUSIVE_PARTS_MIN, HOLE, Reader, check_empty
from .stream_units import Survey, survey, warn_of_varying_start

if TYPE_CHECKING:
    from .._core.ledger import Leases

_BOOKMARK_STEPS = 32
_KEPT_BATCHES = 16  # Untrained batches that stay in memory in case the loop is left and entered again.


class Stream:
    """Share a streamed dataset between the learners of a job.

    `diloco.Learner(model, data=loader)` creates one with the defaults. Create it yourself to set an option, pass it as
    `data`, and keep iterating over `loader`. Outside a job the loader is left alone.

    Learners may differ in batch size, workers and ranks, unless the script splits the stream in a way of its own.
    A replacement resumes quickly if the dataset has shards (Hugging Face, WebDataset, or your own `num_shards` and
    `shard(num_shards, index)`) or a `state_dict()`. Any other stream is reread up to the position.

    Args:
        loader: A DataLoader over an IterableDataset, a WebLoader, or an IterableDataset that the loop reads directly.
        accumulate: Batches per optimizer step. It sizes leases; the actual number is measured.
        parts: The most groups to split the shards into. Shuffle buffers only mix within a group. By default each
            group has one shard per worker of the job's first learner.
        seed: Seeds the order of the groups and the stream's random numbers. The same on every learner.
        bookmarks: A folder for this run that outlives the learners. Default: `bookmarks` in the folder of `diloco run`.

    Raises:
        TypeError: If the loader does not read an IterableDataset.
        ValueError: If `accumulate` or `parts` is below 1.
    """

    def __init__(self, loader: Any, *, accumulate: int = 1, parts: int | None = None, seed: int = 0,
                 bookmarks: str | os.PathLike[str] | None = None) -> None:
        loader = loaders.inside(loader)
        if not loaders.is_stream(loader):
            raise TypeError(f"this {type(loader).__name__} does not read an IterableDataset: pass it to diloco.Learner "
                            "as data, without diloco.Stream")
        if accumulate < 1 or (parts is not None and parts < 1):
            raise ValueError(f"accumulate={accumulate}, parts={parts}: both must be at least 1")
        run = os.environ.get("DILOCO_RUN")
        self._folder = bookmarks or (os.path.join(run, "bookmarks") if run else None)
        self._loader, self._parts_max, self._seed = loaders.unwrap(loader), parts or sys.maxsize, seed
        dispatched = loaders.dispatched_batches(loader)
        self.only_leader_reads = dispatched > 0
        self.lease_step = self._step_batches = accumulate * max(dispatched, 1)
        self._survey: Survey | None = None
        self._batcher: Batcher | None = None  # None if positions are batches.
        self.advice = ""  # For a learner that the job refuses.
        self._parts = Parts(clone(self._loader))
        self.epoch_batches = self._parts.epoch_batches()  # None: an iteration ends with the job's pass over the data.
        self._leases: Leases | None = None
        self._pending: collections.deque[Batch] = collections.deque()  # Yielded, and not counted as trained yet.
        self._again: collections.deque[Batch] = collections.deque()  # To be yielded before anything new.
        self._drawn = self._first_drawn = self._steps = self._lookahead = self._epoch = 0
        self._is_iterating = self._has_iterated = self._was_leased = False

    # --- for Learner ---

    def prepare(self, ranks: Ranks, data_parallel: int) -> None:
        """Agree with the other ranks on how the stream is split. All ranks call this before joining."""
        self._all_ranks, self._data_parallel = ranks, data_parallel
        self._ranks = None if self.only_leader_reads or ranks.size == 1 else ranks
        self._reads = ranks.is_leader or not self.only_leader_reads
        if not self._reads:
            return
        if admits_older_packages():
            self._count_batches("DILOCO_LEDGER=0.1 is set")
            return
        try:
            self._survey = survey(self._parts, self._ranks, data_parallel, self._seed)
        except NoItems as reason:
            self._count_batches(str(reason))
        else:
            self._count_blocks(self._survey, self._survey.layout(self._parts_max))

    def identity(self) -> str:
        """Return the words that must be equal on all learners for a position to mean the same items."""
        parts = self._parts
        if self._survey is not None and self._batcher is not None:
            unit = f"layout={'x'.join(map(str, self._batcher.layout))} shards={self._survey.items.shards}"
        else:
            unit = f"parts={self._count} batch_size={parts.batch_size} num_workers={parts.workers} ranks={parts.ranks}"
        return (f"{unit} seed={self._seed}" + (f" content={self._content}" if self._content else "")
                + (f" span={self._reader.span}" if self._reader.is_exclusive else ""))

    def adopt(self, differences: dict[str, str]) -> bool:
        """Take on the job's unit if that is why it has refused this learner, and return whether to join again."""
        before = self._reads and self.identity()
        if self._survey is not None:
            if found := re.fullmatch(r"([1-9]\d*)x([1-9]\d*)x([1-9]\d*)", differences.get("layout", "")):
                layout, items = Layout(*map(int, found.groups())), self._survey.items
                if layout.lanes <= items.shards and layout.parts <= items.parts_max(layout.lanes):
                    self._count_blocks(self._survey, layout)
            elif self._batcher is not None and differences.get("num_workers", "").isdigit():
                self._count_batches("the job began that way. Raise training.data.revision to restart the stream")
        return bool(self._all_ranks.gather_objects(self._reads and self.identity() != before)[0])

    def begin(self, leases: Leases) -> None:
        """Take over the loader's iteration, once the learner has joined."""
        if not self._reads:
            return
        if self._reader.is_exclusive and leases.learners > self._count:
            raise library.Error(f"the stream has {self._count} parts, too few for {leases.learners} learners: write "
                                "more shards, lower num_workers, or let learners share the parts with "
                                f"diloco.Stream(loader, parts={EXCLUSIVE_PARTS_MIN - 1})")
        rank = self._ranks.rank if self._ranks and self._batcher is None else 0
        key = (self.identity(), os.environ.get("DILOCO_JOB"), leases.history(), rank)
        self._reader.bookmarks, leases.run = Bookmarks(self._folder, fingerprint.digest(key)), self.lease_step
        self._leases, self._was_leased = leases, True
        methods: dict[str, Any] = {"__iter__": lambda _: self._iterate()}
        if has_state(self._loader):  # The ledger holds the position, so checkpoints need not.
            methods.update(state_dict=lambda _: {}, load_state_dict=lambda _, _state: None)
        self._loader_class = type(self._loader)
        loaders.override(self._loader, **methods)

    def end(self) -> None:
        """Give the loader its own behavior back."""
        if self._leases is not None:
            self._loader.__class__ = self._loader_class
            self._leases = None
            self._reader.close()

    def trained(self) -> int:
        """Return how many positions the step has used.

        Accelerate, Lightning and many loops fetch ahead. The first step of an iteration then draws more batches than
        the second, and the difference stays untrained until the iteration ends.
        """
        if self._leases is None:
            return 0
        if not self._has_iterated:
            raise library.Error("this step's batch did not come from the job's data: create the loader's iterator "
                                "after diloco.Learner(model, data=loader), and pass the loader that the loop reads")
        drawn, self._drawn, self._steps = self._drawn, 0, self._steps + 1
        if self._steps == 1:
            self._first_drawn = drawn
        elif self._steps == 2 and self._is_iterating and drawn > 0:
            self._step_batches, self._lookahead = drawn, max(0, self._first_drawn - drawn)
        is_steady = self._steps > 1 and self._is_iterating
        count = len(self._pending) - self._lookahead if is_steady else min(self._step_batches, len(self._pending))
        return sum(self._pending.popleft().taken for _ in range(count))

    # --- inside ---

    def _pass_length(self) -> int:
        return self._count * self._reader.span if self._reader.is_exclusive else self._reader.pass_length

    def _count_blocks(self, found: Survey, layout: Layout) -> None:
        self._batcher = Batcher(found.items, layout, found.shares, self._seed)
        self._reader: Reader | LaneReader = self._batcher.reader
        self._count, self._content = layout.parts, found.content
        self.lease_step = self._batcher.blocks_in(self._step_batches)

    def _count_batches(self, reason: str) -> None:
        ranks, self._survey, self._batcher, self.lease_step = self._ranks, None, None, self._step_batches
        self.advice = f". All learners of this stream need the same batch size, workers and ranks, because {reason}"
        self._parts.ranks = ranks.size if ranks else 1
        self._count = self._least(min(self._parts_max, self._parts.most()))
        # Ranks that the script seeded alike, as in tensor parallelism, keep drawing the same random numbers.
        seeds = ranks.gather_objects(torch.initial_seed()) if ranks else [torch.initial_seed()]
        rank_seed = chance.mixed(self._seed, seeds.index(torch.initial_seed()))
        self._reader = reader = Reader(self._parts, self._count, self._seed, rank_seed)
        reader.bookmark_every = _BOOKMARK_STEPS * self.lease_step
        self._content = self._parts.content()
        if self._content is None and self._count == 1:
            self._content = self._probe()
        # Ranks can only lend each other batches if none of them needs the same batch as another.
        if self._count >= EXCLUSIVE_PARTS_MIN and (ranks is None or self._data_parallel == ranks.size):
            reader.is_exclusive, reader.pool = True, ranks

    def _sample(self) -> list[Any]:
        """Return the first batch, or nothing. Call before joining."""
        with chance.seeded(0):
            return list(itertools.islice(self._parts.open(1, 0, 0, self._seed)[0], 1))

    def _least(self, number: int) -> int:
        return int(self._ranks.gather(torch.tensor([number], device="cpu")).min()) if self._ranks else number

    def _probe(self) -> str | None:
        """Return a digest of the first batch, if reading it twice gives the same."""
        first, second = (fingerprint.digest(self._reader.read(0)) for _ in range(2))
        if first == second:
            return first
        warn_of_varying_start()
        return None

    def _iterate(self) -> Iterator[Any]:
        if self._is_iterating:  # The previous loop was left early. What it fetched ahead comes first.
            self._again.extendleft(reversed(self._pending))
            self._pending.clear()
        self._is_iterating = self._has_iterated = True
        self._drawn, self._steps, epoch = len(self._pending), 0, None
        for _ in range(self.epoch_batches or sys.maxsize):
            if self._leases is None:
                break
            batch = self._again.popleft() if self._again else self._next(self._leases)
            epoch = batch.epoch if epoch is None else epoch
            if self.epoch_batches is None and batch.epoch > epoch:
                self._again.appendleft(batch)
                break
            value = batch.read() if batch.value is END else batch.value
            self._pending.append(batch)
            if len(self._pending) > _KEPT_BATCHES:
                self._pending[-_KEPT_BATCHES - 1].value = END
            self._drawn += 1
            yield value
        self._is_iterating = False

    def _next(self, leases: Leases) -> Batch:
        return self._take(leases) if self._batcher is None else self._batcher.next(lambda: self._take(leases))

    def _take(self, leases: Leases) -> Batch:
        """Take positions from the ledger until one holds a batch or a block."""
        taken, empty_parts, part_has_ended, span = 0, 0, False, self._reader.span
        while True:
            expects_lease = self._was_leased and (self._reader.is_exclusive or leases.are_granted)
            leased, count = leases.next_position(wait=expects_lease)
            position = self._unleased(leases, part_has_ended) if leased is None else leased
            self._was_leased, taken = leased is not None, taken + count
            value = self._reader.read(position)
            leases.set_pass(self._pass_length())
            part_has_ended = value is END
            if value is HOLE:
                continue
            if value is not END:
                if leased is not None:
                    self._epoch = self._least(self._reader.epoch) if self._batcher is None else self._reader.epoch
                return Batch(functools.partial(self._reader.read, position), taken, self._epoch, value)
            if leased is not None:
                taken += leases.skip(span - 1 - position % span)
            empty_parts += 1
            check_empty(empty_parts, self._count)

    def _unleased(self, leases: Leases, part_has_ended: bool) -> int:
        """Choose a position without the syncer, so that learners still train on different batches."""
        if self._was_leased and self._reader.is_exclusive and leases.is_ending():
            return self._reader.place.part * self._reader.span  # This step is discarded, so fetch no new files.
        if self._was_leased and leases.are_granted:
            library.log.warning("no data lease arrived in time, so this learner trains on batches that others may "
                                "repeat. If the syncer is up, leases are too short: raise training.data.leaseSequences,"
                                " or group small shards with diloco.Stream(loader, parts=N)")
        position = self._reader.place.position
        if not self._reader.is_exclusive:
            return position + (leases.learner - position) % leases.learners
        if self._was_leased or part_has_ended:
            return int(chance.mixed(leases.learner, position) % (1 << 24)) * self._reader.span
        return position
