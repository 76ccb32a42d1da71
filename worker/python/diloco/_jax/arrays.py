"""Reads and writes runs of sharded arrays, and moves bytes between process 0 and the devices.

Only process 0 calls libdiloco. Its bytes reach other hosts through XLA's collectives, which all processes enqueue
between the same two steps. A `mesh` of None stands for an uncommitted array, which must stay free to move."""
from __future__ import annotations

import contextlib
import ctypes
import functools
import importlib.util
import math
from collections.abc import Iterator
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax.sharding import AxisType, Mesh, NamedSharding, PartitionSpec

from .._core import gpus


@contextlib.contextmanager
def own_settings() -> Iterator[None]:
    """Suspend the script's mesh, and the checks that it may have switched on for its own code."""
    with jax.set_mesh(None), jax.transfer_guard("allow"), jax.numpy_rank_promotion("allow"), \
            jax.numpy_dtype_promotion("standard"), jax.debug_nans(False), jax.debug_infs(False):
        yield


@functools.cache
def _automatic(sharding: Any) -> NamedSharding:
    """Return the same placement in device memory, on a mesh whose axes leave resharding to the compiler."""
    if not isinstance(sharding, NamedSharding):
        return NamedSharding(Mesh(np.array(list(sharding.device_set)), ("device",)), PartitionSpec())
    mesh: Any = sharding.mesh
    return NamedSharding(Mesh(mesh.devices, mesh.axis_names, (AxisType.Auto,) * len(mesh.axis_names)), sharding.spec)


def sharding_of(leaf: jax.Array) -> Any:
    return _automatic(leaf.sharding) if leaf.committed else None


def mesh_of(leaf: jax.Array) -> Any:
    return _automatic(leaf.sharding).mesh if leaf.committed else None


def replicated(mesh: Any) -> Any:
    return None if mesh is None else NamedSharding(mesh, PartitionSpec())


def placed(array: Any, sharding: Any) -> Any:
    """Outside a program, return `array` with `sharding`."""
    return array if array is None or sharding is None or array.sharding == sharding else jax.device_put(array, sharding)


def on_mesh(leaf: jax.Array, mesh: Any) -> jax.Array:
    """Return a leaf as a program on `mesh` can take it. One from another mesh is replicated."""
    return placed(leaf, sharding_of(leaf) if mesh_of(leaf) == mesh else replicated(mesh))


def placed_like(result: jax.Array, leaf: jax.Array) -> jax.Array:
    """The reverse of `on_mesh`. Only the host can return a result to no device in particular."""
    if result.committed and not leaf.committed:
        return jax.device_put(np.asarray(result.addressable_data(0)))
    return placed(result, leaf.sharding if leaf.committed else None)


def constrained(array: jax.Array, sharding: Any) -> jax.Array:
    """Inside a program, return `array` with `sharding`."""
    return array if sharding is None else jax.lax.with_sharding_constraint(array, sharding)


def like(values: np.ndarray, leaf: Any) -> jax.Array:
    """Return `values`, which every process has, with the dtype and the placement of `leaf`."""
    if getattr(leaf, "sharding", None) is None or not getattr(leaf, "committed", True):
        return jax.device_put(np.array(values, leaf.dtype))
    return jax.make_array_from_callback(values.shape, leaf.sharding, lambda index: np.array(values[index], leaf.dtype))


def _slab(array: jax.Array, first: int, count: int) -> tuple[slice, int]:
    """Return the indices along the first axis that hold a run, and where it begins in them. Flattening the whole array
    instead would gather all layers of a stack."""
    inner = math.prod(array.shape[1:])
    return slice(first // inner, -(-(first + count) // inner)), first % inner


def take(array: jax.Array, first: int, count: int) -> jax.Array:
    """Return a run of the row-major elements."""
    rows, skip = _slab(array, first, count)
    return jnp.atleast_1d(array)[rows].reshape(-1)[skip:skip + count]


def put(array: jax.Array, first: int, values: jax.Array) -> jax.Array:
    """Return `array` with a run of its row-major elements replaced."""
    if len(values) == array.size:
        return values.reshape(array.shape)
    rows, skip = _slab(array, first, len(values))
    slab = jax.lax.dynamic_update_slice_in_dim(array[rows].reshape(-1), values, skip, 0)
    return jax.lax.dynamic_update_slice_in_dim(array, slab.reshape(-1, *array.shape[1:]), rows.start, 0)


def memory(address: int, shape: tuple[int, ...], dtype: Any) -> np.ndarray:
    """View libdiloco's memory."""
    size = math.prod(shape) * np.dtype(dtype).itemsize
    return np.frombuffer((ctypes.c_char * size).from_address(address), dtype).reshape(shape)


def upload(address: int, shape: tuple[int, ...], dtype: Any, mesh: Any) -> jax.Array:
    """Begin to copy integers from `address` of process 0 to all devices. The result may alias that memory."""
    if jax.process_count() == 1:
        return jax.device_put(memory(address, shape, dtype), replicated(mesh))
    source = next(device for device in mesh.devices.flat if device.process_index == 0)
    zeros = np.zeros((1, *shape), dtype)
    parts = [jax.device_put(memory(address, zeros.shape, dtype) if device == source else zeros, device)
             for device in mesh.local_devices]
    sharding = NamedSharding(mesh, PartitionSpec(mesh.axis_names))
    return _sum(jax.make_array_from_single_device_arrays((mesh.size, *shape), sharding, parts), mesh)


@functools.partial(jax.jit, static_argnums=1)
def _sum(parts: jax.Array, mesh: Any) -> jax.Array:
    return constrained(parts.sum(axis=0, dtype=parts.dtype), replicated(mesh))


class Downloads:
    """Replicated arrays on their way into libdiloco's memory. Other processes than 0 keep nothing."""

    def __init__(self) -> None:
        self._copies: list[tuple[int, jax.Array]] = []

    def add(self, address: int, array: jax.Array) -> None:
        if jax.process_index() == 0:
            self._copies.append((address, array.addressable_data(0)))
            self._copies[-1][1].copy_to_host_async()

    def finish(self) -> None:
        """Wait for the copies. Any thread may call this."""
        copies, self._copies = self._copies, []
        for address, array in copies:
            memory(address, array.shape, array.dtype)[...] = jax.device_get(array)


def check_gpu() -> None:
    """Raise JAX's reason if it has fallen back to the CPU, although this process was given a GPU."""
    if (jax.default_backend() == "cpu" and jax.config.values["jax_platforms"] != "cpu"
            and gpus.is_given(importlib.util.find_spec("jax_plugins") is not None)):
        gpus.require(f"JAX {jax.__version__}", lambda: jax.devices("cuda"))
