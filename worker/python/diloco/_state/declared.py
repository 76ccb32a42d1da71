"""The objects that a script passes as `state=`."""
from __future__ import annotations

import numbers
from collections.abc import Mapping
from typing import Any

import torch

from .._core.library import Error
from .._optim import objects
from ..ranks import Ranks
from ..shards import box_of, local
from .optimizer_state import SharedTensor

# Tensors travel as float32, which holds these exactly. Others travel as JSON.
_EXACT = (torch.float32, torch.bfloat16, torch.float16, torch.int16, torch.int8, torch.uint8, torch.bool)
_CONTAINERS = {"dict": dict, "list": list, "tuple": tuple}


class _Tensor(SharedTensor):
    def __init__(self, owner: Declared, name: str, value: torch.Tensor, ranks: Ranks) -> None:
        boxes = ranks.gather_objects(box_of(name, value)) if ranks.size > 1 else [box_of(name, value)]
        super().__init__(name, tuple(value.shape), dict(enumerate(boxes)), ranks.size)
        self._owner = owner

    @property
    def local(self) -> torch.Tensor:
        found: torch.Tensor = local(self._owner.current()[self.name].detach())
        return found


class Declared:
    """An object with `state_dict` and `load_state_dict`. All ranks create it together.

    Raises:
        Error: If it lacks these methods, or its state holds something that cannot be handed over.
    """

    def __init__(self, name: str, owner: Any, ranks: Ranks) -> None:
        if not all(callable(getattr(owner, method, None)) for method in ("state_dict", "load_state_dict")):
            raise Error(f"state[{name!r}] is a {type(owner).__name__}: it needs state_dict() and load_state_dict()")
        self.name, self._owner = name, owner
        self._found: dict[str, torch.Tensor] | None = None
        found = self._split()[1]
        self.tensors = [_Tensor(self, path, value, ranks) for path, value in found.items()]
        self._shapes = {path: value.shape for path, value in found.items()}
        # Until `restore`, what arrives goes into copies, so that a broken transfer damages nothing.
        self._arriving: dict[str, torch.Tensor] | None = {path: value.detach().clone() for path, value in found.items()}

    def current(self) -> dict[str, torch.Tensor]:
        if self._arriving is None and self._found is None:
            self._found = self._checked()[1]
        return self._arriving or self._found or {}

    def originals(self) -> list[torch.Tensor]:
        """Return the tensors that are known to be this object's."""
        return [*self._split()[1].values(), *self.current().values()]

    def forget(self) -> None:
        """Call after a step, which may have replaced the tensors."""
        self._found = None

    def capture(self, is_late: bool) -> Any:
        return None if is_late and self.tensors else self._checked()[0]  # The rest is of no use without the tensors.

    def restore(self, captured: Any, has_tensors: bool) -> bool:
        arrived, self._arriving = self._arriving or {}, None
        if captured is not None and (has_tensors or not self.tensors):
            self._owner.load_state_dict(_decode(captured, arrived))
            return True
        return False

    def _checked(self) -> tuple[Any, dict[str, torch.Tensor]]:
        encoded, found = self._split()
        if changed := {(path, value.shape) for path, value in found.items()} ^ set(self._shapes.items()):
            raise Error(f"the tensor {min(changed)[0]} has appeared, vanished or changed its shape: create all tensors "
                        "of state= before diloco.Learner")
        return encoded, found

    def _split(self) -> tuple[Any, dict[str, torch.Tensor]]:
        found: dict[str, torch.Tensor] = {}
        return _encode(self._owner.state_dict(), f"state/{self.name}", found), found


def _encode(value: Any, path: str, found: dict[str, torch.Tensor]) -> Any:
    """Return `value` as JSON data, in which a list is a kind and its content. Large tensors go to `found`."""
    if value is None or isinstance(value, (str, numbers.Real)):
        return objects.plain(value)
    if isinstance(value, torch.Tensor) and value.dtype in _EXACT and value.numel() > 1:
        found[path] = value
        return ["part", path]
    if isinstance(value, torch.Tensor) and (numbers_ := objects.plain(value.detach())) is not None:
        return [str(value.dtype).removeprefix("torch."), numbers_]
    if isinstance(value, Mapping):
        return ["dict", [_encode(pair, f"{path}/{pair[0]}", found) for pair in value.items()]]
    if isinstance(value, (list, tuple)):
        return ["tuple" if isinstance(value, tuple) else "list",
                [_encode(part, f"{path}/{index}", found) for index, part in enumerate(value)]]
    raise Error(f"{path} is a {type(value).__name__} that cannot be handed over: state_dict() may hold numbers, "
                f"strings, containers and tensors; 64-bit and int32 ones of at most {objects.ELEMENTS_MAX} elements")


def _decode(encoded: Any, tensors: dict[str, torch.Tensor]) -> Any:
    if not isinstance(encoded, list):
        return encoded
    kind, content = encoded
    if kind in _CONTAINERS:
        return _CONTAINERS[kind](_decode(part, tensors) for part in content)
    return tensors[content] if kind == "part" else torch.tensor(content, dtype=getattr(torch, kind))
