"""The constants of the codecs (common/tensor/codec.h) and of orthogonalization (worker/link/core/orthogonal.h), for
the frameworks that do this arithmetic on their devices."""
from __future__ import annotations

import dataclasses
from collections.abc import Iterator

FLOAT32, BF16, INT8, INT4, INT2 = range(5)  # enum diloco_codec
BLOCK = 256
BLOCK_BYTES = (1024, 512, 260, 132, 68)
NEGLIGIBLE = 2.0 ** -20  # A difference below this share of the largest one beside it counts as zero.
INT2_ZERO = 2048 * NEGLIGIBLE
LIMITS = {INT8: 127.0, INT4: 7.0, INT2: 2047.0}  # The integer that stands for a block's largest magnitude.
SMALLEST = 2.0 ** -100  # A block below this encodes as zeros.
HIGH_HALF = -1 << 16
LINEAR, CUBIC, QUINTIC, ITERATIONS = 3.4445, -4.775, 2.0315, 5
IDLE_NORM, NORM_MIN = 0.1, 1e-30
SIDES = (128, 256, 512, 1024)  # What wk_orthogonal_side may return.


@dataclasses.dataclass(frozen=True)
class Stack:
    """`count` matrices that follow each other from `offset` of a row-major array on."""
    offset: int
    count: int
    rows: int
    columns: int


def stacks(first: int, end: int, columns: int, per_matrix: int, offset: int) -> Iterator[Stack]:
    """Divide the rows `first` to `end` of a tensor where an expert ends. They begin at `offset` of an array."""
    while first < end:
        count, rows = (end - first) // per_matrix, per_matrix
        if first % per_matrix or not count:
            count, rows = 1, min(end - first, per_matrix - first % per_matrix)
        yield Stack(offset, count, rows, columns)
        first, offset = first + count * rows, offset + count * rows * columns


def block_count(rows: int, columns: int, side: int) -> int:
    """Return in how many blocks of rows a matrix is orthogonalized."""
    return 1 if columns <= side else -(-rows // side)
