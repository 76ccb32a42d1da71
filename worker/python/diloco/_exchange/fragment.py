"""One rank's part of a fragment, and the arithmetic of diloco_task in worker/link/diloco.h.

The results have the same bits as those of worker/link/core/arithmetic.c. There is no residual array: what a push did
not carry stays in parameters - base. Only `read` and `write` touch the model."""
from __future__ import annotations

import ctypes
import functools
import operator
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import torch

from .. import shards
from .._core import library
from .._libraries import pytorch
from .._model import mirrors
from ..parameters import Exchanged
from . import codec as _codec
from .low_bits import LowBits
from .orthogonal import Matrices
from .relay import split_message
from .spans import CutStrips, Spans
from .strips import Share, ranges

HOST_CHUNK_BLOCKS = 512  # Decoded values stay in the cache until they are added.
OVERWRITE = library.Task()
ROLES = (library.EMBEDDING, library.BUFFER, library.DISCRETE, library.WEIGHT)


def kinds_of(tensors: Sequence[Exchanged]) -> list[int]:
    """Return the `kinds` of a Share. Matrices come last, so that the rest of a push can be decoded without them."""
    return [ROLES.index(entry.role) + entry.is_matrix for entry in tensors]


class Push(NamedTuple):
    """What a rank keeps of a push until its update. `original` is the outer gradient before it was orthogonalized."""
    codec: int
    message: torch.Tensor
    original: torch.Tensor | None = None

    @property
    def tensors(self) -> list[torch.Tensor]:
        return [self.message] if self.original is None else [self.message, self.original]


