"""The wire codecs as tensor operations that run on any device and give the bits of common/tensor/codec.h.

All functions take flat tensors of whole blocks: float32 values and uint8 bytes. No operation reads a result on the
host, and every division has two tensor operands, because PyTorch may turn others into a product with a reciprocal.
In host memory the library's own kernels are several times faster: `native_encode` and `native_decode`."""
from __future__ import annotations

import math

import torch

from .._core import arithmetic, library
from .._core.arithmetic import BF16, BLOCK, BLOCK_BYTES, FLOAT32, HIGH_HALF, INT2, INT4, INT8, LIMITS, SMALLEST

CHUNK_BLOCKS = 1 << 18  # Bounds each temporary tensor to 256 MiB. Every chunk repeats up to 70 kernel launches.


def encode(codec: int, values: torch.Tensor, out: torch.Tensor) -> None:
    """Encode `values` into `out`, which is on the same device."""
    for floats, words in _chunks(codec, values, out):
        bits = floats.view(torch.int32)
        if codec == FLOAT32:
            words.copy_(bits)
        elif codec == BF16:  # A cast would lose the payload of a NaN.
            rounded = (bits + 0x7FFF + (bits >> 16 & 1)) >> 16
            words.view(torch.int16).copy_(torch.where(floats.isnan(), bits >> 16 | 0x40, rounded))
        else:
            head, body = _quantize(codec, floats)
            words[:, :1], words[:, 1:] = head, body


def decode(codec: int, data: torch.Tensor, out: torch.Tensor) -> None:
    """Decode `data` into `out`, which is on the same device."""
    for floats, words in _chunks(codec, out, data):
        head, body, bits = words[:, :1], words.view(torch.int8)[:, 4:], floats.view(torch.int32)
        if codec == FLOAT32:
            bits.copy_(words)
        elif codec == BF16:
            bits.copy_(words.view(torch.int16)).bitwise_left_shift_(16)
        elif codec == INT2:
            codes = torch.cat([body >> shift for shift in (0, 2, 4, 6)], dim=1)
            bits.copy_(torch.where(codes & 1 != 0, head & HIGH_HALF, head << 16) ^ (codes & 2).int() << 30)
        else:
            integers = body if codec == INT8 else torch.cat([body << 4, body], dim=1).bitwise_right_shift_(4)
            torch.mul(integers, head.view(torch.float32), out=floats)


def native_encode(codec: int, values: torch.Tensor, out: torch.Tensor) -> None:
    """Like `encode`, for host memory only."""
    if blocks := _blocks(codec, values, out):
        library.call("encode", codec, values.data_ptr(), blocks, out.data_ptr())


def native_decode(codec: int, data: torch.Tensor, out: torch.Tensor) -> None:
    """Like `decode`, for host memory only."""
    if blocks := _blocks(codec, out, data):
        library.call("decode", codec, data.data_ptr(), blocks, out.data_ptr())


def _blocks(codec: int, values: torch.Tensor, data: torch.Tensor) -> int:
    blocks, rest = divmod(values.numel(), BLOCK)
    if rest or data.numel() != blocks * BLOCK_BYTES[codec]:
        raise ValueError(f"{values.numel()} values and {data.numel()} bytes are not the same blocks of codec {codec}")
    return blocks


def _chunks(codec: int, values: torch.Tensor, data: torch.Tensor) -> list[tuple[torch.Tensor, torch.Tensor]]:
    """Return matching views with a block in each row: the values, and the bytes as int32."""
    if not (blocks := _blocks(codec, values, data)):
        return []
    words = data.view(torch.int32).view(blocks, -1)
    return list(zip(values.view(blocks, -1).split(CHUNK_BLOCKS), words.split(CHUNK_BLOCKS)))


def _quantize(codec: int, values: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Return each block's first word and its other words, as int32."""
    largest = torch.linalg.vector_norm(values, math.inf, dim=1, keepdim=True)
    limit, is_broken = torch.full_like(largest, LIMITS[codec]), ~largest.isfinite()
    is_blank = is_broken | (largest < SMALLEST)
    scale = (largest / limit).masked_fill_(is_blank, 0).masked_fill_(is_broken, math.nan)
    scaled = values * (limit / largest)
    if codec == INT2:
        return _two_bits(scaled, scale, is_blank)
    body = scaled.round_().to(torch.int8)
    if codec == INT4:
        low, high = body.chunk(2, dim=1)
        body = (low & 15).add_(high, alpha=16)
    return scale.view(torch.int32), body.view(torch.int32).masked_fill_(is_blank, 0)


def _two_bits(scaled: torch.Tensor, scale: torch.Tensor, is_blank: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Fit two magnitudes per block as codec_int2.inc does. Sums are of integers, so their order does not matter."""
    def total(integers: torch.Tensor) -> torch.Tensor:
        return integers.sum(dim=1, keepdim=True, dtype=torch.int32).float()

    is_negative = scaled.masked_fill_(is_blank, 0).view(torch.int32) < 0  # Includes -0.
    has_zero = scaled.abs_().amin(dim=1, keepdim=True) <= arithmetic.INT2_ZERO
    magnitudes = scaled.round_().int()
    everything = total(magnitudes)
    threshold = (total(magnitudes * magnitudes) * (1 / BLOCK)).sqrt()
    for _ in range(2):
        is_high = magnitudes >= threshold.int()
        count, above = total(is_high), total(magnitudes * is_high)
        low, high = (everything - above) / (BLOCK - count).clamp_(min=1), above / count
        threshold = (low.masked_fill_(has_zero, 0) + high) * 0.5
    low, high = (torch.where(is_blank, scale, level * scale).view(torch.int32) for level in (low, high))
    a, b, c, d = (is_negative.to(torch.int8) << 1 | is_high & ~is_blank).chunk(4, dim=1)
    return low >> 16 | high & HIGH_HALF, (a | b << 2 | c << 4 | d << 6).view(torch.int32)
