"""Keeps merges from being undone by optimizers that compute the weights from a copy of their own.

MADGRAD, Lookahead and schedule-free optimizers do that. An experiment finds them: it moves the weights, takes steps
without a gradient, and sees whether they move back. A merge then moves the copies as far as the weights.

A schedule-free optimizer also trains at other weights than its result, and `eval()` switches between the two. The
exchange sees the result, so that is what the job merges and exports."""
from __future__ import annotations

import bisect
import collections
import contextlib
import functools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import torch

from .. import chance
from .._core.library import Error
from .._libraries import bitsandbytes, pytorch
from ..shards import local
from . import adapter, family
from .family import Path, has_modes

STEPS, STEPS_IF_LARGE, LARGE = 20, 8, 10**8  # Lookahead returns to its copy only every few steps.
SHIFT = 0.1  # The experiment moves a weight by this share of its tensor's root mean square.
UNDONE_MAX = 0.05
GRADIENT = 1e-8  # Some optimizers divide by the gradient's norm.
ELEMENTS_MIN = 2  # The pattern of a move alternates between rows.
NEIGHBORS = 4  # A tensor is compared with so many parameters in each direction, not with all.
CANDIDATES_MAX = 32  # Each costs an experiment.
Copies = list[tuple[torch.Tensor, Path]]  # Parameters, and where their copies are.


def _parameters(optimizer: Any) -> list[torch.Tensor]:
    return list({id(tensor): tensor for one in family.inside(optimizer) for group in one.param_groups
                 for tensor in group["params"] if tensor.requires_grad}.values())


def _holders(optimizer: Any) -> list[dict[str, Any]]:
    return [holder for one in family.inside(optimizer) for holder in (vars(one), *one.param_groups)]


def _flags(optimizer: Any) -> list[dict[str, bool]]:
    return [{key: value for key, value in holder.items() if isinstance(value, bool)} for holder in _holders(optimizer)]


@contextlib.contextmanager
def _undone(optimizer: Any) -> Iterator[None]:
    """Restore the optimizer, its parameters and their gradients after a block, in which no hook runs."""
    held, parameters = [value for _, value in family.walk(optimizer)], _parameters(optimizer)
    containers = [vars(value) if family.is_optimizer(value) else value for value in held
                  if not isinstance(value, (torch.Tensor, tuple))]
    contents = [dict(one) if isinstance(one, dict) else list(one) for one in containers]
    tensors = [*parameters, *(value for value in held if isinstance(value, torch.Tensor))]
    values = [own.to("cpu", copy=True) if type(own) is torch.Tensor else own.clone()
              for own in (local(tensor.detach()) for tensor in tensors)]
    gradients = [tensor.grad for tensor in parameters]
    for one in family.inside(optimizer):
        pytorch.hide_hooks(one)
    try:
        with chance.seeded(0):
            yield
    finally:
        for container, content in zip(containers, contents):
            container.clear()
            (container.update if isinstance(container, dict) else container.extend)(content)
        for tensor, value in zip(tensors, values):
            local(tensor.detach()).copy_(value)
        for tensor, gradient in zip(parameters, gradients):
            tensor.grad = gradient


def _is_close(copy: torch.Tensor, parameter: torch.Tensor) -> bool:
    own = local(parameter.detach()).float().flatten()
    return bool((local(copy.detach()).to(own).flatten() - own).norm() <= own.norm() / 2 + GRADIENT ** 0.5)


def _sum(tensor: torch.Tensor) -> float:
    return float(local(tensor.detach()).sum(dtype=torch.float32))


class _SameSize:
    """The parameters of one size, among which a tensor that names no parameter may have its original."""

    def __init__(self, parameters: list[torch.Tensor]) -> None:
        self._parameters = parameters
        self._by_sum = sorted((_sum(tensor), place) for place, tensor in enumerate(parameters))
        self._next: dict[Path, int] = {}
        self._places = {id(tensor): place for place, tensor in enumerate(parameters)}

    def likely(self, name: Path, value: torch.Tensor) -> list[torch.Tensor]:
        """Return those that follow the last match in the group `name`, and then those with the nearest sums."""
        first, middle = self._next.get(name, 0), bisect.bisect(self._by_sum, (_sum(value), -1))
        nearest = sorted(place for _, place in self._by_sum[max(middle - NEIGHBORS, 0):middle + NEIGHBORS])
        following = range(first, min(first + NEIGHBORS, len(self._parameters)))
        return [self._parameters[place] for place in dict.fromkeys((*following, *nearest))]

    def matched(self, name: Path, parameter: torch.Tensor) -> None:
        self._next[name] = self._places[id(parameter)] + 1


