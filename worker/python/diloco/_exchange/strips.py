"""Which codec blocks of a fragment a rank can encode by itself.

A rank's part of a fragment is split into *strips*: equally long rows at a constant stride. A *whole* strip consists of
complete blocks, which the rank encodes and decodes. The rest is *loose*: its blocks are shared with another rank or
end in padding, so the values travel as float32 and rank 0 does the encoding.

    blocks   |-------|-------|-------|-------|
    held          l l w w w w w w w w l

Sharding by rows leaves at most two loose blocks per tensor and rank. Pure: no rank talks to another here."""
from __future__ import annotations

import dataclasses
import itertools
import math
from collections.abc import Iterable, Iterator, Sequence

import torch

from .. import shards
from .codec import BLOCK

PHASES_MAX = 32  # Rows that begin at more different offsets within a block are all loose.
KEPT_PLACES_MAX = 1 << 16  # Indices of more loose elements are computed for each exchange, to save memory.
Run = tuple[int, int, int]  # Tensor, first element, number of elements.


@dataclasses.dataclass
class Strip:
    """`rows` times `width` elements. Offsets and strides count elements."""
    rows: int
    width: int
    cut_offset: int  # In the rank's row-major array of the cut.
    cut_stride: int
    fragment_offset: int
    fragment_stride: int
    is_whole: bool = False
    is_owned: bool = True  # This rank pushes the elements, which others may hold too.
    offset: int = 0  # In the rank's flat arrays, where the rows follow each other.

    @property
    def count(self) -> int:
        return self.rows * self.width

    def of_cut(self, dense: torch.Tensor) -> torch.Tensor:
        return dense.as_strided((self.rows, self.width), (self.cut_stride, 1), dense.storage_offset() + self.cut_offset)

    def of_flat(self, flat: torch.Tensor) -> torch.Tensor:
        return flat.as_strided((self.rows, self.width), (self.width, 1), flat.storage_offset() + self.offset)

    def of_message(self, data: torch.Tensor, block_bytes: int) -> torch.Tensor:
        """Return a whole strip's bytes in the rank's encoded array."""
        return self._encoded(data, block_bytes, self.offset, self.width)

    def of_fragment(self, data: torch.Tensor, block_bytes: int) -> torch.Tensor:
        """Return a whole strip's bytes in the encoded fragment."""
        return self._encoded(data, block_bytes, self.fragment_offset, self.fragment_stride)

    def _encoded(self, data: torch.Tensor, block_bytes: int, offset: int, stride: int) -> torch.Tensor:
        width, stride, offset = (elements // BLOCK * block_bytes for elements in (self.width, stride, offset))
        return data.as_strided((self.rows, width), (stride, 1), data.storage_offset() + offset)


class Share:
    """One rank's part of the fragment that consists of `runs`. Its flat arrays hold the whole strips, then the loose
    ones that it owns, then the other loose ones. Within each of the three, the strips are ordered by their tensors'
    `kinds`, so that one operation can handle all of a kind."""

    def __init__(self, runs: Sequence[Run], shapes: Sequence[tuple[int, ...]], boxes: Sequence[shards.Box],
                 owns: Sequence[bool], kinds: Sequence[int] = ()) -> None:
        starts = [0, *itertools.accumulate(count + -count % BLOCK for _, _, count in runs)]
        self.cuts: list[tuple[shards.Cut, list[Strip]]] = []
        for cut in shards.cuts(runs, shapes, boxes):
            planes = _planes(cut.inner, shapes[cut.tensor], starts[cut.piece] - runs[cut.piece][1], owns[cut.tensor])
            self.cuts.append((cut, [strip for plane in planes for strip in _split(plane)]))
        ordered = sorted(self.cuts, key=lambda one: kinds[one[0].tensor]) if kinds else self.cuts
        strips = [strip for _, own in ordered for strip in own]
        self.whole = [strip for strip in strips if strip.is_whole]
        self.loose = sorted((strip for strip in strips if not strip.is_whole), key=lambda strip: not strip.is_owned)
        self.count = 0
        for strip in self.whole + self.loose:
            strip.offset, self.count = self.count, self.count + strip.count
        self.whole_count = sum(strip.count for strip in self.whole)
        self.loose_count = self.count - self.whole_count
        self.owned_loose_count = sum(strip.count for strip in self.loose if strip.is_owned)


def ranges(strips: Iterable[Strip]) -> list[slice]:
    """Return the fewest slices of the rank's flat arrays that hold these strips."""
    found: list[slice] = []
    for strip in sorted(strips, key=lambda strip: strip.offset):
        first = found.pop().start if found and found[-1].stop == strip.offset else strip.offset
        found.append(slice(first, strip.offset + strip.count))
    return found


def _planes(box: shards.Box, shape: tuple[int, ...], origin: int, is_owned: bool) -> Iterator[Strip]:
    """Yield a box as the fewest strips. The tensor's first element would be at `origin` of the fragment."""
    axes, stride = [(1, 1)], 1  # Sizes and strides, innermost first.
    for start, size, extent in reversed(list(zip(box.start, box.size, box.space(shape)))):
        origin += start * stride
        if math.prod(axes[-1]) == stride:
            axes[-1] = (axes[-1][0] * size, axes[-1][1])
        elif size > 1:
            axes.append((size, stride))
        stride *= extent
    (width, _), (rows, row_stride), *outer = *axes, (1, BLOCK)
    for i, offsets in enumerate(itertools.product(*(range(0, size * step, step) for size, step in reversed(outer)))):
        yield Strip(rows, width, i * rows * width, width, origin + sum(offsets), row_stride, is_owned=is_owned)


def _split(plane: Strip) -> Iterator[Strip]:
    """Split a strip at block boundaries. Every `period`-th row meets them in the same columns."""
    period = min(BLOCK // math.gcd(plane.fragment_stride, BLOCK), plane.rows)
    if plane.width < BLOCK or period > PHASES_MAX:
        yield plane
        return
    for phase in range(period):
        start = plane.fragment_offset + phase * plane.fragment_stride
        head, tail = -start % BLOCK, plane.width - (start + plane.width) % BLOCK
        for first, end, is_whole in ((0, head, False), (head, tail, True), (tail, plane.width, False)):
            if first < end:
                yield Strip(len(range(phase, plane.rows, period)), end - first,
                            plane.cut_offset + phase * plane.cut_stride + first, period * plane.cut_stride,
                            start + first, period * plane.fragment_stride, is_whole, plane.is_owned)


class LooseBlocks:
    """The blocks of a fragment that hold loose elements, which rank 0 keeps one after the other."""

    def __init__(self, shares: Sequence[Share]) -> None:
        rows = [_rows(share.loose) for share in shares]
        self.blocks = torch.cat([_ranges(first // BLOCK, (first + width - 1) // BLOCK - first // BLOCK + 1)
                                 for first, width in rows]).unique()
        self._rows = [(torch.searchsorted(self.blocks, first // BLOCK) * BLOCK + first % BLOCK, width)
                      for first, width in rows]
        are_few = sum(share.loose_count for share in shares) <= KEPT_PLACES_MAX
        self._places = [_ranges(*row) for row in self._rows] if are_few else None

    def places(self, rank: int) -> torch.Tensor:
        """Return the index in these blocks of each loose element of a rank."""
        return _ranges(*self._rows[rank]) if self._places is None else self._places[rank]


def _rows(strips: Sequence[Strip]) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the first element in the fragment, and the width, of every row."""
    table = [(strip.rows, strip.width, strip.fragment_offset, strip.fragment_stride) for strip in strips]
    rows, *columns = torch.tensor(table, dtype=torch.int64, device="cpu").view(len(table), 4).unbind(1)
    width, offset, stride = (column.repeat_interleave(rows) for column in columns)
    return offset + _ranges(torch.zeros_like(rows), rows) * stride, width


def _ranges(first: torch.Tensor, count: torch.Tensor) -> torch.Tensor:
    """Concatenate range(first[i], first[i] + count[i]) for all i."""
    shifts = (first + count - count.cumsum(0)).repeat_interleave(count)
    return shifts + torch.arange(len(shifts), device="cpu")
