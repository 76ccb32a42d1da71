"""One rank's part of a fragment: its base copy, and the arithmetic of diloco_task in worker/link/diloco.h.

The results have the same bits as those of worker/link/core/arithmetic.c. There is no residual array: what a push did
not carry stays in parameters - base. Only `read` and `write` touch the model."""
from __future__ import annotations

import ctypes
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import torch

from .. import shards
from .._core import library
from .._libraries import pytorch
from ..parameters import Exchanged
from . import codec as _codec
from .orthogonal import Matrices
from .relay import split_message
from .spans import CutStrips, Spans
from .strips import Share, Strip

HOST_CHUNK_BLOCKS = 512  # Decoded values stay in the cache until they are added.


class Push(NamedTuple):
    """What a rank keeps of a push until its update. `original` is the outer gradient before it was orthogonalized."""
    codec: int
    message: torch.Tensor
    original: torch.Tensor | None = None


class Fragment:
    """`share` of `tensors`, of which this rank holds `boxes`. The base copy is on `device`; None is host memory,
    which the caller may provide as `base`."""

    def __init__(self, share: Share, tensors: Sequence[Exchanged], boxes: Sequence[shards.Box],
                 device: torch.device | None, base: torch.Tensor | None = None) -> None:
        self.share, self._tensors, self._boxes = share, tensors, boxes
        self.base = torch.empty(share.count, dtype=torch.float32, device=device or "cpu") if base is None else base
        self.has_base = False
        self.has_buffers = any(tensors[cut.tensor].is_buffer for cut, _ in share.cuts)
        self._spans, self._matrices = Spans(share, tensors, boxes), Matrices(share, tensors)
        self._encode = _codec.native_encode if device is None else _codec.encode
        self._decode = _codec.native_decode if device is None else _codec.decode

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

    def stage(self, task: library.Task, update: torch.Tensor, push: Push | None, anchor: torch.Tensor) -> None:
        """Advance the base copy by the message `update`, and fill `anchor` for `write`. For weights that are rebased it
        gets base - anchor, so that `write` needs one pass."""
        whole = self.share.whole_count
        encoded, loose = split_message(self.share, task.codec, update)
        fresh, pushed = loose.split_with_sizes((self.share.loose_count,) * 2)
        if task.flags & library.MERGED:
            assert push is not None
            self._decode(push.codec, split_message(self.share, push.codec, push.message)[0], anchor[:whole])
            anchor[whole:] = pushed
            if push.original is not None:
                for strip in self._matrices.strips:
                    strip.of_flat(anchor).copy_(strip.of_flat(push.original))
            torch.sub(self.base, anchor, out=anchor)
        elif task.flags & library.REBASE:
            anchor.copy_(self.base)
        if task.flags & library.DIFFERENCE:
            self._add(task.codec, encoded)
            self.base[whole:].add_(fresh)
        else:
            self._decode(task.codec, encoded, self.base[:whole])
            self.base[whole:] = fresh
        self.has_base = True
        if task.flags & library.REBASE and not self.has_buffers:
            torch.sub(self.base, anchor, out=anchor)
        elif task.flags & library.REBASE:
            for cut, strips in self.share.cuts:
                for strip in () if self._tensors[cut.tensor].is_buffer else strips:
                    torch.sub(strip.of_flat(self.base), strip.of_flat(anchor), out=strip.of_flat(anchor))

    def _add(self, codec: int, encoded: torch.Tensor) -> None:
        if not self.share.whole_count:
            return
        blocks = HOST_CHUNK_BLOCKS if self.base.device.type == "cpu" else _codec.CHUNK_BLOCKS
        parts = self.base[:self.share.whole_count].split(blocks * _codec.BLOCK)
        decoded = torch.empty_like(parts[0])
        for part, data in zip(parts, encoded.split(blocks * _codec.BLOCK_BYTES[codec])):
            self._decode(codec, data, decoded[:len(part)])
            part.add_(decoded[:len(part)])

    def read(self, out: torch.Tensor) -> None:
        """Copy the parameters into a flat array."""
        spans, places, others = self._spans.views(out)
        pytorch.copy_each(places, spans)
        for _, strips, own in self._cuts(others, lambda _: True):
            dense = own.contiguous()
            for strip in strips:
                strip.of_flat(out).copy_(strip.of_cut(dense))

    def write(self, task: library.Task, base: torch.Tensor, anchor: torch.Tensor, is_training: bool) -> None:
        """Change the parameters in place. `is_training`: another step follows."""
        if task.flags & library.MIX:
            others = self.share.cuts
        elif task.flags & library.REBASE:
            spans, corrections, others = self._spans.views(anchor)
            pytorch.add_each(spans, corrections)
        else:
            spans, merged, others = self._spans.views(base)
            pytorch.copy_each(spans, merged)
        for cut, strips, own in self._cuts(others, lambda entry: not _overwrites(task, entry.role)):
            entry, dense = self._tensors[cut.tensor], own.contiguous()
            for strip in strips:
                _apply(task, entry.role, strip, strip.of_cut(dense), base, anchor)
            if dense is not own:
                own.copy_(dense)
            if entry.follower is not None:
                self._view(cut, entry.follower).copy_(own)
            if entry.mirror is not None:
                entry.mirror.apply(functools.partial(self._view, cut), is_training)

    def _cuts(self, cuts: Sequence[CutStrips],
              is_read: Callable[[Exchanged], bool]) -> Iterator[tuple[shards.Cut, list[Strip], torch.Tensor]]:
        for cut, strips in cuts:
            entry = self._tensors[cut.tensor]
            if entry.mirror is not None and is_read(entry):
                entry.mirror.refresh(functools.partial(self._view, cut))
            yield cut, strips, self._view(cut, entry.tensor)

    def _view(self, cut: shards.Cut, tensor: torch.Tensor) -> torch.Tensor:
        return self._boxes[cut.tensor].view(shards.local(tensor), cut.inner)


def _overwrites(task: library.Task, role: int) -> bool:
    """Return whether a tensor gets the base copy, whatever its own values are."""
    return not task.flags & library.MIX and (not task.flags & library.REBASE or role == library.DISCRETE)


def _apply(task: library.Task, role: int, strip: Strip, own: torch.Tensor, base: torch.Tensor,
           anchor: torch.Tensor) -> None:
    def of(flat: torch.Tensor) -> torch.Tensor:
        return strip.of_flat(flat).to(own.device)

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
