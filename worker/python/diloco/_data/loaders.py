"""What the package needs to know about the data loaders of PyTorch, torchdata and Accelerate, without importing the
latter two."""
from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterable, Iterator, Sized
from typing import Any

import torch
import torch.distributed as dist
from torch.utils.data import BatchSampler, DistributedSampler, IterableDataset, RandomSampler, SequentialSampler

from .. import chance
from .._core import loader_lengths
from .._core.job import planned_learners
from .._core.library import Error
from .._core.resumable import has_state, override as override
from .._libraries import pytorch, torchdata
from .order import JobOrder, ScriptOrder, TorchOrder

_CHOSEN_SEED_MAX = 1 << 32  # PyTorch seeds itself with a larger number.
_POOL_MAX = 1 << 16  # Items that a batch sampler may draw before it yields its first batch.
OWN_DATA = "pass data=False (share_data=False to a callback), and shuffle with another seed on each learner"

# These libraries share out a pass between ranks and workers by themselves, and only their loaders can save a position.
_RECIPES = {"litdata": "litData's loader, with StreamingDataset(..., seed=epoch)",
            "streaming": "Mosaic Streaming's loader, with StreamingDataset(..., shuffle_seed=epoch)"}


class Unsupported(Error, TypeError):
    """The job cannot share out this data. The text says what to do instead."""


@contextlib.contextmanager
def adapting(data: object) -> Iterator[None]:
    """Refuse `data` if the package's own code fails on it. Errors in the script's code pass."""
    try:
        yield
    except Unsupported:
        raise
    except (AttributeError, TypeError) as error:
        trace = error.__traceback__
        while trace is not None and trace.tb_next is not None:
            trace = trace.tb_next
        if trace is None or not trace.tb_frame.f_globals.get("__name__", "").startswith("diloco."):
            raise
        for package, recipe in _RECIPES.items():
            if is_a(getattr(data, "dataset", data), package, "StreamingDataset", "_BaseStreamingDatasetWrapper"):
                raise Unsupported(f"the job cannot split this {type(data).__name__}, but can share out its batches. "
                                  f"Write a function make_loader(epoch) that returns {recipe}. Pass "
                                  "data=diloco.Shards(lambda index, count, epoch: make_loader(epoch), 1, rank=0, "
                                  f"ranks=1) and iterate over that, or {OWN_DATA}") from None
        raise Unsupported(f"the job cannot share out the data of this {type(data).__name__} ({error}). Open it through "
                          f"diloco.Shards, or {OWN_DATA}") from error


def is_a(value: object, package: str, *names: str) -> bool:
    """Tell whether `value` is an instance of one of the named classes of an optional package."""
    return any(kind.__name__ in names and kind.__module__.split(".")[0] == package for kind in type(value).__mro__)


def unwrap(loader: Any) -> Any:
    """Return the DataLoader inside a loader that Accelerate has prepared, or the loader itself."""
    return getattr(loader, "base_dataloader", loader)


def inside(data: Any, depth: int = 3) -> Any:
    """Return the only DataLoader that a wrapper such as timm's PrefetchLoader holds, or else `data`."""
    if depth == 0 or isinstance(data, (torch.utils.data.DataLoader, torch.utils.data.Dataset)):
        return data
    held = (inside(value, depth - 1) for value in getattr(data, "__dict__", {}).values() if isinstance(value, Iterable))
    found = {id(value): value for value in held if isinstance(value, torch.utils.data.DataLoader)}
    return found.popitem()[1] if len(found) == 1 else data


def dispatched_batches(loader: Any) -> int:
    """Return how many batches rank 0 reads for each one that Accelerate yields; 0 if every rank reads for itself."""
    if not is_a(loader, "accelerate", "DataLoaderDispatcher"):
        return 0
    return 1 if loader.split_batches else int(loader.state.num_processes)


def is_stream(data: object) -> bool:
    """Tell whether `data` is an iterable dataset or a loader over one."""
    return isinstance(data, IterableDataset) or isinstance(getattr(data, "dataset", None), IterableDataset)


def is_resumable(data: object) -> bool:
    """Tell whether `data` is a loader of the script's own kind that can save its position."""
    is_torchs = isinstance(data, (torch.utils.data.DataLoader, torch.utils.data.Dataset, torch.utils.data.Sampler))
    return isinstance(data, Iterable) and has_state(data) and hasattr(data, "__dict__") and not is_torchs


