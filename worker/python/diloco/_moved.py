"""Keeps the import paths of modules that were released at the top of the package, such as `diloco._stream`."""
from __future__ import annotations

import importlib
import importlib.abc
import importlib.machinery
import sys
from types import ModuleType

# Where modules are now, where they were between the top and there, and their names.
_MOVES = [
    ("_exchange", "", "codec devices fragment memory orthogonal relay shard_exchange spans strips transfers"),
    ("_state", "", "optimizer_state schedule state_exchange training_state"),
    ("_data", "", "bookmarks feed fingerprint loaders stream stream_parts stream_reader"),
    ("_model", "", "description fsdp1 mirrors stages unexchanged unsupported"),
    ("_runtime", "", "control network"),
    ("_trainers", "", "trainer_folders trainer_schedule"),
    ("_core", "_runtime.", "job progress run_warnings watchdog"),
    ("_core", "_state.", "state_files"),
    ("_optim", "_state.", "family objects weight_copies"),
]
PATHS = {f"diloco.{old}{name}": f"diloco.{package}.{name}"
         for package, between, names in _MOVES for name in names.split() for old in ("_", between) if old}
PATHS.update({"diloco._selftest_learners": "diloco._selftest.learners", "diloco.last_words": "diloco._core.last_words"})
PATHS.update({f"diloco.{old}": "diloco._optim.adapter"
              for old in ("_step_scale", "_state.step_scale", "_state.optimizer_watch")})
PATHS.update({f"diloco.{old}": "diloco._core.ledger" for old in ("_leases", "_data.leases")})


class Finder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports a module under its old name."""

    def find_spec(self, name: str, *_: object, **__: object) -> importlib.machinery.ModuleSpec | None:
        return importlib.machinery.ModuleSpec(name, self) if name in PATHS else None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(PATHS[module.__name__])
