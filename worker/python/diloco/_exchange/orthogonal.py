"""Orthogonalizes the matrices in one rank's part of an outer gradient, as worker/link/core/orthogonal.h describes.

Each rank works on the blocks that it holds, so no rank talks to another. Host memory is handled by the library, with
the built-in trainer's bits. An accelerator runs the same iteration as tensor operations, none of which reads a result
on the host. Blocks of one shape share their kernels, since launching those takes longer than running them."""
from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import torch

from .. import shards
from .._core import arithmetic, library
from .._core.arithmetic import CUBIC, IDLE_NORM, ITERATIONS, LINEAR, NORM_MIN, QUINTIC, Stack, block_count, stacks
from ..parameters import Exchanged
from .strips import Share, Strip

BATCH_ELEMENTS_MAX = 1 << 25  # Bounds each temporary tensor to 128 MiB.


class _Block(NamedTuple):
    """The same rows of some matrices of a stack, with their base copy, and which of the matrices are idle experts."""
    values: torch.Tensor
    base: torch.Tensor | None
    is_idle: torch.Tensor | None


class Matrices:
    """The matrices in a rank's `share` of `tensors`. `strips` are all parts of such tensors."""

    def __init__(self, share: Share, tensors: Sequence[Exchanged]) -> None:
        cuts = [(cut, strips) for cut, strips in share.cuts if tensors[cut.tensor].is_matrix]
        self.strips = [strip for _, strips in cuts for strip in strips]
        # A copy that another rank pushes is never sent, so it needs no work.
        self._cuts = [(strips, list(_stacks(cut.inner, tensors[cut.tensor])))
                      for cut, strips in cuts if strips[0].is_owned]

    def orthogonalize(self, flat: torch.Tensor, side: int, base: torch.Tensor | None) -> None:
        """Change the rank's array `flat` in place. `side` is the task's, and a faithful one has the `base` copy."""
        blocks: list[_Block] = []
        copies: list[tuple[Strip, torch.Tensor]] = []
        for strips, own in self._cuts:
            dense, held = _gather(strips, flat), None if base is None else _gather(strips, base)
            for stack in own:
                values, shape = _matrices(dense, stack), (stack.count, stack.rows, stack.columns)
                if flat.device.type != "cpu":
                    blocks += _blocks(values, side, None if held is None else _matrices(held, stack))
                elif held is None:
                    library.call("orthogonalize", values.data_ptr(), *shape, side)
                else:
                    library.call("orthogonalize_faithfully", values.data_ptr(), _matrices(held, stack).data_ptr(),
                                 *shape, side)
            copies += [(strip, dense) for strip in strips if len(strips) > 1]
            if not blocks or sum(strip.count for strip, _ in copies) > BATCH_ELEMENTS_MAX:
                _finish(blocks, copies, flat)
        _finish(blocks, copies, flat)


def orthogonalize(matrices: torch.Tensor, side: int, base: torch.Tensor | None = None) -> None:
    """Do what diloco_orthogonalize does to a stack of matrices, on any device; faithfully if `base` is given."""
    for batch in _batches(_blocks(matrices, side, base)):
        _iterate(batch)


def _finish(blocks: list[_Block], copies: list[tuple[Strip, torch.Tensor]], flat: torch.Tensor) -> None:
    """Orthogonalize the blocks, write back the strips that had to be copied for that, and empty both lists."""
    for batch in _batches(blocks):
        _iterate(batch)
    for strip, dense in copies:
        strip.of_flat(flat).copy_(strip.of_cut(dense))
    blocks.clear()
    copies.clear()


