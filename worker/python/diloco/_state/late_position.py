"""Captures a learner's position without waiting for the GPU, where loss scales and learning rates may live."""
from __future__ import annotations

import json
from typing import Any

import torch

from .._data.stream_parts import clone
from .._optim import objects


def scaler_state(scaler: Any) -> Any:
    """Return a scaler's state, or a copy of the scaler to ask later: its state_dict() would read from the device."""
    on_device = {key: objects.plain(value, is_late=True) for key, value in getattr(scaler, "__dict__", {}).items()
                 if isinstance(value, torch.Tensor) and value.is_cuda}
    if not on_device:
        return objects.plain(scaler.state_dict(), is_late=True)
    late = clone(scaler)
    vars(late).update(on_device)
    return late


class LatePosition:
    """A position whose values may still be on their way to the host, and the job's `tokens` at that time."""

    def __init__(self, position: dict[str, Any], tokens: int) -> None:
        self._position, self.tokens, self._arrived = position, tokens, None
        try:
            json.dumps(position)
        except TypeError:
            self._arrived = torch.cuda.current_stream().record_event()

    def has_arrived(self) -> bool:
        return self._arrived is None or bool(self._arrived.query())

    def read(self) -> dict[str, Any]:
        def resolve(late: Any) -> Any:
            return objects.plain(late if isinstance(late, torch.Tensor) else late.state_dict())

        return dict(json.loads(json.dumps(self._position, default=resolve)))