def _candidates(optimizer: Any) -> tuple[list[Copies], bool]:
    """Return the groups of tensors that are shaped like the parameters, first all those that also have their values.
    The flag says whether the optimizer holds anything that could contain the weights."""
    parameters, groups, is_suspect = _parameters(optimizer), dict[Path, Copies](), False
    ids, close, largest = set(map(id, parameters)), set(), max(local(tensor).numel() for tensor in parameters)
    by_size, taken = collections.defaultdict(list), set[tuple[Path, int]]()
    for tensor in parameters:
        by_size[local(tensor).numel()].append(tensor)
    same_size = functools.cache(lambda size: _SameSize(by_size[size]))
    for path, value in family.walk(optimizer):
        if not isinstance(value, torch.Tensor) or not value.is_floating_point():
            continue
        name, size = tuple(key if isinstance(key, str) else None for key in path), local(value).numel()
        group, owners = groups.setdefault(name, []), [key for key in path if id(key) in ids]
        is_suspect |= not owners and value.numel() >= largest
        for tensor in owners or [one for one in same_size(size).likely(name, value) if (name, id(one)) not in taken]:
            resembles = size == local(tensor).numel() and _is_close(value, tensor)
            if resembles and local(tensor.detach()).abs().sum() > GRADIENT ** 0.5 * tensor.numel():
                close.add(name)
            if value.shape == tensor.shape and (owners or resembles):
                group.append((tensor, path))
                taken.add((name, id(tensor)))
                if not owners:
                    same_size(size).matched(name, tensor)
                break
    together = [pair for name in groups if name in close for pair in groups[name]]
    largest_first = sorted(groups.values(), key=len, reverse=True)[:CANDIDATES_MAX]
    return [group for group in (together, *largest_first) if group], is_suspect or bool(close)


def _along_pattern(tensor: torch.Tensor) -> float:
    own = local(tensor.detach())
    return float(own[::2].sum(dtype=torch.float32) - own[1::2].sum(dtype=torch.float32))


class _Trial(NamedTuple):
    """Positions along the pattern by parameter, and the result of `_candidates`."""
    shifts: list[float]
    ends: list[float]
    candidates: list[Copies]
    is_suspect: bool


def _try(optimizer: Any, copies: Copies, share: float) -> _Trial:
    """Take steps, move the weights and `copies` by a `share` of the weights' size, and take more steps."""
    parameters = _parameters(optimizer)
    steps = STEPS if sum(tensor.numel() for tensor in parameters) < LARGE else STEPS_IF_LARGE

    def run() -> None:
        for _ in range(steps):
            for tensor in parameters:
                tensor.grad = torch.full_like(tensor, GRADIENT)
            optimizer.step()

    with _undone(optimizer):
        adapter.make_inert(_holders(optimizer))
        bitsandbytes.stop_paging(family.inside(optimizer))
        if has_modes(optimizer):
            optimizer.train()
        run()
        candidates, is_suspect = _candidates(optimizer)
        watched = [tensor for tensor in parameters if local(tensor.detach()).numel() >= ELEMENTS_MIN]
        before = list(map(_along_pattern, watched))
        with _moving(optimizer, copies):
            for own in (local(tensor.detach()) for tensor in watched):
                shift = share * float(own.float().norm()) / own.numel() ** 0.5
                own[::2] += shift * (shift > GRADIENT ** 0.5)
                own[1::2] -= shift * (shift > GRADIENT ** 0.5)
        shifts = [_along_pattern(tensor) - start for tensor, start in zip(watched, before)]
        run()
        return _Trial(shifts, list(map(_along_pattern, watched)), candidates, is_suspect)


