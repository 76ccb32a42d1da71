"""Tells whether this process was given a GPU. Frameworks that cannot use it only warn, and compute on the CPU."""
from __future__ import annotations

import ctypes
import glob
import os
from collections.abc import Callable

from .library import Error


def is_given(is_gpu_build: bool, is_amd: bool = False) -> bool:
    """A build for CPUs is a choice on one's own machine, but a mistake in a job's pod that has a GPU."""
    chosen = os.environ.get("HIP_VISIBLE_DEVICES", os.environ.get("CUDA_VISIBLE_DEVICES"))
    if (chosen is not None and chosen[:1] in "-") or not (is_gpu_build or os.environ.get("DILOCO_ARTIFACTS")):
        return False
    try:  # Scripts set that variable on machines without any GPU too.
        return bool(glob.glob("/dev/kfd" if is_amd else "/dev/nvidia[0-9]*")
                    or (chosen and ctypes.CDLL("libcuda.so.1")))
    except OSError:
        return False


def require(framework: str, initialize: Callable[[], object]) -> None:
    try:
        initialize()
    except (RuntimeError, AssertionError) as error:
        raise Error(f"{framework} cannot use this machine's GPU: {str(error).rstrip('.')}. Use a driver and a build "
                    "that match, or set CUDA_VISIBLE_DEVICES=-1 to train on the CPU") from error
