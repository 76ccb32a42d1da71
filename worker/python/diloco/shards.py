"""Where the elements of a run lie in the parts of a tensor that processes hold.

libdiloco asks for *runs*: elements first .. first + count - 1 of a whole tensor in row-major order. A process holds a
*box* of that tensor: some rows, some columns, or all of it. So a run is cut into boxes, too, and two boxes meet in a
box. Each such meeting is one strided copy, however many elements it has:

    tensor 4 x 4, run 0 .. 11      held: columns 2 and 3      they meet in
    # # # #                        . . # #                    rows 0 .. 2, columns 2 .. 3
    # # # #                        . . # #
    # # # #                        . . # #
    . . . .                        . . # #

Pure: no process talks to another here."""
from __future__ import annotations

import ctypes
import dataclasses
import math

import torch

from ._core.library import Error
from ._libraries.pytorch import LOCAL_TENSOR


def floats(address, count):
    """Return the float32 values at an address as a tensor that shares this memory."""
    return torch.frombuffer((ctypes.c_float * count).from_address(address), dtype=torch.float32)


@dataclasses.dataclass(frozen=True)
class Box:
    """Elements start[d] .. start[d] + size[d] - 1 in each dimension d."""
    start: tuple
    size: tuple

    @property
    def count(self):
        return math.prod(self.size)

    def space(self, shape):
        """The shape in which this box of a tensor counts: one with a single dimension is of the flattened tensor."""
        return (math.prod(shape),) if len(self.size) == 1 else shape

    def meet(self, other):
        """What is in both boxes; None when nothing is."""
        start = tuple(map(max, self.start, other.start))
        ends = (min(a + n, b + m) for a, n, b, m in zip(self.start, self.size, other.start, other.size))
        size = tuple(end - first for first, end in zip(start, ends))
        return Box(start, size) if min(size, default=1) > 0 else None

    def view(self, values, inner):
        """The part of `values` that `inner` is; `values` holds this box, as a tensor of its shape or flat."""
        values = values if values.shape == self.size else values.view(self.size)
        if inner.size == self.size:
            return values
        for dimension, (outer, first, size) in enumerate(zip(self.start, inner.start, inner.size)):
            if size != self.size[dimension]:
                values = values.narrow(dimension, first - outer, size)
        return values


def whole(shape):
    return Box((0,) * len(shape), tuple(shape))


def boxes_of_run(shape, first, count):
    """Yields boxes that together are the run, in its order: partial rows, whole rows, partial rows."""
    if count == 0:
        return
    if not shape:
        yield Box((), ())
        return
    row = math.prod(shape[1:])

    def part_of_row(at, begin, length):
        for box in boxes_of_run(shape[1:], begin, length):
            yield Box((at, *box.start), (1, *box.size))

    at, begin = divmod(first, row)
    if begin > 0:
        length = min(row - begin, count)
        yield from part_of_row(at, begin, length)
        at, count = at + 1, count - length
    rows, rest = divmod(count, row)
    if rows > 0:
        yield Box((at, *(0,) * (len(shape) - 1)), (rows, *shape[1:]))
    yield from part_of_row(at + rows, 0, rest)


@dataclasses.dataclass(frozen=True)
class Cut:
    """What one process holds of one run, as far as it is a box."""
    piece: int  # Number of the run.
    tensor: int
    run: Box  # The part of the run that this is in; `at`: where that part begins in the run.
    at: int
    inner: Box

    def of_run(self, values):
        """A view of this cut in the run's values (flat)."""
        return self.run.view(values[self.at:self.at + self.run.count], self.inner)


def cuts(runs, shapes, held):
    """The cuts of `runs`, (tensor, first, count) each, in a process that holds the boxes `held`, one a tensor."""
    found = []
    for piece, (tensor, first, count) in enumerate(runs):
        at = 0
        for box in boxes_of_run(held[tensor].space(shapes[tensor]), first, count) if count else ():
            inner = box.meet(held[tensor])
            if inner is not None:
                found.append(Cut(piece, tensor, box, at, inner))
            at += box.count
    return found


# --- what DTensor says ------------------------------------------------------------------------------------------------

