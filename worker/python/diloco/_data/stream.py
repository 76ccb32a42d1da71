"""Puts a streamed dataset on the job's ledger.

A position is a block of items (stream_lanes.py), so learners may differ. Where the items depend on who reads them, and
in jobs that began that way, it is one batch of every rank (stream_reader.py).
"""
from __future__ import annotations

import contextlib
import itertools
import math
import os
import re
import sys
from typing import TYPE_CHECKING, Any

import torch

from .. import chance
from .._core.resumable import BaseShards, clone
from .._core.stream import BOOKMARK_STEPS, BaseStream, Batch
from ..ranks import Ranks
from . import fingerprint, loaders
from .bookmarks import Bookmarks
from .stream_batches import Batcher
from .stream_lanes import Layout
from .stream_parts import NoItems, Parts
from .stream_reader import EXCLUSIVE_PARTS_MIN, Reader
from .stream_units import Survey, survey

if TYPE_CHECKING:
    from .._core.ledger import Leases


class Stream(BaseStream):
    """Share a streamed dataset between the learners of a job.

    `diloco.Learner(model, data=loader)` creates one with the defaults. Create it yourself to set an option, pass it as
    `data`, and keep iterating over `loader`. Outside a job the loader is left alone.

    Learners may differ in batch size, workers and ranks, unless the script splits the stream in a way of its own.
    A replacement continues from the dataset's `state_dict()`, which Hugging Face's `shuffle` makes unusable. Otherwise
    it rereads one group of shards (Hugging Face, WebDataset, or your own `num_shards` and `shard(num_shards, index)`)
    up to its position. The job warns if that would take over ten minutes.

    Args:
        loader: A DataLoader over an IterableDataset, a WebLoader, or what the loop reads directly: an
            IterableDataset, a diloco.Shards, or any iterable with `state_dict` and `load_state_dict`.
        accumulate: Batches per optimizer step. It sizes leases; the actual number is measured.
        parts: The most groups to split the shards into. Shuffle buffers only mix within a group. By default each
            group has one shard per worker of the job's first learner. An `interleave_datasets` that stops or repeats
            is never split, since that would lose or repeat rows.
        seed: Seeds the order of the groups and the stream's random numbers. The same on every learner.
        bookmarks: A folder for this run that outlives the learners, for states that the job does not store. By
            default it is in the folder of `diloco run`, or else in DILOCO_STATE_DIR.

    Raises:
        TypeError: If the loader does not read an IterableDataset.
        ValueError: If `accumulate` or `parts` is below 1.
    """

    def __init__(self, loader: Any, *, accumulate: int = 1, parts: int | None = None, seed: int = 0,
                 bookmarks: str | os.PathLike[str] | None = None) -> None:
        loader = loaders.inside(loader)
        if not (loaders.is_stream(loader) or loaders.is_resumable(loader)):
            raise loaders.Unsupported(f"this {type(loader).__name__} does not read an IterableDataset: pass it to "
                                      "diloco.Learner as data, without diloco.Stream")
        if accumulate < 1 or (parts is not None and parts < 1):
            raise ValueError(f"accumulate={accumulate}, parts={parts}: both must be at least 1")
        super().__init__(loaders.unwrap(loader), bookmarks)
        self._parts_max, self._seed = parts or sys.maxsize, seed
        dispatched = loaders.dispatched_batches(loader)
        self.only_leader_reads = dispatched > 0
        self.lease_step = self._step_batches = accumulate * max(dispatched, 1)
        self._survey: Survey | None = None
        self._batcher: Batcher | None = None  # None if positions are batches.
        self._mix_parts = 1  # More only in a job that began so, since positions must keep their meaning.
        self.advice = ""  # For a learner that the job refuses.
        with loaders.adapting(loader):
            self._parts = Parts(clone(self._loader))
            self.epoch_batches = self._parts.epoch_batches()

    # --- for Learner ---

    def prepare(self, ranks: Ranks, data_parallel: int) -> None:
        """Agree with the other ranks on how the stream is split. All ranks call this before joining."""
        self._all_ranks, self._data_parallel = ranks, data_parallel
        self._ranks = None if self.only_leader_reads or ranks.size == 1 else ranks
        self._reads = ranks.is_leader or not self.only_leader_reads
        if not self._reads:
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
        elif self._reads and self._parts.source.is_mixed() and re.fullmatch(r"[1-9]\d*", differences.get("parts", "")):
            self._mix_parts = int(differences["parts"])
            self._count_batches(self._reason)
        return bool(self._all_ranks.gather_objects(self._reads and self.identity() != before)[0])

    def begin(self, leases: Leases) -> None:
        """Take over the loader's iteration, once the learner has joined."""
        if not self._reads:
            return
        rank = self._ranks.rank if self._ranks and self._batcher is None else 0
        key = (self.identity(), os.environ.get("DILOCO_JOB"), leases.history(), rank)
        # Scripts for version 0.2 may have datasets whose state is too large for the job.
        is_strict = isinstance(self._parts.source.dataset, BaseShards) or loaders.is_resumable(self._loader)
        self._reread_advice = self._parts.source.reread_advice(self._count)
        self._take_over(leases, Bookmarks(self._folder, fingerprint.digest(key), is_strict))

    def end(self) -> None:
        super().end()
        if self._batcher is not None:
            self._batcher.reader.end()

    # --- inside ---

    def _count_blocks(self, found: Survey, layout: Layout) -> None:
        self._batcher = Batcher(found.items, layout, found.shares, self._seed)
        self._reader = self._batcher.reader
        self._count, self._content = layout.parts, found.content
        self.lease_step = self._batcher.blocks_in(self._step_batches)

    def _count_batches(self, reason: str) -> None:
        ranks, self._survey, self._batcher, self.lease_step = self._ranks, None, None, self._step_batches
        self.advice = f". All learners of this stream need the same batch size, workers and ranks, because {reason}"
        self._parts.ranks = ranks.size if ranks else 1
        parts_max = self._mix_parts if self._parts.source.is_mixed() else self._parts_max
        self._reason, self._count = reason, self._least(min(parts_max, self._parts.most()))
        # Ranks that the script seeded alike, as in tensor parallelism, keep drawing the same random numbers.
        seeds = ranks.gather_objects(torch.initial_seed()) if ranks else [torch.initial_seed()]
        rank_seed = chance.mixed(self._seed, seeds.index(torch.initial_seed()))
        self._reader = reader = Reader(self._parts, self._count, self._seed, rank_seed)
        reader.bookmark_every = BOOKMARK_STEPS * self.lease_step
        self._content = self._parts.content()
        if self._content is None and self._count == 1:
            self._content = self._probe()
        # Ranks can only lend each other batches if none of them needs the same batch as another.
        if self._count >= EXCLUSIVE_PARTS_MIN and (ranks is None or self._data_parallel == ranks.size):
            reader.is_exclusive, reader.pool = True, ranks

    def _declared_positions(self) -> float:
        with contextlib.suppress(TypeError, NotImplementedError):  # Few streams have a length.
            if self._batcher is not None:
                return len(self._parts.source.dataset) / self._batcher.layout.block
        return math.inf

    def _sample(self) -> list[Any]:
        """Return the first batch, or nothing. Call before joining."""
        with chance.seeded(0):
            return list(itertools.islice(self._parts.open(1, 0, 0, self._seed)[0], 1))

    def _next(self, leases: Leases) -> Batch:
        return self._take(leases) if self._batcher is None else self._batcher.next(lambda: self._take(leases))

    def _pass_number(self) -> int:
        return super()._pass_number() if self._batcher is None else int(self._reader.epoch)
