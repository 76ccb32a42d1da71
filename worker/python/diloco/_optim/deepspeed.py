"""The master weights of DeepSpeed ZeRO 1, 2 and 3. No other module uses DeepSpeed's private names.

Stages 1 and 2 concatenate the parameters of a group and give each rank one range of the result. Stage 3 gives each rank
one range of every parameter, frozen ones included, and concatenates those. Either way a rank holds one run of a
parameter's elements, so learners of any stage and size exchange the same tensors."""
from __future__ import annotations

import contextlib
import sys
import types
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist

from .._core.library import Error
from .._data.loaders import is_a
from .._libraries.versions import DEEPSPEED
from ..shards import Box, Held
from . import family, objects
from .masters import Master, Masters

_SCHEDULERS = ("WarmupLR", "WarmupCosineLR", "OneCycle", "LRRangeTest")  # WarmupDecayLR is a WarmupLR.
_SCALER_STATE = ("cur_scale", "cur_iter", "last_overflow_iter", "cur_hysteresis")


class _Frozen(Held):
    """This rank's elements of a frozen parameter under stage 3."""

    def __init__(self, parameter: Any, device: torch.device) -> None:
        self._group, self._gathers_on = parameter.ds_process_group, device
        super().__init__(parameter, parameter.ds_shape, _stage3_box(parameter))

    def to_local(self) -> torch.Tensor:
        shard: torch.Tensor = self.parameter.ds_tensor.detach()
        return shard[:self.box.count]

    def full_tensor(self) -> torch.Tensor:
        """Return the unsharded tensor, without disturbing ZeRO's prefetching. All ranks call this together."""
        shard = self.parameter.ds_tensor.detach().to(self._gathers_on)
        shards: torch.Tensor = shard.new_empty(dist.get_world_size(self._group), len(shard))
        dist.all_gather(list(shards.view(torch.uint8)), shard.view(torch.uint8), group=self._group)
        return shards.flatten()[:self.numel()].view(self.shape)


def _stage3_box(parameter: Any) -> Box:
    size = parameter.ds_tensor.ds_numel  # The last ranks hold padding.
    first = min(size * dist.get_rank(parameter.ds_process_group), parameter.ds_numel)
    return Box((first,), (min(size, parameter.ds_numel - first),))


class LossScaler:
    """Gives ZeRO's dynamic loss scale a state dict."""

    def __init__(self, zero: Any) -> None:
        self._zero = zero
        self.state_dict()  # A missing name must show before training.

    def state_dict(self) -> dict[str, Any]:
        return {name: getattr(self._zero.loss_scaler, name) for name in _SCALER_STATE}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        vars(self._zero.loss_scaler).update(state)


class _Zero(Masters):
    """What all stages share. The constructors look up every private name, so that none is missed during training."""

    def __init__(self, engine: Any, parts: dict[int, Held]) -> None:
        zero = self._zero = engine.optimizer
        super().__init__(engine.module, zero.optimizer, parts)
        self.data_parallel = engine.dp_world_size
        self.scaler = LossScaler(zero) if zero.dynamic_loss_scale else None

    def hook_step(self, optimizer: Any, before: Callable[..., Any], after: Callable[..., None]) -> list[Any]:
        """ZeRO steps the inner optimizer once for each shard, and hides the other groups meanwhile."""
        zero, step = self._zero, self._zero.step

        def hooked(*arguments: Any, **options: Any) -> Any:
            before(optimizer, (), {})
            try:
                return step(*arguments, **options)
            finally:
                after()

        zero.step = hooked
        return [types.SimpleNamespace(remove=lambda: setattr(zero, "step", step))]


class _Stage1And2(_Zero):
    def __init__(self, engine: Any) -> None:
        zero, parts = engine.optimizer, dict[int, Held]()
        for flat, group in zip(zero.single_partition_of_fp32_groups, zero.bit16_groups):
            for parameter in group:
                box, offset = Box((0,), (0,)), 0
                if (mapping := parameter._hp_mapping) is not None:
                    box = Box((mapping.lp_fragment_address.start,), (mapping.lp_fragment_address.numel,))
                    offset = mapping.hp_fragment_address.start
                parts[id(parameter)] = Master(parameter, flat, parameter.shape, box, offset)
        self._update = zero.update_lp_params
        super().__init__(engine, parts)

    def publish(self) -> None:
        self._update()


