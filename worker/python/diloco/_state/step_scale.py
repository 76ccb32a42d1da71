"""Applies the job's step scale (diloco_info.step_scale) to a script's optimizers.

The rates are scaled only inside `optimizer.step()`, and not while its closure runs. So schedulers, loggers and saved
state see the script's own rates. The job is told of the scale only after every optimizer was seen to step with it."""
from __future__ import annotations

import numbers
from collections.abc import Callable, Sequence
from typing import Any

import torch

SILENT_STEPS_MAX = 16  # A gradient scaler skips some steps. Longer silence means that the hooks are bypassed.


class _Hooks:
    """Scales the rates of one optimizer around each of its steps."""

    def __init__(self, optimizer: Any) -> None:
        self.scale, self.applied, self.silent_steps = 1.0, 1.0, 0
        self._optimizer, self._depth = optimizer, 0  # A subclass's step may call its base's, which has the hooks too.
        self._saved: list[tuple[dict[str, Any], Any, Any]] = []
        self.handles = [optimizer.register_step_pre_hook(self._before), optimizer.register_step_post_hook(self._after)]

    def reset(self) -> None:
        """Undo a step that raised an exception, and so never came to its second hook."""
        self._depth = 0
        self._restore()

    def _before(self, _optimizer: Any, arguments: tuple[Any, ...], options: dict[str, Any]) -> tuple[Any, Any] | None:
        self._depth += 1
        if self._depth > 1:
            return None
        self.applied, self.silent_steps = self.scale, 0
        if self.scale == 1:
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
            own = group["lr"]
            group["lr"] = own * self.applied
            self._saved.append((group, own, group["lr"]))

    def _restore(self) -> None:
        for group, own, scaled in self._saved:
            group["lr"] = own if group["lr"] is scaled else group["lr"] / self.applied  # The optimizer has changed it.
        self._saved.clear()


class StepScale:
    """The scale of all `optimizers`. It stays 1 unless each has step hooks and a rate in every group, and together they
    hold all of `trained`."""

    def __init__(self, optimizers: Sequence[Any], trained: Sequence[tuple[Any, ...]]) -> None:
        groups = [group for optimizer in optimizers for group in optimizer.param_groups]
        held = {id(tensor) for group in groups for tensor in group["params"]}
        can_scale = (all(hasattr(optimizer, "_optimizer_step_pre_hooks") for optimizer in optimizers)
                     and all(isinstance(group.get("lr"), (numbers.Real, torch.Tensor)) for group in groups)
                     and all(any(id(form) in held for form in forms) for forms in trained))
        self._hooks = [_Hooks(optimizer) for optimizer in optimizers] if can_scale else []

    def applied(self) -> float:
        """Call once per training step. Return the scale that the optimizers' last steps had."""
        for hooks in self._hooks:
            hooks.reset()
            hooks.silent_steps += 1
        return max((hooks.applied if hooks.silent_steps <= SILENT_STEPS_MAX else 1.0 for hooks in self._hooks),
                   default=1.0)

    def follow(self, scale: float) -> None:
        for hooks in self._hooks:
            hooks.scale = scale

    def close(self) -> None:
        for hooks in self._hooks:
            hooks.reset()
            for handle in hooks.handles:
                handle.remove()
        self._hooks = []
