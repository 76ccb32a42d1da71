"""Shortens a joiner's first steps when its optimizer starts fresh.

The learning rate is inside the script's compiled step, so the step's result is scaled instead. The weights from before
the step wait in host memory, because the script may donate them and the devices may have no room for a copy."""
from __future__ import annotations

from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from .._core import ramp
from . import arrays


@jax.jit
def _between(before: jax.Array, after: jax.Array, factor: Any) -> jax.Array:
    start = before.astype(jnp.promote_types(before.dtype, jnp.float32))
    return (start + factor * (after - start)).astype(after.dtype)


def is_fresh(state: list[jax.Array]) -> bool:
    """Return whether these leaves of an optimizer's state have moments, and all of them are zero."""
    moments = [leaf for leaf in state if leaf.ndim > 0 and jnp.issubdtype(leaf.dtype, jnp.floating)]
    with arrays.own_settings():
        return bool(moments) and not any(jnp.any(leaf) for leaf in moments)


class _HostCopy:
    """This process's shards of an array. Replicas are copied once."""

    def __init__(self, leaf: jax.Array) -> None:
        distinct = {str(shard.index): shard for shard in leaf.addressable_shards}
        values = {key: np.array(shard.data) for key, shard in distinct.items()}
        self._shards = [(values[str(shard.index)], shard.data.sharding) for shard in leaf.addressable_shards]
        self._shape, self._sharding = leaf.shape, leaf.sharding if leaf.committed else None

    def on_devices(self) -> jax.Array:
        if self._sharding is None:
            return jax.device_put(self._shards[0][0])
        return jax.make_array_from_single_device_arrays(
            self._shape, self._sharding, [jax.device_put(*shard) for shard in self._shards])


class Ramp:
    """Scales the steps of the leaves at `indices`. All processes make each call together."""

    def __init__(self, indices: list[int]) -> None:
        self._indices, self._steps = indices, 0
        self._before: dict[int, _HostCopy] = {}

    def remember(self, leaves: list[Any]) -> None:
        """Call with the leaves that the next step starts from."""
        if self._indices and self._steps < ramp.STEPS:
            with arrays.own_settings():
                self._before = {index: _HostCopy(leaves[index]) for index in self._indices}

    def shorten(self, leaves: list[Any]) -> None:
        """Call with the leaves that the step has returned. They are replaced in the list."""
        if not self._before:
            return
        factor, self._steps = np.float32(ramp.factor(self._steps)), self._steps + 1
        for index in list(self._before):
            with arrays.own_settings():
                after, sharding = leaves[index], arrays.sharding_of(leaves[index])
                before = arrays.placed(self._before.pop(index).on_devices(), sharding)
                result = _between(before, arrays.placed(after, sharding), factor)
                leaves[index] = arrays.placed_like(result, after).block_until_ready()  # One upload at a time.
