"""Gives the audit (_core/audit.py) what only PyTorch knows: the optimizers' rates, and where torch.save writes."""
from __future__ import annotations

import functools
from collections.abc import Iterable
from typing import Any

import torch

from .._core import audit


def highest_rate(optimizers: Iterable[Any]) -> float | None:
    """Return None if there is no rate, or if reading it would wait for an accelerator."""
    rates = [group.get("lr") for optimizer in optimizers for group in optimizer.param_groups]
    return max((float(rate) for rate in rates if isinstance(rate, (int, float))
                or isinstance(rate, torch.Tensor) and rate.device.type == "cpu"), default=None)


@functools.cache
def watch_torch_save() -> None:
    """torch.save opens a path in C++, which raises no audit event in Python."""
    original = getattr(torch.serialization, "_open_zipfile_writer", None)
    if original is None:
        return

    def open_writer(target: Any, *arguments: Any, **options: Any) -> Any:
        audit.wrote(target)
        return original(target, *arguments, **options)

    vars(torch.serialization)["_open_zipfile_writer"] = open_writer
