"""The only module that hooks a script's optimizers or writes their learning rates.

The groups always hold the script's own rates, except inside `optimizer.step()` and outside its closure. There the rates
are multiplied by one factor: a fresh optimizer's ramp, or 0 while a joiner does not know its rate yet. So schedulers,
loggers and saved state never see the factor."""
from __future__ import annotations

import numbers
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook

from .._core import ramp
from .._core.library import log
from .._libraries import bitsandbytes
from .._libraries.pytorch import is_capturing, takes_hooks
from ..shards import local
from . import family
from .masters import Masters
from .rare_rows import RareRows

SILENT_STEPS_MAX = 16  # How long to watch for a first step, since a gradient scaler skips some.
TINY = 1e-30  # A learning rate that changes no parameter. Some optimizers divide by the rate.
_RATE = (numbers.Real, torch.Tensor)


def set_rates(groups: Iterable[dict[str, Any]], rates: Iterable[Any]) -> None:
    """Set the script's own rates. A tensor is filled in place, since a captured graph reads it."""
    for group, rate in zip(groups, rates):
        group["lr"] = group["lr"].fill_(rate) if isinstance(group["lr"], torch.Tensor) else rate


def make_inert(holders: Iterable[dict[str, Any]]) -> None:
    """Let trial steps change no parameter. The caller restores `holders`, which are groups or attributes."""
    for holder in holders:
        holder.update({key: holder[key] * 0 + value for key, value in (("lr", TINY), ("weight_decay", 0.0))
                       if isinstance(holder.get(key), _RATE)})


class _Hooks:
    """Multiplies the rates of one optimizer around each of its steps: by its ramp, or by 0 if `is_held()`."""

    def __init__(self, optimizer: Any, is_held: Callable[[], bool], masters: Masters) -> None:
        self._is_held, self._factor, self._has_stepped = is_held, 1.0, False
        self._ramp, self._ramp_steps = 1.0, ramp.STEPS
        self._optimizer, self._depth = optimizer, 0  # A subclass's step may call its base's, which has the hooks too.
        self._saved: list[tuple[dict[str, Any], Any, Any]] = []
        self._handles = masters.hook_step(optimizer, self._before, self._after)

    def reset(self) -> None:
        """Undo a step that raised an exception, and so never came to its second hook."""
        self._depth = 0
        self._restore()

    @property
    def is_ramping(self) -> bool:
        return self._ramp < 1

    def begin_ramp(self) -> None:
        self._ramp, self._ramp_steps = ramp.factor(0), 0

    def end_step(self) -> None:
        """Call once per training step. Steps are counted here, since a compiled hook would depend on the count."""
        self.reset()
        if self._ramp < 1:
            self._ramp_steps += self._has_stepped
            self._ramp = ramp.factor(self._ramp_steps)
        self._has_stepped = False

    def remove(self) -> None:
        self.reset()
        for handle in self._handles:
            handle.remove()

    def _before(self, _optimizer: Any, arguments: tuple[Any, ...], options: dict[str, Any]) -> tuple[Any, Any] | None:
        self._depth += 1
        if self._depth > 1:
            return None
        self._factor, self._has_stepped = 0.0 if self._is_held() else self._ramp, True
        if self._factor == 1 or is_capturing():  # A CUDA graph would keep the factor for good.
            return None
        self._shrink()
        if callable(options.get("closure")):
            return arguments, {**options, "closure": self._unscaled(options["closure"])}
        if len(arguments) > 1 and callable(arguments[1]):  # The first argument is the optimizer.
            return (arguments[0], self._unscaled(arguments[1]), *arguments[2:]), options
        return None

    def _after(self, *_: object) -> None:
        self._depth = max(self._depth - 1, 0)
        if self._depth == 0:
            self._restore()

    def _unscaled(self, closure: Callable[[], Any]) -> Callable[[], Any]:
        def call() -> Any:
            self._restore()
            result = closure()
            self._shrink()
            return result
        return call

    def _shrink(self) -> None:
        for group in self._optimizer.param_groups:
            if (own := group.get("lr")) is not None:
                group["lr"] = own * self._factor
                self._saved.append((group, own, group["lr"]))

    def _restore(self) -> None:
        for group, own, scaled in self._saved:
            is_changed = group["lr"] is not scaled and self._factor > 0  # By the optimizer itself.
            group["lr"] = group["lr"] / self._factor if is_changed else own
        self._saved.clear()


