"""Converts the values in an optimizer's groups to JSON data and back, with their types. Nothing is unpickled."""
from __future__ import annotations

import collections
import sys
from typing import Any

import torch

from .._optim.objects import DEPTH_MAX, ELEMENTS_MAX

_SEQUENCES = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}


class Unsupported(Exception):
    """The value is too large, or of a type that only the script can create."""


def encode(value: Any, depth: int = 0) -> Any:
    """Return a scalar as it is, and anything else as a list of its kind and its content.

    Raises:
        Unsupported: If `decode` could not restore it."""
    kind, numpy = type(value), sys.modules.get("numpy")
    if value is None or kind in (bool, int, float, str):
        return value
    if kind is torch.Tensor and value.numel() <= ELEMENTS_MAX and not value.is_complex():
        return ["tensor", str(value.dtype).removeprefix("torch."), value.tolist(), value.device.type == "cpu"]
    if kind is torch.dtype:
        return ["dtype", str(value).removeprefix("torch.")]
    if numpy and isinstance(value, (numpy.ndarray, numpy.generic)) and value.dtype.kind in "biuf":
        if value.size <= ELEMENTS_MAX:
            return ["numpy", value.dtype.name, value.tolist(), isinstance(value, numpy.ndarray)]
    elif kind in (dict, collections.deque, *_SEQUENCES.values()) and len(value) <= ELEMENTS_MAX and depth < DEPTH_MAX:
        parts = [encode(part, depth + 1) for part in (value.items() if kind is dict else value)]
        return [kind.__name__, parts, getattr(value, "maxlen", None)]
    raise Unsupported


def decode(encoded: Any, device: torch.device) -> Any:
    """Return the value. A tensor that was not in host memory goes to `device`."""
    if not isinstance(encoded, list):
        return encoded
    kind, content, *more = encoded
    if kind == "tensor":
        return torch.tensor(more[0], dtype=getattr(torch, content), device="cpu" if more[1] else device)
    if kind == "dtype":
        return torch.empty(0, dtype=getattr(torch, content)).dtype  # Any other attribute raises.
    if kind == "numpy":
        array = sys.modules["numpy"].array(more[0], content)
        return array if more[1] else array[()]
    parts = [decode(part, device) for part in content]
    return dict(parts) if kind == "dict" else collections.deque(parts, more[0]) if kind == "deque" else (
        _SEQUENCES[kind](parts))
