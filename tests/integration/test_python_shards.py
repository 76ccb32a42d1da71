#!/usr/bin/env python3
"""The Python package's planning: which elements of a process's part make up a run of a whole tensor. Against plain
indexing of small tensors, without other processes."""
import itertools
import math
import pathlib
import random
import sys
import types

import torch

sys.path.insert(0, str(pathlib.Path(__file__).parent))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"))
from lib.ensemble import check, main  # noqa: E402

from diloco import shards  # noqa: E402
from diloco._core import library  # noqa: E402

SHAPES = [(), (1,), (7,), (4, 4), (5, 3), (1, 6), (3, 4, 5), (2, 1, 3, 4), (2, 3, 2, 2, 3)]


def placement(dimension=None, factor=None, partial=False):
    """What DTensor says of one dimension of the mesh."""
    found = types.SimpleNamespace(is_partial=lambda: partial)
    if dimension is not None:
        found.dim = dimension
    if factor is not None:
        found.split_factor = factor
    return found


def sharded(whole, mesh, coordinate, placements, local):
    """A stand-in for a DTensor."""
    device_mesh = types.SimpleNamespace(size=lambda axis: mesh[axis], get_coordinate=lambda: coordinate)
    return types.SimpleNamespace(placements=placements, device_mesh=device_mesh, shape=whole.shape, dim=whole.dim,
                                 to_local=lambda: local)


def test_a_run_is_cut_into_few_boxes(_build):
    """All runs of small tensors: the boxes hold the run's elements in its order, and there are few of them."""
    for shape in SHAPES:
        whole = torch.arange(math.prod(shape)).view(shape)
        for first in range(whole.numel()):
            for count in range(1, whole.numel() - first + 1):
                boxes = list(shards.boxes_of_run(shape, first, count))
                held = torch.cat([shards.whole(shape).view(whole, box).reshape(-1) for box in boxes])
                check(held.tolist() == list(range(first, first + count)), f"{shape} {first}+{count}: {boxes}")
                check(len(boxes) <= max(2 * len(shape) - 1, 1), f"{shape} {first}+{count}: {boxes}")


def test_parts_make_up_every_run(_build):
    """A tensor cut at random over a mesh, runs at random: what the processes hand in is the run, and what they take is
    their part."""
    random.seed(1)
    for _ in range(300):
        shape = random.choice(SHAPES[3:])
        whole = torch.arange(math.prod(shape), dtype=torch.float32).view(shape)
        mesh = [random.randint(1, 3) for _ in range(2)]
        placements = [placement(random.choice([None, *range(len(shape))])) for _ in mesh]
        boxes = []
        for coordinate in itertools.product(*map(range, mesh)):
            local = whole
            for axis, cut in enumerate(placements):
                if hasattr(cut, "dim"):
                    parts = torch.chunk(local, mesh[axis], cut.dim) if local.numel() else []
                    at = coordinate[axis]
                    local = parts[at] if at < len(parts) else local.narrow(cut.dim, 0, 0)
            box = shards.box_of("x", sharded(whole, mesh, coordinate, placements, local))
            check(box.count == 0 or torch.equal(shards.whole(shape).view(whole, box), local), f"{shape} {mesh} {coordinate}")
            boxes.append(box)
        table = torch.tensor([[[box.start, box.size]] for box in boxes])
        owns, elements = shards.owners(table)
        check(elements.tolist() == [whole.numel()], f"{shape} {mesh}: {elements} elements")
        first = random.randrange(whole.numel())
        count = random.randint(1, whole.numel() - first)
        run = torch.full((count,), -1.0)
        for box, owned in zip(boxes, owns):
            cuts = shards.cuts([(0, first, count)], [shape], [box])
            parts = [cut.of_run(whole.view(-1)[first:first + count]) for cut in cuts]
            flat = torch.cat([torch.empty(0), *(part.flatten() for part in parts)])
            held = shards.whole(shape).view(whole, box) if box.count else torch.empty(0)
            wanted = [value for value in held.reshape(-1).tolist() if first <= value < first + count]
            check(sorted(flat.tolist()) == wanted, f"{shape} {box}: {flat} for {first}+{count}")
            if owned[0]:
                check(all(run[int(value) - first] == -1 for value in wanted), f"{shape} {box}: handed in twice")
                for cut, part in zip(cuts, parts):
                    cut.of_run(run).copy_(part)
        check(run.tolist() == list(range(first, first + count)), f"{shape} {mesh}: {run} for {first}+{count}")


def test_fsdp_on_top_of_tensor_parallelism(_build):
    """Rows cut over two axes of the mesh: the second axis first, as DTensor notes by a split factor."""
    whole = torch.arange(24.0).view(12, 2)
    placements = [placement(0, factor=2), placement(0)]
    for data, tensor in itertools.product(range(3), range(2)):
        local = whole.chunk(2)[tensor].chunk(3)[data]
        box = shards.box_of("x", sharded(whole, (3, 2), (data, tensor), placements, local))
        check(box == shards.Box((6 * tensor + 2 * data, 0), (2, 2)), f"{data} {tensor}: {box}")


def test_what_cannot_be_exchanged_is_named(_build):
    """Partial sums, an order of cuts that is not known, and a part of another size than expected."""
    whole = torch.zeros(8, 2)
    for placements, local, word in (([placement(partial=True)], whole, "partial"), ([placement(0, factor=4)], whole[:4], "cut in"),
                                    ([placement(0)], whole[:3], "expected")):
        try:
            shards.box_of("block.weight", sharded(whole, (2,), (0,), placements, local))
        except library.Error as error:
            check("block.weight" in str(error) and word in str(error), str(error))
        else:
            check(False, f"{word}: nothing was said")


if __name__ == "__main__":
    main([test_a_run_is_cut_into_few_boxes, test_parts_make_up_every_run, test_fsdp_on_top_of_tensor_parallelism,
          test_what_cannot_be_exchanged_is_named])
