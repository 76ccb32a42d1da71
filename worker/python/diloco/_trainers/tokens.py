"""Counts the tokens of a batch, and estimates before training how many a step has."""
from __future__ import annotations

import dataclasses
import itertools
import math
import random
import statistics
from collections.abc import Callable, Mapping
from typing import Any

import torch
import torch.distributed as dist
from torch.utils.data import DataLoader

from .. import chance
from .._data import loaders
from .._data.stream import Stream
from ..data import Sampler

LISTED_MAX, LOADED_MAX = 4096, 16  # Batches whose indices are drawn, and those of them that are loaded.


def inputs(batch: Any, name: str = "input_ids") -> int:
    """Return the elements of all tensors that are called `name` or end with it, such as `anchor_input_ids`."""
    if isinstance(batch, (list, tuple)):
        return sum(inputs(part, name) for part in batch)
    if not isinstance(batch, Mapping):
        return 0
    return sum(first_tensor(value) if key == name or str(key).endswith(f"_{name}") else inputs(value, name)
               for key, value in batch.items())


def first_tensor(batch: Any) -> int:
    """Return the elements of the first tensor in nested containers, or 0."""
    if isinstance(batch, torch.Tensor):
        return batch.numel() if batch.dim() > 0 else 0
    parts = batch.values() if isinstance(batch, Mapping) else batch if isinstance(batch, (list, tuple)) else ()
    return next(filter(None, map(first_tensor, parts)), 0)


def gather(value: Any) -> list[Any]:
    """Return every rank's value. This works before the learner exists."""
    if not (dist.is_available() and dist.is_initialized()) or dist.get_world_size() == 1:
        return [value]
    everybody = [None] * dist.get_world_size()
    dist.all_gather_object(everybody, value)
    return everybody


@dataclasses.dataclass(frozen=True)
class Estimate:
    """The mean tokens of one rank's batch, and the relative error of that."""

    tokens: float
    error: float


def estimate(loader: Any, data: Sampler | Stream | None, count: Callable[[Any], int]) -> Estimate | None:
    """Load a few batches without disturbing the loader, which `data` feeds. All ranks call this together.

    Returns:
        None if the tokens cannot be seen before training.
    """
    if isinstance(data, Sampler):
        data._prepare(gather)
    try:
        with chance.seeded(0):
            if isinstance(data, Stream):
                own = [Estimate(count(batch), math.inf) for batch in data._sample()][0]
            else:
                own = _of_items(loader, data, count)
    except Exception:  # `count` may need what hooks add to a batch. Training reports any other fault of the data.
        own = Estimate(0, 0)
    everybody = gather(own)
    if not all(one.tokens > 0 for one in everybody):
        return None
    return Estimate(statistics.mean(one.tokens for one in everybody), max(one.error for one in everybody))


def _of_items(loader: Any, sampler: Sampler | None, count: Callable[[Any], int]) -> Estimate:
    draw, loader = random.Random(0), loaders.unwrap(loader)
    is_batched = loader.batch_sampler is not None
    if sampler is not None:
        listed = list(itertools.islice(loader.batch_sampler if is_batched else loader.sampler, LISTED_MAX))
        sampler._trained = 0  # The next iteration is the first pass again.
    else:  # Iterating would advance the script's sampler.
        items = len(loader.dataset)
        size = min(loader.batch_sampler.batch_size, items)
        listed = [draw.sample(range(items), min(size, items - first))
                  for first in range(0, min(items, size * LISTED_MAX), size)]
    chosen = draw.sample(listed, min(len(listed), LOADED_MAX))
    order: dict[str, Any] = {"batch_sampler": chosen} if is_batched else {"sampler": chosen, "batch_size": None}
    counts = [count(batch) for batch in DataLoader(loader.dataset, collate_fn=loader.collate_fn, **order)]
    sizes = [len(batch) if is_batched else 1 for batch in chosen]
    mean = sum(counts) / sum(sizes)
    spread = statistics.pstdev(tokens / size for tokens, size in zip(counts, sizes)) / mean
    return Estimate(mean * statistics.mean(len(batch) if is_batched else 1 for batch in listed),
                    4 * spread / math.sqrt(len(chosen)))
