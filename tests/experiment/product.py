"""The product's own arithmetic for the simulations, through simulator_shim.c. Needs `make` to have run."""
from __future__ import annotations

import ctypes
import functools
import os
import pathlib
import subprocess

import numpy as np

ROOT = pathlib.Path(__file__).resolve().parents[2]
CODECS = ["none", "bf16", "int8", "int4", "int2"]  # enum dl_codec


class Momentum(ctypes.Structure):
    """struct sy_momentum"""
    _fields_ = [(name, ctypes.c_double) for name in ("boost", "gain", "decay", "raw", "slow_decay")]
    _fields_ += [("drops_residual", ctypes.c_bool)]


class Squares(ctypes.Structure):
    """struct sy_squares"""
    _fields_ = [(name, ctypes.c_double) for name in ("weights", "matrices", "pushes", "trained")]


class Spread(ctypes.Structure):
    """struct sy_spread"""
    _fields_ = [(name, ctypes.c_double) for name in ("ratio", "learners")]


class Round(ctypes.Structure):
    """struct sy_momentum_round"""
    _fields_ = [("merges", ctypes.c_uint64), *((name, ctypes.c_double) for name in (
        "learners", "orthogonal", "capable", "restraint", "step_scale", "steps", "elapsed_steps", "progress"))]


@functools.cache
def library() -> ctypes.CDLL:
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    built = "build/release/lib"
    subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-I.", "-D_GNU_SOURCE", "-o", f"{built}/simulator_shim.so",
                    "tests/experiment/simulator_shim.c", "syncer/merge/momentum.c", f"{built}/worker.a",
                    f"{built}/common.a", "-lopenblas", "-lz", "-lcjson", "-lyaml", "-lcrypto", "-lm"],
                   cwd=ROOT, check=True)
    shim = ctypes.CDLL(str(ROOT / built / "simulator_shim.so"))
    shim.sy_momentum_schedule_measured.restype = shim.sy_momentum_fit.restype = Momentum
    shim.sy_momentum_is_pretraining.restype = ctypes.c_bool
    return shim


def address(array: np.ndarray) -> ctypes.c_void_p:
    return ctypes.c_void_p(array.ctypes.data)


def orthogonalized(matrix: np.ndarray) -> np.ndarray:
    result = np.array(matrix, np.float32, order="C")
    if library().shim_orthogonalize(address(result), *result.shape) != 0:
        raise MemoryError
    return result


def quantized(values: np.ndarray, codec: str) -> np.ndarray:
    padded = np.pad(values.ravel(), (0, -values.size % 256)).astype(np.float32)
    library().shim_quantize(CODECS.index(codec), address(padded), len(padded) // 256)
    return padded[:values.size].reshape(values.shape)


def is_pretraining(matrices: float, pushes: float, trained: float, steps: int, interval: int) -> bool:
    return library().sy_momentum_is_pretraining(Squares(matrices=matrices, pushes=pushes, trained=trained),
                                                ctypes.c_double(steps), ctypes.c_double(interval))


def trained_elements(matrix: np.ndarray) -> int:
    """A matrix's part of sy_squares.trained, without sampling."""
    squares = np.square(matrix, dtype=np.float64)
    is_trained = np.square(squares).mean() > (3.05 + 3 * (24 / matrix.size) ** 0.5) * squares.mean() ** 2
    return matrix.size if is_trained else -matrix.size


def spread(pushes: np.ndarray, weights: list[float]) -> Spread:
    """What sy_sample_spread measures, without sampling."""
    flat, shares = pushes.reshape(len(pushes), -1), np.array(weights) / sum(weights)
    ratio = shares @ np.square(flat).sum(1) / (np.square(shares @ flat).sum() + 1e-30)
    learners = 1 / (shares @ shares)
    return Spread(float(np.clip(ratio, 1, learners)) ** 0.5, learners)


def momentum(measured_spread: Spread, is_matrix: bool, **facts: float) -> Momentum:
    schedule = library().sy_momentum_schedule_measured(ctypes.byref(Round(capable=1, **facts)))
    return library().sy_momentum_fit(schedule, measured_spread, is_matrix)


def outer_step(gradient: np.ndarray, buffer: np.ndarray, step: Momentum) -> np.ndarray:
    """Return what is subtracted from the parameters, and update the momentum's `buffer` in place."""
    total = buffer + gradient
    buffer[...] = step.decay * total
    return ((1 + step.boost) * gradient + step.gain * (1 - step.decay) * total).astype(np.float32)
