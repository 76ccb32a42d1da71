"""Notes which PyTorch loaders a script has asked for their length, since it may have built a schedule from that.

Scripts ask long before they create their learner, so the watch begins when the package is imported in a job. It never
imports PyTorch itself. A loader that it has not watched from the start counts as measured."""
from __future__ import annotations

import contextlib
import gc
import sys
import weakref
from collections.abc import Iterator
from typing import Any

from . import patches
from .display import is_displayed

_measured: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
_probes: list[list[Any]] = []  # While the package itself asks, the objects that are reached go here instead.


class _Watch:
    """Stands among the import system's finders only to notice that PyTorch's loaders have been imported."""

    is_on = False

    def find_spec(self, *_: object) -> None:
        if not self.is_on and hasattr(data := sys.modules.get("torch.utils.data"), "BatchSampler"):
            self.is_on = True
            for kind in _kinds(data):
                patches.wrap(kind, "__len__", _length)


def _kinds(data: Any) -> tuple[type, ...]:
    """A subclass of DataLoader may take its length straight from its batch sampler."""
    return data.DataLoader, data.BatchSampler


def _length(original: Any, loader: Any) -> Any:
    if _probes:
        _probes[-1].append(loader)
    elif id(loader) not in _measured and not is_displayed():
        _measured[id(loader)] = loader
    return original(loader)


def watch() -> None:
    """Begin to watch, now or as soon as the script imports PyTorch."""
    (finder := _Watch()).find_spec()
    if finder.is_on:
        kinds = _kinds(sys.modules["torch.utils.data"])
        _measured.update({id(found): found for found in gc.get_objects() if issubclass(type(found), kinds)})
    else:
        sys.meta_path.insert(0, finder)


@contextlib.contextmanager
def unwatched() -> Iterator[list[Any]]:
    """Keep the package's own calls of len() from counting. Yields the watched objects that they reach."""
    _probes.append([])
    try:
        yield _probes[-1]
    finally:
        _probes.pop()


def measure(loader: Any) -> tuple[int, bool]:
    """Return the length of a loader or 0, and whether the script may have asked for it before."""
    with unwatched() as reached:
        try:
            length = len(loader)
        except Exception:  # A script need not have a length that works.
            return 0, False
    return length, not reached or any(id(one) in _measured for one in reached)