class Adapter:
    """All hooks on a learner's optimizers. There are none before `begin` or `hold`.

    Attributes:
        masters: The owner of the master weights, which knows where a step begins and ends.
        rare_rows: Lengthens the steps of sparse embeddings.
        declared: The objects in `state=`. One without rates, such as a moving average, only poses as an optimizer.
    """

    def __init__(self, masters: Masters | None = None) -> None:
        self.masters = masters or Masters()
        self.rare_rows = RareRows()
        self.declared: list[Any] = []
        self._hooks: dict[int, _Hooks] = {}
        self._sparse_hooks: list[Any] = []
        self._is_held: Callable[[], bool] | None = None
        self._stepped: dict[int, Any] = {}
        self._watch: Any = None  # The hook on all optimizers of the process, in the first steps.
        self._steps = 0

    def begin(self, optimizers: family.Family, trained: list[Any], is_late: bool = False) -> None:
        """Watch the `trained` parameters. `is_late`: the job has trained already, so fresh optimizers are ramped."""
        self._members, self._parameters = optimizers.members, trained
        self._devices = [local(parameter).device for parameter in self._parameters]
        for optimizer in filter(_needs_ramp, optimizers.leaves if is_late else ()):
            self._hook([optimizer])
            self._hooks[id(optimizer)].begin_ramp()
        for optimizer in filter(takes_hooks, optimizers.leaves):
            if isinstance(optimizer, torch.optim.SparseAdam):
                self._sparse_hooks += [optimizer.register_step_pre_hook(self.rare_rows.before),
                                       optimizer.register_step_post_hook(self.rare_rows.after)]
        self._watch = register_optimizer_step_pre_hook(torch.compiler.disable(self._before_any_step))

    def hold(self, optimizers: Iterable[Any], is_held: Callable[[], bool]) -> None:
        """Until `release`, ask `is_held` before each step whether its rate must be zero. It may set the rates."""
        self._is_held = torch.compiler.disable(is_held)
        self._hook(filter(takes_hooks, optimizers))

    def release(self) -> None:
        self._is_held = None
        self._unhook_idle()

    def end_step(self) -> None:
        """Call once per training step."""
        for hooks in self._hooks.values():
            hooks.end_step()
        if self._is_held is None:
            self._unhook_idle()

    def unknown(self) -> list[Any]:
        """Call once per training step. Return the outermost optimizers that step the model but were not passed."""
        self._steps += 1
        if self._watch is None or (not self._stepped and self._steps < SILENT_STEPS_MAX):
            return []
        self._stop_watching()
        trained = set(map(id, self._parameters))
        known = {id(one) for member in self._members for one in family.inside(member)}
        known.update(id(one) for one in filter(family.is_optimizer, self.declared)
                     if not any("lr" in group for group in one.param_groups))
        found = [one for key, one in self._stepped.items() if key not in known
                 and any(id(tensor) in trained for group in one.param_groups for tensor in group["params"])]
        if found and self._members:
            log.warning("%s trains the model too, but was not passed as optimizer=, so its state is not handed over "
                        "to joiners or saved", type(found[0]).__name__)
        return family.Family(found).roots

    def close(self) -> None:
        self._is_held = None
        while self._sparse_hooks:
            self._sparse_hooks.pop().remove()
        while self._hooks:
            self._hooks.popitem()[1].remove()
        self._stop_watching()

    def _hook(self, optimizers: Iterable[Any]) -> None:
        for optimizer in optimizers:
            if id(optimizer) not in self._hooks:
                self._hooks[id(optimizer)] = _Hooks(optimizer, self._holds, self.masters)

    def _unhook_idle(self) -> None:
        for key in list(self._hooks):
            if not self._hooks[key].is_ramping:
                self._hooks.pop(key).remove()

    def _holds(self) -> bool:
        return self._is_held is not None and self._is_held()

    def _stop_watching(self) -> None:
        if self._watch is not None:
            self._watch.remove()
            self._watch = None

    def _before_any_step(self, optimizer: Any, *_: object) -> None:
        self._stepped[id(optimizer)] = optimizer
        if self._devices != (devices := [local(parameter).device for parameter in self._parameters]):
            self._devices = devices
            log.warning("the model has moved to %s after diloco.Learner(model), which makes the exchange slow: move it "
                        "before that call", devices[0])
            for member in self._members:  # The learner has created their state. Loading puts it beside the parameters.
                member.load_state_dict(member.state_dict())


def _needs_ramp(optimizer: Any) -> bool:
    """SGD's first steps are short by themselves."""
    return (takes_hooks(optimizer) and not isinstance(optimizer, torch.optim.SGD)
            and all(isinstance(group.get("lr"), _RATE) for group in optimizer.param_groups)
            and not any(isinstance(value, torch.Tensor) and key not in bitsandbytes.CONSTANTS and local(value).any()
                        for state in optimizer.state.values() if isinstance(state, dict)
                        for key, value in state.items()))
