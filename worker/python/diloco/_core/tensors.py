"""How tensors are named, ordered and described to the job. Learners of all frameworks must agree on this."""
from __future__ import annotations

import hashlib
import math
import re
import struct
from collections.abc import Sequence
from typing import Any

from . import library

NAME = re.compile(r"[A-Za-z0-9._/-]{1,127}")  # What libdiloco takes.
NUMBER = re.compile(r"(?:^|\.)(\d+)(?:\.|$)")
# Variances travel as standard deviations. Quantization or rebasing could otherwise make a small one negative.
VARIANCE = re.compile(r"(?:^|_)(?:running|moving|ema)_var(?:iance)?$")
# The syncer squares values in float32. Larger ones, such as the -inf of an attention mask, stay with each learner.
MAGNITUDE_MAX = 1e15
CHUNK, ROW = 1 << 22, 1 << 11  # Elements of a frozen tensor that its digest sums at a time, and in one row.
# The records of a model's description; common/tensor/description.h defines them.
TENSOR, SQUARED, FILE, BOUNDS = range(4)
NO_SOURCE, RANK_MAX = 0xFFFFFFFF, 8
DTYPES = {"float32": "F32", "float64": "F64", "float16": "F16", "bfloat16": "BF16", "float8_e4m3fn": "F8_E4M3",
          "float8_e5m2": "F8_E5M2", "complex64": "C64", "bool": "BOOL", "uint8": "U8", "int8": "I8", "int16": "I16",
          "int32": "I32", "int64": "I64"}


def registered_shape(shape: Sequence[int]) -> tuple[int, ...]:
    """Return a shape with 1 to 4 dimensions, as libdiloco takes it; elements keep their order."""
    return (math.prod(shape[:-3]), *shape[-3:]) if len(shape) > 4 else tuple(shape) or (1,)


def is_matrix(role: int, shape: Sequence[int]) -> bool:
    """Return whether a tensor's outer gradient is orthogonalized; dl_tensor_is_matrix decides the same."""
    shape = registered_shape(shape)
    return role == library.WEIGHT and shape[0] > 1 and math.prod(shape[1:]) > 1


def roles_text(tensors: Sequence[Any]) -> str:
    """Say how many tensors get each treatment, and name the first and the last of them."""
    groups: dict[str, list[str]] = {}
    for one in tensors:
        kind = ("buffers" if one.is_buffer else "embeddings and heads" if one.role == library.EMBEDDING
                else "stacks of experts" if one.experts else "matrices" if is_matrix(one.role, one.shape)
                else "vectors")
        groups.setdefault(kind, []).append(one.name)
    return "; ".join(f"{kind}: {len(names)} ({', '.join(names if len(names) < 4 else [names[0], '...', names[-1]])})"
                     for kind, names in groups.items())


def in_order_of_use(tensors: list[Any]) -> list[Any]:
    """The order in which the built-in trainer has a Llama's tensors, so that both train in one ensemble:
    transformers names the norms of a block last. Tensors of other models stay where they are."""
    places = {"input_layernorm": 0, "self_attn": 1, "post_attention_layernorm": 2, "mlp": 3}
    parts = [places.keys() & entry.name.split(".") for entry in tensors]
    if {part for found in parts for part in found} != set(places):
        return tensors
    keys = {entry.name: (entry.layer, places[min(found)] if found else 0) for entry, found in zip(tensors, parts)}
    return sorted(tensors, key=lambda entry: keys[entry.name])


def set_layers(tensors: list[Any]) -> None:
    """Numbers the blocks by the first number in their names, as in `model.layers.3.mlp.weight`."""
    blocks = [NUMBER.search(entry.name) for entry in tensors]
    # Buffers must not shift the weights' numbers, which have to match those of learners that exchange no buffers.
    last = max((int(block[1]) for entry, block in zip(tensors, blocks) if block and not entry.is_buffer), default=-1)
    seen = False
    for entry, block in zip(tensors, blocks):
        seen = seen or block is not None
        entry.layer = int(block[1]) + 1 if block else last + 2 if seen else 0


def frozen_word(digests: dict[str, bytes]) -> str:
    """Return the word of the trainer's name by which the syncer compares the learners' frozen tensors."""
    return f" frozen={hashlib.sha256(repr(sorted(digests.items())).encode()).hexdigest()[:16]}" if digests else ""


def checked_bounds(name: str, given: Any) -> tuple[float, float]:
    """Return the lowest and the highest value of an entry of `bounds=`, in which None stands for no limit."""
    try:
        low, high = given
        low, high = -math.inf if low is None else float(low), math.inf if high is None else float(high)
        struct.pack("<2f", low, high)
    except (TypeError, ValueError, OverflowError):
        low = high = math.nan
    if not low <= high:
        raise library.Error(f"bounds: {name} needs (lowest, highest), each a float32 number or None, not {given!r}")
    return low, high


def bounds_record(name: str, source: int, bounds: tuple[float, float]) -> bytes:
    return record(BOUNDS, name, "F32", [2], struct.pack("<2f", *bounds), source=source)


def record(kind: int, name: str, dtype: str, shape: Sequence[int], data: bytes, *, source: int = NO_SOURCE,
           checksum: int = 0) -> bytes:
    numbers = struct.pack(f"<B{len(shape)}QIIQ", len(shape), *shape, source, checksum, len(data))
    return bytes([kind]) + f"{name}\0{dtype}\0".encode() + numbers + data
