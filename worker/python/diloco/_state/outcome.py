"""Gives the audit (_core/audit.py) what only PyTorch knows: the optimizers' rates, and where tensors are saved."""
from __future__ import annotations

import contextlib
import functools
import importlib
from collections.abc import Iterable
from types import ModuleType
from typing import Any

import torch

from .._core import audit, patches
from .._libraries import pytorch


def highest_rate(optimizers: Iterable[Any]) -> float | None:
    """Return None if there is no rate, or if reading it would wait for an accelerator."""
    highest = None
    for optimizer in optimizers:
        for group in optimizer.param_groups:
            rate = group.get("lr")
            if isinstance(rate, (int, float)) or isinstance(rate, torch.Tensor) and rate.device.type == "cpu":
                highest = float(rate) if highest is None else max(highest, float(rate))
    return highest


@functools.cache
def watch_torch_save() -> None:
    """torch.save and safetensors open their files in native code, which raises no audit event in Python."""
    _watch(torch.serialization, pytorch.FILE_WRITER, path_index=0)
    # The script may import it only when it saves. An unused installation may not fit this version of PyTorch.
    with contextlib.suppress(ImportError, AttributeError):
        _watch(importlib.import_module("safetensors.torch"), "serialize_file", path_index=1)


def _watch(module: ModuleType, name: str, path_index: int) -> None:
    def write(original: Any, *arguments: Any, **options: Any) -> Any:
        audit.wrote(arguments[path_index] if path_index < len(arguments) else None)
        return original(*arguments, **options)

    patches.wrap(module, name, write)
