"""Keeps the import paths of modules that were released at the top of the package, such as `diloco._stream`."""
from __future__ import annotations

import importlib
import importlib.abc
import importlib.machinery
import sys
from types import ModuleType

_SUBPACKAGES = {
    "_exchange": "codec devices fragment memory orthogonal relay shard_exchange spans strips transfers",
    "_state": "objects optimizer_state schedule state_exchange state_files step_scale training_state",
    "_data": "bookmarks feed fingerprint leases loaders stream stream_parts stream_reader",
    "_model": "description fsdp1 mirrors stages unexchanged unsupported",
    "_runtime": "control network",
    "_core": "job progress run_warnings watchdog",
    "_trainers": "trainer_folders trainer_schedule",
}
PATHS = {f"diloco._{name}": f"diloco.{package}.{name}"
         for package, names in _SUBPACKAGES.items() for name in names.split()}
PATHS.update({f"diloco._runtime.{name}": f"diloco._core.{name}" for name in _SUBPACKAGES["_core"].split()})
PATHS.update({"diloco._selftest_learners": "diloco._selftest.learners", "diloco.last_words": "diloco._core.last_words"})


class Finder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports a module under its old name."""

    def find_spec(self, name: str, *_: object, **__: object) -> importlib.machinery.ModuleSpec | None:
        return importlib.machinery.ModuleSpec(name, self) if name in PATHS else None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(PATHS[module.__name__])
