"""Notices masks that merging has turned into fractions. Float buffers are averaged, and learners' masks may differ."""
from __future__ import annotations

from collections.abc import Iterable

import torch

from .._core.library import log
from ..parameters import Exchanged
from ..shards import local


class Masks:
    """Watches the float buffers that hold only zeros and ones when the learner is created, before it joins."""

    def __init__(self, tensors: Iterable[Exchanged]) -> None:
        self._entries = [entry for entry in tensors if entry.is_buffer and not entry.is_discrete and not entry.is_absent
                         and _is_binary(local(entry.live)).all()]

    def warn_of_fractions(self) -> None:
        """Warn once. This waits for the device."""
        for entry in self._entries:
            if entry.live is not None and _is_averaged_mask(values := local(entry.live).detach()):
                self._entries = []
                log.warning("%s looks like a mask, and is now neither 0 nor 1 in %d places: float buffers are "
                            "averaged, and the learners' masks differ. Give all learners the same mask, or store it as "
                            "bool, so that the export has one learner's", entry.name, int((~_is_binary(values)).sum()))
                return


def _is_binary(values: torch.Tensor) -> torch.Tensor:
    return (values == 0) | (values == 1)


def _is_averaged_mask(values: torch.Tensor) -> bool:
    """Statistics also begin as zeros or ones, but do not keep both while they fill the range in between."""
    return values.numel() > 0 and bool(
        (values.min().abs() < 0.01) & (values.max() == 1) & ((values - 0.5).abs() < 0.49).any())
