"""Turns what a script passes into leaves, and back. A pytree is rebuilt; a module or optimizer of Flax NNX is updated
in place, and its variables say by their types how they are exchanged."""
from __future__ import annotations

import sys
from typing import Any

import jax
import numpy as np

from .._core.library import Error
from . import arrays
from .tensors import Kinds, named_leaves


def _nnx() -> Any:
    """A script that has such objects has imported this module."""
    return sys.modules.get("flax.nnx")


def _is_module(value: Any) -> bool:
    return _nnx() is not None and isinstance(value, _nnx().Module)


def _is_optimizer(value: Any) -> bool:
    return _nnx() is not None and isinstance(value, _nnx().Optimizer)


def pytree(given: Any) -> Any:
    """Leave out a module's random streams and scratch variables, which each learner has for itself."""
    if not _is_module(given):
        return given
    nnx = _nnx()
    return nnx.state(given, nnx.Not(nnx.Any(nnx.RngState, nnx.Cache, nnx.Intermediate, nnx.Perturbation)))


def kinds(params: Any, optimizer: Any = None) -> Kinds:
    """What the optimizer updates is trained, other parameters are frozen, and all other variables are averaged."""
    if not _is_module(params):
        return Kinds(tables(params), statistics(params))
    nnx = _nnx()

    def paths(tree: Any) -> frozenset[str]:
        return frozenset(path for path, _ in named_leaves(tree))

    everything, parameters = paths(pytree(params)), paths(nnx.state(params, nnx.Param))
    trained = paths(nnx.state(params, optimizer.wrt)) if _is_optimizer(optimizer) else parameters
    held = [node.embedding for _, node in nnx.iter_graph(params) if isinstance(node, nnx.Embed)]
    embeddings = paths(nnx.state(params, lambda _, variable: any(variable is table for table in held)))
    return Kinds(embeddings, everything - parameters - trained, parameters - trained)


def tables(params: Any) -> frozenset[str]:
    """Return the paths of a pytree's embedding tables. Without their modules, only Flax's name for them is left."""
    return frozenset(path for path, leaf in ([] if _is_module(params) else named_leaves(params))
                     if np.ndim(leaf) == 2 and path.removesuffix(".value").endswith(".embedding"))


def statistics(params: Any) -> frozenset[str]:
    """Return the paths of a pytree that Flax marks as batch statistics: NNX by their type, and Linen by collection."""
    def is_statistic(node: Any) -> bool:
        return _nnx() is not None and isinstance(node, _nnx().BatchStat)

    if _is_module(params):
        return frozenset()
    marks = [is_statistic(node) for node in jax.tree.leaves(params, is_leaf=is_statistic)
             for _ in jax.tree.leaves(node)]
    return frozenset(path for (path, _), is_marked in zip(named_leaves(params), marks)
                     if is_marked or "batch_stats" in path.split(".")[:-1])


def diverge(params: Any, *who: int) -> None:
    """Give a module's random streams, such as those of dropout, other keys than with any other `who`."""
    def folded(key: jax.Array) -> jax.Array:
        if key.ndim:  # One for each scanned layer.
            return jax.vmap(folded)(key)
        for word in np.array(who, np.uint64).view(np.uint32):
            key = jax.random.fold_in(key, word)
        return key

    if _is_module(params):
        with arrays.own_settings():
            _nnx().update(params, jax.tree.map(lambda key: arrays.placed_like(jax.jit(folded)(key), key),
                                               _nnx().state(params, _nnx().RngKey)))


class Tree:
    """The argument `what` of a learner's calls, which must keep the structure of `given`."""

    def __init__(self, given: Any, what: str) -> None:
        self.structure: Any = jax.tree.structure(pytree(given))
        self._is_module, self._what = _is_module(given), what
        self.is_in_place = self._is_module or _is_optimizer(given)
        self._owner: Any = None
        self._held: list[Any] = []  # The owner's leaves.

    def leaves(self, given: Any) -> list[Any]:
        leaves, found = jax.tree.flatten(pytree(given) if self._is_module else given)
        if found != self.structure:
            raise Error(f"{self._what} must keep the structure that the learner was created with, {self.structure}, "
                        f"but is {found}")
        if leaves and isinstance(leaves[0], jax.core.Tracer):
            raise Error("call learner.step between two calls of the compiled step, not inside jax.jit")
        if self.is_in_place:
            self._owner, self._held = given, list(leaves)
        return leaves

    def result(self, leaves: list[Any]) -> Any:
        """Return the last argument with these leaves."""
        if not self.is_in_place:
            return self.structure.unflatten(leaves)
        changed = [index for index, (new, old) in enumerate(zip(leaves, self._held)) if new is not old]
        if changed and _is_module(self._owner):
            _nnx().update(self._owner, self.structure.unflatten(leaves))
        elif changed:  # A schedule's count changes at every step, so the rest is not visited.
            variables = jax.tree.leaves(self._owner, is_leaf=lambda node: isinstance(node, _nnx().Variable))
            for index in changed:
                variables[index].set_raw_value(leaves[index])
        self._held = list(leaves)
        return self._owner
