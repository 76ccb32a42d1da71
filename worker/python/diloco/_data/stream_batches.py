"""Makes this learner's batches from the blocks of a stream (stream_lanes.py).

A step takes the next items in ledger order, so what it has trained is always a prefix of its leases. Each rank keeps
the items that it has read itself, up to a batch. Only the surplus goes to ranks that have too few.
"""
from __future__ import annotations

import functools
import pickle
from collections.abc import Callable
from typing import Any, NamedTuple

import torch

from .. import chance
from .._core.stream import Batch
from .._libraries.pytorch import pin_memory
from .stream_lanes import Block, LaneReader, Layout, Shares, packed
from .stream_parts import Items
from .stream_reader import check_empty


class _Cut(NamedTuple):
    """Items `start` to `stop` of a block go from share `owner` to share `to`. A collated block counts as one item."""

    position: int
    start: int
    stop: int
    owner: int
    to: int


class Batcher:
    """Owns the reader of a stream. All ranks of `shares` make each call together."""

    def __init__(self, items: Items, layout: Layout, shares: Shares, seed: int) -> None:
        self._items, self.layout, self._shares, self._seed = items, layout, shares, seed
        # With drop_last every part would lose its last items, so they are carried over into the next batch.
        self._keeps_blocks = items.batch_size == layout.block and not (items.drops_last and layout.parts > 1)
        self._wanted = 1 if self._keeps_blocks else items.batch_size
        self.reader = LaneReader(items, layout, shares, seed, self._keeps_blocks)
        self._open: Batch | None = None  # A block of which `_used` items are in batches.
        self._used = 0

    def blocks_in(self, batches: int) -> int:
        """Return how many blocks hold that many batches of every rank."""
        return -(-batches * self._shares.size * self._items.batch_size // self.layout.block)

    def next(self, take: Callable[[], Batch]) -> Batch:
        """Return this rank's next batch. `take` returns the next block, which counts with its last item."""
        cuts: list[_Cut] = []
        blocks: dict[int, Block] = {}
        missing, taken, dropped, epoch = self._wanted * self._shares.size, 0, 0, 0
        while missing > 0:
            if self._open is None:
                self._open, self._used = take(), 0
            block = self._open.value
            size = 1 if self._keeps_blocks else block.size
            count = min(missing, size - self._used)
            if self._keeps_blocks and self._items.drops_last and block.size < self.layout.block:
                dropped += 1
                check_empty(dropped, self.layout.parts * self.layout.lanes * self._shares.size)
            else:
                epoch = epoch if cuts else self._open.epoch
                cuts.append(_Cut(block.position, self._used, self._used + count, block.owner, block.owner))
                blocks[block.position], missing = block, missing - count
            self._used += count
            if self._used == size:
                taken, self._open = taken + self._open.taken, None
        cuts = self._deal(cuts)
        return Batch(functools.partial(self._read_again, cuts), taken, epoch, self._assemble(cuts, blocks))

    def _deal(self, cuts: list[_Cut]) -> list[_Cut]:
        """Divide the cuts so that every share gets one batch."""
        room, dealt = [self._wanted] * self._shares.size, []

        def give(cut: _Cut, to: int) -> _Cut:
            stop = min(cut.stop, cut.start + room[to])
            if stop > cut.start:
                room[to] -= stop - cut.start
                dealt.append(cut._replace(stop=stop, to=to))
            return cut._replace(start=stop)

        to = 0
        for cut in [give(cut, cut.owner) for cut in cuts]:
            while cut.start < cut.stop:
                cut = give(cut, to)
                to += room[to] == 0
        return dealt

    def _read_again(self, cuts: list[_Cut]) -> Any:
        positions = sorted({cut.position for cut in cuts})
        return self._assemble(cuts, {position: self.reader.read(position) for position in positions})

    def _assemble(self, cuts: list[_Cut], blocks: dict[int, Block]) -> Any:
        ranks, own = self._shares.ranks, self._shares.own
        values = {cut: [blocks[cut.position].value] if self._keeps_blocks
                  else blocks[cut.position].items()[cut.start:cut.stop] for cut in cuts if cut.owner == own}
        if ranks is not None and any(cut.to != cut.owner for cut in cuts):
            is_sender = self._shares.of_rank.index(own) == ranks.rank
            surplus = {cut: packed(value) for cut, value in values.items() if is_sender and cut.to != own}
            values.update((cut, pickle.loads(value)) for sent in ranks.gather_objects(surplus)
                          for cut, value in sent.items() if cut.to == own)
        mine = [cut for cut in cuts if cut.to == own]
        if self._keeps_blocks:
            return values[mine[0]][0]
        with chance.seeded(chance.mixed(self._seed, mine[0].position, mine[0].start)):
            batch = self._items.collate([item for cut in mine for item in values[cut]])
        return pin_memory(batch) if self._items.pins and torch.cuda.is_available() else batch
