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
    _fields_ = [(name, ctypes.c_double) for name in ("boost", "gain", "decay")]


class Round(ctypes.Structure):
    """struct sy_momentum_round"""
    _fields_ = [("merges", ctypes.c_uint64), *((name, ctypes.c_double) for name in (
        "learners", "orthogonal", "step_scale", "steps", "elapsed_steps", "progress"))]


@functools.cache
def library() -> ctypes.CDLL:
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    built = "build/release/lib"
    subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-I.", "-D_GNU_SOURCE", "-o", f"{built}/simulator_shim.so",
                    "tests/experiment/simulator_shim.c", "syncer/merge/momentum.c", f"{built}/worker.a",
                    f"{built}/common.a", "-lopenblas", "-lz", "-lcjson", "-lyaml", "-lcrypto", "-lm"],
                   cwd=ROOT, check=True)
    shim = ctypes.CDLL(str(ROOT / built / "simulator_shim.so"))
    shim.shim_model.restype = shim.shim_tensor.restype = ctypes.c_void_p
    shim.shim_loss.restype = ctypes.c_double
    shim.sy_momentum_schedule.restype = Momentum
    shim.sy_step_scale_percent.restype = ctypes.c_uint8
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


def step_scale(run_steps: int) -> float:
    return library().sy_step_scale_percent(ctypes.c_double(run_steps)) / 100


def schedule(**facts: float) -> Momentum:
    return library().sy_momentum_schedule(ctypes.byref(Round(**facts)))


def outer_step(gradient: np.ndarray, buffer: np.ndarray, step: Momentum) -> np.ndarray:
    """Return what is subtracted from the parameters, and update the momentum's `buffer` in place."""
    total = buffer + gradient
    buffer[...] = step.decay * total
    return ((1 + step.boost) * gradient + step.gain * (1 - step.decay) * total).astype(np.float32)
