"""Orthogonalizes the matrices of an outer gradient on their devices, as worker/link/core/orthogonal.h describes.

Products have JAX's default precision, which on a TPU is bfloat16. The iteration tolerates that."""
from __future__ import annotations

import functools
import math
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from .._core import arithmetic, tensors
from .._core.arithmetic import CUBIC, IDLE_NORM, ITERATIONS, LINEAR, NEGLIGIBLE, NORM_MIN, QUINTIC, SIDES
from . import arrays
from .programs import Piece


def orthogonalized(piece: Piece, gradient: jax.Array, base: jax.Array, is_faithful: bool, side: int, sharding: Any,
                   is_first: bool) -> jax.Array:
    """`base` is the piece's base copy. The first push compiles the program for every side, since the syncer may ask
    for any of them at any time."""
    if not piece.is_matrix:
        return gradient
    operands = gradient, base, np.bool_(is_faithful)
    for plan in {_plan(piece, one) for one in SIDES} if is_first else ():
        _orthogonalize.lower(*operands, plan, sharding).compile()
    return _orthogonalize(*operands, _plan(piece, side), sharding) if side else gradient


def _plan(piece: Piece, side: int) -> tuple[tuple[arithmetic.Stack, int], ...]:
    """Return the matrices in a piece's complete rows, each with its number of blocks."""
    shape, experts = tensors.registered_shape(piece.tensor.shape), piece.tensor.experts
    columns = shape[-1] if experts else math.prod(shape[1:])
    first, end = -(-piece.first // columns), (piece.first + piece.size) // columns
    stacks = arithmetic.stacks(first, end, columns, math.prod(shape) // columns // max(experts, 1),
                               first * columns - piece.first)
    return tuple((stack, arithmetic.block_count(stack.rows, columns, side)) for stack in stacks)


@functools.partial(jax.jit, static_argnums=(3, 4))
def _orthogonalize(gradient: jax.Array, base: jax.Array, is_faithful: jax.Array,
                   plan: tuple[tuple[arithmetic.Stack, int], ...], sharding: Any) -> jax.Array:
    """Do what diloco_orthogonalize or its faithful form does. Matrices of one shape share this program."""
    flat, held = gradient.reshape(-1), jnp.where(is_faithful, base, 0).reshape(-1)
    for stack, blocks in plan:
        matrices, bases = (array[stack.offset:][:stack.count * stack.rows * stack.columns].reshape(
            stack.count, stack.rows, -1) for array in (flat, held))
        rows, longer = divmod(stack.rows, blocks)
        halves = zip(*(jnp.split(array, [longer * (rows + 1)], axis=1) for array in (matrices, bases)))
        result = jnp.concatenate([
            _spare_decay(is_faithful, *(array.reshape(-1, height, stack.columns) for array in half))
            .reshape(half[0].shape)
            for half, height in zip(halves, (rows + 1, rows)) if half[0].size], axis=1)
        if stack.count > 1:
            result = jnp.where(_norms(matrices) < IDLE_NORM * _norms(matrices).max(), matrices, result)
        flat = arrays.put(flat, stack.offset, result.reshape(-1))
    return arrays.constrained(flat.reshape(gradient.shape), sharding)


def _spare_decay(is_faithful: jax.Array, blocks: jax.Array, base: jax.Array) -> jax.Array:
    """Orthogonalize all but the part of each block that shrinks the elements of `base` that it changes."""
    is_untouched = is_faithful & (jnp.abs(blocks) <= NEGLIGIBLE * jnp.abs(blocks).max(axis=(1, 2), keepdims=True))
    held = jnp.where(is_untouched, 0, base)
    share = (blocks * held).sum(axis=(1, 2), keepdims=True) / jnp.square(held).sum(axis=(1, 2), keepdims=True)
    decay = held * jnp.where(jnp.isfinite(share) & (share > 0), share, 0)
    return _iterate(blocks - decay, is_untouched) + decay


def _iterate(blocks: jax.Array, is_untouched: jax.Array) -> jax.Array:
    if min(blocks.shape[1:]) < 2:
        return blocks
    if blocks.shape[1] > blocks.shape[2]:
        return _iterate(blocks.mT, is_untouched.mT).mT

    def iteration(_: int, x: jax.Array) -> jax.Array:
        gram = x @ x.mT
        return LINEAR * x + (CUBIC * gram + QUINTIC * gram @ gram) @ x

    norms = _norms(blocks)
    x = jnp.where(is_untouched, 0, jax.lax.fori_loop(0, ITERATIONS, iteration, blocks / norms))
    return jnp.where((norms > NORM_MIN) & (norms < 1 / NORM_MIN), x * (norms / _norms(x)), blocks)


def _norms(matrices: jax.Array) -> jax.Array:
    """The library sums squares in double precision. In float32 they would leave its range unless they are scaled."""
    largest = jnp.maximum(jnp.abs(matrices).max(axis=(1, 2), keepdims=True), NORM_MIN)
    return jnp.sqrt(jnp.square(matrices / largest).sum(axis=(1, 2), keepdims=True)) * largest
