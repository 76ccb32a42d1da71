"""All use of PyTorch's private names. Each is required before the learner joins, or has a public fallback."""
from __future__ import annotations

import contextlib
import datetime
import re
import sys
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.optim import lr_scheduler

from .versions import TORCH

# `diloco submit` brings this package into any image. Without this check, an old PyTorch ends in an ImportError.
TORCH.require(torch, "compiler.is_compiling")

# What torch.compile, FSDP1 and activation checkpointing put into the names of parameters.
WRAPPED = re.compile(r"(?:^|(?<=\.))(?:_orig_mod|_fsdp_wrapped_module|_checkpoint_wrapped_module)\.")
LOCAL_TENSOR = "_local_tensor"  # A DTensor's shard, without the view that to_local() makes.
FILE_WRITER = "_open_zipfile_writer"  # The function of torch.serialization that opens the file of torch.save.
_STEP_HOOKS = ("_optimizer_step_pre_hooks", "_optimizer_step_post_hooks")


def check() -> None:
    """Check the version, and the names that any learner may need.

    Raises:
        Error: If one is missing.
    """
    TORCH.warn_if_untested()
    TORCH.require(torch, "_foreach_add_", "_foreach_copy_", f"serialization.{FILE_WRITER}")
    TORCH.require(torch.nn.Module, "_parameters", "_buffers", "_non_persistent_buffers_set")
    TORCH.require(torch.utils.data, "DataLoader._iterator", "_utils.pin_memory.pin_memory",
                  "_utils.worker._worker_info", "_utils.worker._worker_loop")  # _core/loader_workers.py looks for it.
    TORCH.require(lr_scheduler, "SequentialLR._schedulers", "SequentialLR._milestones", "ChainedScheduler._schedulers",
                  "LambdaLR._last_lr")
    TORCH.require(torch.optim.Optimizer, *_STEP_HOOKS)
    if torch.cuda.is_initialized():
        TORCH.require(torch, "_C._host_emptyCache", "cuda.get_per_process_memory_fraction")


# --- tensors and modules ---

def add_each(targets: list[torch.Tensor], sources: list[torch.Tensor]) -> None:
    if targets:
        torch._foreach_add_(targets, sources)


def copy_each(targets: list[torch.Tensor], sources: list[torch.Tensor]) -> None:
    if targets:
        torch._foreach_copy_(targets, sources)


def is_capturing() -> bool:
    """Return whether a CUDA graph records the operations of this thread."""
    return (not torch.compiler.is_compiling() and torch.cuda.is_initialized()
            and torch.cuda.is_current_stream_capturing())


def empty_caches(device: torch.device) -> None:
    """Wait for a CUDA device, and give back the memory that PyTorch has cached on it and pinned on the host."""
    torch.cuda.synchronize(device)
    torch.cuda.empty_cache()
    torch._C._host_emptyCache()


@contextlib.contextmanager
def tensors_replaced(module: torch.nn.Module, replacements: dict[int, torch.Tensor]) -> Iterator[None]:
    """Replace a module's direct parameters and buffers, by their ids. Unlike an assignment, this runs no hooks."""
    tables: tuple[dict[str, Any], ...] = module._parameters, module._buffers
    saved = [(table, dict(table)) for table in tables]
    try:
        for table, own in saved:
            table.update({key: replacements.get(id(tensor), tensor) for key, tensor in own.items()})
        yield
    finally:
        for table, own in saved:
            table.update(own)


def own_parameters(module: torch.nn.Module) -> dict[str, torch.Tensor]:
    """Return a module's direct parameters, tied ones included. Wrappers may override named_parameters."""
    return {key: own for key, own in module._parameters.items() if own is not None}


def own_buffers(module: torch.nn.Module) -> dict[str, bool]:
    """Return whether each of a module's direct buffers is persistent."""
    return {key: key not in module._non_persistent_buffers_set for key, _ in module._buffers.items()}


# --- optimizers and schedulers ---

def takes_hooks(optimizer: Any) -> bool:
    """Wrappers inherit register_step_pre_hook, but often skip the constructor that makes it work."""
    return hasattr(optimizer, _STEP_HOOKS[0])


def hide_hooks(optimizer: Any) -> None:
    """The caller restores the optimizer's attributes."""
    vars(optimizer).update({name: {} for name in _STEP_HOOKS})


def inner_schedulers(scheduler: Any) -> Sequence[Any]:
    """Return the parts of a SequentialLR or a ChainedScheduler."""
    return scheduler._schedulers


def milestones(scheduler: Any) -> list[int]:
    """Return the positions at which a SequentialLR goes on to its next part."""
    return list(map(int, scheduler._milestones))


def last_milestone(scheduler: Any) -> int:
    return max(milestones(scheduler), default=0)


def set_last_rates(scheduler: Any, rates: list[Any]) -> None:
    """Set what get_last_lr returns."""
    scheduler._last_lr = rates


# --- loaders ---

def forget_iterator(loader: Any) -> None:
    vars(loader).update(_iterator=None)