def _find(optimizer: Any) -> Copies | None:
    """Return the optimizer's copies of the weights, or None if it cannot take a step on its own."""
    if family.is_builtin(optimizer) or bitsandbytes.is_plain(optimizer):
        return []
    try:
        still = _try(optimizer, [], 0)  # Momentum may move the weights in any case.
    except Exception:  # It needs a closure, for example. OptimizerState reports that.
        return None

    def kept(copies: Copies) -> list[float]:
        trial = _try(optimizer, copies, SHIFT)
        return [(end - other) / shift for shift, end, other in zip(trial.shifts, trial.ends, still.ends) if shift > 0]

    # After many steps, a schedule-free optimizer moves back too slowly to be seen.
    if not (has_modes(optimizer) and still.is_suspect) and not any(share < 1 - UNDONE_MAX for share in kept([])):
        return []
    for copies in still.candidates:
        if all(abs(share - 1) < UNDONE_MAX for share in kept(copies)):
            return copies
    if not still.is_suspect:  # A constraint also moves weights back, but holds no copy.
        return []
    raise Error(f"{type(optimizer).__name__} computes the weights from a copy of its own, which would undo every "
                "merge. Pass that copy as masters={name: tensor}, or use another optimizer")


def _pairs(optimizer: Any, copies: Copies) -> list[tuple[torch.Tensor, torch.Tensor]]:
    """Return this rank's part of the copies that exist now, each with its weights."""
    return [(local(copy.detach()), local(tensor.detach())) for tensor, path in copies
            if isinstance(copy := family.follow(optimizer, path), torch.Tensor) and copy.shape == tensor.shape]


@contextlib.contextmanager
def _moving(optimizer: Any, copies: Copies,
            is_replaced: Callable[[torch.Tensor], bool] | None = None) -> Iterator[None]:
    """Move the copies as far as the block moves the weights."""
    before = _pairs(optimizer, copies)
    for copy, weights in before:
        copy.sub_(weights.to(copy.device))
    try:
        yield
    finally:
        addresses = {copy.data_ptr() for copy, _ in before}
        for copy, weights in _pairs(optimizer, copies):
            if copy.data_ptr() in addresses and not (is_replaced and is_replaced(copy)):
                copy.add_(weights.to(copy.device))


class WeightCopies:
    """The copies of the weights in a learner's optimizers."""

    def __init__(self) -> None:
        self._copies: list[tuple[Any, dict[int, Copies]]] = []  # For each optimizer, by the id of the parameter.
        self._evaluating: list[tuple[Any, list[dict[str, bool]], bool]] | None = None

    def add(self, optimizers: Iterable[Any]) -> None:
        """Examine optimizers, and leave them as they were.

        Raises:
            Error: If one undoes merges, and its copy cannot be found.
        """
        for optimizer in optimizers:
            copies, by_parameter = _find(optimizer), collections.defaultdict(list)
            if copies is None:  # A wrapper such as SAM needs a closure, but the optimizer inside it does not.
                self.add(one for one in family.inside(optimizer)[1:] if len(family.inside(one)) == 1)
            for tensor, path in copies or ():
                by_parameter[id(tensor)].append((tensor, path))
            if by_parameter:
                self._copies.append((optimizer, by_parameter))

    @contextlib.contextmanager
    def following(self, parameters: Iterable[Any],
                  is_replaced: Callable[[torch.Tensor], bool] | None = None) -> Iterator[None]:
        """Let the copies follow what the block writes into `parameters`, unless it has replaced them too."""
        self.evaluate()
        ids = set(map(id, parameters)) if self._copies else set()
        with contextlib.ExitStack() as stack:
            for optimizer, found in self._copies:
                stack.enter_context(_moving(optimizer, [pair for key in ids for pair in found.get(key, ())],
                                            is_replaced))
            yield

    def evaluate(self) -> None:
        """Put the result of schedule-free optimizers into the model, until `resume`."""
        if self._evaluating is not None:
            return
        self._evaluating = []
        for optimizer in (one for one, _ in self._copies if has_modes(one)):
            before = _flags(optimizer)
            optimizer.eval()
            self._evaluating.append((optimizer, _flags(optimizer), before != _flags(optimizer)))

    def resume(self, is_final: bool = False) -> None:
        """Return to the script's mode. `is_final`: the model keeps its weights in both modes."""
        if is_final:
            self.evaluate()
        for optimizer, flags, was_training in self._evaluating or ():
            for holder, own in zip(_holders(optimizer), flags):  # A peer's settings include its mode.
                holder.update(own)
            found = next(found for one, found in self._copies if one is optimizer)
            for copy, weights in _pairs(optimizer, [pair for own in found.values() for pair in own if is_final]):
                copy.copy_(weights)
            if was_training:
                optimizer.train()
        self._evaluating = None
