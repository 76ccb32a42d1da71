"""All use of the private names of Hugging Face's IterableDataset."""
from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .versions import DATASETS


def check(dataset: Any) -> None:
    DATASETS.warn_if_untested()
    DATASETS.require(dataset, "_ex_iterable", "_distributed")


def steps(dataset: Any) -> Iterator[Any]:
    """Yield the steps of a dataset's pipeline, from the last one to its sources."""
    def walk(step: Any) -> Iterator[Any]:
        yield step
        for inner in [step.ex_iterable] if hasattr(step, "ex_iterable") else getattr(step, "ex_iterables", ()):
            yield from walk(inner)

    return walk(dataset._ex_iterable)


def node_split(dataset: Any) -> tuple[int, int] | None:
    """Return the rank and world size that split_dataset_by_node was given."""
    split = dataset._distributed
    return None if split is None else (split.rank, split.world_size)


def remove_node_split(dataset: Any) -> None:
    dataset._distributed = None


def skip_final_sleep(dataset: Any) -> None:
    for step in steps(dataset):
        step._sleep_on_threads_shutdown = False
