"""Finds the original parameters inside FSDP1 (FullyShardedDataParallel), with and without use_orig_params.

FSDP1 concatenates a module's parameters into one flat parameter and gives each rank a range of it. It has no public way
to tell which, so this module reads its private tables, and is the only one that does."""
from __future__ import annotations

import sys
import weakref
from typing import Any

import torch

from .._core.library import Error
from .._optim import objects
from ..shards import Box, Held

_WRAPPERS: weakref.WeakKeyDictionary[torch.nn.Module, list[weakref.ref[Any]]] = weakref.WeakKeyDictionary()


class _Range(Held):
    """The elements of an original parameter that lie in this rank's shard of a flat parameter."""

    def __init__(self, handle: Any, index: int) -> None:
        flat, info = handle.flat_param, handle.flat_param._shard_param_infos[index]
        self._handle, self._first = handle, info.offset_in_shard or 0
        box = Box((info.intra_param_start_idx or 0,), (info.numel_in_shard or 0,))
        parameter, offset = (flat._params[index], 0) if handle._use_orig_params else (flat, self._first)
        super().__init__(parameter, flat._shapes[index], box, offset)

    def to_local(self) -> torch.Tensor:
        flat = self._handle.flat_param  # Its data are the unsharded values from a forward pass to the backward pass.
        shard: torch.Tensor = getattr(flat, "_local_shard", flat.data)
        return shard.narrow(0, self._first, self.box.count)

    def full_tensor(self) -> torch.Tensor:
        """Return the unsharded tensor. All ranks of the shard group call this together."""
        values = torch.zeros(self.numel(), dtype=self.dtype, device=self._handle.device)
        values.narrow(0, self.box.start[0], self.box.count).copy_(self.to_local())
        if self._handle.uses_sharded_strategy:
            torch.distributed.all_reduce(values.view(torch.uint8), group=self._handle.process_group)
        return values.view(self.shape)


class Unit:
    """One flat parameter, with the `reshard` of an FSDP2 module."""

    def __init__(self, wrapper: Any) -> None:
        self.handle = wrapper._handle
        replicas = getattr(wrapper, "_inter_node_pg", None)
        self.data_parallel: int = wrapper.world_size * (1 if replicas is None else replicas.size())

    def reshard(self) -> None:
        flat = self.handle.flat_param
        if not hasattr(flat, "_local_shard"):  # Before the first forward pass.
            return
        if flat.data_ptr() != flat._local_shard.data_ptr() or (
                self.handle.uses_sharded_strategy and not self.handle.needs_unshard()):
            self.handle.reshard(self.handle.uses_sharded_strategy)
            self.handle.post_reshard()


def is_flattened(parameter: torch.Tensor) -> bool:
    return getattr(parameter, "_fsdp_flattened", False) or getattr(parameter, "_is_flat_param", False)


def units(model: torch.nn.Module) -> list[Unit]:
    """Return the flat parameters of a model. Lightning passes the module inside the outermost wrapper."""
    if model not in _WRAPPERS:
        if not any(map(is_flattened, model.parameters())):
            return []
        modules, kind = set(model.modules()), sys.modules["torch.distributed.fsdp"].FullyShardedDataParallel
        found = [wrapper for wrapper in objects.instances(kind) if wrapper.module in modules]
        if not found or not all(hasattr(wrapper, "_handle") for wrapper in found):
            raise Error("FSDP1 (FullyShardedDataParallel) needs PyTorch 2.1 or later, and the whole wrapped model")
        _WRAPPERS[model] = [weakref.ref(wrapper) for wrapper in found if wrapper._handle is not None]
    return [Unit(wrapper()) for wrapper in _WRAPPERS[model]]


def originals(model: torch.nn.Module) -> dict[torch.nn.Module, dict[str, Held]]:
    """Return the flattened parameters by module and attribute. Tied ones are the same object."""
    found: dict[torch.nn.Module, dict[str, Held]] = {}
    for unit in units(model):
        flat = unit.handle.flat_param
        if not all(getattr(flat, "_contiguities", ())) or any(one is not None for one in flat._param_extensions):
            raise Error("FSDP1 is not supported on top of tensor parallelism or with channels_last parameters. Use "
                        "FSDP2: fully_shard, or fsdp_version: 2 in Accelerate's configuration")
        for index, info in enumerate(flat._param_infos):
            found.setdefault(info.module, {})[info.param_name] = _Range(unit.handle, index)
        for tied in flat._shared_param_infos:
            found.setdefault(tied.module, {})[tied.param_name] = found[tied.prim_module][tied.prim_param_name]
    return found
