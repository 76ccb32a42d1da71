"""Orthogonalizes the matrices of an outer gradient on their devices, as worker/link/core/orthogonal.h describes.

Products have JAX's default precision, which on a TPU is bfloat16. The iteration tolerates that."""
from __future__ import annotations

import functools
import math
from typing import Any

import jax
import jax.numpy as jnp

from .._core import arithmetic, tensors
from .._core.arithmetic import CUBIC, IDLE_NORM, ITERATIONS, LINEAR, NORM_MIN, QUINTIC, SIDES
from . import arrays
from .programs import Piece


def orthogonalized(piece: Piece, gradient: jax.Array, side: int, sharding: Any, is_first: bool) -> jax.Array:
    """The first push compiles the program for every side, since the syncer may ask for any of them at any time."""
    if not piece.is_matrix:
        return gradient
    for plan in {_plan(piece, one) for one in SIDES} if is_first else ():
        _orthogonalize.lower(gradient, plan, sharding).compile()
    return _orthogonalize(gradient, _plan(piece, side), sharding) if side else gradient


def _plan(piece: Piece, side: int) -> tuple[tuple[arithmetic.Stack, int], ...]:
    """Return the matrices in a piece's complete rows, each with its number of blocks."""
    shape, experts = tensors.registered_shape(piece.tensor.shape), piece.tensor.experts
    columns = shape[-1] if experts else math.prod(shape[1:])
    first, end = -(-piece.first // columns), (piece.first + piece.size) // columns
    stacks = arithmetic.stacks(first, end, columns, math.prod(shape) // columns // max(experts, 1),
                               first * columns - piece.first)
    return tuple((stack, arithmetic.block_count(stack.rows, columns, side)) for stack in stacks)


@functools.partial(jax.jit, static_argnums=(1, 2))
def _orthogonalize(gradient: jax.Array, plan: tuple[tuple[arithmetic.Stack, int], ...], sharding: Any) -> jax.Array:
    """Do what diloco_orthogonalize does. Matrices of one shape share this program."""
    flat = gradient.reshape(-1)
    for stack, blocks in plan:
        matrices = flat[stack.offset:][:stack.count * stack.rows * stack.columns].reshape(stack.count, stack.rows, -1)
        rows, longer = divmod(stack.rows, blocks)
        halves = zip(jnp.split(matrices, [longer * (rows + 1)], axis=1), (rows + 1, rows))
        result = jnp.concatenate([_iterate(half.reshape(-1, height, stack.columns)).reshape(half.shape)
                                  for half, height in halves if half.size], axis=1)
        if stack.count > 1:
            result = jnp.where(_norms(matrices) < IDLE_NORM * _norms(matrices).max(), matrices, result)
        flat = arrays.put(flat, stack.offset, result.reshape(-1))
    return arrays.constrained(flat.reshape(gradient.shape), sharding)


def _iterate(blocks: jax.Array) -> jax.Array:
    if min(blocks.shape[1:]) < 2:
        return blocks
    if blocks.shape[1] > blocks.shape[2]:
        return _iterate(blocks.mT).mT

    def iteration(_: int, x: jax.Array) -> jax.Array:
        gram = x @ x.mT
        return LINEAR * x + (CUBIC * gram + QUINTIC * gram @ gram) @ x

    norms = _norms(blocks)
    x = jax.lax.fori_loop(0, ITERATIONS, iteration, blocks / norms)
    return jnp.where((norms > NORM_MIN) & (norms < 1 / NORM_MIN), x * (norms / _norms(x)), blocks)


def _norms(matrices: jax.Array) -> jax.Array:
    """The library sums squares in double precision. In float32 they would leave its range unless they are scaled."""
    largest = jnp.maximum(jnp.abs(matrices).max(axis=(1, 2), keepdims=True), NORM_MIN)
    return jnp.sqrt(jnp.square(matrices / largest).sum(axis=(1, 2), keepdims=True)) * largest