def _blocks(matrices: torch.Tensor, side: int, base: torch.Tensor | None) -> list[_Block]:
    count, rows, columns = matrices.shape
    is_idle = (norms := _norms(matrices)) < IDLE_NORM * norms.amax() if count > 1 else None
    parts = block_count(rows, columns, side)
    if count == 1 and rows % parts == 0:  # Equal blocks are a stack of their own, which needs no copy.
        shape = count, rows, columns = parts, rows // parts, columns
        matrices, base, parts = matrices.view(shape), None if base is None else base.view(shape), 1
    most = max(BATCH_ELEMENTS_MAX // max(-(-rows // parts) * columns, 1), 1)
    blocks: list[_Block] = []
    for some in (slice(first, first + most) for first in range(0, count, most)):
        bases = [None] * parts if base is None else base[some].tensor_split(parts, dim=1)
        blocks += [_Block(values, held, None if is_idle is None else is_idle[some])
                   for values, held in zip(matrices[some].tensor_split(parts, dim=1), bases)
                   if min(values.shape[1:]) >= 2]
    return blocks


def _batches(blocks: Sequence[_Block]) -> Iterator[list[_Block]]:
    """Group blocks by shape. Only a single matrix's block can exceed the size limit."""
    groups: dict[tuple[torch.Size, bool], list[_Block]] = {}
    for block in blocks:
        groups.setdefault((block.values.shape[1:], block.is_idle is None), []).append(block)
    for group in groups.values():
        batch: list[_Block] = []
        elements = 0
        for block in group:
            if batch and elements + block.values.numel() > BATCH_ELEMENTS_MAX:
                yield batch
                batch, elements = [], 0
            batch.append(block)
            elements += block.values.numel()
        yield batch


def _iterate(batch: Sequence[_Block]) -> None:
    """The time goes into passes over memory, so the matrices are scaled only after they have been rounded."""
    places, bases, idle = zip(*batch)
    values, decay = places[0] if len(places) == 1 else torch.cat(places), None if bases[0] is None else torch.cat(bases)
    x = values.to(_product_type(values.device), copy=True, memory_format=torch.contiguous_format)
    if decay is not None:
        is_untouched = x.abs_() <= arithmetic.NEGLIGIBLE * _largest(x)
        decay.mul_(_decay_share(values, decay.masked_fill_(is_untouched, 0)))
        torch.sub(values, decay, out=x)
    largest = _largest(x).clamp_(min=NORM_MIN)
    norm = _length(x.div_(largest))
    x.div_(norm.to(x.dtype))
    norm *= largest
    is_tall = x.shape[1] > x.shape[2]
    x = x.mT if is_tall else x
    for _ in range(ITERATIONS):
        gram = x @ x.mT
        x = torch.baddbmm(x, torch.baddbmm(gram, gram, gram, beta=CUBIC, alpha=QUINTIC), x, beta=LINEAR)
    x = x.mT if is_tall else x
    if decay is not None:
        x.masked_fill_(is_untouched, 0)
    result = x * (norm / _length(x)) if decay is None else decay.addcmul_(x, norm / _length(x))
    is_changed = (norm > NORM_MIN) & (norm < 1 / NORM_MIN)
    if idle[0] is not None:
        is_changed &= ~torch.cat(idle)
    sizes = [len(place) for place in places]
    for place, changes, new in zip(places, is_changed.split_with_sizes(sizes), result.split_with_sizes(sizes)):
        torch.where(changes, new, place, out=place)


def _length(matrices: torch.Tensor) -> torch.Tensor:
    length: torch.Tensor = torch.linalg.vector_norm(matrices, dim=(1, 2), keepdim=True, dtype=torch.float32)
    return length


def _decay_share(matrices: torch.Tensor, held: torch.Tensor) -> torch.Tensor:
    """Return by which share each matrix shrinks `held`, the base copy of the elements that it changes."""
    squares: torch.Tensor = held.norm(dim=(1, 2), keepdim=True).square_()
    share = (matrices * held).sum(dim=(1, 2), keepdim=True) / squares
    return share.nan_to_num_(0, 0, 0).clamp_(min=0)


def _largest(matrices: torch.Tensor) -> torch.Tensor:
    largest: torch.Tensor = torch.linalg.vector_norm(matrices, math.inf, dim=(1, 2), keepdim=True)
    return largest


def _matrices(dense: torch.Tensor, stack: Stack) -> torch.Tensor:
    values = dense.narrow(0, stack.offset, stack.count * stack.rows * stack.columns)
    return values.view(stack.count, stack.rows, stack.columns)


def _norms(matrices: torch.Tensor) -> torch.Tensor:
    """The library sums squares in double precision. In float32 they would leave its range unless they are scaled."""
    largest = _largest(matrices).clamp_(min=NORM_MIN)
    norms: torch.Tensor = (matrices / largest).norm(dim=(1, 2), keepdim=True) * largest
    return norms


def _product_type(device: torch.device) -> torch.dtype:
    """The iteration tolerates bfloat16, which GPUs multiply many times faster from Ampere on."""
    is_fast = device.type == "cuda" and torch.cuda.get_device_capability(device)[0] >= 8
    return torch.bfloat16 if is_fast else torch.float32


def _gather(strips: Sequence[Strip], flat: torch.Tensor) -> torch.Tensor:
    """Return a cut's elements in row-major order: a view of a single strip, or else a copy."""
    if len(strips) == 1:
        return flat.narrow(0, strips[0].offset, strips[0].count)
    dense = flat.new_empty(sum(strip.count for strip in strips))
    for strip in strips:
        strip.of_cut(dense).copy_(strip.of_flat(flat))
    return dense


def _stacks(box: shards.Box, entry: Exchanged) -> Iterator[Stack]:
    """Yield the complete rows in a box of a tensor, divided where an expert ends."""
    shape = tuple(entry.tensor.shape)
    if len(box.size) == 1:  # FSDP1 holds a run of the flattened tensor.
        columns = shape[-1] if entry.experts else math.prod(shape[1:])
        first, end = -(-box.start[0] // columns), (box.start[0] + box.count) // columns
        offset, all_rows = first * columns - box.start[0], math.prod(shape) // columns
    else:  # The rank's columns are a matrix of their own.
        columns = box.size[-1] if entry.experts else math.prod(box.size[1:])
        inner = math.prod(box.size[1:]) // columns
        first, end, offset, all_rows = box.start[0] * inner, (box.start[0] + box.size[0]) * inner, 0, shape[0] * inner
    return stacks(first, end, columns, all_rows // max(entry.experts, 1), offset)