def pin_memory(batch: Any) -> Any:
    return torch.utils.data._utils.pin_memory.pin_memory(batch)


@contextlib.contextmanager
def outside_worker() -> Iterator[None]:
    """Make get_worker_info return None."""
    worker = torch.utils.data._utils.worker
    info, worker._worker_info = worker._worker_info, None
    try:
        yield
    finally:
        worker._worker_info = info


# --- torch.distributed ---

def default_store() -> Any:
    TORCH.require(dist.distributed_c10d, "_get_default_store")
    return dist.distributed_c10d._get_default_store()


def timeout_of(group: Any) -> datetime.timedelta:
    """Return how long the collectives of a process group wait."""
    group = group or dist.group.WORLD
    for device in ("cuda", "cpu"):
        with contextlib.suppress(AttributeError, RuntimeError):
            return group._get_backend(torch.device(device)).options._timeout
    return dist.default_pg_timeout


def pipeline_stage_class() -> type | None:
    """Return the base class of all stages, if the script uses torch.distributed.pipelining."""
    if (module := sys.modules.get("torch.distributed.pipelining.stage")) is None:
        return None
    TORCH.require(module, "_PipelineStageBase")
    return module._PipelineStageBase


def fsdp2_data_parallel(module: Any) -> int | None:
    """Return the ranks that shard or replicate a module's own parameters, or None if that is unknown."""
    state = module._get_fsdp_state() if hasattr(module, "_get_fsdp_state") else None
    groups = getattr(state, "_fsdp_param_groups", None) or [getattr(state, "_fsdp_param_group", None)]
    mesh = getattr(groups[0], "mesh_info", None)
    return None if mesh is None else getattr(mesh, "shard_mesh_size", 1) * getattr(mesh, "replicate_mesh_size", 1)


def fsdp2_gather_streams(modules: Sequence[Any]) -> list[Any] | None:
    """Return the streams of the all-gathers, or None if they are unknown, as before the first forward pass."""
    try:
        contexts = {id(state._comm_ctx): state._comm_ctx for state in (one._get_fsdp_state() for one in modules)}
        return [stream for one in contexts.values()
                for stream in (one.all_gather_copy_in_stream, one.all_gather_stream)]
    except AttributeError:
        return None


# --- FSDP1 ---

def is_flattened(parameter: torch.Tensor) -> bool:
    return getattr(parameter, "_fsdp_flattened", False) or getattr(parameter, "_is_flat_param", False)


def has_flat_parameter(wrapper: Any) -> bool:
    TORCH.require(wrapper, "_handle")
    return wrapper._handle is not None


class Original(NamedTuple):
    """A parameter inside a flat one. This rank has `size` elements from `start` on, at `offset` of its shard."""

    module: torch.nn.Module
    key: str
    shape: torch.Size
    start: int
    size: int
    offset: int
    parameter: torch.Tensor | None  # With use_orig_params.


class FlatUnit:
    """The flat parameter of a FullyShardedDataParallel, with the `reshard` of an FSDP2 module."""

    def __init__(self, wrapper: Any) -> None:
        self.handle = wrapper._handle
        replicas = getattr(wrapper, "_inter_node_pg", None)
        self.data_parallel: int = wrapper.world_size * (1 if replicas is None else replicas.size())

    def check(self) -> None:
        TORCH.require(self.handle, "_use_orig_params", "_local_shard", "needs_unshard", "reshard", "post_reshard")
        TORCH.require(self.handle.flat_param, "_param_infos", "_shard_param_infos", "_shared_param_infos", "_shapes",
                      "_params", "_param_extensions")

    def is_row_major(self) -> bool:
        flat = self.handle.flat_param
        return all(getattr(flat, "_contiguities", ())) and all(one is None for one in flat._param_extensions)

    def originals(self) -> Iterator[Original]:
        flat = self.handle.flat_param
        for index, (info, held) in enumerate(zip(flat._param_infos, flat._shard_param_infos)):
            yield Original(info.module, info.param_name, flat._shapes[index], held.intra_param_start_idx or 0,
                           held.numel_in_shard or 0, held.offset_in_shard or 0,
                           flat._params[index] if self.handle._use_orig_params else None)

    def ties(self) -> list[tuple[torch.nn.Module, str, torch.nn.Module, str]]:
        """Return the module and attribute of each tied parameter, and then those of its original."""
        return [(one.module, one.param_name, one.prim_module, one.prim_param_name)
                for one in self.handle.flat_param._shared_param_infos]

    def shard(self) -> torch.Tensor:
        flat = self.handle.flat_param  # Its data are the unsharded values from a forward pass to the backward pass.
        return getattr(flat, "_local_shard", flat.data)

    def reshard(self) -> None:
        flat = self.handle.flat_param
        if not hasattr(flat, "_local_shard"):  # Before the first forward pass.
            return
        if flat.data_ptr() != flat._local_shard.data_ptr() or (
                self.handle.uses_sharded_strategy and not self.handle.needs_unshard()):
            self.handle.reshard(self.handle.uses_sharded_strategy)
            self.handle.post_reshard()
