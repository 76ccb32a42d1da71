"""Splits a loader over a stream into parts that can be opened independently.

A part is a copy of the user's loader that is restricted to a few shards. Workers, transforms and collation stay the
user's.
"""
from __future__ import annotations

import atexit
import contextlib
import copy
import dataclasses
import os
import sys
import time
from typing import Any

from torch.utils.data import DataLoader

from .._core import rereading
from .._core.resumable import BaseShards, Opened, clone as clone, has_state
from .._libraries import datasets, webdataset
from . import fingerprint
from .loaders import forget_iterator, is_a


Split = tuple[int, int]  # A rank's share of the data, and the number of shares.


class NoItems(Exception):
    """The stream cannot be read as single items that are the same for every reader. The text says why."""


class Source:
    """Any iterable dataset. It has shards if it offers `num_shards` and `shard(num_shards, index)`."""

    shuffles_shards = False  # Whether even the first pass visits the parts in random order.

    def __init__(self, dataset: Any) -> None:
        self.dataset = dataset
        self._initial_state = None
        if has_state(dataset):
            with contextlib.suppress(AttributeError):  # Some datasets only have a state once they are iterated.
                self._initial_state = copy.deepcopy(dataset.state_dict())

    def shards_per_rank(self, ranks: int) -> int:
        return getattr(self.dataset, "num_shards", 1) // ranks if callable(getattr(self.dataset, "shard", None)) else 1

    def shards(self) -> int:
        return max(1, self.shards_per_rank(1))

    def is_whole(self) -> bool:
        """Return whether workers may split the shards, but parts may not."""
        return False

    def is_mixed(self) -> bool:
        """Return whether a part would end with the shortest of several sources, or repeat it."""
        return False

    def unsplit(self) -> Split | None:
        """Take out the split between ranks, and return it. The script's dataset stays as it is."""
        return None

    def content(self) -> object:
        """Return what identifies the data without reading it, or None."""
        return self._initial_state

    def can_restore_state(self) -> bool:
        return True

    def reread_advice(self, parts: int) -> str:
        """Return how a replacement can resume faster than with so many parts."""
        return rereading.ADVICE

    def part(self, count: int, index: int, epoch: int) -> Any:
        if self._initial_state is not None:  # Otherwise it would continue where its last iteration stopped.
            self.dataset.load_state_dict(copy.deepcopy(self._initial_state))
        dataset = self.dataset.shard(count, index) if count > 1 else self.dataset
        if hasattr(dataset, "set_epoch"):
            dataset.set_epoch(epoch)
        return dataset


