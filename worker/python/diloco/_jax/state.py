"""Carries an Optax state over to joiners and restarts, and keeps its schedules at the job's position.

Each leaf is one part of the handover, unsharded and with its own bits, so any mesh can continue from it. The counts of
schedules travel in the position instead, because they also continue when the moments start fresh. Adam's own count
must not: it would cancel the bias correction of empty moments."""
from __future__ import annotations

import array
import functools
import math
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax.sharding import Mesh

from .._core import library
from .._core.handover import Handover
from .._core.library import Error, Info, log
from .._core.orders import READ, Orders
from .._core.registry import Entry
from . import arrays
from .tensors import named_leaves

# Optax's states, by name so that this module needs no Optax: those whose first field is a schedule's count, and those
# that are moving averages of gradients, which a joiner soon has by itself.
SCHEDULES = ("ScaleByScheduleState", "WrappedScheduleState", "InjectHyperparamsState")
FORGETFUL = ("ScaleByAdamState", "ScaleByRmsState", "TraceState", "MuonState")


def _states(tree: Any, kinds: tuple[str, ...]) -> list[Any]:
    """Return the nodes of these types, including nested ones."""
    def is_wanted(node: Any) -> bool:
        return type(node).__name__ in kinds

    return [found for node in jax.tree.leaves(tree, is_leaf=is_wanted) if is_wanted(node)
            for found in (node, *_states(tuple(node), kinds))]


def _raw(leaf: jax.Array) -> jax.Array:
    """Inside a program, view any leaf as unsigned integers."""
    leaf = jax.random.key_data(leaf) if jnp.issubdtype(leaf.dtype, jax.dtypes.prng_key) else leaf
    return leaf.view(f"uint{8 * leaf.dtype.itemsize}")


@functools.partial(jax.jit, static_argnums=(1, 2, 3))
def _read(leaf: jax.Array, first: int, count: int, mesh: Any) -> jax.Array:
    return arrays.constrained(arrays.take(_raw(leaf), first, count), arrays.replicated(mesh))


@functools.partial(jax.jit, static_argnums=(2, 3))
def _write(leaf: jax.Array, values: jax.Array, first: int, sharding: Any) -> jax.Array:
    raw = arrays.put(_raw(leaf), first, values)
    is_key = jnp.issubdtype(leaf.dtype, jax.dtypes.prng_key)
    result = jax.random.wrap_key_data(raw, impl=jax.random.key_impl(leaf)) if is_key else raw.view(leaf.dtype)
    return arrays.constrained(result, sharding)