def ignore_saved_position(loader: Any) -> None:
    """Keep a StatefulDataLoader from skipping ahead to a local checkpoint: the ledger decides where to resume."""
    loader = unwrap(loader)
    if is_a(loader, "torchdata", "StatefulDataLoader"):
        forget_iterator(loader)
        loader.load_state_dict = lambda _state: None


def forget_iterator(loader: Any) -> None:
    """Make the next iteration over a DataLoader start fresh."""
    pytorch.forget_iterator(loader)
    if is_a(loader, "torchdata", "StatefulDataLoader"):
        torchdata.forget_position(loader)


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


class _Opaque:
    """Has what a loader may expect of the package's sampler in the place of its batch sampler."""

    batch_size, drop_last = 1, False

    def __len__(self) -> int:
        return _POOL_MAX


def _repeats(wrapper: Any, batcher: BatchSampler) -> bool:
    """Return whether `wrapper` yields the batches of `batcher` pass after pass."""
    batch, sampler = list(range(batcher.batch_size)), batcher.sampler
    batcher.sampler = batch
    try:
        return not isinstance(wrapper, Sized) and list(itertools.islice(wrapper, 3)) == [batch] * 3
    except AttributeError:
        return False
    finally:
        batcher.sampler = sampler


class SamplerSlot:
    """The place in a map-style loader that holds what chooses its items: the sampler of single indices, or a batch
    sampler that does not simply group a shuffle.

    Attributes:
        processes: Batches that Accelerate deals out at a time; 0 if it does not.
        size: Positions in one batch, or in the first one if `is_custom`.
        pool: Positions that are drawn to make that batch.
        is_custom: Whether the script's own class groups the positions into batches.
        is_endless: Whether one iteration over the sampler lasts for all epochs.
        spare: After `order`, the order of a job that began with another number of learners.
    """

    def __init__(self, loader: Any) -> None:
        self._loader, self._synchronized = unwrap(loader), getattr(loader, "synchronized_generator", None)
        self.processes = dispatched_batches(loader)
        self._owner, self._name = self._loader, "sampler" if loader.batch_sampler is None else "batch_sampler"
        if is_a(self.sampler, "accelerate", "BatchSamplerShard"):  # Every rank draws all batches and keeps its own.
            self._owner, self._name = self.sampler, "batch_sampler"
            self.processes = 1 if self._owner.split_batches else self._owner.num_processes
        self.size = self.pool = 1
        self.is_custom = self.drops_last = False
        self.is_endless = self._is_looked_through()
        batcher = self._repeated() if self.is_endless else self.sampler
        if type(batcher) is BatchSampler or is_a(batcher, "torchdata", "BatchSampler"):
            self._owner, self._name, self.drops_last = batcher, "sampler", batcher.drop_last
            self.size = self.pool = batcher.batch_size
        elif (self._name == "batch_sampler" or isinstance(batcher, BatchSampler)) and not _is_ours(batcher):
            self._enter_custom(batcher)

    @property
    def sampler(self) -> Any:
        return getattr(self._owner, self._name)

    @sampler.setter
    def sampler(self, sampler: Any) -> None:
        vars(self._owner)[self._name] = sampler  # DataLoader forbids plain assignment.

    def order(self, limit: int | None) -> tuple[JobOrder | TorchOrder | ScriptOrder, int, int]:
        """Return the sampler's order, how many ranks share its positions, and which one this is.

        Args:
            limit: How many positions of each pass the loop reads, if not all.
        """
        sampler, items = self.sampler, len(self._loader.dataset)
        order = self._known_order(sampler)
        is_any_shuffle = isinstance(order, JobOrder) and order.is_shuffle
        is_shuffle = type(sampler) is RandomSampler and _is_permutation(sampler, items)
        # Several learners take turns in no fixed order anyway. The job's shuffle lets them differ in seeds and ranks.
        learners = planned_learners()
        if learners > 1 and (is_shuffle or isinstance(order, TorchOrder)):
            order, is_any_shuffle = JobOrder(items, 0), True
        is_cut = limit is not None and order is not None and limit < len(sampler)
        # A job's only learner repeats the seeded script's draws. Several need an order that no seed can split.
        continues = learners == 1 and torch.initial_seed() < _CHOSEN_SEED_MAX
        self.spare = ScriptOrder(sampler, self._loader, limit, is_shuffle, not continues)
        is_alone = not (dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1)
        if order is None or (continues and is_alone and is_shuffle if is_any_shuffle else is_cut):
            return ScriptOrder(sampler, self._loader, limit, is_shuffle, continues), 1, 0
        if type(sampler) is DistributedSampler:
            order.length = (limit if is_cut and limit else len(sampler)) * sampler.num_replicas
            return order, sampler.num_replicas, sampler.rank
        if not self.processes and not is_alone:
            raise ValueError("several processes train this learner, and its DataLoader does not say how they share the "
                             "data: give it a DistributedSampler (with num_replicas=1 and rank=0 where all need equal "
                             "batches, as in tensor parallelism)")
        order.length = limit if is_cut else items
        return order, 1, 0

    @property
    def drawn_as_items(self) -> bool:
        return self._name != "batch_sampler"

    def _is_looked_through(self) -> bool:
        """Return whether the loader takes its length from inside its batch sampler, as those do that keep their
        workers from one epoch to the next."""
        own = self.sampler
        if (self._owner is not self._loader or type(self._loader).__len__ is torch.utils.data.DataLoader.__len__
                or type(own) is BatchSampler or _is_ours(own) or not loader_lengths.measure(self._loader)[0]):
            return False
        self.sampler = _Opaque()
        is_broken, self.sampler = not loader_lengths.measure(self._loader)[0], own
        return is_broken

    def _repeated(self) -> BatchSampler:
        wrapper = self.sampler
        inner = [value for value in getattr(wrapper, "__dict__", {}).values() if type(value) is BatchSampler]
        if len(inner) != 1 or not _repeats(wrapper, inner[0]):
            raise Unsupported(f"{type(self._loader).__name__} takes its length from inside its "
                              f"{type(wrapper).__name__}, which the job has to replace. Use a plain DataLoader, with "
                              f"persistent_workers=True to keep its workers, or {OWN_DATA}")
        return inner[0]

    def _known_order(self, sampler: Any) -> JobOrder | TorchOrder | None:
        """Recognize the samplers that do not depend on the number of ranks. A subclass may draw anything."""
        items, kind = len(self._loader.dataset), type(sampler)
        if kind is DistributedSampler and len(sampler.dataset) == items:
            return TorchOrder(items, sampler.seed) if sampler.shuffle else JobOrder(items, None)
        if kind is SequentialSampler and len(sampler) == items:
            return JobOrder(items, None)
        package = kind.__module__.partition(".")[0]
        if (package, kind.__name__) == ("accelerate", "SeedableRandomSampler") and _is_permutation(sampler, items):
            return TorchOrder(items, sampler.initial_seed)
        if package in ("torch", "torchdata") and kind.__name__ == "RandomSampler" and _is_permutation(sampler, items):
            # The script has not chosen an order, and the global generator differs between learners.
            if package == "torchdata" or sampler.generator is None or sampler.generator is self._synchronized:
                return JobOrder(items, 0)
        return None

    def _enter_custom(self, batcher: Any) -> None:
        """Move into a batch sampler if it is seen to draw from a plain shuffle as it goes. Positions are then items,
        and learners may differ in batch size. Otherwise they are its batches."""
        attributes = getattr(batcher, "__dict__", {})
        name = next((name for name, value in attributes.items() if _is_ours(value)), "sampler")
        inner = attributes.get(name)
        if not _is_ours(inner):
            if self._known_order(inner) is None or getattr(inner, "num_replicas", 1) > 1:
                return
            attributes[name] = counter = _CountingSampler(len(self._loader.dataset))
            try:
                with chance.seeded(0):
                    size = len(next(iter(batcher), ()))
            finally:
                attributes[name] = inner
            if not 0 < size <= counter.drawn <= _POOL_MAX:
                return
            self.size, self.pool = size, counter.drawn
        self._owner, self._name, self.is_custom = batcher, name, True


def _is_ours(sampler: object) -> bool:
    return is_a(sampler, "diloco", "Sampler")


def _is_permutation(sampler: Any, items: int) -> bool:
    return not sampler.replacement and len(sampler) == len(sampler.data_source) == items
