"""`diloco selftest --jax`: runs the exchange's tasks on this machine's JAX devices, beside libdiloco on the host."""
from __future__ import annotations

import argparse
import math
import os
import pathlib
import statistics
import time
from typing import Any, NamedTuple

import jax
import numpy as np
from jax.sharding import Mesh, NamedSharding, PartitionSpec

from .._core import library
from .._core.arithmetic import BF16, BLOCK, BLOCK_BYTES, FLOAT32, SIDES
from .._core.orders import Orders
from . import arrays, tensors
from .exchange import Exchange

CODECS = ("none", "bf16", "int8", "int4", "int2")
PUSH_ERROR_MAX = 0.2  # Accelerators divide less exactly and multiply in bfloat16, which flips a few codes.
TIMED_ROUNDS = 3


class Round(NamedTuple):
    push_error: float  # The L2 distance from the library's push, relative to its norm.
    wrong_base: int  # Elements with other bits than the library's.
    wrong_parameters: int
    seconds: float


def encoded(codec: int, values: np.ndarray) -> np.ndarray:
    data = np.empty(values.size // BLOCK * BLOCK_BYTES[codec], np.uint8)
    library.call("encode", codec, values.ctypes.data, values.size // BLOCK, data.ctypes.data)
    return data


def decoded(codec: int, data: np.ndarray) -> np.ndarray:
    values = np.empty(data.size // BLOCK_BYTES[codec] * BLOCK, np.float32)
    library.call("decode", codec, data.ctypes.data, values.size // BLOCK, values.ctypes.data)
    return values


class Rig:
    """The float32 matrices `params` as one fragment, and a base copy that is computed on the host."""

    def __init__(self, params: Any) -> None:
        self.exchange = Exchange(tensors.describe(params)[0], jax.tree.leaves(params), Orders())
        self._pieces = [library.Piece(tensor=i, count=leaf.size) for i, leaf in enumerate(self.exchange.leaves)]
        self._random, self._base = np.random.default_rng(0), self._flat(self.exchange.leaves)
        self._base[:BLOCK] = self._random.normal(size=BLOCK) * 1e-39  # Subnormal numbers.
        self.run(library.STAGE, FLOAT32, self._base.view(np.uint8))
        self.run(library.APPLY)

    def run(self, kind: int, codec: int = FLOAT32, data: np.ndarray | None = None, **fields: int) -> np.ndarray:
        """Run a task, and return its bytes."""
        data = np.empty(self._base.size // BLOCK * BLOCK_BYTES[codec], np.uint8) if data is None else data
        self.exchange.lead(library.Task(kind=kind, codec=codec, piece_count=len(self._pieces), size=data.size,
                                        pieces=(library.Piece * len(self._pieces))(*self._pieces),
                                        bytes=data.ctypes.data, **fields))
        return data

    @staticmethod
    def _flat(leaves: list[Any]) -> np.ndarray:
        return np.concatenate([np.pad(np.ravel(leaf), (0, -leaf.size % BLOCK)) for leaf in leaves])

    def _noise(self) -> list[np.ndarray]:
        return [self._random.standard_normal(leaf.shape, np.float32) / 100 for leaf in self.exchange.leaves]

    def round(self, codec: int, side: int) -> Round:
        """Train, push, and apply an update in the same codec."""
        leaves, step = self.exchange.leaves, self._flat(self._noise())
        leaves[:] = [arrays.like(np.asarray(leaf) + noise, leaf) for leaf, noise in zip(leaves, self._noise())]
        step[:BLOCK], own = 0, self._flat(leaves)
        is_real = self._flat([np.ones(leaf.shape, bool) for leaf in leaves])
        gradient, update, start = np.where(is_real, self._base - own, 0), encoded(codec, step), 0
        original = decoded(BF16, encoded(BF16, gradient))
        for leaf in leaves if side else ():
            library.call("orthogonalize", gradient[start:].ctypes.data, 1, *leaf.shape, side)
            start += leaf.size + -leaf.size % BLOCK
        began, flags = time.perf_counter(), library.DIFFERENCE | library.MERGED | library.REBASE
        data = self.run(library.PUSH, codec, side=side)
        self.run(library.STAGE, codec, update, flags=flags)
        self.run(library.APPLY, flags=flags)
        jax.block_until_ready(leaves)
        seconds = time.perf_counter() - began
        pushed, expected = decoded(codec, data), decoded(codec, encoded(codec, gradient))
        anchor, self._base = self._base - (original if side else pushed), self._base + decoded(codec, update)
        base = self.run(library.READ_BASE).view(np.int32)
        return Round(float(np.linalg.norm(pushed - expected) / np.linalg.norm(expected)),
                     int(((base != self._base.view(np.int32)) & is_real).sum()),
                     int(((self._flat(leaves) != own + (self._base - anchor)) & is_real).sum()), seconds)


def main(arguments: list[str]) -> int:
    """Run the test and return the exit status. The help text is in cli/commands/cmd_selftest.c."""
    parser = argparse.ArgumentParser(prog="diloco selftest", usage="see `diloco selftest --help`", add_help=False)
    parser.add_argument("syncer")
    parser.add_argument("--jax", action="store_true")
    parser.add_argument("--device")
    parser.add_argument("--parameters", type=float, default=4)
    options = parser.parse_args(arguments)
    if not 0.01 <= options.parameters <= 4000:
        parser.error("--parameters counts millions, and must be between 0.01 and 4000")
    if (built := pathlib.Path(options.syncer).parents[1] / "lib" / "libdiloco.so").exists():
        os.environ.setdefault("DILOCO_LIBRARY", str(built))
    try:
        if options.device != "cpu":
            arrays.check_gpu()
        devices = jax.local_devices(backend=options.device)
    except library.Error as error:
        print(f"FAILED {error}")
        return 1
    except RuntimeError as error:
        parser.error(f"JAX {jax.__version__} finds no device of type {options.device!r}: {error}")
    kind, mesh = devices[0].platform, Mesh(np.array(devices), ("all",))
    print(f"JAX {jax.__version__}, {len(devices)} x {kind}, {options.parameters:g} million parameters", flush=True)
    width = (math.isqrt(int(options.parameters * 5e5)) // len(devices) | 1) * len(devices)  # Blocks straddle devices.
    values = np.random.default_rng(1).standard_normal((width, width), np.float32)
    rig = Rig([jax.device_put(values, NamedSharding(mesh, PartitionSpec(*spec))) for spec in (["all"], [None, "all"])])
    for codec, side in [*((codec, 0) for codec in range(len(CODECS))), (len(CODECS) - 1, SIDES[0])]:
        found = rig.round(codec, side)
        is_right = found.push_error < PUSH_ERROR_MAX and found.wrong_base == found.wrong_parameters == 0
        print(f"{'ok' if is_right else 'FAILED':7}{'orthogonalization' if side else CODECS[codec]}: the push is "
              f"{found.push_error:.1%} off; {found.wrong_base} values of the base copy and {found.wrong_parameters} "
              "parameters differ from the library's", flush=True)
        if not is_right:
            return 1
    seconds = statistics.median(rig.round(len(CODECS) - 1, SIDES[0]).seconds for _ in range(TIMED_ROUNDS))
    print(f"{'ok':7}time: {seconds * 1e3:.1f} ms to push and update all parameters, without overlap")
    print(f"The exchange is correct on {kind}." + " No accelerator was tested." * (kind == "cpu"))
    return 0
