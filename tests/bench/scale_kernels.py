"""Counts what the exchange enqueues on each GPU of a full-size Llama under FSDP2, without a GPU or its memory.

The package's own Fragment runs on PyTorch's meta device. Each operator that touches memory counts as one kernel."""
from __future__ import annotations

import collections
import math
import pathlib
import sys
from typing import Any
from unittest import mock

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"))
from diloco import shards  # noqa: E402
from diloco._core import arithmetic, library  # noqa: E402
from diloco._exchange import orthogonal, relay  # noqa: E402
from diloco._exchange.fragment import Fragment, Push, kinds_of  # noqa: E402
from diloco._exchange.strips import Share  # noqa: E402
from diloco.parameters import Exchanged  # noqa: E402

NO_KERNEL = {"empty", "new_empty", "empty_like", "empty_strided", "_unsafe_view", "detach", "lift_fresh"}
Shapes = dict[str, tuple[int, ...]]
Runs = list[tuple[int, int, int]]


def llama(width: int, hidden: int, layers: int) -> Shapes:
    block = {"wq": (width, width), "wk": (1024, width), "wv": (1024, width), "wo": (width, width),
             "w1": (hidden, width), "w2": (width, hidden), "w3": (hidden, width), "norm1": (width,), "norm2": (width,)}
    return {"embed": (128256, width),
            **{f"layers.{layer}.{name}": shape for layer in range(layers) for name, shape in block.items()},
            "norm": (width,), "head": (128256, width)}


def layout(shapes: Shapes, count: int) -> list[Runs]:
    """Return the runs of each fragment, as `balanced` in common/tensor/layout.c cuts them."""
    def cut(limit: int) -> tuple[int, list[Runs]]:
        pieces = []
        for index, (name, shape) in enumerate(shapes.items()):
            row = shape[-1] if len(shape) > 1 else 1
            rows = math.prod(shape) // row
            parts, first = min(-(-rows * row // limit), rows), 0
            for part in range(parts):
                size = row * (rows // parts + (part < rows % parts))
                pieces.append((-size, name, first, index))
                first += size
        fragments: list[Runs] = [[] for _ in range(count)]
        weights = [0] * count
        for size, _, first, index in sorted(pieces):
            lightest = weights.index(min(weights))
            fragments[lightest].append((index, first, -size))
            weights[lightest] -= size
        return max(weights), [sorted(runs) for runs in fragments]

    total = sum(map(math.prod, shapes.values()))
    best = cut(limit := -(-total // count))
    for _ in range(5):
        if best[0] > 1.03 * total / count:
            best = min(best, cut(limit := -(-limit // 2)), key=lambda one: one[0])
    return best[1]


class Shard:
    """Stands for a DTensor."""

    def __init__(self, shape: tuple[int, ...], box: shards.Box) -> None:
        self.shape, self._own = torch.Size(shape), torch.empty(box.size, device="meta")

    def to_local(self) -> torch.Tensor:
        return self._own


class Count(TorchDispatchMode):
    def __init__(self) -> None:
        super().__init__()
        self.sums: collections.Counter[str] = collections.Counter()

    def __torch_dispatch__(self, function: Any, _types: Any, arguments: Any = (), keywords: Any = None) -> Any:
        result, name = function(*arguments, **(keywords or {})), function.overloadpacket.__name__
        written = arguments[0] if name == "_foreach_add_" else () if name == "copy_" else result
        tensors = [one for one in tree_leaves((arguments, written)) if isinstance(one, torch.Tensor)]
        if not function.is_view and name not in NO_KERNEL and any(one.numel() for one in tensors):
            self.sums.update(kernels=1, bytes=sum(one.nbytes for one in tensors))
        return result


def exchange(fragment: Fragment) -> collections.Counter[str]:
    """Count the device's part of ShardExchange._send and _write, at 4 bits and with the default merge rule."""
    def empty(count: int, dtype: torch.dtype = torch.float32) -> torch.Tensor:
        return torch.empty(count, dtype=dtype, device="meta")

    share, codec = fragment.share, arithmetic.INT4
    task = library.Task(codec=codec, side=max(arithmetic.SIDES),
                        flags=library.FAITHFUL | library.MERGED | library.REBASE | library.DIFFERENCE)
    with torch.no_grad(), mock.patch.object(orthogonal, "_product_type", lambda _: torch.bfloat16), Count() as count:
        values, anchor, original = empty(share.count), empty(share.count), empty(share.count, torch.bfloat16)
        base = empty(fragment.copies_count)
        fragment.read(values, None)
        fragment.subtract(base, values, task, original)
        push = Push(codec, empty(relay.message_bytes(share, codec), torch.uint8), original)
        fragment.encode(codec, values, push.message)
        fragment.stage(task, empty(relay.message_bytes(share, codec, 2), torch.uint8), push, base, anchor)
        fragment.write(task, base, anchor, True)
    return count.sums + collections.Counter(elements=share.count)


def per_step(shapes: Shapes, ranks: int, fragments: int, interval: int) -> dict[str, float]:
    """Return the mean kernels, bytes and elements of a step's busiest rank, for which FSDP's collectives wait."""
    steps = [[collections.Counter[str]() for _ in range(ranks)] for _ in range(interval)]
    known: dict[object, collections.Counter[str]] = {}
    all_runs = layout(shapes, fragments)
    for rank in range(ranks):
        rows = [shards.chunk(0, shape[0], ranks, rank) for shape in shapes.values()]
        boxes = [shards.Box((start, 0)[:len(shape)], (count, *shape[1:]))
                 for shape, (start, count) in zip(shapes.values(), rows)]
        tensors = [Exchanged(name, Shard(shape, box), is_embedding=name in ("embed", "head"))
                   for (name, shape), box in zip(shapes.items(), boxes)]
        for number, runs in enumerate(all_runs):
            share = Share(runs, list(shapes.values()), boxes, [True] * len(boxes), kinds_of(tensors))
            key = tuple((cut.inner.size, tensors[cut.tensor].is_matrix) for cut, _ in share.cuts)
            if key not in known and share.count:
                known[key] = exchange(Fragment(share, tensors, boxes, is_native=False))
            steps[number * interval // fragments][rank].update(known.get(key, {}))
    return {key: sum(max(rank[key] for rank in step) for step in steps) / interval
            for key in ("kernels", "bytes", "elements")}
