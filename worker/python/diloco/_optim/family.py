"""Finds the optimizers inside an optimizer, and everything that they hold, without relying on attribute names."""
from __future__ import annotations

import collections
import functools
import inspect
from collections.abc import Iterator, Mapping
from typing import Any

import torch

from .._data.loaders import is_a
from .._libraries import lightning, versions
from . import objects

Path = tuple[Any, ...]  # Attribute names, keys and indices that lead from an optimizer to something that it holds.
DEPTH_MAX = 8


def is_optimizer(value: object) -> bool:
    return not isinstance(value, type) and all(hasattr(value, name) for name in ("param_groups", "step", "state"))


def has_modes(optimizer: Any) -> bool:
    """Return whether an optimizer switches between training and evaluation, as schedule-free ones do."""
    return callable(getattr(optimizer, "train", None)) and callable(getattr(optimizer, "eval", None))


def builtin_class(optimizer: Any) -> type | None:
    """Return the class of torch.optim whose code an optimizer runs. A subclass counts if it overrides no method but
    the constructor."""
    kind: Any = type(optimizer)
    return _builtin_parent(kind)


@functools.lru_cache(maxsize=64)
def _builtin_parent(kind: type) -> type | None:
    parent = next((one for one in kind.__mro__ if f"{one.__module__}.".startswith("torch.optim.")), None)
    if parent is None or parent is torch.optim.Optimizer:
        return None
    methods = [name for name, _ in inspect.getmembers(parent, inspect.isfunction) if name != "__init__"]
    # PyTorch wraps `step` for each class. A script's own wrapper may have a __wrapped__ too, and is not removed.
    unwrap = functools.partial(inspect.unwrap, stop=lambda one: not getattr(one, "__globals__", {}).get(
        "__name__", "").startswith("torch."))
    return parent if all(unwrap(getattr(kind, name)) is unwrap(getattr(parent, name)) for name in methods) else None


def is_builtin(optimizer: Any) -> bool:
    """Return whether only the code of torch.optim changes the weights. torchtitan's container just steps its parts."""
    return all(builtin_class(one) or (type(one).__name__ == "OptimizersContainer"
                                      and type(one).__module__.startswith("torchtitan.")) for one in inside(optimizer))


def _children(value: Any) -> Mapping[Any, Any]:
    if isinstance(value, (list, tuple, collections.deque)):
        return dict(enumerate(value))
    return value if isinstance(value, dict) else vars(value) if is_optimizer(value) else {}


def walk(root: Any) -> Iterator[tuple[Path, Any]]:
    """Yield the containers, optimizers and tensors that `root` holds, each once. Parameters are left out."""
    seen = {id(tensor) for group in root.param_groups for tensor in group["params"]}
    queue: collections.deque[tuple[Path, Any]] = collections.deque([((), root)])
    while queue:
        path, value = queue.popleft()
        if id(value) in seen or isinstance(value, (torch.nn.Parameter, int, float, str)):
            continue
        seen.add(id(value))
        if isinstance(value, (torch.Tensor, dict, list, tuple, collections.deque)) or is_optimizer(value):
            yield path, value
            if len(path) < DEPTH_MAX:
                queue.extend(((*path, key), child) for key, child in _children(value).items())


def follow(root: Any, path: Path) -> Any:
    """Return what is at `path` now, or None."""
    for key in path:
        if isinstance(root, (list, tuple, collections.deque)):
            root = root[key] if key < len(root) else None
        else:
            root = _children(root).get(key)
    return root


def inside(optimizer: Any) -> list[Any]:
    """Return an optimizer and those that it holds."""
    return [value for _, value in walk(optimizer) if is_optimizer(value)]


class Family:
    """The optimizers in a script's argument `optimizer=`.

    Attributes:
        roots: Those that the script steps, without the wrappers of Accelerate and Lightning.
        named: Those that `objects.flatten` finds. They come first in the saved state.
        others: The rest of those that have a state of their own.
        members: Both.
        leaves: Those that hold no other optimizer, and so apply the learning rate.
    """

    def __init__(self, given: Any) -> None:
        given = list(given) if isinstance(given, Iterator) else given
        self.named = objects.flatten(given, "optimizer")
        outermost = _outermost(given)
        everybody = {id(one): one for root in (*self.named, *outermost) for one in inside(root)}
        held = {id(one) for root in everybody.values() for one in inside(root)[1:]}
        self.roots = [one for key, one in everybody.items() if key not in held] or self.named
        self.leaves = [one for one in everybody.values() if len(inside(one)) == 1]
        by_state, named = {id(one.state): one for one in self.named}, set(map(id, self.named))
        self.others = [one for one in everybody.values() if by_state.setdefault(id(one.state), one) is one
                       and id(one) not in named]
        self.members = [*self.named, *self.others]


def _outermost(given: Any) -> list[Any]:
    if is_a(given, "accelerate", "AcceleratedOptimizer"):
        versions.ACCELERATE.warn_if_untested()
        return _outermost(given.optimizer)
    if any(is_a(given, package, *lightning.OPTIMIZER_WRAPPERS)
           for package in ("lightning", "pytorch_lightning", "lightning_fabric")):
        return _outermost(given.optimizer)
    if is_optimizer(given):
        return [given]
    parts = given.values() if isinstance(given, Mapping) else given if isinstance(given, (list, tuple, set)) else ()
    return [one for part in parts for one in _outermost(part)]
