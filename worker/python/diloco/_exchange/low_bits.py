"""Keeps the low bits of merged values that a 16-bit parameter cannot hold.

Without them, each push would pull the merged model back to the rounded values, and small merged steps would never add
up. The exchange therefore sees `parameter + low`, where `low` is a float32 array beside the base copy."""
from __future__ import annotations

from collections.abc import Sequence

import torch

from ..parameters import Exchanged
from .spans import CutStrips
from .strips import ranges

TIE_BREAK = 0.999  # Half a unit in the last place still belongs to the parameter, whichever way it would round.


class LowBits:
    """The 16-bit parameters that a rank holds in `cuts`. `values` is the rank's flat array of the fragment.

    Attributes:
        count: The length of `low`.
    """

    def __init__(self, cuts: Sequence[CutStrips], tensors: Sequence[Exchanged]) -> None:
        dtypes = dict.fromkeys(tensors[cut.tensor].tensor.dtype for cut, _ in cuts)
        self._ranges = [(part, dtype) for dtype in dtypes for part in ranges(
            strip for cut, strips in cuts if tensors[cut.tensor].tensor.dtype == dtype for strip in strips)]
        self._sizes = [part.stop - part.start for part, _ in self._ranges]
        self.count = sum(self._sizes)

    def add(self, values: torch.Tensor, low: torch.Tensor) -> None:
        """Add the low bits to the parameters' values, except where training has left no room for them, as at zero."""
        for own, bits, dtype in self._parts(values, low):
            rounded = torch.add(own, bits, alpha=TIE_BREAK, out=torch.empty_like(own, dtype=dtype))
            own.add_(torch.where(rounded == own, bits, 0))

    def take(self, values: torch.Tensor, low: torch.Tensor) -> None:
        """Set `low` to what the parameters lose of `values`."""
        for own, bits, dtype in self._parts(values, low):
            torch.sub(own, own.to(dtype), out=bits)

    def _parts(self, values: torch.Tensor, low: torch.Tensor) -> list[tuple[torch.Tensor, torch.Tensor, torch.dtype]]:
        return [(values[part], bits, dtype) for (part, dtype), bits in zip(self._ranges, low.split(self._sizes))]
