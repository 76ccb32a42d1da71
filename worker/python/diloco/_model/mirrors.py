"""Float32 mirrors of buffers, which libdiloco cannot exchange in place.

libdiloco reads and writes only the mirror. A part of it is refreshed from the model before it is read, and applied to
the model after it is written. `view` selects that part from any tensor of the mirror's shape."""
from __future__ import annotations

from collections.abc import Callable

import torch

from .._core.tensors import MAGNITUDE_MAX, VARIANCE


class BufferMirror:
    """Mirrors the attribute `key` of `module`. It is looked up every time, since scripts also assign new tensors.

    `as_weight`: the job exchanges it unchanged, like a weight, as learners of version 0.1 do with named buffers."""

    def __init__(self, module: torch.nn.Module, key: str, as_weight: bool = False) -> None:
        self._module, self._key = module, key
        self._original: torch.Tensor = getattr(module, key)
        self._initial = self._original.detach().clone()
        self.is_discrete = not self._initial.is_floating_point()
        self.is_variance = not (self.is_discrete or as_weight) and VARIANCE.search(key) is not None
        self.values = self.encode(self._initial).contiguous()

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

    def refresh(self, view: Callable[[torch.Tensor], torch.Tensor]) -> None:
        if (live := self.live) is None:
            return
        values, own = view(self.values), view(live).to(self.values.device)
        encoded = self.encode(own)
        keep = self._agrees(values, own, encoded, view)
        if not self.is_discrete:
            keep |= ~own.isfinite()
        values.copy_(torch.where(keep, values, encoded))

    def apply(self, view: Callable[[torch.Tensor], torch.Tensor], is_training: bool) -> None:
        # A rebased counter or index can be out of range, so a learner keeps its own until training ends.
        if (live := self.live) is None or (is_training and self.is_discrete):
            return
        values, own = view(self.values), view(live).to(self.values.device)
        keep = self._agrees(values, own, self.encode(own), view)
        if is_training and not self.is_variance:  # The script may take the root or logarithm of a positive statistic.
            keep |= (values <= 0) & (own > 0).all()
        elif not is_training and self.is_variance:  # The export holds the square of the root, which can differ.
            keep &= own == view(self._initial)
        if keep.device.type == "cpu" and keep.all():  # Elsewhere the question would make the host wait.
            return
        is_shared = live is not self._original or 0 in live.stride()  # For example a view of the last batch.
        if is_shared and not isinstance(live, torch.nn.Parameter):
            live = self._original = live.detach().clone(memory_format=torch.contiguous_format)
            setattr(self._module, self._key, live)
        view(live).copy_(torch.where(keep, own, self.decode(values, own.dtype)))

    def _agrees(self, values: torch.Tensor, own: torch.Tensor, encoded: torch.Tensor,
                view: Callable[[torch.Tensor], torch.Tensor]) -> torch.Tensor:
        """Return where mirror and model differ only by rounding. Leaving those elements alone keeps constants exact:
        large integers, float64, and any table that a bfloat16 broadcast would round."""
        is_rounded_constant = (own == view(self._initial)) & (values == encoded.bfloat16())
        return (values == encoded) | (self.decode(values, own.dtype) == own) | is_rounded_constant
