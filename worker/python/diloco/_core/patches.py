"""Lists what the package changes for the whole process, and replaces the functions among that.

docs/pytorch-reference.md has the same list. Outside a job, nothing changes."""
from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

PATCHES = {  # With the module that says why.
    "sys.meta_path": "loader_lengths, local_store", "sys.excepthook": "last_words",
    "torch.distributed.rendezvous.TCPStore": "local_store",
    "DataLoader.__len__": "loader_lengths", "BatchSampler.__len__": "loader_lengths",
    "signal.signal": "notice, member, _trainers.driver", "os.register_at_fork": "notice",
    "BaseProcess.start": "loader_workers", "forkserver.connect_to_new_process": "loader_workers",
    "sys.addaudithook": "audit", "torch.serialization._open_zipfile_writer": "_state.outcome",
    "safetensors.torch.serialize_file": "_state.outcome", "register_optimizer_step_pre_hook": "_optim.adapter",
    "huggingface_hub.utils.DEFAULT_IGNORE_PATTERNS": "_trainers.trainer_folders",
    "atexit": "member, audit, tracker, _data.stream_parts, _jax"}


def wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
    """Replace a function of a module or class by `wrapper`, which gets the original before its arguments."""
    assert f"{owner.__name__}.{name}" in PATCHES, f"{owner.__name__}.{name} is not listed"
    if (original := getattr(owner, name, None)) is not None:
        setattr(owner, name, functools.wraps(original)(lambda *given, **named: wrapper(original, *given, **named)))
