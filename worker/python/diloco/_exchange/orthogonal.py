"""Orthogonalizes the matrices in one rank's part of an outer gradient, as worker/link/core/orthogonal.h describes.

Each rank works on the blocks that it holds, so no rank talks to another. Host memory is handled by the library, with
the built-in trainer's bits. An accelerator runs the same iteration as tensor operations, none of which reads a result
on the host."""
from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import torch

from .. import shards
from .._core import arithmetic, library
from .._core.arithmetic import CUBIC, IDLE_NORM, ITERATIONS, LINEAR, NORM_MIN, QUINTIC, Stack, block_count, stacks
from ..parameters import Exchanged
from .strips import Share, Strip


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
        for strips, own in self._cuts:
            dense, held = _gather(strips, flat), None if base is None else _gather(strips, base)
            for stack in own:
                values, shape = _matrices(dense, stack), (stack.count, stack.rows, stack.columns)
                if flat.device.type != "cpu":
                    orthogonalize(values, side, None if held is None else _matrices(held, stack))
                elif held is None:
                    library.call("orthogonalize", values.data_ptr(), *shape, side)
                else:
                    library.call("orthogonalize_faithfully", values.data_ptr(), _matrices(held, stack).data_ptr(),
                                 *shape, side)
            for strip in () if len(strips) == 1 else strips:
                strip.of_flat(flat).copy_(strip.of_cut(dense))


def orthogonalize(matrices: torch.Tensor, side: int, base: torch.Tensor | None = None) -> None:
    """Do what diloco_orthogonalize does to a stack of matrices, on any device; faithfully if `base` is given."""
    _, rows, columns = matrices.shape
    norms, count = _norms(matrices), block_count(rows, columns, side)
    is_idle = norms < IDLE_NORM * norms.amax()
    bases = [None] * count if base is None else base.tensor_split(count, dim=1)
    for block, held in zip(matrices.tensor_split(count, dim=1), bases):
        if min(block.shape[1:]) < 2:
            continue
        is_untouched = _is_negligible(block)
        decay = 0.0 if held is None else _decay(block, held.masked_fill(is_untouched, 0))
        rest, is_tall = block - decay, block.shape[1] > columns
        norm = _norms(rest)
        x = ((rest.mT if is_tall else rest) / norm).to(_product_type(matrices.device))
        for _ in range(ITERATIONS):
            gram = x @ x.mT
            x = torch.baddbmm(x, torch.baddbmm(gram, gram, gram, beta=CUBIC, alpha=QUINTIC), x, beta=LINEAR)
        x = (x.mT if is_tall else x).float()
        if held is not None:
            x.masked_fill_(is_untouched, 0)
        x *= norm / x.norm(dim=(1, 2), keepdim=True)
        block.copy_(torch.where(is_idle | ~((norm > NORM_MIN) & (norm < 1 / NORM_MIN)), block, x.add_(decay)))


def _is_negligible(matrices: torch.Tensor) -> torch.Tensor:
    magnitudes = matrices.abs()
    return magnitudes <= arithmetic.NEGLIGIBLE * magnitudes.amax(dim=(1, 2), keepdim=True)


def _decay(matrices: torch.Tensor, held: torch.Tensor) -> torch.Tensor:
    """Return the part of each matrix that shrinks `held`, the base copy of the elements that it changes."""
    share = (matrices * held).sum(dim=(1, 2), keepdim=True) / held.square().sum(dim=(1, 2), keepdim=True)
    return held.mul_(share.nan_to_num_(0, 0, 0).clamp_(min=0))


def _matrices(dense: torch.Tensor, stack: Stack) -> torch.Tensor:
    values = dense.narrow(0, stack.offset, stack.count * stack.rows * stack.columns)
    return values.view(stack.count, stack.rows, stack.columns)


def _norms(matrices: torch.Tensor) -> torch.Tensor:
    """The library sums squares in double precision. In float32 they would leave its range unless they are scaled."""
    largest = matrices.abs().amax(dim=(1, 2), keepdim=True).clamp_(min=NORM_MIN)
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