class _HuggingFace(Source):
    """A `datasets.IterableDataset`."""

    def __init__(self, dataset: Any) -> None:
        datasets.check(dataset)
        super().__init__(dataset)
        # When an interleaved Parquet stream ends, datasets sleeps for seconds in case the interpreter exits while
        # Arrow's threads still run. That would stall training after every part, so it is done once, at exit.
        if getattr(next(datasets.steps(dataset)), "sleep_on_threads_shutdown", False) and self._has(
                "InterleavedShardsExamplesIterable", "CyclingMultiSourcesExamplesIterable"):
            atexit.register(time.sleep, sys.modules["datasets"].config.SLEEP_TIME_ON_THREADS_SHUTDOWN)

    def shards_per_rank(self, ranks: int) -> int:
        return 1 if self.is_whole() else int(self.dataset.num_shards)

    def shards(self) -> int:
        return max(1, int(self.dataset.num_shards))

    def is_whole(self) -> bool:
        # These steps refer to the whole stream. Applied to each part, skip() would leak held-out rows into training.
        return self._has("SkipExamplesIterable", "TakeExamplesIterable", "RepeatExamplesIterable")

    def is_mixed(self) -> bool:
        return any(getattr(step, "stopping_strategy", None) in ("first_exhausted", "all_exhausted")
                   for step in datasets.steps(self.dataset))

    def unsplit(self) -> Split | None:
        if (split := datasets.node_split(self.dataset)) is None:
            return None
        if not all(getattr(step, "split_when_sharding", True) for step in datasets.steps(self.dataset)):
            raise NoItems("it calls skip() or take() after split_dataset_by_node. Call them before it")
        self.dataset = clone(self.dataset)
        datasets.remove_node_split(self.dataset)
        return split

    def content(self) -> object:
        return [(_file_names(getattr(step, "kwargs", None)),
                 step.generator.bit_generator.state if getattr(step, "generator", None) else None)
                for step in datasets.steps(self.dataset)
                if hasattr(step, "kwargs") or hasattr(step, "generator")]

    def can_restore_state(self) -> bool:
        return self.has_usable_state(self.dataset)

    @staticmethod
    def has_usable_state(dataset: Any) -> bool:
        """The state of a shuffle leaves out its buffer."""
        return not any(is_a(step, "datasets", "BufferShuffledExamplesIterable") for step in datasets.steps(dataset))

    def reread_advice(self, parts: int) -> str:
        if self.is_whole():
            return ("hold out whole files or use filter(), since a stream with skip(), take() or repeat() cannot be "
                    "split into parts")
        if self.is_mixed() and parts == 1 < self.shards():
            return ("mix the files beforehand, or give interleave_datasets the stopping_strategy "
                    "'all_exhausted_without_replacement', with which the stream can be split into parts")
        return "write more and smaller shards, or shuffle the files beforehand and leave out shuffle()"

    def part(self, count: int, index: int, epoch: int) -> Any:
        dataset = self.dataset.shard(count, index, contiguous=not self.is_whole())  # A whole one as workers split it.
        dataset.set_epoch(epoch)
        datasets.skip_final_sleep(dataset)
        return dataset

    def _has(self, *names: str) -> bool:
        return any(is_a(step, "datasets", *names) for step in datasets.steps(self.dataset))


