"""The processes of one learner: starts JAX's distributed runtime, and connects process 0 with the others."""
from __future__ import annotations

import ast
import atexit
import io
import os
import pickle
import socket
import sys
from typing import Any

import jax
import numpy as np
from jax.experimental import multihost_utils

from .._core.library import Error, Refused, in_job
from .._core.notice import Notice
from .._core.orders import Orders
from .._libraries import jax as internals
from .._runtime.control import Control, source_address
from . import arrays

TIMEOUT_SECONDS = 1800.0  # For a process that hangs. One that ends is noticed at once.
GATHERED_BYTES = 256


def _launch() -> dict[str, Any]:
    """Return the arguments of jax.distributed.initialize that `diloco run --nproc` or the operator has provided."""
    is_local = "WORLD_SIZE" in os.environ
    names = ("WORLD_SIZE", "RANK", "MASTER_ADDR", "MASTER_PORT") if is_local else (
        "PET_NNODES", "PET_NODE_RANK", "PET_MASTER_ADDR", "PET_MASTER_PORT")
    if int(os.environ.get(names[0]) or 1) == 1:
        return {}
    if missing := [name for name in names if not os.environ.get(name)]:
        raise Error(f"{names[0]} says that this learner has several processes, but {missing[0]} is not set")
    size, rank, host, port = (os.environ[name] for name in names)
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    found = {"coordinator_address": address, "num_processes": int(size), "process_id": int(rank),
             "cluster_detection_method": "deactivate"}
    if host == "127.0.0.1":  # JAX would listen on all interfaces.
        found["coordinator_bind_address"] = address
    if is_local and int(os.environ.get("LOCAL_WORLD_SIZE") or 1) > 1:  # Each process takes one of the host's GPUs.
        found["local_device_ids"] = [int(os.environ["LOCAL_RANK"])]
    return found


def initialize(**options: Any) -> None:
    """Call jax.distributed.initialize for a learner of several processes; do nothing for one. Call it before any other
    use of JAX. `options` override the arguments that are derived from the environment.

    Outside a job, the processes also find each other by `options`, or as JAX detects them under Slurm or on TPUs."""
    if launch := _launch():
        jax.distributed.initialize(**{**launch, **options})
        atexit.register(_exit_after_failure)
    elif not in_job() and _has_others(options):
        jax.distributed.initialize(**options)


def _has_others(options: dict[str, Any]) -> bool:
    """Return whether jax.distributed.initialize would look for other processes. Alone, it would raise."""
    if options.get("coordinator_address") or os.environ.get("JAX_COORDINATOR_ADDRESS"):
        return True
    if (method := options.get("cluster_detection_method")) is not None:
        return bool(method != "deactivate")
    return internals.detected_processes() > 1


def forward_notice(notice: Notice) -> None:
    """Let JAX's preemption check, which Orbax asks, report a notice. JAX's own handler of SIGTERM has been replaced."""
    original = multihost_utils.reached_preemption_sync_point

    def reached(step_id: int) -> bool:
        return (notice.is_heeded if jax.process_count() > 1 else notice.came) or original(step_id)

    multihost_utils.reached_preemption_sync_point = reached


def _exit_after_failure() -> None:
    """JAX's own exit handler would wait five minutes for the other processes, and so delay the learner's restart."""
    error = getattr(sys, "last_value", None)
    if error is not None and not isinstance(error, Refused):  # All processes get a refusal, which has its own code.
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(1)


class Processes(Orders):
    """All processes create it together."""

    def __init__(self) -> None:
        internals.check()
        self.rank, self.size = jax.process_index(), jax.process_count()
        if self.size == 1 and _launch():
            raise Error("this learner has several processes, which do not know each other yet: call "
                        "diloco.jax.initialize() first")
        if self.size > 1:
            with self._together("connect to the others"):
                self._use(Control(self.rank, self.size, _own_address(), TIMEOUT_SECONDS, _gather), TIMEOUT_SECONDS)

    def gather_objects(self, thing: Any) -> list[Any]:
        """Return every process's argument. Not for use between orders."""
        with self._together("hear from the others"):
            everybody = io.BytesIO(self._control.gather(pickle.dumps(thing)))
        return [pickle.load(everybody) for _ in range(self.size)]


def _gather(thing: Any) -> list[Any]:
    """Return each process's small literal."""
    with arrays.own_settings():
        rows = multihost_utils.process_allgather(np.frombuffer(repr(thing).encode().ljust(GATHERED_BYTES), np.uint8))
    return [ast.literal_eval(row.tobytes().decode().strip()) for row in rows]


def _own_address() -> str:
    """Return the address by which this host reaches the others. On a TPU slice, process 0 need not be the coordinator;
    the coordinator's own host may know itself only by a loopback address."""
    host = (internals.coordinator_address() or socket.gethostname() + ":").rpartition(":")[0].strip("[]")
    own = source_address(host)
    others = next(filter(None, _gather(own)), "")
    return own or source_address(others) or "127.0.0.1"
