"""Predicts whether callbacks will unfreeze parameters during training, as gradual fine-tuning does.

A job cannot add tensors later, and exchanging every frozen one would make adapters and frozen teachers expensive. So
the hooks' code is searched for a way to a write of `requires_grad`. A wrong yes costs traffic. A wrong no is noticed at
the step that unfreezes, and raises an error."""
from __future__ import annotations

import contextlib
import dis
import inspect
import types
from collections.abc import Iterable, Iterator
from typing import Any

import torch

from .._optim import deepspeed

DEPTH_MAX = 4  # Calls between a hook and the write.
_EARLY_HOOKS = ("on_init_end", "on_fit_start")
_RESTORING = ("toggle_optimizer", "untoggle_optimizer", "toggled_optimizer")


def is_expected(owners: Iterable[Any], model: torch.nn.Module) -> bool:
    """Return whether a hook of one of `owners` can reach code that sets `requires_grad`."""
    owners = list(owners)
    scopes = [*owners, *{type(module) for module in model.modules()}]
    functions = [getattr(owner, name) for owner in owners for name in dir(type(owner))
                 if name.startswith("on_") and name not in _EARLY_HOOKS]
    seen: set[types.CodeType] = set()
    for _ in range(DEPTH_MAX):
        called = []
        for function in (inspect.unwrap(getattr(one, "__func__", one)) for one in functions if callable(one)):
            code = getattr(function, "__code__", None)
            if code is None or code in seen or (function.__module__ or "").startswith(("diloco.", "torch.")):
                continue
            seen.add(code)
            for instruction in _instructions(code):
                name = instruction.argval
                if name == "requires_grad_" or (name, instruction.opname) == ("requires_grad", "STORE_ATTR"):
                    return True
                if instruction.opcode in dis.hasname and name not in _RESTORING:
                    called += [function.__globals__.get(name),
                               *(inspect.getattr_static(one, name, None) for one in scopes)]
        functions = [getattr(one, "__func__", one) for one in called]
    return False


def _instructions(code: types.CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for inner in code.co_consts:
        if isinstance(inner, types.CodeType):
            yield from _instructions(inner)


def candidates(model: torch.nn.Module) -> list[torch.Tensor]:
    """Return the frozen parameters that can be exchanged. The base model of an adapter stays frozen, and so does
    what ZeRO has no master weights for."""
    if deepspeed.is_used(model) or any(hasattr(module, "peft_config") for module in model.modules()):
        return []
    return [tensor for tensor in model.parameters() if not tensor.requires_grad and tensor.dtype == torch.float32]


@contextlib.contextmanager
def trainable(parameters: list[torch.Tensor]) -> Iterator[None]:
    for tensor in parameters:
        tensor.requires_grad_(True)
    try:
        yield
    finally:
        for tensor in parameters:
            tensor.requires_grad_(False)