class State(Handover):
    """The state `tree`. Like the exchange, it reads the list `leaves` and puts new arrays into it."""

    def __init__(self, tree: Any, ranks: Orders, schedule_steps: int | None) -> None:
        named = named_leaves(tree)
        self.leaves, self._ranks, self._schedule_steps = [leaf for _, leaf in named], ranks, schedule_steps
        numbered = jax.tree.structure(tree).unflatten(range(len(named)))
        self._counts = jax.tree.leaves([node[0] for node in _states(numbered, SCHEDULES)])
        expendable = set(jax.tree.leaves(_states(numbered, FORGETFUL)))
        if schedule_steps is not None and not (self._counts and schedule_steps > 0):
            raise Error(f"schedule_steps={schedule_steps} needs a positive length, and an Optax schedule in opt_state. "
                        "For NNX, pass the model and the nnx.Optimizer themselves. Compute any other schedule from "
                        "learner.progress")
        self._indices = [index for index, leaf in enumerate(self.leaves) if index not in self._counts and leaf.size]
        self._indices.sort(key=lambda index: index not in expendable)
        self._forms = [jax.eval_shape(_raw, self.leaves[index]) for index in self._indices]
        self._settings = {index for index, (name, _) in enumerate(named) if "hyperparams" in name.split(".")}
        parts = [(f"jax/{named[index][0]}", form.size * form.dtype.itemsize)
                 for index, form in zip(self._indices, self._forms)]
        super().__init__(parts, list(range(len(parts) + 1)), expendable=len(expendable.intersection(self._indices)))
        self.exchange, self._downloads = self, arrays.Downloads()
        self._arrived: dict[int, jax.Array] = {}
        self._late: tuple[dict[str, Any], list[jax.Array], int] | None = None
        self._has_counts = False
        self._keeps_moments = self._expendable > 0
        self.registry["opt_state"] = Entry(lambda: ["opt_state"] * bool(self._indices), lambda _: None, self._restore,
                                           is_essential=len(parts) > self._expendable)
        self.registry["counts"] = Entry(lambda: ["the schedule"] * bool(self._counts), self._capture,
                                        self._restore_counts, is_essential=schedule_steps is None)

    @property
    def has_schedule(self) -> bool:
        return bool(self._counts)

    # --- the leader ---

    def _copy_tensors(self, kind: int, ranges: list[library.StateRange]) -> None:
        more = array.array("Q", [number for one in ranges for number in (one.state, one.offset, one.size, one.bytes)])
        self._ranks.order(kind, more=more.tobytes(), state=True)
        self.obey(kind, 0, more.tobytes())

    def _capture(self, is_late: bool) -> list[int]:
        return [] if is_late else [int(self.leaves[index].addressable_data(0)) for index in self._counts]

    def _position(self) -> dict[str, Any]:
        with arrays.own_settings():
            return {**self._counters(), **self.registry.capture()}

    def _save_position(self, tokens: int) -> None:
        """Copies of the counts are read at a later step, so that none waits for the device."""
        if self._late is None and self._files is not None and self._files.is_due:
            with arrays.own_settings():
                counts = [jnp.copy(self.leaves[index].addressable_data(0)) for index in self._counts]
            self._late = self._counters(), counts, tokens
        if self._late is not None and self._files is not None and all(count.is_ready() for count in self._late[1]):
            (position, counts, tokens), self._late = self._late, None
            self._files.save_position(lambda: {**position, "counts": [*map(int, jax.device_get(counts))]}, tokens)

    def finish(self) -> None:
        self._downloads.finish()

    # --- all processes ---

    def obey(self, kind: int, _number: int, more: bytes) -> None:
        numbers = array.array("Q", more)
        with arrays.own_settings():
            for part, offset, size, address in zip(*(numbers[field::4] for field in range(4))):
                index, dtype = self._indices[part], self._forms[part].dtype
                first, count = offset // dtype.itemsize, size // dtype.itemsize
                if kind == READ:
                    leaf = arrays.placed(self.leaves[index], arrays.sharding_of(self.leaves[index]))
                    self._downloads.add(address, _read(leaf, first, count, arrays.mesh_of(leaf)))
                else:
                    self._receive(index, first, address, count, dtype)

    def _receive(self, index: int, first: int, address: int, count: int, dtype: Any) -> None:
        leaf = self._arrived.get(index, self.leaves[index])
        sharding = arrays.sharding_of(leaf)
        if leaf.is_fully_addressable and self._ranks.size > 1:  # Each process has its own, as from an eager init().
            everywhere = arrays.upload(address, (count,), dtype, Mesh(np.array(jax.devices()), ("device",)))
            values: Any = np.array(everywhere.addressable_data(0))
        else:
            values = arrays.upload(address, (count,), dtype, arrays.mesh_of(leaf))
        self._arrived[index] = jnp.copy(_write(arrays.placed(leaf, sharding), values, first, sharding))
        self._arrived[index].block_until_ready()  # Until then, libdiloco's memory is in use.

    def begin(self, collected: bytes, info: Info) -> None:
        super().begin(collected, info)
        self.steps = int(self._rest.get("steps", 0))
        with arrays.own_settings():
            self.registry.restore(self._rest, self._is_under_way)
        self.follow(min(info.tokens_all / info.token_budget, 1.0) if info.token_budget else 0.0, info)

    def _restore(self, _captured: None) -> bool:
        arrived, self._arrived = self._arrived, {}
        if not self._has_tensors:
            return False
        for index in self._indices[:self._expendable] if self._has_skipped else ():
            arrived.pop(index, None)  # A transfer that failed may have left some.
        if any(jnp.issubdtype(leaf.dtype, jnp.floating) and jnp.isnan(leaf).any() for leaf in arrived.values()):
            log.warning("the optimizer state that arrived contains NaN, so it starts fresh")
            self._has_moments = False
            return False
        for index, leaf in arrived.items():
            if self._is_trusted or index not in self._settings:  # An untrusted peer must not choose the rate.
                self.leaves[index] = arrays.placed_like(leaf, self.leaves[index])
        return True

    def _restore_counts(self, counts: Any) -> bool:
        self._has_counts = isinstance(counts, list) and len(counts) == len(self._counts)
        if self._has_counts:
            self._set_counts(counts)
        return self._has_counts or self._schedule_steps is not None

    def _set_counts(self, counts: list[int]) -> None:
        with arrays.own_settings():
            for index, count in zip(self._counts, counts):
                self.leaves[index] = arrays.like(np.array(count), self.leaves[index])

    def stepped(self, tokens: int, info: Info) -> None:
        is_first = not self._has_stepped
        super().stepped(tokens, info)
        if is_first and info.tokens_all > 0 and not self._has_counts:
            self._set_counts([self.steps] * len(self._counts))
        self._save_position(info.tokens_all)

    def follow(self, progress: float, info: Info) -> None:
        """Put the schedules at the job's `progress`, if the script has given their length."""
        if self._schedule_steps is not None and info.token_budget:
            self._set_counts([math.floor(progress * self._schedule_steps + 0.5)] * len(self._counts))
