"""The product's own arithmetic for the simulations, through simulator_shim.c. Needs `make` to have run."""
from __future__ import annotations

import ctypes
import functools
import os
import pathlib
import re
import subprocess
import tempfile

import numpy as np

ROOT = pathlib.Path(__file__).resolve().parents[2]
CODECS = ["none", "bf16", "int8", "int4", "int2"]  # enum dl_codec


class Momentum(ctypes.Structure):
    """struct sy_momentum"""
    _fields_ = [(name, ctypes.c_double) for name in ("boost", "gain", "decay", "raw", "slow_decay")]
    _fields_ += [("drops_residual", ctypes.c_bool)]


class Squares(ctypes.Structure):
    """struct sy_squares"""
    _fields_ = [(name, ctypes.c_double) for name in ("weights", "matrices", "pushes", "trained", "zeros")]


class Spread(ctypes.Structure):
    """struct sy_spread"""
    _fields_ = [(name, ctypes.c_double) for name in ("ratio", "learners")]


class Round(ctypes.Structure):
    """struct sy_momentum_round"""
    _fields_ = [("merges", ctypes.c_uint64), *((name, ctypes.c_double) for name in (
        "orthogonal", "capable", "restraint", "steps", "elapsed_steps", "progress"))]


@functools.cache
def library() -> ctypes.CDLL:
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    built = "build/release/lib"
    subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-I.", "-D_GNU_SOURCE", "-o", f"{built}/simulator_shim.so",
                    "tests/experiment/simulator_shim.c", "syncer/merge/decay.c", f"{built}/worker.a",
                    f"{built}/common.a", "-lopenblas", "-lz", "-lcjson", "-lyaml", "-lcrypto", "-lm"],
                   cwd=ROOT, check=True)
    return ctypes.CDLL(str(ROOT / built / "simulator_shim.so"))


@functools.cache
def schedule(changes: str = "") -> ctypes.CDLL:
    """syncer/merge/momentum.c with other values for some constants, as in "FADE_SHARE:1e-9,RAMP_MERGES:1"."""
    source = (ROOT / "syncer/merge/momentum.c").read_text()
    for name, _, value in (change.partition(":") for change in changes.split(",") if change):
        source, count = re.subn(rf"^#define {name} \S+", f"#define {name} {float(value)}", source, flags=re.MULTILINE)
        if count != 1:
            raise SystemExit(f"syncer/merge/momentum.c has no constant {name}")
    with tempfile.NamedTemporaryFile(suffix=".so") as built:
        subprocess.run(["gcc", "-shared", "-fPIC", "-I.", "-o", built.name, "-xc", "-", "-lm"], input=source, text=True,
                       cwd=ROOT, check=True)
        loaded = ctypes.CDLL(built.name)
    loaded.sy_momentum_schedule.restype = loaded.sy_momentum_fit.restype = Momentum
    loaded.sy_momentum_is_pretraining.restype = ctypes.c_bool
    return loaded


def address(array: np.ndarray) -> ctypes.c_void_p:
    return ctypes.c_void_p(array.ctypes.data)


def orthogonalized(matrix: np.ndarray) -> np.ndarray:
    result = np.array(matrix, np.float32, order="C")
    if library().shim_orthogonalize(address(result), None, *result.shape) != 0:
        raise MemoryError
    return result


def in_blocks(values: np.ndarray) -> np.ndarray:
    padded = np.zeros(-(-values.size // 256) * 256, np.float32)
    padded[:values.size] = values.ravel()
    return padded


def quantized(values: np.ndarray, codec: str) -> np.ndarray:
    padded = in_blocks(values)
    library().shim_quantize(CODECS.index(codec), address(padded), len(padded) // 256)
    return padded[:values.size].reshape(values.shape)


def with_decay_once(gradient: np.ndarray, version: np.ndarray, buffer: np.ndarray, step: Momentum) -> np.ndarray:
    padded, theta = in_blocks(gradient), in_blocks(version)
    halves = (in_blocks(buffer).view(np.uint32) >> 16).astype(np.uint16)
    library().shim_decay(address(padded), address(theta), address(halves), len(padded) // 256, step)
    return padded[:gradient.size].reshape(gradient.shape)


def is_pretraining(matrices: float, pushes: float, trained: float, steps: int, interval: int,
                   changes: str = "") -> bool:
    return schedule(changes).sy_momentum_is_pretraining(Squares(matrices=matrices, pushes=pushes, trained=trained),
                                                        ctypes.c_double(steps), ctypes.c_double(interval))


def trained_elements(matrix: np.ndarray) -> int:
    """A matrix's part of sy_squares.trained, without sampling."""
    squares = np.square(matrix, dtype=np.float64)
    is_trained = np.square(squares).mean() > (3.05 + 3 * (24 / matrix.size) ** 0.5) * squares.mean() ** 2
    return matrix.size if is_trained else -matrix.size


def spread(pushes: np.ndarray, weights: list[float], of_sums: list[float] | None = None) -> Spread:
    """What sy_sample_spread measures, without sampling. `of_sums` are the spreads of the sums that they came in."""
    flat, shares = pushes.reshape(len(pushes), -1), np.array(weights) / sum(weights)
    ratio = shares @ (np.square(flat).sum(1) * np.square(of_sums or 1)) / (np.square(shares @ flat).sum() + 1e-30)
    learners = 1 / (shares @ shares)
    return Spread(float(np.clip(ratio, 1, learners)) ** 0.5, learners)


def momentum(measured_spread: Spread, is_matrix: bool, changes: str = "", **facts: float) -> Momentum:
    scheduled = schedule(changes).sy_momentum_schedule(ctypes.byref(Round(capable=1, **facts)))
    return schedule(changes).sy_momentum_fit(scheduled, measured_spread, is_matrix)


def outer_step(gradient: np.ndarray, buffer: np.ndarray, step: Momentum) -> np.ndarray:
    """Return what is subtracted from the parameters, and update the momentum's `buffer` in place."""
    total = buffer + gradient
    buffer[...] = step.decay * total
    return ((1 + step.boost) * gradient + step.gain * (1 - step.decay) * total).astype(np.float32)
