"""What a rank keeps of a fragment from one task to the next, on its device or in host memory.

The arithmetic runs on the device in either case. From host memory, the tensors are fetched for each task, and if
possible a step ahead of it, so that they cross the bus while the script computes."""
from __future__ import annotations

from collections.abc import Callable

import torch

from .devices import Device
from .fragment import Push


class Store:
    """The `count` floats of a fragment's copies (Fragment.split), and its last push.

    Attributes:
        is_filled: Whether the copies have values yet.
    """

    def __init__(self, device: Device, count: int, host_memory: torch.Tensor | None) -> None:
        self._device, self.count, self.is_filled = device, count, False
        self._is_parked = host_memory is not None
        self._copies = host_memory if host_memory is not None else (
            torch.empty(count, dtype=torch.float32, device="cpu") if device.is_host else device.lasting(count))
        self._push: Push | None = None
        self._fetching: Callable[[], list[torch.Tensor]] | None = None

    def prefetch(self) -> None:
        if self._is_parked and self.is_filled and self._fetching is None:
            self._fetching = self._device.fetch([self._copies, *(self._push.tensors if self._push else ())])

    def load(self) -> tuple[torch.Tensor, Push | None]:
        """Return the copies and the push on the device. After their last use, call `save`, or `keep` with a push."""
        self.prefetch()
        if self._fetching is None:
            return self._device.scratch(self.count) if self._is_parked else self._copies, self._push
        (copies, *pushed), self._fetching = self._fetching(), None
        return copies, self._push and Push(self._push.codec, *pushed)

    def save(self, copies: torch.Tensor) -> None:
        self.is_filled = True
        if self._is_parked:
            self._device.park(copies, self._copies)

    def keep(self, push: Push | None) -> None:
        """Replace the last push by one in memory from `Device.lasting`."""
        if self._push is not None:
            self._device.release(*self._push.tensors)
        if push is not None and self._is_parked:
            push = Push(push.codec, *map(self._device.park, push.tensors))
        self._push, self._fetching = push, None

    def move(self, host_memory: torch.Tensor | None) -> None:
        """Move everything into `host_memory`, or without it to the device. Wait for the device afterwards."""
        copies, push = self.load()
        self._is_parked = host_memory is not None
        if host_memory is None:
            self._copies, push = self._lasting(copies), push and Push(push.codec, *map(self._lasting, push.tensors))
        else:
            self._copies = self._device.park(copies, host_memory)
        self.keep(push)

    def _lasting(self, tensor: torch.Tensor) -> torch.Tensor:
        return self._device.lasting(len(tensor), tensor.dtype).copy_(tensor)
