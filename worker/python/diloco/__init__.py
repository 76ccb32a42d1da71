"""Decoupled DiLoCo: a model trains as one of several learners, which may come and go. See `Learner`."""
import importlib
import importlib.util
from typing import TYPE_CHECKING

from ._core import last_words as _last_words, loader_lengths as _loader_lengths, run_warnings as _run_warnings
from ._core import local_store as _local_store
from ._core.library import Error, Interrupted, JobAbsent, JobFailed, Refused, in_job, log as _log
from ._core.results import results_dir

if TYPE_CHECKING:
    from ._data.sharded import Shards
    from ._data.stream import Stream
    from .data import Sampler
    from .evaluator import Evaluator
    from .learner import Learner
    from .tracker import Tracker

__version__ = "0.9.0"
__all__ = ["Error", "Evaluator", "Interrupted", "JobAbsent", "JobFailed", "Learner", "Refused", "Sampler", "Shards",
           "Stream", "Tracker", "results_dir"]

if in_job():
    _last_words.keep()
    _loader_lengths.watch()
    _local_store.watch()
_log.addFilter(_run_warnings.forward)

# What needs PyTorch or another framework is imported on first use.
_LATER = {"Evaluator": ".evaluator", "Learner": ".learner", "Sampler": ".data", "Stream": "._data.stream",
          "Shards": "._data.sharded", "TrainerCallback": ".huggingface", "LightningCallback": ".lightning",
          "Tracker": ".tracker"}


def __getattr__(name):
    if name in _LATER:
        return getattr(importlib.import_module(_LATER[name], __name__), name)
    if name.isidentifier() and importlib.util.find_spec(f"{__name__}.{name}"):
        return importlib.import_module(f"{__name__}.{name}")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