class Held:
    """Stands in for a DTensor where a plain one holds a part of a tensor of `shape`: the elements `box` of the
    flattened tensor, from `offset` of the flat `parameter` on. The box is empty for another stage's tensor."""

    def __init__(self, parameter, shape, box, offset=0):
        self.parameter, self.shape, self.box, self.offset = parameter, torch.Size(shape), box, offset
        self.dtype, self.device, self.requires_grad = parameter.dtype, parameter.device, parameter.requires_grad

    def numel(self):
        return self.shape.numel()

    def to_local(self):
        return self.parameter.detach().narrow(0, self.offset, self.box.count)

    def detach(self):
        return self

    def like(self, tensor):
        """The same part of a tensor that is laid out like `parameter`, as the optimizer's moments are."""
        return Held(tensor, self.shape, self.box, self.offset)


def local(tensor):
    """This rank's part of a DTensor or a Held; any other tensor as it is."""
    if not hasattr(tensor, "to_local"):
        return tensor
    own = None if torch.is_grad_enabled() else getattr(tensor, LOCAL_TENSOR, None)  # Saves making a view of it.
    return tensor.to_local() if own is None else own


def chunk(start, size, parts, index):
    """The index-th of `parts` parts, as torch.chunk cuts: the last ones may be shorter, or empty."""
    length = -(-size // parts)
    begin = min(length * index, size)
    return start + begin, min(length, size - begin)


def box_of(name, tensor):
    """The box of the whole tensor that this process holds; a plain tensor is held as a whole.

    With several dimensions of the mesh cutting one dimension of the tensor, the order counts. Usually it is that of the
    mesh. FSDP2 on top of tensor parallelism cuts the other way round, and DTensor notes in how many parts the tensor
    had been cut before (split_factor)."""
    if isinstance(tensor, Held):
        return tensor.box
    if not hasattr(tensor, "placements"):
        return whole(tensor.shape)
    mesh, start, size = tensor.device_mesh, [0] * tensor.dim(), list(tensor.shape)
    steps = []
    for axis, placement in enumerate(tensor.placements):
        if placement.is_partial():
            raise Error(f"{name} holds partial sums on each process ({placement}); only whole and sharded tensors can "
                        "be exchanged")
        dimension = getattr(placement, "dim", None)
        if dimension is not None:
            steps.append((getattr(placement, "split_factor", 1), axis, dimension % tensor.dim()))
    coordinate = mesh.get_coordinate()
    if coordinate is None:
        raise Error(f"{name} lies on a mesh that this process is not part of")
    done = []
    for factor, axis, dimension in sorted(steps):
        before = math.prod(mesh.size(other) for other, cut in done if cut == dimension and other > axis)
        if factor != before:
            raise Error(f"{name} is cut in a way that is not known here: {tensor.placements}")
        start[dimension], size[dimension] = chunk(start[dimension], size[dimension], mesh.size(axis), coordinate[axis])
        done.append((axis, dimension))
    box = Box(tuple(start), tuple(size))
    if box.count != tensor.to_local().numel():
        raise Error(f"{name}: this process holds {tuple(tensor.to_local().shape)} of {tuple(tensor.shape)}, expected "
                    f"{box.size} from {tensor.placements}")
    return box


def owners(boxes):
    """Which process hands in what several hold: the first of them.

    `boxes` is int64, [process, tensor, 2, dimension]: starts and sizes. Returns (owns, elements): bool [process,
    tensor], and how many different elements of each tensor the processes hold together."""
    processes, tensors = boxes.shape[:2]
    number = torch.arange(tensors).repeat(processes)
    _, same = torch.unique(torch.cat([number[:, None], boxes.reshape(processes * tensors, -1)], dim=1), dim=0,
                           return_inverse=True)
    process = torch.arange(processes).repeat_interleave(tensors)
    first = torch.full((int(same.max()) + 1,), processes).scatter_reduce_(0, same, process, "amin")
    owns = first[same] == process
    elements = torch.zeros(tensors, dtype=torch.int64)
    elements.index_add_(0, number[owns], boxes[:, :, 1].prod(dim=-1).reshape(-1)[owns])
    return owns.view(processes, tensors), elements