class _Stage3(_Zero):
    def __init__(self, engine: Any) -> None:
        zero = engine.optimizer
        parts: dict[int, Held] = {id(one): _Frozen(one, engine.device) for one in engine.module.parameters()}
        self._flats, self._group_of = zero.fp32_partitioned_groups_flat, zero.sub_group_to_group_id
        for parameter in (parameter for group in zero.fp16_groups for parameter in group):
            index, offset, _ = zero.grad_position[zero.get_param_id(parameter)]
            parts[id(parameter)] = Master(parameter, self._flats[index], parameter.ds_shape, _stage3_box(parameter),
                                          offset)
        self._release, self._gather_persistent = zero.checkpoint_event_prologue, zero.checkpoint_event_epilogue
        self._copy = zero._reassign_or_swap_out_partitioned_parameters
        super().__init__(engine, parts)

    def publish(self) -> None:
        self._release()
        for index in range(len(self._flats)):
            self._copy(index)
        self._gather_persistent()

    @contextlib.contextmanager
    def in_groups(self) -> Iterator[None]:
        """Stage 3 needs the groups empty between steps."""
        before = [group["params"] for group in self.optimizer.param_groups]
        for number, group in enumerate(self.optimizer.param_groups):
            group["params"] = [flat for index, flat in enumerate(self._flats) if self._group_of[index] == number]
        try:
            yield
        finally:
            for group, tensors in zip(self.optimizer.param_groups, before):
                group["params"] = tensors


_STAGES: dict[str, Callable[[Any], _Zero]] = {"DeepSpeedZeroOptimizer": _Stage1And2,
                                              "DeepSpeedZeroOptimizer_Stage3": _Stage3}


def is_used(model: Any, optimizer: Any = None) -> bool:
    """Return whether DeepSpeed manages the model. ZeRO marks the parameters, so the engine need not be passed."""
    if not isinstance(model, torch.nn.Module):
        return False
    is_plain = isinstance(optimizer, torch.optim.Optimizer) and not hasattr(optimizer, "optimizer")
    kinds = (*type(model).__mro__, *(() if is_plain else type(optimizer).__mro__))
    return (any(kind.__module__.partition(".")[0] == "deepspeed" for kind in kinds)
            or any(hasattr(tensor, "ds_id") or hasattr(tensor, "_hp_mapping") for tensor in model.parameters()))


def masters_of(model: torch.nn.Module, optimizer: Any) -> Masters:
    """Return the master weights of an engine, or of the module inside one.

    Raises:
        Error: If the setup is not supported, or this version of DeepSpeed lacks a name that is needed.
    """
    given = objects.flatten(optimizer, "optimizer")
    try:
        engine = _engine_of(model, given)
        if (obstacle := next(_obstacles(engine), None)) is not None:
            raise Error(f"DeepSpeed is not supported with {obstacle}")
        masters = _STAGES[type(engine.optimizer).__name__](engine)
        if is_scheduler(engine.lr_scheduler):
            scheduler_position(engine.lr_scheduler)
        if any(one is not masters.optimizer and one is not engine.basic_optimizer for one in given):
            raise Error("optimizer= has one that DeepSpeed's engine does not step: pass only the engine's")
    except AttributeError as error:
        raise DEEPSPEED.lacks(error) from error
    _check_parts(masters)
    DEEPSPEED.warn_if_untested()
    return masters


def _engine_of(model: torch.nn.Module, optimizers: list[Any]) -> Any:
    if is_a(model, "deepspeed", "DeepSpeedEngine"):
        return model
    kind = getattr(sys.modules.get("deepspeed"), "DeepSpeedEngine", None)
    found = [one for one in (objects.instances(kind) if kind else ()) if getattr(one, "module", None) is model]
    if len(found) > 1:  # An earlier one may have served for an evaluation.
        found = [one for one in found if one.basic_optimizer in optimizers]
    if len(found) != 1:
        raise Error("DeepSpeed manages parameters of this model: pass the one engine that deepspeed.initialize or "
                    "accelerator.prepare has returned, without a wrapper")
    return found[0]


