"""Decides whether the exchange keeps its copies of the weights on the accelerator or in host memory.

People choose a batch that fills the GPU, and what a step needs is not known before it has run. So the copies begin in
host memory, and move to the GPU once the script's steps have left twice their size there. If the script later takes
more than that margin allows, they return to the host for good. Each rank decides for itself.

Nothing can be moved in the middle of a step, and a later phase such as generation may need much more than the steps
did. So a large base copy stays in host memory, unless the host is too short of memory for it."""
from __future__ import annotations

import os
from typing import NamedTuple

from .._core.library import Error

MEASURED_STEPS = 2  # An optimizer may create its state at the end of the first step.
DEVICE_SHARE_MAX = 0.1  # A base copy that moves to the device takes at most this share of its memory.
MARGIN = 2  # The copies take at most half of the memory that is free without them.


class Room(NamedTuple):
    """What the script's steps have left of a device."""
    left: int  # The bytes that were still free at this process's highest known peak.
    has_run_out: bool  # An allocation has failed since the learner was created.
    # The last step's memory is still cached. A script that empties the cache may also have reset the peak.
    is_certain: bool


class Placement:
    """The place of a base copy and the low bits beside it. The caller measures and moves.

    Attributes:
        size: The bytes of both.
        on_device: Where the copies belong now.
        may_move: Whether `after_step` can still change that.
    """

    def __init__(self, base_size: int, low_size: int, device_size: int) -> None:
        """`device_size` is 0 for a device whose memory cannot be measured."""
        chosen = os.environ.get("DILOCO_BASE_COPY", "")
        if chosen not in ("", "device", "host"):
            raise Error(f"DILOCO_BASE_COPY is {chosen!r}: set it to device or host, or leave it unset")
        self.size, self.on_device = base_size + low_size, chosen == "device"
        self.may_move = device_size > 0 and not chosen
        self._is_large, self._steps = base_size > DEVICE_SHARE_MAX * device_size, 0

    def begin(self, host_share: float, device_share: float) -> None:
        """Choose the first place from the shares of the free memory that the exchange would take in each."""
        if self.may_move:
            self.on_device = host_share * MARGIN > 1 and device_share < host_share
            self.may_move = self.on_device or not self._is_large

    def after_step(self, room: Room) -> bool:
        """Return whether the copies should move. Call `moved` if they have."""
        self._steps += 1
        if room.has_run_out or room.left + self.size * self.on_device < MARGIN * self.size:
            self.may_move = False
            return self.on_device
        return not self.on_device and room.is_certain and self._steps >= MEASURED_STEPS

    def moved(self) -> None:
        self.on_device = not self.on_device
