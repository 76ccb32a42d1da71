"""The arithmetic of diloco_task (worker/link/diloco.h) as compiled programs over one fragment.

A fragment's base copy is one array of [devices, rows, BLOCK], sharded along its first axis. Each piece is divided among
all devices and has some of the rows, so joining pieces moves nothing between devices, and a codec runs once for all of
them. The flags of a task are run-time arguments, so that a program is compiled only once per codec."""
from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax.sharding import NamedSharding, PartitionSpec

from .._core import library, tensors
from .._core.arithmetic import BF16, BLOCK
from . import arrays, codec as _codec
from .tensors import Tensor


class Piece(NamedTuple):
    """`size` elements of a tensor from `first` on."""

    tensor: Tensor
    first: int
    size: int

    @property
    def blocks(self) -> int:
        return -(-self.size // BLOCK)

    @property
    def rows(self) -> int:
        return -(-self.blocks // jax.device_count())

    @property
    def is_matrix(self) -> bool:
        return tensors.is_matrix(self.tensor.role, self.tensor.shape)

    def read(self, leaf: jax.Array) -> jax.Array:
        values = arrays.take(self.tensor.of(leaf), self.first, self.size).astype(jnp.float32)
        values = jnp.sqrt(values) if self.tensor.is_variance else values
        return jnp.where(jnp.abs(values) > tensors.MAGNITUDE_MAX, 0, values) if self.tensor.is_buffer else values


class Layout(NamedTuple):
    """A fragment's pieces, and the mesh that holds its base copy."""

    pieces: tuple[Piece, ...]
    mesh: Any

    @property
    def sharding(self) -> Any:
        if self.mesh is None or jax.device_count() % self.mesh.size:
            return arrays.replicated(self.mesh)
        return NamedSharding(self.mesh, PartitionSpec(self.mesh.axis_names))

    def spread(self, piece: Piece, flat: jax.Array, width: int = BLOCK) -> jax.Array:
        """Pad a piece's values, or its encoded blocks of `width`, and divide them among the devices."""
        shape = (jax.device_count(), piece.rows, width)
        padded = jnp.pad(flat.ravel(), (0, math.prod(shape) - flat.size))
        return arrays.constrained(padded.reshape(shape), self.sharding)

    def split(self, whole: jax.Array) -> list[jax.Array]:
        return jnp.split(whole, list(itertools.accumulate(piece.rows for piece in self.pieces[:-1])), axis=1)

    def values(self, whole: jax.Array) -> list[jax.Array]:
        return [part.ravel()[:piece.size] for piece, part in zip(self.pieces, self.split(whole))]

    def to_wire(self, data: jax.Array) -> jax.Array:
        """Return encoded blocks in the fragment's order, on every device."""
        parts = self.split(arrays.constrained(data, arrays.replicated(self.mesh)))
        ordered = [part.reshape(-1, data.shape[-1])[:piece.blocks] for piece, part in zip(self.pieces, parts)]
        return arrays.constrained(jnp.concatenate(ordered), arrays.replicated(self.mesh))

    def from_wire(self, data: jax.Array) -> jax.Array:
        parts = jnp.split(data, list(itertools.accumulate(piece.blocks for piece in self.pieces[:-1])))
        return jnp.concatenate([self.spread(piece, part, data.shape[1]) for piece, part in zip(self.pieces, parts)], 1)


def _program(*static: str, **options: Any) -> Any:
    return functools.partial(jax.jit, static_argnames=("layout", *static), **options)


@_program()
def differences(leaves: Sequence[jax.Array], base: jax.Array, layout: Layout) -> list[jax.Array]:
    """Return the outer gradient of each piece."""
    return [layout.spread(piece, values - piece.read(leaf))
            for piece, leaf, values in zip(layout.pieces, leaves, layout.values(base))]


@_program("codec")
def read(leaves: Sequence[jax.Array], base: jax.Array | None, zero: jax.Array, layout: Layout, codec: int) -> jax.Array:
    """Return the encoded base copy, or the parameters if there is none yet."""
    values = [*map(Piece.read, layout.pieces, leaves)] if base is None else layout.values(base)
    return layout.to_wire(_codec.encode(codec, jnp.concatenate([*map(layout.spread, layout.pieces, values)], 1), zero))


@_program("codec")
def push(gradients: Sequence[jax.Array], originals: Sequence[jax.Array], is_orthogonal: jax.Array, zero: jax.Array,
         layout: Layout, codec: int) -> tuple[jax.Array, jax.Array]:
    """Return the encoded gradients, and the part of the learner's progress that they stand for."""
    data = _codec.encode(codec, jnp.concatenate(gradients, 1), zero)
    is_matrix = np.repeat([piece.is_matrix for piece in layout.pieces], [piece.rows for piece in layout.pieces])
    original = _codec.decode(BF16, _codec.encode(BF16, jnp.concatenate(originals, 1), zero), zero)
    carried = jnp.where(is_orthogonal & is_matrix[:, None], original, _codec.decode(codec, data, zero))
    return layout.to_wire(data), arrays.constrained(carried, layout.sharding)


@_program("codec", donate_argnames=("base", "carried"))
def stage(update: jax.Array, base: jax.Array | None, carried: jax.Array | None, flags: jax.Array, zero: jax.Array,
          layout: Layout, codec: int) -> tuple[jax.Array, jax.Array]:
    """Return the new base copy, and the anchor."""
    anchor = fresh = _codec.decode(codec, layout.from_wire(update), zero)
    if base is not None and carried is not None:
        fresh = jnp.where(flags & library.DIFFERENCE != 0, _codec.add(base, fresh), fresh)
        anchor = jnp.where(flags & library.MERGED != 0, base - carried, base)
    return arrays.constrained(fresh, layout.sharding), arrays.constrained(anchor, layout.sharding)


def _apply(leaves: Sequence[jax.Array], base: jax.Array, anchor: jax.Array, flags: jax.Array, alpha: jax.Array,
           is_training: jax.Array, zero: jax.Array, layout: Layout, slots: tuple[int, ...],
           shardings: tuple[Any, ...]) -> list[jax.Array]:
    """Return the new leaves. `slots` says which of them each piece belongs to."""
    results = list(leaves)
    for piece, slot, fresh, old in zip(layout.pieces, slots, layout.values(base), layout.values(anchor)):
        leaf, tensor = results[slot], piece.tensor
        own, turned = piece.read(leaf), tensor.of(leaf)
        moved, rebased = fresh + (own - old), fresh if tensor.is_buffer else own + (fresh - old)
        if tensor.role == library.BUFFER:
            clamped = moved.clip(jnp.minimum(own, fresh), jnp.maximum(own, fresh))
            rebased = jnp.where(jnp.isfinite(moved), clamped, fresh)
        target = jnp.where(flags & library.MERGED != 0, moved, fresh)
        mixed = _codec.opaque(alpha * own, zero) + _codec.opaque((1 - alpha) * target, zero)
        mixed = jnp.where(target == own, own, mixed)  # Rounding would change a weight that nobody trains.
        values = jnp.where(flags & library.MIX != 0, mixed, jnp.where(flags & library.REBASE != 0, rebased, fresh))
        if tensor.bounds:
            values = values.clip(*tensor.bounds)
        if tensor.is_buffer:
            values = _buffer(tensor, values, own, arrays.take(turned, piece.first, piece.size), is_training)
        results[slot] = arrays.constrained(tensor.into(leaf, arrays.put(turned, piece.first, values)), shardings[slot])
    return results


apply = _program("slots", "shardings")(_apply)
apply_in_place = _program("slots", "shardings", donate_argnames="leaves")(_apply)


def _buffer(tensor: Tensor, values: jax.Array, own: jax.Array, exact: jax.Array, is_training: jax.Array) -> jax.Array:
    """Convert merged values back. Unchanged ones stay exact, and so do counters and positive statistics while the
    script still computes with them. A variance can differ from the square of its root, which the export holds, so it
    stays exact only that long, too."""
    keeps = values == own
    if tensor.role == library.DISCRETE:
        keeps, values = keeps | is_training, jnp.round(values)
    elif tensor.is_variance:
        keeps, values = keeps & is_training, values * values
    else:
        keeps |= is_training & (values <= 0) & (own > 0).all()
    return jnp.where(keeps, exact, values.astype(exact.dtype))
