"""The state of one optimizer, in the form in which it is handed over: tensors of fixed sizes, and JSON for the rest.

An optimizer creates its state in its first step, but a joiner has to declare the sizes before it joins. So a new
optimizer takes a probing step that changes no parameter, and is reset afterwards unless state has arrived."""
from __future__ import annotations

import contextlib
import copy
import math
from typing import Any

import torch

from .._core.library import Error, log
from .._libraries import bitsandbytes
from .._optim import adapter, family, objects
from .._optim.masters import Master
from ..parameters import Exchanged
from ..ranks import Ranks
from ..shards import Box, Held, box_of, local
from . import typed_values

SAMPLES = 16  # Elements by which the ranks compare their copies of a tensor.
# Their state is moving averages of gradients, which a joiner soon has by itself.
FORGETFUL = {getattr(torch.optim, name, None) for name in ("Adam", "AdamW", "Muon", "RMSprop", "SGD")} - {None}
SCHEDULED = ("params", "param_names", "lr", "initial_lr")  # Keys of a group that are not this module's to restore.


class SharedTensor:
    """One tensor of the state, as all `ranks` know it. `boxes` has the part of each rank that holds one."""

    def __init__(self, name: str, shape: tuple[int, ...], boxes: dict[int, Box], ranks: int) -> None:
        self.name, self.shape, self.boxes = name, shape, boxes
        self.senders = set({box: rank for rank, box in reversed(boxes.items())}.values())  # The first with each box.
        self.is_replicated = len(boxes) == ranks and len(self.senders) == 1

    @property
    def local(self) -> torch.Tensor:
        raise NotImplementedError


class StateTensor(SharedTensor):
    """What an optimizer keeps under `key` for one parameter."""

    def __init__(self, optimizer: Any, entry: Exchanged, key: str, shape: tuple[int, ...], boxes: dict[int, Box],
                 ranks: int) -> None:
        super().__init__(f"{type(optimizer).__name__}/{key}/{entry.name}", shape, boxes, ranks)
        self.parameter = entry.name
        self._optimizer, self._owner, self.key = optimizer, _owner(optimizer, entry), key
        self._entry = entry
        value = _part(entry, _values(optimizer, self._owner).get(key))
        self._local_shape = () if value is None else local(value).shape

    @property
    def local(self) -> torch.Tensor:
        """This rank's part. It is looked up on every use: optimizers replace their tensors, and have none for a
        parameter that never had a gradient."""
        value = _values(self._optimizer, self._owner).get(self.key)
        found: torch.Tensor = (local(_part(self._entry, value)) if isinstance(value, torch.Tensor)
                               else torch.zeros(self._local_shape, device="cpu"))
        return found

    @property
    def is_complete(self) -> bool:
        return bool(sum(self.boxes[rank].count for rank in self.senders) == math.prod(self.shape))


def _owner(optimizer: Any, entry: Exchanged) -> Any:
    """Return the key of the entry's state in this rank's optimizer: its master, its parameter, or None."""
    if isinstance(entry.live, Held) and entry.live.box.count == 0 and not isinstance(entry.live, Master):
        return None  # It gets no gradient here, so its step count stands still.
    return next((owner for owner in (entry.tensor, entry.in_model) if optimizer.state.get(owner)), None)


def _is_quantized(value: Any) -> bool:
    """Return whether it consists of several tensors. Other subclasses act like the one that they wrap."""
    return (hasattr(value, "__tensor_flatten__") and not hasattr(value, "to_local")
            and len(value.__tensor_flatten__()[0]) > 1)


def _values(optimizer: Any, owner: Any) -> dict[str, Any]:
    """Return a parameter's state. A quantized tensor, such as torchao's, is replaced by its codes and scales."""
    found = {}
    for key, value in optimizer.state.get(owner, {}).items():
        if _is_quantized(value):
            found.update({f"{key}.{name}": getattr(value, name) for name in value.__tensor_flatten__()[0]})
        else:
            found[key] = value
    return found


def _part(entry: Exchanged, value: Any) -> Any:
    """Return the entry's part of a value of the state. Under FSDP1, moments are flat like their parameter."""
    is_flat = isinstance(entry.live, Held) and isinstance(value, torch.Tensor) and value.shape == entry.in_model.shape
    return entry.live.like(value) if is_flat else value


