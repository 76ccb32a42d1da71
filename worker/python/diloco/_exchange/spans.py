"""Views the contiguous parts of a fragment with one tensor operation each, so that one fused call can move them all.

Most parts are a *span*: consecutive elements of a plain tensor. Slicing and copying each by itself takes more
time than moving its values, and one kernel launch per part. Views are made anew every time, because scripts and FSDP
may replace a parameter's storage between steps."""
from __future__ import annotations

from collections.abc import Sequence

import torch

from .. import shards
from ..parameters import Exchanged
from .strips import Share, Strip

CutStrips = tuple[shards.Cut, list[Strip]]
PLAIN_TYPES = (torch.Tensor, torch.nn.Parameter)


class Spans:
    """The spans in some `cuts` of a rank's `share` of `tensors`, of which it holds `boxes`."""

    def __init__(self, share: Share, cuts: Sequence[CutStrips], tensors: Sequence[Exchanged],
                 boxes: Sequence[shards.Box]) -> None:
        self.cuts = cuts
        strips = share.whole + share.loose
        indices = {id(strip): index for index, strip in enumerate(strips)}
        self._sizes = [strip.count for strip in strips]
        self._others: list[CutStrips] = []
        # The cut, its tensor and that tensor's local size, and for each span its offset, size and index in `_sizes`.
        self._cuts: list[tuple[CutStrips, Exchanged, int, list[tuple[int, int, int]]]] = []
        for cut, own in cuts:
            entry, box = tensors[cut.tensor], boxes[cut.tensor]
            origin = _origin(box, cut.inner)
            if origin is None or entry.follower is not None or any(strip.rows > 1 for strip in own):
                self._others.append((cut, own))
            else:
                spans = [(origin + strip.cut_offset, strip.width, indices[id(strip)]) for strip in own]
                self._cuts.append(((cut, own), entry, box.count, spans))

    def views(self, flat: torch.Tensor) -> tuple[list[torch.Tensor], list[torch.Tensor], list[CutStrips]]:
        """Return the spans in the model, the same ones in the rank's array `flat`, and the cuts that are left."""
        in_model: list[torch.Tensor] = []
        in_flat: list[torch.Tensor] = []
        others, device = list(self._others), flat.device
        places = flat.split_with_sizes(self._sizes) if self._cuts else ()
        for cut, entry, count, spans in self._cuts:
            own = shards.local(entry.tensor)
            if (type(own) not in PLAIN_TYPES or own.device != device or own.numel() != count or not own.is_contiguous()
                    or (in_model and own.dtype != in_model[0].dtype)):  # A fused call takes one type per list.
                others.append(cut)
                continue
            first = own.storage_offset()
            for offset, size, index in spans:
                in_model.append(own.as_strided((size,), (1,), first + offset))
                in_flat.append(places[index])
        return in_model, in_flat, others


def _origin(box: shards.Box, inner: shards.Box) -> int | None:
    """Return where `inner` begins in the row-major array of `box`, or None if it has gaps there."""
    origin, stride, count = 0, 1, 1
    for outer, extent, start, size in reversed(list(zip(box.start, box.size, inner.start, inner.size))):
        if size > 1 and count != stride:
            return None
        origin += (start - outer) * stride
        stride, count = stride * extent, count * size
    return origin
