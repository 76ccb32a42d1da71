"""Decides whether a stream can be counted in blocks of items, so that its learners may differ.

That needs items which do not depend on the rank or worker that reads them. The splits of Hugging Face datasets,
WebDataset and Accelerate are known, and taken out. Any other split shows in the first items that each rank reads.
"""
from __future__ import annotations

from typing import Any, NamedTuple

from .._core.stream import warn_of_varying_start
from ..ranks import Ranks
from . import fingerprint
from .stream_lanes import Layout, Shares, probe
from .stream_parts import Items, NoItems, Parts


class Survey(NamedTuple):
    """A stream that can be read in any layout. `content` is the same on all learners with the same data."""

    items: Items
    shares: Shares
    content: str | None

    def layout(self, parts_max: int) -> Layout:
        """Return the layout in which each worker of each rank reads one lane, and makes its own batches. A mix of
        sources stays whole, since each part would end with its shortest source and lose the rest of the others."""
        readers = max(self.items.workers, 1) * (1 if self.items.parts.source.is_whole() else self.shares.size)
        lanes = min(readers, self.items.shards)
        parts_max = 1 if self.items.parts.source.is_mixed() else parts_max
        return Layout(min(parts_max, self.items.parts_max(lanes)), lanes, self.items.batch_size)


def survey(parts: Parts, ranks: Ranks | None, data_parallel: int, seed: int) -> Survey:
    """Look at the stream. All `ranks` call this together; None stands for a single reader.

    Raises:
        NoItems: On all ranks, if the stream has to be counted in batches.
    """
    def gather(value: Any) -> list[Any]:
        return list(ranks.gather_objects(value)) if ranks else [value]

    try:
        items = parts.items()
        content, first = _look(items, ranks is not None, seed)
        own: Any = (items.split, content, first)
    except NoItems as reason:
        own = reason
    everybody = gather(own)
    if (reason_of_any := next((one for one in everybody if isinstance(one, NoItems)), None)) is not None:
        raise reason_of_any
    splits = [one[0] for one in everybody]
    if len({one[1:] for one in everybody}) > 1:
        raise NoItems("its ranks read different items. Leave the split to split_dataset_by_node or split_by_node, or "
                      "give every rank the whole stream")
    if None not in splits and set(splits) == {(share, splits[0][1]) for share in range(splits[0][1])}:
        return Survey(items, Shares(ranks, [share for share, _ in splits]), content)
    if any(splits) or (ranks is not None and data_parallel not in (1, ranks.size)):
        raise NoItems("it is unknown which ranks need the same batches. Say so with split_dataset_by_node")
    return Survey(items, Shares(ranks, [rank % data_parallel for rank in range(len(splits))]), content)


def _look(items: Items, has_ranks: bool, seed: int) -> tuple[str | None, str | None]:
    """Return what identifies the data, and a digest of the first items if the ranks have to compare them."""
    content = items.parts.content()
    names_data = content is None or not items.is_batched  # Without a batch size, the dataset may hide one.
    is_compared = has_ranks and items.split is None
    if not (names_data or is_compared or (items.is_custom and items.workers)):
        return content, None
    try:
        first = probe(items, seed)
    except AttributeError as error:
        if not items.workers:
            raise
        raise NoItems("its dataset fails if get_worker_info() is None") from error
    if names_data and first == probe(items, seed):
        content = fingerprint.digest([content, first])
    elif content is None:
        warn_of_varying_start()
    return content, first if is_compared else None
