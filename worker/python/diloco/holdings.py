"""Which process of a learner holds which part of which tensor; refuses processes that do not fit together."""
from __future__ import annotations

import hashlib

import torch

from . import shards
from ._core.library import BUFFER, Error, log

SAMPLES = 16


class Holdings:
    """What the processes of a learner hold of `tensors` (parameters.Exchanged).

    boxes      by process, one box a tensor; only the leader knows those of others
    owns       by process and tensor: whether this process hands in what it holds, as the first of those that hold it
    replicas   by process: all processes that hold the same of every tensor, in order"""

    def __init__(self, tensors, ranks):
        self.shapes = [tuple(entry.tensor.shape) for entry in tensors]
        same_model(tensors, self.shapes, ranks)
        same_values(tensors, ranks)
        self._tensors, self._ranks, self._first = tensors, ranks, _samples(tensors, ranks)
        mine = [shards.box_of(entry.name, entry.tensor) for entry in tensors]
        dimensions = ranks.gather(torch.tensor([len(box.size) for box in mine]))
        table = ranks.gather(_table(mine, int(dimensions.max())))
        owns, elements = shards.owners(table)
        for entry, count in zip(tensors, elements.tolist()):
            if count != entry.tensor.numel():
                raise Error(f"{entry.name}: the processes of this learner hold {count} of its {entry.tensor.numel()} "
                            "elements together. Give the Learner the group of all processes that share the model")
        self.owns = owns.tolist()
        kinds = torch.unique(torch.cat([table.flatten(1), dimensions], dim=1), dim=0, return_inverse=True)[1]
        self.replicas = [(kinds == kind).nonzero().flatten().tolist() for kind in kinds]
        self.boxes = {ranks.rank: mine}
        if ranks.is_leader:
            self.boxes.update((rank, _boxes(table[rank], dimensions[rank])) for rank in range(1, ranks.size))

    def warn_of_diverging_copies(self):
        """Call on all ranks after a few steps. Experts that share a name and a seed look like copies until then."""
        moved = self._ranks.gather(_samples(self._tensors, self._ranks) - self._first)
        high, low = moved.nan_to_num(-torch.inf).amax(0), moved.nan_to_num(torch.inf).amin(0)
        differs = (high - low).amax(1) > 0.5 * moved.nan_to_num(0).abs().amax((0, 2))
        if differs.any():
            log.warning("%s is trained differently on the ranks of this learner, and only the first rank's values are "
                        "merged. Synchronize its gradients, or give each expert or stage a name of its own",
                        self._tensors[int(differs.nonzero()[0])].name)


def _is_plain(entry):
    return not hasattr(entry.tensor, "to_local")


def _samples(tensors, ranks):
    """Some elements of each weight that this process holds whole, and NaN for the others."""
    samples = torch.full((len(tensors), SAMPLES), torch.nan)
    for row, entry in zip(samples, tensors if ranks.size > 1 else ()):
        if _is_plain(entry) and not entry.is_buffer:
            values = entry.in_model.detach().flatten()
            row.copy_(values[torch.arange(SAMPLES) * len(values) // SAMPLES])
    return samples


def same_model(tensors, shapes, ranks):
    """Raises on every process when one has another model, and says which tensor differs."""
    mine = [(entry.name, shape, entry.is_embedding) for entry, shape in zip(tensors, shapes)]
    digest = hashlib.sha256(repr(mine).encode()).digest()[:8]
    if len(torch.unique(ranks.gather(torch.frombuffer(bytearray(digest), dtype=torch.int64)))) == 1:
        return
    first, *others = ranks.gather_objects(mine)
    for rank, theirs in enumerate(others, 1):
        for one, other in zip([*first, None], [*theirs, None]):
            if one != other:
                raise Error("the processes of this learner hold different models: process 0 has "
                            f"{_said(one)} where process {rank} has {_said(other)}. Pipeline stages and experts "
                            "need the names that they have in the whole model")


def same_values(tensors, ranks):
    """Raises where plain tensors differ between processes. These are taken for copies of one whole. Some programs cut
    tensors without DTensor, and their parts look the same but for the values. Running statistics may differ: as in DDP,
    those of the first process count."""
    if ranks.size == 1:
        return
    sums = {entry.name: int(entry.tensor.detach().float().view(torch.int32).sum(dtype=torch.int64))
            for entry in tensors if _is_plain(entry) and entry.role != BUFFER}
    first = {}
    for rank, theirs in enumerate(ranks.gather_objects(sums)):
        differs = [name for name, value in theirs.items() if first.setdefault(name, (rank, value))[1] != value]
        if differs:
            raise Error(f"{differs[0]} has other values on process {rank} than on process "
                        f"{first[differs[0]][0]} of this learner. Parts of a tensor have to be DTensors; of whole ones all processes "
                        "need the same first values, by the same seed or by DDP. Register a buffer that belongs to one rank "
                        "with persistent=False, and name stages and experts as in the whole model")


def _said(entry):
    return "nothing more" if entry is None else f"{entry[0]} {list(entry[1])}"


def _table(boxes, dimensions):
    """Boxes as int64 [tensor, 2, dimension]: starts and sizes, filled up to as many dimensions."""
    rows = [((*box.start, *(0,) * (dimensions - len(box.start))), (*box.size, *(1,) * (dimensions - len(box.size))))
            for box in boxes]
    return torch.tensor(rows, dtype=torch.int64).view(len(boxes), 2, dimensions)


def _boxes(table, dimensions):
    return [shards.Box(tuple(start[:count]), tuple(size[:count]))
            for count, (start, size) in zip(dimensions.tolist(), table.tolist())]
