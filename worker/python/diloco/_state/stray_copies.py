"""Finds a moving average of the weights that the script has not passed as `state=`, and keeps it from starting over.

In a process that joins a job under way, such an average holds the script's initial weights. So it is reset to the
job's. A frozen reference model looks the same at first, so a copy counts as an average only once it has moved towards
the weights, here or in an earlier learner. A copy that an earlier learner has dropped during training counts too, since
a script that keeps its best weights replaces the copy with a better one. A copy that is flattened into one vector
counts only if it trails the weights, because scripts also make such vectors to log distances, and as master weights.

Once training has ended, a new process cannot rebuild such a copy, and would save a wrong one over its predecessor's."""
from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch

from .._core.library import Refused, announce
from .._libraries import pytorch
from .._optim import objects
from ..shards import local

_SAMPLE = 64  # Elements by which a copy is recognized.
_COSINE_MIN = 0.9  # Between the moves of an average and of the weights.
_STARTED_OVER = ("the script keeps a moving average or a best copy of the weights, which has started over from "
                 "untrained ones in this learner: pass it to diloco.Learner or the callback as state={'ema': ema}, "
                 "and update it in place")
_CANNOT_FINISH = ("the script's lines after training cannot run again, because it keeps a moving average or a best "
                  "copy of the weights outside state=, which is lost with its process. Its files are unchanged, and "
                  "the job's weights are exported. To train on and save anew, raise training.tokenBudget and resume")
_Pairs = list[tuple[torch.Tensor, torch.Tensor]]  # Each tensor of a copy, and the model's.


def _sample(tensor: torch.Tensor) -> torch.Tensor:
    sample: torch.Tensor = local(tensor.detach()).flatten()[:_SAMPLE].to("cpu", torch.float64, copy=True)
    return sample


def _is_readable(tensor: torch.Tensor) -> bool:
    """FSDP frees the memory of tensors that it keeps, and those inside vmap have none."""
    if not (type(tensor) in (torch.Tensor, torch.nn.Parameter) or hasattr(tensor, "to_local")):
        return False
    try:
        own = local(tensor.detach())
        return (own.layout == torch.strided and own.is_floating_point() and not (own.is_meta or own.is_nested)
                and own.untyped_storage().size() > 0)
    except RuntimeError:
        return False


def _address(tensor: torch.Tensor) -> int:
    return int(local(tensor.detach()).data_ptr())


def _parameter_orders(module: torch.nn.Module) -> Iterator[list[torch.Tensor]]:
    yield list(module.parameters())
    yield [parameter for parameter in module.parameters() if parameter.requires_grad]


def _orders(module: torch.nn.Module) -> Iterator[list[torch.Tensor]]:
    """Yield the ways in which averages list a module's tensors. The first is that of a state dict, whose own method
    may be a collective."""
    for has_all_buffers in (False, True):
        yield [tensor for part in module.modules()
               for name, tensor in (*part.named_parameters(recurse=False), *part.named_buffers(recurse=False))
               if has_all_buffers or pytorch.own_buffers(part).get(name, True)]
    yield from _parameter_orders(module)


def _holders(aliases: list[torch.Tensor], names: list[str]) -> Iterator[list[Any]]:
    """Yield the content of each module, list and dict that may hold one of these tensors. A dict is also yielded in
    the order of these names, if they are its keys."""
    for module in objects.instances(torch.nn.Module):
        if "_modules" in vars(module) and any(own is alias for own in module.parameters() for alias in aliases):
            yield next(_orders(module))
    for holder in objects.referrers(*aliases):
        if isinstance(holder, (list, tuple, dict)):
            yield list(holder.values() if isinstance(holder, dict) else holder)
        if isinstance(holder, dict) and holder.keys() <= set(names):
            yield [holder[name] for name in names if name in holder]


