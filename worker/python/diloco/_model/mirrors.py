"""Float32 mirrors of buffers, which libdiloco cannot exchange in place.

libdiloco reads and writes only the mirror. A part of it is refreshed from the model before it is read, and applied to
the model after it is written. A `Part` has a function that selects it from any tensor of the mirror's shape."""
from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import torch

from .._core.tensors import MAGNITUDE_MAX, VARIANCE
from .._libraries import pytorch


class BufferMirror:
    """Mirrors the attribute `key` of `module`. It is looked up every time, since scripts also assign new tensors.

    `as_weight`: the job exchanges it unchanged, like a weight, as learners of version 0.1 do with named buffers."""

    def __init__(self, module: torch.nn.Module, key: str, as_weight: bool = False) -> None:
        self._module, self._key = module, key
        self._original: torch.Tensor = getattr(module, key)
        self.initial = self._original.detach().clone()
        self.is_discrete = not self.initial.is_floating_point()
        self.is_variance = not (self.is_discrete or as_weight) and VARIANCE.search(key) is not None
        self.values = self.encode(self.initial).contiguous()

    @property
    def live(self) -> torch.Tensor | None:
        """The model's tensor; None once the script has changed its shape or kind, which ends its exchange."""
        live = getattr(self._module, self._key, None)
        if not isinstance(live, torch.Tensor) or live.shape != self.values.shape:
            return None
        return live if live.is_floating_point() != self.is_discrete else None

    def encode(self, live: torch.Tensor) -> torch.Tensor:
        values = live.float().sqrt() if self.is_variance else live.float()
        return torch.where(values.abs() <= MAGNITUDE_MAX, values, 0.0)

    def decode(self, values: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
        if not self.is_discrete:
            return (values * values if self.is_variance else values).to(dtype)
        low, high = (0, 1) if dtype == torch.bool else (torch.iinfo(dtype).min, torch.iinfo(dtype).max)
        return values.round().long().clamp(low, high).to(dtype)

    def writable(self) -> torch.Tensor:
        """Return `live`, after replacing a tensor that may share its memory, such as a view of the last batch."""
        live = self.live
        assert live is not None
        if (live is not self._original or 0 in live.stride()) and not isinstance(live, torch.nn.Parameter):
            live = self._original = live.detach().clone(memory_format=torch.contiguous_format)
            setattr(self._module, self._key, live)
        return live


Part = tuple[BufferMirror, Callable[[torch.Tensor], torch.Tensor]]


class _Batch:
    """Parts of mirrors of one kind as flat arrays, so that hundreds of small buffers share their kernels."""

    def __init__(self, parts: list[tuple[Part, torch.Tensor]]) -> None:
        self.parts = [part for part, _ in parts]
        self.kind = self.parts[0][0]
        self.places = [view(mirror.values) for mirror, view in self.parts]
        self.values = _flat(self.places)
        self.own = _flat([view(live) for (_, view), live in parts]).to(self.values.device)
        self.is_initial = self.own == _flat([view(mirror.initial) for mirror, view in self.parts])
        self.encoded, self.decoded = self.kind.encode(self.own), self.kind.decode(self.values, self.own.dtype)

    def agrees(self) -> torch.Tensor:
        """Return where mirror and model differ only by rounding. Leaving those elements alone keeps constants exact:
        large integers, float64, and any table that a bfloat16 broadcast would round."""
        is_rounded_constant = self.is_initial & (self.values == self.encoded.bfloat16())
        return (self.values == self.encoded) | (self.decoded == self.own) | is_rounded_constant

    def split(self, flat: torch.Tensor) -> list[torch.Tensor]:
        pieces = flat.split_with_sizes([place.numel() for place in self.places])
        return [piece.view(place.shape) for piece, place in zip(pieces, self.places)]


def refresh(parts: Iterable[Part]) -> None:
    """Bring what has changed in the model into the mirrors."""
    for batch in _batches(parts):
        keep = batch.agrees()
        if not batch.kind.is_discrete:
            keep |= ~batch.own.isfinite()
        pytorch.copy_each(batch.places, batch.split(torch.where(keep, batch.values, batch.encoded)))


def apply(parts: Iterable[Part], is_training: bool) -> None:
    """Bring the mirrors' values into the model. `is_training`: another step follows."""
    # A rebased counter or index can be out of range, so a learner keeps its own until training ends.
    for batch in _batches(part for part in parts if not (is_training and part[0].is_discrete)):
        keep = batch.agrees()
        if is_training and not batch.kind.is_variance:  # A script may take the logarithm of a positive statistic.
            is_positive = batch.own > 0
            for flags in batch.split(is_positive):
                flags.logical_and_(flags.all())
            keep |= (batch.values <= 0) & is_positive
        elif not is_training and batch.kind.is_variance:  # The export holds the square of the root, which can differ.
            keep &= batch.is_initial
        news = batch.split(torch.where(keep, batch.own, batch.decoded))
        # On an accelerator, asking whether anything changes would make the host wait.
        changed = [(view(mirror.writable()), new)
                   for (mirror, view), new, kept in zip(batch.parts, news, batch.split(keep))
                   if kept.device.type != "cpu" or not kept.all()]
        pytorch.copy_each([place for place, _ in changed], [new for _, new in changed])


def _batches(parts: Iterable[Part]) -> Iterator[_Batch]:
    kinds: dict[object, list[tuple[Part, torch.Tensor]]] = {}
    for part in parts:
        mirror = part[0]
        if (live := mirror.live) is not None:
            kind = mirror.is_variance, mirror.initial.dtype, mirror.initial.device, live.dtype, live.device
            kinds.setdefault(kind, []).append((part, live))
    return map(_Batch, kinds.values())


def _flat(tensors: list[torch.Tensor]) -> torch.Tensor:
    return torch.cat([tensor.reshape(-1) for tensor in tensors])
