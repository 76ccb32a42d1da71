"""Finds a script's optimizers, schedulers and scalers, and converts their small state to JSON and back.

State comes from other learners, so it is never unpickled."""
from __future__ import annotations

import gc
import numbers
from collections.abc import Iterable, Mapping
from typing import Any

import torch

from .._core.library import Error

ELEMENTS_MAX = 1024  # Longer lists and tensors are tables of the script's, not state.
DEPTH_MAX = 8


def instances(*bases: type) -> list[Any]:
    """Return the live instances of classes and their subclasses. An optimizer has no reference to its scheduler."""
    kinds = list(bases)
    for known in kinds:
        kinds.extend(known.__subclasses__())
    return [found for found in referrers(*kinds) if issubclass(type(found), bases)]


def referrers(*targets: object) -> list[Any]:
    """Like gc.get_referrers, but also finds what gc.freeze() has set aside."""
    is_frozen = gc.get_freeze_count() > 0
    gc.unfreeze()
    try:
        return gc.get_referrers(*targets)
    finally:
        if is_frozen:
            gc.freeze()


def flatten(given: Any, noun: str) -> list[Any]:
    """Return the objects in the argument called `noun`: one, or any nesting of containers and wrappers.

    A wrapper has an attribute that is called like the argument, as in Accelerate (`optimizer`), Lightning
    (`_optimizer`) and torchtitan (`optimizers`).

    Raises:
        Error: If something in it has no state dict."""
    if given is None or given is False:
        return []
    inner = [getattr(given, name, None) for name in (noun + "s", noun, "_" + noun)]
    if any(part is not None for part in inner):
        parts: Iterable[Any] = [part for part in inner if part is not given]
    elif isinstance(given, Mapping):
        parts = given.values()
    elif isinstance(given, Iterable) and not isinstance(given, (str, bytes, torch.Tensor, torch.nn.Module)):
        parts = given
    elif hasattr(given, "param_groups" if noun == "optimizer" else "load_state_dict"):
        return [given]
    else:
        parts = [part for part in getattr(given, "__dict__", {}).values() if hasattr(part, "load_state_dict")]
        if not parts:
            raise Error(f"{noun}= got a {type(given).__name__}: pass one {noun}, or a list or dict of them")
    return list({id(found): found for part in parts for found in flatten(part, noun)}.values())


def plain(value: Any, depth: int = 0, is_late: bool = False) -> Any:
    """Return `value` as JSON data, with None in place of what JSON cannot hold.

    `is_late`: a CUDA tensor becomes a copy on the host, which is valid once the current stream has come this far."""
    if isinstance(value, (bool, int, str)):
        return value
    if isinstance(value, numbers.Real):
        return int(value) if isinstance(value, numbers.Integral) else float(value)
    if type(value) is torch.Tensor and value.numel() <= ELEMENTS_MAX and not value.is_complex():
        return value.to("cpu", non_blocking=True) if is_late and value.is_cuda else value.tolist()
    if isinstance(value, (list, tuple)) and len(value) <= ELEMENTS_MAX and depth < DEPTH_MAX:
        return [plain(part, depth + 1, is_late) for part in value]
    if isinstance(value, Mapping) and len(value) <= ELEMENTS_MAX and depth < DEPTH_MAX:
        return {str(key): plain(part, depth + 1, is_late) for key, part in value.items()}
    return None


def merged(own: Any, theirs: Any) -> Any:
    """Return `own` with the values of `theirs`, a result of `plain`. Tensors are updated in place."""
    if theirs is None or plain(own) == theirs:
        return own
    if isinstance(own, torch.Tensor):
        value = torch.tensor(theirs, dtype=own.dtype, device=own.device)
        return own.copy_(value) if value.numel() in (1, own.numel()) else value
    if isinstance(own, Mapping):
        return {key: merged(part, theirs.get(str(key))) for key, part in own.items()}
    if isinstance(own, (list, tuple)) and len(own) == len(theirs):
        parts = list(map(merged, own, theirs))
        return tuple(parts) if isinstance(own, tuple) else parts
    return theirs