class StrayCopies:
    """The tensors that equal one of `parameters` before joining, and are not `known`. Each rank has its own.

    Attributes:
        is_lost: Whether a copy has turned out to be state that was not carried over.
    """

    def __init__(self, model: torch.nn.Module, parameters: list[torch.Tensor],
                 known: Callable[[], list[torch.Tensor]]) -> None:
        self._model, self.is_lost, self._is_under_way = model, False, False
        self._averages = self._earlier_averages = 0
        self._flat_averages = self._earlier_flat_averages = 0  # These count the averages that are one flat vector.
        self._known = lambda: [*parameters, *known()]
        self._ends_with_copy = self._ended_with_copy = False  # This process, and the one that saved the state.
        self._from_start: list[weakref.ref[torch.Tensor]] | None = None  # With other values too, as in a teacher.
        self._copies: list[weakref.ref[torch.Tensor]] = []  # Those that are not known to be averages.
        self._seen: list[weakref.ref[torch.Tensor]] | None = None  # One for each copy that outlasted the first steps.
        first = next((one for one in parameters if _is_readable(one) and len(_sample(one).unique()) > 2), None)
        if first is None:
            return
        self._first, self._initial = first, _sample(first)
        self._vectors: dict[tuple[int, ...], list[torch.Tensor]] = {  # What a flattened copy of each shape holds.
            (sum(one.numel() for one in order),): order for order in _parameter_orders(model)
            if len(order) > 1 and any(one is first for one in order) and not hasattr(first, "to_local")}
        others = self._others(first.shape, *self._vectors)
        self._from_start = list(map(weakref.ref, others))
        self._copies = [weakref.ref(one) for one in others if self._sample_of(one).equal(self._initial)]

    def _split(self, copy: torch.Tensor) -> _Pairs:
        """Return the parts of a flattened copy, or nothing for any other."""
        if not (order := self._vectors.get(copy.shape)):
            return []
        parts = copy.detach().split([one.numel() for one in order])
        return [(part.view(one.shape), one) for part, one in zip(parts, order)]

    def _sample_of(self, copy: torch.Tensor) -> torch.Tensor:
        return _sample(next((part for part, own in self._split(copy) if own is self._first), copy))

    def _others(self, *shapes: tuple[int, ...]) -> list[torch.Tensor]:
        """Return the unknown tensors that have one of these shapes."""
        addresses = {_address(one) for one in self._known() if isinstance(one, torch.Tensor) and _is_readable(one)}
        return [one for one in objects.instances(torch.Tensor)
                if hasattr(one, "to_local") == hasattr(self._first, "to_local") and _is_readable(one)
                and one.shape in shapes and _address(one) not in addresses]

    def capture(self, _is_late: bool) -> int:
        dropped = sum(reference() is None for reference in self._seen or ())
        return max(self._averages + dropped, self._earlier_averages)

    def restore(self, captured: Any) -> bool:
        self._earlier_averages = int(captured or 0)
        return True

    def capture_flat(self, _is_late: bool) -> int:
        return max(self._flat_averages, self._earlier_flat_averages)

    def restore_flat(self, captured: Any) -> bool:
        self._earlier_flat_averages = int(captured or 0)
        return True

    def end(self) -> None:
        """Call when the job has ended, before the state is saved. Looks for a copy that was made during training."""
        if self._from_start is None:
            return
        earlier = {id(reference()) for reference in self._from_start}
        made = [one for one in self._others(self._first.shape) if id(one) not in earlier]
        self._ends_with_copy = bool(made and self._pairs(made))

    def capture_end(self, _is_late: bool) -> bool:
        return self._ends_with_copy

    def restore_end(self, captured: Any) -> bool:
        self._ended_with_copy = bool(captured)
        return True

    def begin(self, is_under_way: bool, only_saves: bool) -> None:
        """Call once the model has the job's weights. `only_saves`: this is the main learner of a finished job.

        Raises:
            Refused: If it would save a copy that is lost."""
        self._is_under_way = is_under_way
        if only_saves and (self._earlier_averages or self._ended_with_copy):
            raise Refused(_CANNOT_FINISH)
        flat = self._earlier_flat_averages
        for is_flat, count in ((False, self._earlier_averages - flat), (True, flat)):
            copies = [aliases for aliases in self._living() if bool(self._split(aliases[0])) == is_flat]
            if len(copies) == count:
                for aliases in copies:
                    self._adopt(aliases, share=0.0)

    def check(self) -> None:
        """Look for copies that have changed. This waits for the device if there are any copies.

        Raises:
            Refused: If an average has started over, and its other tensors cannot be found."""
        if self._seen is None:
            self._seen = [weakref.ref(aliases[0]) for aliases in self._living() if not self._split(aliases[0])]
        for aliases in self._living():
            if not (moved := self._sample_of(aliases[0]) - self._initial).any():
                continue
            trained = _sample(self._first) - self._initial
            share, is_flat = float(moved.norm() / trained.norm()), bool(self._split(aliases[0]))
            self.is_lost |= self._is_under_way and not is_flat
            if moved @ trained > _COSINE_MIN * moved.norm() * trained.norm() and not (is_flat and share > _COSINE_MIN):
                self._adopt(aliases, share)

    def _living(self) -> list[list[torch.Tensor]]:
        """Return each copy as the tensors that share its memory, such as a parameter and its entry in a state dict."""
        found: dict[int, list[torch.Tensor]] = {}
        for reference in self._copies:
            if (copy := reference()) is not None and _is_readable(copy):
                found.setdefault(_address(copy), []).append(copy)
        return list(found.values())

    def _adopt(self, aliases: list[torch.Tensor], share: float) -> None:
        """This copy is part of an average, which has come `share` of the way to the weights."""
        self._copies = [reference for reference in self._copies if id(reference()) not in map(id, aliases)]
        self._seen = self._seen and [reference for reference in self._seen if id(reference()) not in map(id, aliases)]
        self._averages += 1
        self._flat_averages += bool(self._split(aliases[0]))
        self.is_lost = self._is_under_way
        if not self._is_under_way or share > _COSINE_MIN:
            return
        if not (pairs := self._split(aliases[0]) or self._pairs(aliases)):
            raise Refused(_STARTED_OVER)
        for average, own in pairs:
            local(average.detach()).copy_(local(own.detach()))
        announce("a moving average or a best copy of the weights continues from the job's weights: pass it as state= "
                 "to keep it whole")

    def _pairs(self, aliases: list[torch.Tensor]) -> _Pairs:
        """Match what holds the copy with the largest part of the model that has the same shapes."""
        def shapes(tensors: Iterable[Any]) -> list[Any]:
            return [tensor.shape if isinstance(tensor, torch.Tensor) else None for tensor in tensors]

        orders = [order for module in self._model.modules() if any(own is self._first for own in module.parameters())
                  for order in _orders(module)]
        names = [name for prefix, part in self._model.named_modules()
                 for name, _ in (*part.named_parameters(prefix, recurse=False), *part.named_buffers(prefix, False))]
        matches = [list(zip(held, order)) for held in _holders(aliases, names) for order in orders
                   if len(held) == len(order) > 1 and shapes(held) == shapes(order)]
        return max((pairs for pairs in matches if any(id(one) in map(id, aliases) and own is self._first
                                                      for one, own in pairs)), key=len, default=[])
