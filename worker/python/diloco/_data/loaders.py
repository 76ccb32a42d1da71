"""What the package needs to know about the data loaders of PyTorch, torchdata and Accelerate, without importing the
latter two."""
from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import torch.distributed as dist
from torch.utils.data import BatchSampler, DistributedSampler, IterableDataset, RandomSampler, SequentialSampler

from .. import chance

_POOL_MAX = 1 << 16  # Items that a batch sampler may draw before it yields its first batch.
_WITHOUT_LEDGER = "leave data out (share_data=False in diloco.TrainerCallback), so that each learner samples for itself"


def is_a(value: object, package: str, *names: str) -> bool:
    """Tell whether `value` is an instance of one of the named classes of an optional package."""
    return any(kind.__name__ in names and kind.__module__.split(".")[0] == package for kind in type(value).__mro__)


def unwrap(loader: Any) -> Any:
    """Return the DataLoader inside a loader that Accelerate has prepared, or the loader itself."""
    return getattr(loader, "base_dataloader", loader)


def dispatched_batches(loader: Any) -> int:
    """Return how many batches rank 0 reads for each one that Accelerate yields; 0 if every rank reads for itself."""
    if not is_a(loader, "accelerate", "DataLoaderDispatcher"):
        return 0
    return 1 if loader.split_batches else int(loader.state.num_processes)


def is_stream(data: object) -> bool:
    """Tell whether `data` is an iterable dataset or a loader over one."""
    return isinstance(data, IterableDataset) or isinstance(getattr(data, "dataset", None), IterableDataset)


def ignore_saved_position(loader: Any) -> None:
    """Keep a StatefulDataLoader from skipping ahead to a local checkpoint: the ledger decides where to resume."""
    loader = unwrap(loader)
    if is_a(loader, "torchdata", "StatefulDataLoader"):
        forget_iterator(loader)
        loader.load_state_dict = lambda _state: None


def override(loader: Any, **methods: Any) -> None:
    """Replace methods of a loader that the script already holds. Python looks __iter__ up on the class."""
    loader.__class__ = type(type(loader).__name__, (type(loader),), methods)


def forget_iterator(loader: Any) -> None:
    """Make the next iteration over a DataLoader start fresh."""
    vars(loader).update(_iterator=None, next_iter_state=None, _initial_iter_for_state_dict=False)


class _CountingSampler:
    """Yields the indices of a dataset and counts how many were drawn."""

    def __init__(self, items: int) -> None:
        self.items, self.drawn = items, 0

    def __len__(self) -> int:
        return self.items

    def __iter__(self) -> Iterator[int]:
        for index in range(self.items):
            self.drawn += 1
            yield index


class SamplerSlot:
    """The place in a map-style loader that holds the sampler of single indices."""

    def __init__(self, loader: Any) -> None:
        self._loader = unwrap(loader)
        self.processes = dispatched_batches(loader)  # Batches that Accelerate deals out at a time; 0: it does not.
        owner = loader.batch_sampler
        if owner is None:  # With batch_size=None the sampler yields either lists or single indices.
            has_lists = isinstance(loader.sampler, BatchSampler)
            owner = loader.sampler if has_lists else self._loader
        if is_a(owner, "accelerate", "BatchSamplerShard"):  # Every rank draws all batches and keeps its own.
            owner, self.processes = owner.batch_sampler, 1 if owner.split_batches else owner.num_processes
        self._owner = owner
        self.is_custom = not (owner is self._loader or type(owner) is BatchSampler
                              or is_a(owner, "torchdata", "BatchSampler"))
        attributes = getattr(owner, "__dict__", {})
        self._name = next((name for name, value in attributes.items() if is_a(value, "diloco", "Sampler")), "sampler")
        if self._name not in attributes:
            raise self._unsupported()

    @property
    def sampler(self) -> Any:
        return getattr(self._owner, self._name)

    @sampler.setter
    def sampler(self, sampler: Any) -> None:
        vars(self._owner)[self._name] = sampler  # DataLoader forbids plain assignment.

    def measure(self) -> tuple[int, int]:
        """Return the size of the first batch, and how many indices are drawn to make it."""
        if not self.is_custom:
            size = self._owner.batch_size or 1
            return size, size
        original, counter = self.sampler, _CountingSampler(len(self._loader.dataset))
        self.sampler = counter
        try:
            with chance.seeded(0):
                size = len(next(iter(self._owner), ()))
        finally:
            self.sampler = original
        if not 0 < size <= counter.drawn <= _POOL_MAX:
            raise self._unsupported()
        return size, counter.drawn

    def order(self) -> dict[str, Any]:
        """Return the arguments with which a diloco.Sampler takes the place of the current sampler."""
        sampler = self.sampler
        if isinstance(sampler, DistributedSampler):
            if self.is_custom and sampler.num_replicas > 1:
                raise TypeError(f"with {type(self._owner).__name__} over a DistributedSampler the ranks would advance "
                                "through the data at different speeds: use a RandomSampler and "
                                f"accelerator.prepare(loader), or {_WITHOUT_LEDGER}")
            return {"shuffle": sampler.shuffle, "ranks": sampler.num_replicas, "rank": sampler.rank}
        is_random = isinstance(sampler, RandomSampler) or is_a(sampler, "torchdata", "RandomSampler")
        if not (is_random and not sampler.replacement) and type(sampler) is not SequentialSampler:
            raise TypeError(f"the DataLoader's items are chosen by {type(sampler).__name__}, which cannot take the "
                            f"job's order: use shuffle=True, or {_WITHOUT_LEDGER}")
        if not self.processes and dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1:
            raise ValueError("several processes train this learner, and its DataLoader does not say how they share the "
                             "data: give it a DistributedSampler (with num_replicas=1 and rank=0 where all need equal "
                             "batches, as in tensor parallelism)")
        return {"shuffle": is_random}

    def _unsupported(self) -> TypeError:
        return TypeError(f"the DataLoader's batches are made by {type(self._owner).__name__}, which cannot take the "
                         "job's order: let it draw indices from a diloco.Sampler as it needs them and pass that as "
                         f"data, or {_WITHOUT_LEDGER}")
