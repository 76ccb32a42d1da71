"""Splits a loader over a stream into parts that can be opened independently.

A part is a copy of the user's loader that is restricted to a few shards. Workers, transforms and collation stay the
user's. This is the only module that knows the internals of Hugging Face datasets and WebDataset.
"""
from __future__ import annotations

import atexit
import contextlib
import copy
import os
import sys
import time
from collections.abc import Iterator
from typing import Any

from torch.utils.data import DataLoader

from . import fingerprint
from .loaders import forget_iterator, is_a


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

    def content(self) -> object:
        """Return what identifies the data without reading it, or None."""
        return self._initial_state

    def can_restore_state(self) -> bool:
        return True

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
        super().__init__(dataset)
        # When an interleaved Parquet stream ends, datasets sleeps for seconds in case the interpreter exits while
        # Arrow's threads still run. That would stall training after every part, so it is done once, at exit.
        if getattr(dataset._ex_iterable, "sleep_on_threads_shutdown", False) and self._has(
                "InterleavedShardsExamplesIterable", "CyclingMultiSourcesExamplesIterable"):
            atexit.register(time.sleep, sys.modules["datasets"].config.SLEEP_TIME_ON_THREADS_SHUTDOWN)

    def shards_per_rank(self, ranks: int) -> int:
        # These steps refer to the whole stream. Applied to each part, skip() would leak held-out rows into training.
        is_whole = self._has("SkipExamplesIterable", "TakeExamplesIterable", "RepeatExamplesIterable")
        return 1 if is_whole else int(self.dataset.num_shards)

    def content(self) -> object:
        return [(_file_names(getattr(step, "kwargs", None)),
                 step.generator.bit_generator.state if getattr(step, "generator", None) else None)
                for step in self._steps(self.dataset._ex_iterable)
                if hasattr(step, "kwargs") or hasattr(step, "generator")]

    def can_restore_state(self) -> bool:
        return not self._has("BufferShuffledExamplesIterable")  # Its state leaves out the shuffle buffer.

    def part(self, count: int, index: int, epoch: int) -> Any:
        dataset = self.dataset.shard(count, index)
        dataset.set_epoch(epoch)
        for step in self._steps(dataset._ex_iterable):
            step._sleep_on_threads_shutdown = False
        return dataset

    def _has(self, *names: str) -> bool:
        return any(is_a(step, "datasets", *names) for step in self._steps(self.dataset._ex_iterable))

    def _steps(self, step: Any) -> Iterator[Any]:
        yield step
        for inner in [step.ex_iterable] if hasattr(step, "ex_iterable") else getattr(step, "ex_iterables", ()):
            yield from self._steps(inner)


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


class Parts:
    """A loader, taken apart into its source and the layers around it."""

    def __init__(self, loader: Any) -> None:
        self._layers: list[Any] = []  # From the outside in.
        while isinstance(loader, DataLoader) or _is_pipeline(loader) or is_a(loader, "accelerate",
                                                                             "IterableDatasetShard"):
            self._layers.append(loader)
            loader = loader.pipeline[0] if _is_pipeline(loader) else loader.dataset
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
            self.source = Source(loader)
        self.ranks = 1  # How many ranks read the stream.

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

    def _with_splitters(self, stages: list[Any]) -> list[Any]:
        """Resampling gave every reader different shards by chance. Without it they have to be split."""
        wds = sys.modules["webdataset"]
        splitters = [wds.split_by_node, wds.split_by_worker] if self.ranks > 1 else [wds.split_by_worker]
        known = (wds.split_by_node, wds.split_by_worker, wds.single_node_only)
        return splitters + [stage for stage in stages if stage not in known]


def clone(value: Any) -> Any:
    """Return a shallow copy without calling the pickling hooks that copy.copy would."""
    result = object.__new__(type(value))
    vars(result).update(vars(value))
    return result


def has_state(value: object) -> bool:
    return hasattr(value, "state_dict") and hasattr(value, "load_state_dict")


def _file_names(value: Any) -> list[str]:
    """Return the file names in nested containers. Folders and URL signatures may differ between learners."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, (list, tuple)):
        return [name for part in value for name in _file_names(part)]
    return [os.path.basename(value.split("?")[0])] if isinstance(value, str) else []


def _is_pipeline(value: object) -> bool:
    return is_a(value, "webdataset", "DataPipeline")


def _is_shuffle(stage: Any) -> bool:
    return is_a(stage, "webdataset", "detshuffle") or (
        is_a(stage, "webdataset", "FilterFunction") and stage.f is sys.modules["webdataset.filters"]._shuffle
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
