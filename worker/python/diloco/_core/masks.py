"""Notices masks that merging has turned into fractions. Float buffers are averaged, and learners' masks may differ."""
from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from .library import log

FIRST_CHECK, CHECK_EVERY = 64, 512  # In steps.


class Masks:
    """Watches the float buffers that hold only zeros and ones when the learner is created, before it joins.

    `buffers` has a function for each name, which returns this process's part as an array of NumPy or PyTorch, or None
    if the buffer is gone."""

    def __init__(self, buffers: Mapping[str, Callable[[], Any]]) -> None:
        self._buffers = {name: read for name, read in buffers.items() if _is_binary(read()).all()}

    def step(self, number: int) -> None:
        if number % CHECK_EVERY == FIRST_CHECK:
            self.warn_of_fractions()

    def warn_of_fractions(self) -> None:
        """Warn once. This waits for the device."""
        for name, read in self._buffers.items():
            if (values := read()) is not None and _is_averaged_mask(values):
                self._buffers = {}
                log.warning("%s looks like a mask, and is now neither 0 nor 1 in %d places: float buffers are "
                            "averaged, and the learners' masks differ. Give all learners the same mask, or store it as "
                            "bool, so that the export has one learner's", name, int((~_is_binary(values)).sum()))
                return


def _is_binary(values: Any) -> Any:
    return (values == 0) | (values == 1)


def _is_averaged_mask(values: Any) -> bool:
    """Statistics also begin as zeros or ones, but do not keep both while they fill the range in between."""
    return 0 not in values.shape and bool(
        (abs(values.min()) < 0.01) & (values.max() == 1) & (abs(values - 0.5) < 0.49).any())