def _is_scalar(value: Any) -> bool:
    return value is None or isinstance(value, (bool, int, float, str))


def _numbers_only(optimizer: Any) -> dict[Any, dict[str, Any]]:
    """Return a copy of a state that has no moments yet, only numbers such as the seeds from APOLLO's constructor."""
    if all(isinstance(state, dict) and all(map(_is_scalar, state.values())) for state in optimizer.state.values()):
        return {owner: dict(state) for owner, state in optimizer.state.items() if state}
    return {}


def _set_option(group: dict[str, Any], key: str, encoded: Any) -> None:
    """A tensor that fits is updated in place, since a captured CUDA graph or the script may hold it."""
    device = next((tensor.device for tensor in group["params"]), torch.device("cpu"))
    own, value = group.get(key), typed_values.decode(encoded, device)
    if (isinstance(own, torch.Tensor) and isinstance(value, torch.Tensor)
            and (own.shape, own.dtype) == (value.shape, value.dtype)):
        own.copy_(value)
    else:
        group[key] = value


class OptimizerState:
    """The state that `optimizer` keeps for the exchanged `tensors`. All ranks create it together.

    `is_new`: it had no state before an optimizer that holds it was probed."""

    def __init__(self, optimizer: Any, tensors: list[Exchanged], ranks: Ranks, is_new: bool = False) -> None:
        self.optimizer, self._initial = optimizer, {} if is_new else _numbers_only(optimizer)
        self._is_new = is_new or bool(self._initial) or not any(optimizer.state.values())
        self._origin, self._first_options, self._is_per_rank = self._settings(), self._options(), False
        kind = type(optimizer).__name__
        if kind == "ZeroRedundancyOptimizer":
            reason = "each rank keeps a part of it outside DTensors"
        else:
            reason = self._probe() if self._is_new else ""
        self._owners = {entry.name: owner for entry in tensors if (owner := _owner(optimizer, entry)) is not None}
        self._names = [entry.name for entry in tensors if not entry.is_buffer]
        self.tensors: list[StateTensor] = []
        obstacle = self._find_tensors(tensors, ranks)
        reason = reason or obstacle
        self.is_shared = not ranks.any(bool(reason))
        if not self.is_shared:
            log.warning("the state of %s is neither handed to joiners nor saved, so it starts fresh after a "
                        "restart: %s", kind, reason or "another rank reports why")
            self.reset()

    def capture(self) -> dict[str, Any]:
        """Return what is not in `tensors`, as JSON data."""
        states = {name: self.optimizer.state.get(owner) for name, owner in self._owners.items()}
        scalars = {name: {key: value for key, value in state.items() if _is_scalar(value)} if state else None
                   for name, state in states.items()}
        return {"origin": self._origin, "settings": self._settings(), "per_rank": self._is_per_rank,
                "typed": self._changed_options(),
                "scalars": [scalars.get(name, {}) for name in self._names]}

    def restore(self, captured: dict[str, Any], with_settings: bool) -> None:
        """Complete the state after `tensors` were written. A setting that the script has changed since is kept."""
        for name, scalars in zip(self._names, captured["scalars"]):
            if (owner := self._owners.get(name)) is None:
                continue
            if scalars is None:
                self.optimizer.state.pop(owner, None)
            else:
                self.optimizer.state[owner].update(scalars)
        if not with_settings:
            return
        for holder, own, origin, now in zip(self._holders(), self._origin, captured["origin"], captured["settings"]):
            holder.update({key: objects.merged(holder.get(key), value) for key, value in now.items()
                           if own.get(key) == origin.get(key) != value})
        for group, own, origin, changed in zip(self.optimizer.param_groups, self._origin[1:], captured["origin"][1:],
                                               captured.get("typed", ())):
            for key, encoded in changed.items():
                if own.get(key) == origin.get(key) and key not in SCHEDULED:
                    _set_option(group, key, encoded)

    def reset(self, is_damaged: bool = False) -> None:
        """Let the optimizer start as it would without a job. `is_damaged`: `tensors` were partly overwritten."""
        if self._is_new and not is_damaged and bitsandbytes.is_plain(self.optimizer):
            bitsandbytes.reset(self.optimizer)
        elif is_damaged and self._has_only_moments():  # A CUDA graph that is already captured keeps using the tensors.
            for tensor in self.tensors:
                tensor.local.zero_()
        elif is_damaged and not self._is_new and any(group.get("capturable") for group in self.optimizer.param_groups):
            raise Error(f"the state of {type(self.optimizer).__name__} arrived damaged, and a captured CUDA graph may "
                        "use it. This learner ends, to be started again. Capture the graph after diloco.Learner(...)")
        elif is_damaged or (self._is_new and not self._starts_at_zero()):
            self.optimizer.state.clear()
            self.optimizer.state.update({owner: dict(state) for owner, state in self._initial.items()})
        elif self._is_new:
            for state in self.optimizer.state.values():
                if "step" in state:
                    state["step"] *= 0

    def compare_copies(self, ranks: Ranks) -> None:
        """Call on all ranks after some steps. An optimizer that shards its state by itself has tensors of equal shapes
        on all ranks, which look like copies until they have values. Rank 0's must not replace the others."""
        copies = [tensor for tensor in self.tensors if tensor.is_replicated]
        if ranks.size == 1 or not copies:
            return
        samples = torch.zeros(len(copies), SAMPLES, device="cpu")
        for row, values in zip(samples, (tensor.local.detach().flatten() for tensor in copies)):
            row.copy_(values[torch.arange(SAMPLES, device=values.device) * len(values) // SAMPLES])
        everybody = ranks.gather(samples.nan_to_num(0))
        differs = (everybody.amax(0) - everybody.amin(0)).amax(1) > 0.5 * everybody.abs().amax((0, 2))
        self._is_per_rank = bool(differs.any())
        if self._is_per_rank and ranks.is_leader:
            log.warning("the state of %s starts fresh after a restart, since the ranks hold different values for %s: "
                        "keep sharded state in DTensors", type(self.optimizer).__name__,
                        copies[int(differs.nonzero()[0])].name)

    def left_out(self, entries: list[Exchanged]) -> str | None:
        """Name a tensor that the optimizer has by now, but that is not among `tensors`."""
        handed = {(tensor.parameter, tensor.key) for tensor in self.tensors}
        for entry in entries:
            for key, value in _values(self.optimizer, _owner(self.optimizer, entry)).items():
                if isinstance(value, torch.Tensor) and value.numel() > 0 and (entry.name, key) not in handed:
                    return f"{key} of {entry.name}"
        elsewhere = {id(value) for one in family.inside(self.optimizer) for state in one.state.values()
                     if isinstance(state, dict) for value in state.values()}
        return next((str(path[0]) for path, value in family.walk(self.optimizer) if isinstance(value, torch.Tensor)
                     and value.numel() > 1 and id(value) not in elsewhere), None)

    def _find_tensors(self, entries: list[Exchanged], ranks: Ranks) -> str:
        """Fill `tensors` with those of all ranks. Return why the state cannot be handed over, or an empty string."""
        mine, with_scalars, obstacle = {}, set(), ""
        for index, entry in enumerate(entries):
            for key, value in _values(self.optimizer, self._owners.get(entry.name)).items():
                if hasattr(value, "to_local") and _is_quantized(local(value)):
                    obstacle = f"{key} of {entry.name} is both quantized and sharded"
                elif isinstance(value, torch.Tensor) and value.numel() > 0 and not value.is_complex():
                    part = _part(entry, value)
                    mine[index, key, tuple(part.shape)] = box_of(entry.name, part)
                elif _is_scalar(value):
                    with_scalars.add(entry.name)
                else:
                    obstacle = f"it keeps {key} of {entry.name} as {type(value).__name__}"
        found = ranks.gather_objects((mine, with_scalars)) if ranks.size > 1 else [(mine, with_scalars)]
        for place in sorted({place for theirs, _ in found for place in theirs}):
            boxes = {rank: theirs[place] for rank, (theirs, _) in enumerate(found) if place in theirs}
            tensor = StateTensor(self.optimizer, entries[place[0]], place[1], place[2], boxes, ranks.size)
            if not tensor.is_complete or (self.tensors and self.tensors[-1].name == tensor.name):
                obstacle = f"the parts that its ranks hold of {tensor.name} do not add up to one tensor"
            self.tensors.append(tensor)
        if remote := with_scalars - found[0][1]:  # Only the leader captures scalars.
            obstacle = f"it keeps Python numbers for {min(remote)}, which the first rank does not hold"
        return obstacle

    def _has_only_moments(self) -> bool:
        """Return whether zeros in all of `tensors` act exactly like no state."""
        return (family.builtin_class(self.optimizer) in FORGETFUL
                and not any(group.get("dampening") for group in self.optimizer.param_groups))

    def _starts_at_zero(self) -> bool:
        """Return whether the probed state, with its step count zeroed, acts exactly like no state."""
        return (self.is_shared and family.builtin_class(self.optimizer) is not None
                and not any(group.get("dampening") for group in self.optimizer.param_groups)
                and not any(isinstance(value, torch.Tensor) and local(value).any()
                            for state in self.optimizer.state.values() for key, value in state.items()
                            if key != "step"))

    def _holders(self) -> list[dict[str, Any]]:
        return [vars(self.optimizer), *self.optimizer.param_groups]

    def _settings(self) -> list[dict[str, Any]]:
        """Return the optimizer's scalar attributes and the options of its groups. Some count their steps there."""
        attributes = {key: value for key, value in vars(self.optimizer).items() if isinstance(value, (int, float))}
        return [attributes, *({key: objects.plain(value) for key, value in group.items() if key not in SCHEDULED}
                              for group in self.optimizer.param_groups)]

    def _changed_options(self) -> list[dict[str, Any]]:
        """Return what training has changed in each group. Unlike `_settings`, this keeps the types."""
        return [{key: value for key, value in now.items() if repr(first.get(key, ...)) != repr(value)}
                for now, first in zip(self._options(), self._first_options)]

    def _options(self) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = [{} for _ in self.optimizer.param_groups]
        for options, group in zip(found, self.optimizer.param_groups):
            for key in group.keys() - SCHEDULED:
                with contextlib.suppress(typed_values.Unsupported):
                    options[key] = typed_values.encode(group[key])
        return found

    def _probe(self) -> str:
        """Take a step with zero gradients. Return why that failed, or an empty string."""
        members = family.inside(self.optimizer)
        groups = [group for one in members for group in one.param_groups]
        holders: list[Any] = [*map(vars, members), *groups]
        before = [dict(holder) for holder in holders]
        gradients = {tensor: tensor.grad for group in groups for tensor in group["params"] if tensor.requires_grad}
        for group, options in zip(self.optimizer.param_groups, self._first_options):  # A step may change them in place.
            group.update({key: copy.deepcopy(group[key]) for key in options})
        adapter.make_inert(groups)
        bitsandbytes.stop_paging([one for one in members if not bitsandbytes.is_plain(one)])
        for tensor in gradients:
            zeros = torch.zeros_like(tensor)
            tensor.grad = zeros.to_sparse(1) if isinstance(self.optimizer, torch.optim.SparseAdam) else zeros
        values = {tensor: local(tensor.detach()).to("cpu", copy=True) for tensor in gradients if self._may_move(tensor)}
        try:
            if family.has_modes(self.optimizer):
                self.optimizer.train()
            self.optimizer.step()
        except Exception as error:  # Optimizers raise anything when they miss a closure or a mode.
            return f"it cannot take a step on its own ({error})"
        finally:
            for tensor, gradient in gradients.items():
                tensor.grad = gradient
            for tensor, value in values.items():
                local(tensor.detach()).copy_(value)
            for holder, content in zip(holders, before):
                holder.clear()
                holder.update(content)
        return ""

    def _may_move(self, tensor: torch.Tensor) -> bool:
        """Return whether probing could change a parameter: an unknown optimizer may divide by the gradient's norm,
        and epsilon vanishes in float16."""
        return tensor.dtype == torch.float16 or family.builtin_class(self.optimizer) is None
