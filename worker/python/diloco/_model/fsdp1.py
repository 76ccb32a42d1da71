"""Finds the original parameters inside FSDP1 (FullyShardedDataParallel), with and without use_orig_params.

FSDP1 concatenates a module's parameters into one flat parameter and gives each rank a range of it."""
from __future__ import annotations

import sys
import weakref
from typing import Any

import torch

from .._core.library import Error
from .._libraries.pytorch import FlatUnit, Original, has_flat_parameter, is_flattened
from .._optim import objects
from ..shards import Box, Held

_WRAPPERS: weakref.WeakKeyDictionary[torch.nn.Module, list[weakref.ref[Any]]] = weakref.WeakKeyDictionary()


class _Range(Held):
    """The elements of an original parameter that lie in this rank's shard of a flat parameter."""

    def __init__(self, unit: FlatUnit, original: Original) -> None:
        self._unit, self._handle, self._first = unit, unit.handle, original.offset
        is_flat = original.parameter is None
        super().__init__(unit.handle.flat_param if is_flat else original.parameter, original.shape,
                         Box((original.start,), (original.size,)), original.offset if is_flat else 0)

    def to_local(self) -> torch.Tensor:
        return self._unit.shard().narrow(0, self._first, self.box.count)

    def full_tensor(self) -> torch.Tensor:
        """Return the unsharded tensor. All ranks of the shard group call this together."""
        values = torch.zeros(self.numel(), dtype=self.dtype, device=self._handle.device)
        values.narrow(0, self.box.start[0], self.box.count).copy_(self.to_local())
        if self._handle.uses_sharded_strategy:
            torch.distributed.all_reduce(values.view(torch.uint8), group=self._handle.process_group)
        return values.view(self.shape)


def units(model: torch.nn.Module) -> list[FlatUnit]:
    """Return the flat parameters of a model. Lightning passes the module inside the outermost wrapper."""
    if model not in _WRAPPERS:
        if not any(map(is_flattened, model.parameters())):
            return []
        modules, kind = set(model.modules()), sys.modules["torch.distributed.fsdp"].FullyShardedDataParallel
        found = [wrapper for wrapper in objects.instances(kind) if wrapper.module in modules]
        if not found:
            raise Error("FSDP1 (FullyShardedDataParallel) needs the whole wrapped model")
        found = list(filter(has_flat_parameter, found))
        for wrapper in found:
            FlatUnit(wrapper).check()
        _WRAPPERS[model] = [weakref.ref(wrapper) for wrapper in found]
    return [FlatUnit(wrapper()) for wrapper in _WRAPPERS[model]]


def originals(model: torch.nn.Module) -> dict[torch.nn.Module, dict[str, Held]]:
    """Return the flattened parameters by module and attribute. Tied ones are the same object."""
    found: dict[torch.nn.Module, dict[str, Held]] = {}
    for unit in units(model):
        if not unit.is_row_major():
            raise Error("FSDP1 is not supported on top of tensor parallelism or with channels_last parameters. Use "
                        "FSDP2: fully_shard, or fsdp_version: 2 in Accelerate's configuration")
        for original in unit.originals():
            found.setdefault(original.module, {})[original.key] = _Range(unit, original)
        for module, key, first_module, first_key in unit.ties():
            found.setdefault(module, {})[key] = found[first_module][first_key]
    return found