class Fragment:
    """`share` of `tensors`, of which this rank holds `boxes`. `is_native`: libdiloco's codecs work on host memory.

    The caller keeps the fragment's *copies*, an array of `copies_count` floats: see `split`."""

    def __init__(self, share: Share, tensors: Sequence[Exchanged], boxes: Sequence[shards.Box],
                 is_native: bool) -> None:
        self.share, self._tensors, self._boxes = share, tensors, boxes
        self.has_buffers = any(tensors[cut.tensor].is_buffer for cut, _ in share.cuts)
        direct: list[CutStrips] = []
        rounded: list[CutStrips] = []
        buffers: list[CutStrips] = []
        for one in share.cuts:
            entry = tensors[one[0].tensor]
            (rounded if entry.is_rounded else buffers if entry.is_buffer or entry.mirror else direct).append(one)
        # Float32 weights are updated in place. The others are converted, and updated together in a flat array.
        self._direct, self._rounded, self._buffers = (Spans(share, cuts, tensors, boxes)
                                                      for cuts in (direct, rounded, buffers))
        self._converted = [(role, part) for role in ROLES for part in ranges(
            strip for cut, own in rounded + buffers if tensors[cut.tensor].role == role for strip in own)]
        self._weights = ranges(strip for cut, own in share.cuts if not tensors[cut.tensor].is_buffer for strip in own)
        self._low_bits, self._matrices = LowBits(rounded, tensors), Matrices(share, tensors)
        self._matrix_ranges = ranges(self._matrices.strips)
        self._plain_end = max((strip.offset + strip.count for cut, own in share.cuts for strip in own
                               if strip.is_whole and not tensors[cut.tensor].is_matrix), default=0)
        self.copies_count = share.count + self._low_bits.count
        self._encode = _codec.native_encode if is_native else _codec.encode
        self._decode = _codec.native_decode if is_native else _codec.decode

    def split(self, copies: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the base copy, and the low bits of 16-bit parameters."""
        return copies[:self.share.count], copies[self.share.count:]

    def encode(self, codec: int, values: torch.Tensor, message: torch.Tensor) -> None:
        encoded, loose = split_message(self.share, codec, message)
        whole, rest = values.split_with_sizes((self.share.whole_count, self.share.loose_count))
        self._encode(codec, whole, encoded)
        loose.copy_(rest)

    def subtract(self, base: torch.Tensor, values: torch.Tensor, task: library.Task,
                 original: torch.Tensor | None) -> None:
        """Turn parameters into their outer gradient. If `original` is given, it gets that, and `values` gets it
        orthogonalized."""
        torch.sub(base, values, out=values)
        if original is not None:
            original.copy_(values)
            self._matrices.orthogonalize(values, task.side, base if task.flags & library.FAITHFUL else None)

    def stage(self, task: library.Task, update: torch.Tensor, push: Push | None, base: torch.Tensor,
              anchor: torch.Tensor) -> None:
        """Advance `base` by the message `update`, and fill `anchor` for `write`. For weights that are rebased it gets
        base - anchor, so that `write` needs one pass."""
        whole = self.share.whole_count
        encoded, loose = split_message(self.share, task.codec, update)
        fresh, pushed = loose.split_with_sizes((self.share.loose_count,) * 2)
        if task.flags & library.MERGED:
            assert push is not None
            self._subtract_push(push, pushed, base, anchor)
        elif task.flags & library.REBASE:
            anchor.copy_(base)
        if task.flags & library.DIFFERENCE:
            self._add(task.codec, encoded, base[:whole])
            base[whole:].add_(fresh)
        else:
            self._decode(task.codec, encoded, base[:whole])
            base[whole:] = fresh
        for part in self._weights if task.flags & library.REBASE else ():
            torch.sub(base[part], anchor[part], out=anchor[part])

    def _subtract_push(self, push: Push, loose: torch.Tensor, base: torch.Tensor, out: torch.Tensor) -> None:
        """Set `out` to the base copy minus the push. Orthogonalized matrices count with their original values."""
        whole = self.share.whole_count
        plain = whole if push.original is None else self._plain_end
        self._decode(push.codec, push.message[:plain // _codec.BLOCK * _codec.BLOCK_BYTES[push.codec]], out[:plain])
        torch.sub(base[:plain], out[:plain], out=out[:plain])
        torch.sub(base[whole:], loose, out=out[whole:])
        if push.original is not None:
            for part in self._matrix_ranges:
                torch.sub(base[part], push.original[part], out=out[part])

    def _add(self, codec: int, encoded: torch.Tensor, base: torch.Tensor) -> None:
        if not len(base):
            return
        blocks = HOST_CHUNK_BLOCKS if base.device.type == "cpu" else _codec.CHUNK_BLOCKS
        parts = base.split(blocks * _codec.BLOCK)
        decoded = torch.empty_like(parts[0])
        for part, data in zip(parts, encoded.split(blocks * _codec.BLOCK_BYTES[codec])):
            self._decode(codec, data, decoded[:len(part)])
            part.add_(decoded[:len(part)])

    def read(self, out: torch.Tensor, low: torch.Tensor | None) -> None:
        """Copy the parameters into a flat array. `low` is None before the first update."""
        self._read(self._direct, out)
        if self._converted:
            self._read_converted(out, low)

    def write(self, task: library.Task, copies: torch.Tensor, anchor: torch.Tensor, is_training: bool) -> None:
        """Change the parameters in place. `is_training`: another step follows."""
        base, low = self.split(copies)
        self._write(self._direct, task, base, anchor)
        if not self._converted:
            return
        values = torch.empty_like(base)
        if not _overwrites(task, library.WEIGHT):
            self._read_converted(values, low)
        for role, part in self._converted:
            _apply(task, role, operator.itemgetter(part), values[part], base, anchor)
        for cut, strips in self._rounded.cuts:
            if (bounds := self._tensors[cut.tensor].bounds) is not None:
                for part in ranges(strips):
                    values[part].clamp_(*bounds)
        for which in (self._rounded, self._buffers):
            self._write(which, OVERWRITE, values, values)
        self._low_bits.take(values, low)
        mirrors.apply(self._mirrors(), is_training)

    def _read_converted(self, out: torch.Tensor, low: torch.Tensor | None) -> None:
        mirrors.refresh(self._mirrors())
        for which in (self._rounded, self._buffers):
            self._read(which, out)
        if low is not None:
            self._low_bits.add(out, low)

    def _read(self, which: Spans, out: torch.Tensor) -> None:
        spans, places, others = which.views(out)
        pytorch.copy_each(places, spans)
        for cut, strips in others:
            dense = self._view(cut, self._tensors[cut.tensor].tensor).contiguous()
            for strip in strips:
                strip.of_flat(out).copy_(strip.of_cut(dense))

    def _write(self, which: Spans, task: library.Task, base: torch.Tensor, anchor: torch.Tensor) -> None:
        others = which.cuts
        if not task.flags & library.MIX:
            spans, sources, others = which.views(anchor if task.flags & library.REBASE else base)
            (pytorch.add_each if task.flags & library.REBASE else pytorch.copy_each)(spans, sources)
        for cut, strips in others:
            entry = self._tensors[cut.tensor]
            own = self._view(cut, entry.tensor)
            dense = own.contiguous()
            for strip in strips:
                _apply(task, entry.role, strip.of_flat, strip.of_cut(dense), base, anchor)
            if dense is not own:
                own.copy_(dense)
            if entry.follower is not None:
                self._view(cut, entry.follower).copy_(own)

    def _mirrors(self) -> Iterator[mirrors.Part]:
        for cut, _ in self._buffers.cuts:
            if (mirror := self._tensors[cut.tensor].mirror) is not None:
                yield mirror, functools.partial(self._view, cut)

    def _view(self, cut: shards.Cut, tensor: torch.Tensor) -> torch.Tensor:
        return self._boxes[cut.tensor].view(shards.local(tensor), cut.inner)


def _overwrites(task: library.Task, role: int) -> bool:
    """Return whether a tensor gets the base copy, whatever its own values are."""
    return not task.flags & library.MIX and (not task.flags & library.REBASE or role == library.DISCRETE)


def _apply(task: library.Task, role: int, select: Callable[[torch.Tensor], torch.Tensor], own: torch.Tensor,
           base: torch.Tensor, anchor: torch.Tensor) -> None:
    """Update `own`, which is the part of a tensor that `select` takes from a flat array."""
    def of(flat: torch.Tensor) -> torch.Tensor:
        return select(flat).to(own.device)

    if task.flags & library.MIX:
        target = of(base) + (own - of(anchor)) if task.flags & library.MERGED else of(base)
        mixed = (own * task.alpha).add_(target * ctypes.c_float(1 - task.alpha).value)
        own.copy_(torch.where(target == own, own, mixed))  # Rounding would change a weight that nobody trains.
    elif _overwrites(task, role):
        own.copy_(of(base))
    elif role == library.BUFFER:
        fresh = of(base)
        rebased = fresh + (own - of(anchor))
        own.copy_(torch.where(rebased.isfinite(), rebased.clamp(own.minimum(fresh), own.maximum(fresh)), fresh))
    else:
        own.add_(of(anchor))
