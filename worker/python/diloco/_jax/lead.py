"""Keeps the training loop within one step of the devices.

JAX only enqueues a step, so a loop that reads no result runs far ahead. The job would then count steps and data that
have not been computed, and take an idle learner for a fast one."""
from __future__ import annotations

from typing import Any

import jax

from . import arrays

_corner = jax.jit(lambda array: array[(0,) * array.ndim])


class Lead:
    """The step before the current one is awaited, so the devices always have the current one to work on."""

    def __init__(self) -> None:
        self._marker: jax.Array | None = None  # A small array that is ready once the last step is.
        self._is_loss_kept = True  # Whether the script leaves its losses undonated.

    def step(self, loss: Any, parameter: jax.Array) -> None:
        """Call with results of the step that has just been enqueued."""
        if self._marker is not None and self._marker.is_deleted():
            self._is_loss_kept = False
        elif self._marker is not None:
            self._marker.block_until_ready()
        if self._is_loss_kept and isinstance(loss, jax.Array) and not loss.is_ready():
            self._marker = loss
        elif parameter.is_ready():
            self._marker = None
        else:  # The next step may donate the parameter itself.
            with arrays.own_settings():
                self._marker = _corner(parameter.addressable_data(0))

    def is_device_busy(self) -> bool:
        """Any thread may call this."""
        marker = self._marker
        return marker is not None and not marker.is_deleted() and not marker.is_ready()
