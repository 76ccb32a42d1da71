"""The wire codecs as traced JAX functions with the bits of common/tensor/codec.h. An array's last axis is one block.

XLA changes floating-point results in three ways that the base copy cannot afford. It fuses a product into the following
sum, turns a division by a constant into a product, and flushes subnormal numbers to zero. `opaque` prevents the first
two; an optimization barrier does not, since it is removed before fusion. `add` undoes the third."""
from __future__ import annotations

from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from .._core import arithmetic
from .._core.arithmetic import BF16, BLOCK, BLOCK_BYTES, FLOAT32, HIGH_HALF, INT2, INT4, INT8, LIMITS, SMALLEST

ZERO = np.int32(0)  # Programs get this as an argument, so that the compiler does not know its value.
SIGN, MAGNITUDE, MANTISSA_BITS = -1 << 31, (1 << 31) - 1, 23
SCALING = 64  # Small addends are multiplied by this power of two.


def row(codec: int) -> tuple[int, Any]:
    """Return the length and the dtype of an encoded block."""
    dtype: np.dtype[Any] = np.dtype({FLOAT32: np.int32, BF16: np.int16}.get(codec, np.int8))
    return BLOCK_BYTES[codec] // dtype.itemsize, dtype


def _bits(values: jax.Array) -> jax.Array:
    return lax.bitcast_convert_type(values, jnp.int32)


def _floats(bits: jax.Array) -> jax.Array:
    return lax.bitcast_convert_type(bits, jnp.float32)


def opaque(values: jax.Array, zero: jax.Array) -> jax.Array:
    """Return `values`, rounded to float32 and unrelated to their origin as far as the compiler knows."""
    return _floats(_bits(values) ^ zero)


def add(left: jax.Array, right: jax.Array) -> jax.Array:
    """Return the IEEE 754 sum, even if an addend or the sum is subnormal."""
    def scaled_up(values: jax.Array) -> jax.Array:
        magnitude = _bits(values) & MAGNITUDE
        subnormal = _bits(magnitude.astype(jnp.float32) * 2.0 ** (SCALING - 149))
        normal = magnitude + (SCALING << MANTISSA_BITS)
        return _floats(jnp.where(magnitude < 1 << MANTISSA_BITS, subnormal, normal) | _bits(values) & SIGN)

    total = scaled_up(left) + scaled_up(right)
    subnormal = (jnp.abs(total) * 2.0 ** (149 - SCALING)).astype(jnp.int32) | _bits(total) & SIGN
    small = jnp.where(jnp.abs(total) < 2.0 ** (SCALING - 126), subnormal, _bits(total) - (SCALING << MANTISSA_BITS))
    are_small = (jnp.abs(left) < SMALLEST) & (jnp.abs(right) < SMALLEST)  # Otherwise a subnormal changes nothing.
    return jnp.where(are_small, _floats(small), left + right)


def encode(codec: int, values: jax.Array, zero: jax.Array) -> jax.Array:
    bits = _bits(values)
    if codec == FLOAT32:
        return bits
    if codec == BF16:  # A cast would lose the payload of a NaN.
        nearest = (bits + 0x7FFF + (bits >> 16 & 1)) >> 16
        return jnp.where(jnp.isnan(values), bits >> 16 | 0x40, nearest).astype(jnp.int16)
    largest = _floats((bits & MAGNITUDE).max(axis=-1, keepdims=True))  # As integers, so that a NaN wins on any device.
    limit = _floats(_bits(largest) & zero | _bits(jnp.float32(LIMITS[codec])))
    is_broken = ~jnp.isfinite(largest)
    is_blank = is_broken | (largest < SMALLEST)
    scale = jnp.where(is_broken, jnp.nan, jnp.where(is_blank, 0, largest / limit))
    scaled = jnp.where(is_blank, 0, values * (limit / largest))
    if codec == INT2:
        head, body = _two_bits(scaled, scale, is_blank)
    else:
        head, body = _bits(scale), jnp.round(scaled).astype(jnp.int8)
    if codec == INT4:
        low, high = jnp.split(body, 2, axis=-1)
        body = low & 15 | high << 4
    return jnp.concatenate([(head >> 8 * jnp.arange(4, dtype=jnp.int32)).astype(jnp.int8), body], axis=-1)


def _two_bits(scaled: jax.Array, scale: jax.Array, is_blank: jax.Array) -> tuple[jax.Array, jax.Array]:
    """Fit two magnitudes per block as codec_int2.inc does. Sums are of integers, so their order does not matter."""
    def total(integers: jax.Array) -> jax.Array:
        return integers.sum(axis=-1, keepdims=True, dtype=jnp.int32).astype(jnp.float32)

    magnitudes = jnp.round(jnp.abs(scaled)).astype(jnp.int32)
    has_zero = jnp.abs(scaled).min(axis=-1, keepdims=True) <= arithmetic.INT2_ZERO
    threshold = jnp.sqrt(total(magnitudes * magnitudes) * (1 / BLOCK))
    for _ in range(2):
        is_high = magnitudes >= threshold.astype(jnp.int32)
        count, above = total(is_high), total(jnp.where(is_high, magnitudes, 0))
        low, high = jnp.where(has_zero, 0, total(magnitudes) - above) / jnp.maximum(BLOCK - count, 1), above / count
        threshold = (low + high) * 0.5
    low, high = (_bits(jnp.where(is_blank, scale, level * scale)) for level in (low, high))
    codes = (_bits(scaled) < 0).astype(jnp.int8) << 1 | (is_high & ~is_blank).astype(jnp.int8)
    a, b, c, d = jnp.split(codes, 4, axis=-1)
    return low >> 16 | high & HIGH_HALF, a | b << 2 | c << 4 | d << 6


def decode(codec: int, data: jax.Array, zero: jax.Array) -> jax.Array:
    if codec in (FLOAT32, BF16):
        return _floats(data if codec == FLOAT32 else data.astype(jnp.int32) << 16)
    a, b, c, d = jnp.split(data[..., :4].astype(jnp.int32) & 255, 4, axis=-1)
    head, body = a | b << 8 | c << 16 | d << 24, data[..., 4:]
    if codec == INT2:
        codes = jnp.concatenate([body >> shift for shift in (0, 2, 4, 6)], axis=-1).astype(jnp.int32)
        return _floats(jnp.where(codes & 1 != 0, head & HIGH_HALF, head << 16) ^ (codes & 2) << 30)
    codes = body if codec == INT8 else jnp.concatenate([body << 4 >> 4, body >> 4], axis=-1)
    return opaque(codes.astype(jnp.float32) * _floats(head), zero)