class _ShardList(Source):
    """The list of tar files at the head of a WebDataset pipeline."""

    def shards_per_rank(self, ranks: int) -> int:
        return len(self.dataset.urls) // ranks

    def content(self) -> object:
        return _file_names(self.dataset.urls)

    def part(self, count: int, index: int, epoch: int) -> Any:
        urls = self.dataset.urls
        return sys.modules["webdataset"].SimpleShardList(
            urls[index * len(urls) // count:(index + 1) * len(urls) // count])


class _Function(Source):
    """A diloco.Shards."""

    def __init__(self, dataset: Any) -> None:
        super().__init__(dataset)
        self._rank, self._ranks = dataset.rank, dataset.ranks

    def shards_per_rank(self, ranks: int) -> int:
        return int(self.dataset.count // ranks)

    def unsplit(self) -> Split | None:
        split, self._rank, self._ranks = (self._rank, self._ranks), 0, 1
        return split

    def part(self, count: int, index: int, epoch: int) -> Any:
        part = self.dataset._open_pass(index * self._ranks + self._rank, count * self._ranks, epoch)
        is_stateless = is_a(part, "datasets", "IterableDataset") and not _HuggingFace.has_usable_state(part)
        return Opened(iter(part) if is_stateless else part)


class Parts:
    """A loader, taken apart into its source and the layers around it."""

    def __init__(self, loader: Any) -> None:
        self._layers: list[Any] = []  # From the outside in.
        while isinstance(loader, DataLoader) or _is_pipeline(loader) or is_a(loader, "accelerate",
                                                                             "IterableDatasetShard"):
            self._layers.append(loader)
            loader = loader.pipeline[0] if _is_pipeline(loader) else loader.dataset
        if any(map(_is_pipeline, self._layers)):
            webdataset.check()
        inner = next((layer for layer in self._layers if isinstance(layer, DataLoader)), None)
        self.workers: int = max(1, inner.num_workers) if inner is not None else 1
        self.batch_size: int = (inner.batch_size or 1) if inner is not None else 1
        self._in_workers = inner is not None and inner.num_workers > 0
        self._is_resampled = is_a(loader, "webdataset", "ResampledShards")
        if is_a(loader, "datasets", "IterableDataset") and hasattr(loader, "shard"):
            self.source: Source = _HuggingFace(loader)
        elif self._is_resampled or is_a(loader, "webdataset", "SimpleShardList"):
            self.source = _ShardList(loader)
            self.source.shuffles_shards = loader.seed is not None or any(map(_is_shuffle, self._layers[-1].pipeline))
        else:
            self.source = _Function(loader) if isinstance(loader, BaseShards) else Source(loader)
        self.ranks = 1  # How many ranks read the stream.

    @property
    def shuffles_shards(self) -> bool:
        return self.source.shuffles_shards

    def most(self) -> int:
        """Return the largest number of parts that still gives every worker of every rank a shard."""
        count = self.source.shards_per_rank(self.ranks) // self.workers
        if count == 0 and self._is_resampled:
            raise ValueError(f"{len(self.source.dataset.urls)} shards are too few for {self.ranks} ranks with "
                             f"{self.workers} workers each: lower num_workers, or write more shards")
        return max(1, count)

    def content(self) -> str | None:
        content = self.source.content()
        return None if content is None else fingerprint.digest(content)

    def epoch_batches(self) -> int | None:
        """Return the length of an iteration where WebDataset sets one; None if it ends with the data."""
        workers = size = 1
        for layer in self._layers:
            if isinstance(layer, DataLoader):
                workers, size = self.workers, self.batch_size
            elif _is_pipeline(layer) and layer.repetitions != 1:
                return workers * -(-int(layer.nsamples) // size) if layer.nsamples > 0 else sys.maxsize
        return sys.maxsize if self._is_resampled else None

    def open(self, count: int, index: int, epoch: int, seed: int) -> tuple[Any, Any]:
        """Return a loader over part `index` of `count`, and the object that holds its position (or None)."""
        loader = dataset = self.source.part(count, index, epoch)
        for layer in reversed(self._layers):
            inner, loader = loader, clone(layer)
            if _is_pipeline(layer):
                stages = layer.pipeline[1:]
                if self._is_resampled and inner is dataset:
                    stages = self._with_splitters(stages)
                loader.pipeline = [inner, *(_seeded(stage, seed) for stage in stages)]
                loader.repetitions, loader.nsamples = 1, -1
            else:
                vars(loader).update(dataset=inner)
            if isinstance(layer, DataLoader):
                vars(loader).update(persistent_workers=False, in_order=True, generator=None)
                forget_iterator(loader)
        holders = [loader] if self._in_workers else [loader, dataset]
        return loader, next(filter(has_state, holders), None) if self.source.can_restore_state() else None

    def copy(self) -> Parts:
        """Return parts that can be open at the same time as these, even if shard() changes its dataset."""
        parts: Parts = clone(self)
        parts.source = clone(self.source)
        parts.source.dataset = clone(self.source.dataset)
        return parts

    def items(self) -> Items:
        """Return the stream without its batching, its workers and its known splits.

        Raises:
            NoItems: If that would change what the loop gets.
        """
        layers = list(self._layers)
        if layers and is_a(layers[0], "webdataset", "WebLoader") and len(layers[0].pipeline) == 1:
            del layers[0]
        loader = clone(layers.pop(0)) if layers and isinstance(layers[0], DataLoader) else None
        if loader is not None:
            forget_iterator(loader)  # Spawned workers get the loader as a pickle.
        if any(isinstance(layer, DataLoader) for layer in layers):
            raise NoItems("it has stages after its DataLoader. Move them into the dataset")
        if loader is not None and type(loader).__module__.partition(".")[0] not in ("torch", "torchdata"):
            raise NoItems(f"{type(loader).__name__} is a subclass of DataLoader. Move what it adds into the dataset")
        parts = clone(self)
        parts.source, parts._layers, parts._in_workers, parts._is_resampled = clone(self.source), [], False, False
        items = Items(parts, loader, parts.source.unsplit())
        if items.is_custom and items.workers > items.shards:
            raise NoItems("its dataset has fewer shards than workers. Give it num_shards and shard(num_shards, index)")
        if items.is_custom and loader is not None and items.workers and not _only_seeds(loader.worker_init_fn):
            raise NoItems("its worker_init_fn may split or prepare the dataset. Do that in __iter__")
        if has_state(loader):  # It also saves the state of a dataset's iterator.
            parts._layers.append(clone(loader))
            vars(parts._layers[0]).update(num_workers=0, batch_size=None, batch_sampler=None, drop_last=False,
                                          collate_fn=unchanged, pin_memory=False, timeout=0)
        for layer in layers:
            if _is_pipeline(layer):
                wds, stages = sys.modules["webdataset"], layer.pipeline[1:]
                if self._is_resampled or wds.split_by_node in stages:
                    items.split = tuple(wds.utils.pytorch_worker_info()[:2])
                parts._layers.append(clone(layer))
                parts._layers[-1].pipeline = [None, *_without_splitters(stages)]
            else:
                items.split = layer.process_index, layer.num_processes
        return items

    def _with_splitters(self, stages: list[Any]) -> list[Any]:
        """Resampling gave every reader different shards by chance. Without it they have to be split."""
        wds = sys.modules["webdataset"]
        splitters = [wds.split_by_node, wds.split_by_worker] if self.ranks > 1 else [wds.split_by_worker]
        return splitters + _without_splitters(stages)


@dataclasses.dataclass
class Items:
    """`parts` that yield single items in the calling process, and the DataLoader that would have batched them."""

    parts: Parts
    loader: Any
    split: Split | None

    @property
    def is_custom(self) -> bool:
        return type(self.parts.source) is Source

    @property
    def shards(self) -> int:
        return self.parts.source.shards()

    @property
    def is_batched(self) -> bool:
        return self.loader is not None and self.loader.batch_size is not None

    @property
    def batch_size(self) -> int:
        return int(self.loader.batch_size) if self.is_batched else 1

    @property
    def drops_last(self) -> bool:
        return self.is_batched and bool(self.loader.drop_last)

    @property
    def workers(self) -> int:
        return 0 if self.loader is None else int(self.loader.num_workers)

    @property
    def pins(self) -> bool:
        return self.loader is not None and bool(self.loader.pin_memory)

    def worker_options(self) -> dict[str, Any]:
        names = ("timeout", "worker_init_fn", "multiprocessing_context", "prefetch_factor")
        return {name: getattr(self.loader, name) for name in names}

    def parts_max(self, lanes: int) -> int:
        return 1 if self.parts.source.is_whole() else self.shards // lanes

    def collate(self, items: list[Any]) -> Any:
        if self.loader is None:
            return items[0]
        return self.loader.collate_fn(items if self.is_batched else items[0])


def unchanged(value: Any) -> Any:
    return value


def _file_names(value: Any) -> list[str]:
    """Return the file names in nested containers. Folders and URL signatures may differ between learners."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, (list, tuple)):
        return [name for part in value for name in _file_names(part)]
    return [os.path.basename(value.split("?")[0])] if isinstance(value, str) else []


def _only_seeds(worker_init_fn: Any) -> bool:
    """Return whether there is no such function, or only the one that a training framework adds."""
    function = getattr(worker_init_fn, "func", worker_init_fn)
    package = getattr(function, "__module__", "").partition(".")[0]
    return function is None or package in ("transformers", "lightning", "lightning_fabric")


def _without_splitters(stages: list[Any]) -> list[Any]:
    wds = sys.modules["webdataset"]
    return [stage for stage in stages if stage not in (wds.split_by_node, wds.split_by_worker, wds.single_node_only)]


def _is_pipeline(value: object) -> bool:
    return is_a(value, "webdataset", "DataPipeline")


def _is_shuffle(stage: Any) -> bool:
    return is_a(stage, "webdataset", "detshuffle") or (
        is_a(stage, "webdataset", "FilterFunction") and webdataset.is_shuffle_filter(stage)
        and bool(stage.args[0] if stage.args else True))


def _seeded(stage: Any, seed: int) -> Any:
    """Give a WebDataset shuffle a fixed seed; by default it uses the clock."""
    if not _is_shuffle(stage):
        return stage
    stage = clone(stage)
    if is_a(stage, "webdataset", "detshuffle"):
        stage.seed, stage.epoch = seed, -1
    else:
        stage.kw = {**stage.kw, "rng": None, "seed": seed}
    return stage
