"""Decoupled DiLoCo for PyTorch: a model trains as a learner of an ensemble whose members come and go.

    learner = diloco.Learner(model)
    ...after each step of the optimiser:
    if not learner.step(tokens=batch.numel(), loss=loss):
        break

Learner and Evaluator say the rest."""
import importlib
import sys

from . import _moved, last_words, library
from ._data.stream import Stream
from ._runtime import run_warnings as _run_warnings
from .data import Sampler
from .evaluator import Evaluator
from .learner import Learner
from .library import Error, JobAbsent, JobFailed, Refused, in_job

__all__ = ["Error", "Evaluator", "JobAbsent", "JobFailed", "Learner", "Refused", "Sampler", "Stream"]

sys.meta_path.append(_moved.Finder())
if in_job():
    last_words.keep()
library.log.addFilter(_run_warnings.forward)

# What needs another package is imported when it is first asked for.
_LATER = {"TrainerCallback": ".huggingface", "LightningCallback": ".lightning"}


def __getattr__(name):
    if name not in _LATER:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(_LATER[name], __name__), name)