def _obstacles(engine: Any) -> Iterator[str]:
    """Yield what keeps weights or optimizer state in other places than ZeRO's plain shards, each with the fix."""
    zero, config = engine.optimizer, engine._config.zero_config
    if is_a(engine, "deepspeed", "PipelineEngine", "DeepSpeedHybridEngine"):
        yield f"{type(engine).__name__}: use the plain engine, or torch.distributed.pipelining"
    if engine.has_moe_layers or engine.mpu is not None or engine.dp_world_size != dist.get_world_size():
        yield "its expert, tensor or sequence parallelism: use ZeRO alone, or FSDP2 with DTensors"
    if config.stage == 0:
        yield "ZeRO stage 0: set zero_optimization.stage to 1, 2 or 3"
    if type(zero).__name__ == "BF16_Optimizer":
        yield "stage 1 and a grad_accum_dtype of fp32: remove that setting, or use stage 2"
    if type(zero).__name__ not in _STAGES:
        yield f"{type(zero).__name__}: give the engine an optimizer, and use plain ZeRO stage 1, 2 or 3"
    for name in ("offload_optimizer", "offload_param"):
        offload = getattr(config, name)
        if offload is not None and (offload.device == "nvme" or getattr(offload, "ratio", 1) != 1):
            yield f"{name} to NVMe or with a ratio: offload everything to the CPU, or nothing"
    for name, default in (("zero_hpz_partition_size", 1), ("zero_quantized_weights", False), ("zenflow", None),
                          ("zero_quantized_nontrainable_weights", False), ("zero_quantized_gradients", False)):
        if (getattr(config, name, None) or default) != default:
            yield f"zero_optimization.{name}: remove that setting"
    if getattr(getattr(engine._config, "compile_config", None), "deepcompile", False):
        yield "compile.deepcompile: remove that setting"
    if not (family.builtin_class(zero.optimizer) or is_a(zero.optimizer, "deepspeed", "FusedAdam", "DeepSpeedCPUAdam")):
        yield f"the optimizer {type(zero.optimizer).__name__}: use DeepSpeed's Adam or AdamW, or one of torch.optim"


def _check_parts(masters: Masters) -> None:
    left = dict(masters.parts)
    for name, parameter in masters.model.named_parameters():
        part = left.pop(id(parameter), None)
        if parameter.requires_grad and not isinstance(part, Master):
            raise Error(f"{name} requires a gradient, but DeepSpeed's optimizer does not train it: freeze it, or add "
                        "it to the optimizer, before the engine is created")
        if isinstance(part, Master) and part.dtype != torch.float32:
            raise Error("DeepSpeed is not supported with 16-bit master weights: remove fp16_master_weights_and_grads "
                        "or bf16_master_weights_and_grads")
    if left:
        raise Error(f"DeepSpeed's optimizer trains {len(left)} tensors outside the model, which would be neither "
                    "exchanged nor exported: make them parameters of the engine's module")


# --- DeepSpeed's learning-rate schedulers, which are not PyTorch's ---

def scheduler_classes() -> tuple[type, ...]:
    module = sys.modules.get("deepspeed.runtime.lr_schedules")
    return tuple(getattr(module, name) for name in _SCHEDULERS if hasattr(module, name)) if module else ()


def is_scheduler(scheduler: Any) -> bool:
    return isinstance(scheduler, scheduler_classes())


def scheduler_position(scheduler: Any) -> int:
    return int(scheduler.last_batch_iteration) + 1


def scheduler_length(scheduler: Any) -> int:
    """Return the position at which the decay ends, or 0 if it has no end."""
    return int(getattr(scheduler, "total_num_steps", 0))


def only_warms_up(scheduler: Any) -> bool:
    return is_scheduler(scheduler) and type(scheduler).__name__ == "WarmupLR"
