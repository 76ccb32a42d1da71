"""Finds the buffers of a PyTorch model that may be masks."""
from __future__ import annotations

import functools
from collections.abc import Iterable

import torch

from .._core.masks import Masks
from ..parameters import Exchanged
from ..shards import local


def watch_masks(tensors: Iterable[Exchanged]) -> Masks:
    return Masks({entry.name: functools.partial(_read, entry) for entry in tensors
                  if entry.is_buffer and not entry.is_discrete and not entry.is_absent})


def _read(entry: Exchanged) -> torch.Tensor | None:
    return None if entry.live is None else local(entry.live).detach()
