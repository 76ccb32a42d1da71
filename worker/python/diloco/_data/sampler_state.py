"""Captures and restores what a script's sampler carries from one pass to the next: random generators and counters.

They are found by their types among the sampler's attributes. That can miss something, so order.py checks that a
restored sampler draws what the original drew."""
from __future__ import annotations

import base64
import dataclasses
import functools
import json
import random
import sys
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import torch

PACKED_BYTES_MAX = 1 << 18  # When decompressed.
_SCALARS = (bool, int, float, type(None))

State = dict[str, Any]
_Slot = tuple[str, Callable[[], Any], Callable[[Any], object]]  # A name, and functions that get and set its value.


def _generator(name: str, value: Any) -> Iterator[_Slot]:
    numpy = sys.modules.get("numpy")
    if isinstance(value, torch.Generator):
        yield name, value.get_state, lambda state: value.set_state(torch.as_tensor(state, dtype=torch.uint8,
                                                                                   device="cpu"))
    elif value is random or type(value) is random.Random:
        yield name, value.getstate, lambda state: value.setstate((state[0], tuple(state[1]), state[2]))
    elif numpy is not None and (value is numpy.random or isinstance(value, numpy.random.RandomState)):
        yield name, functools.partial(value.get_state, legacy=False), value.set_state
    elif numpy is not None and isinstance(value, numpy.random.Generator):
        yield name, lambda: value.bit_generator.state, functools.partial(setattr, value.bit_generator, "state")


def _slots(sampler: Any, worker_seeds: Any) -> Iterator[_Slot]:
    numpy = sys.modules.get("numpy")
    for name, value in (("torch", torch.default_generator), ("random", random), ("numpy", numpy and numpy.random),
                        ("loader", worker_seeds)):
        yield from _generator(name, value)
    for depth, holder in enumerate((sampler, getattr(sampler, "sampler", None))):
        attributes = getattr(holder, "__dict__", {})
        for key, value in list(attributes.items()):
            if type(value) in _SCALARS:
                yield f"{depth}.{key}", functools.partial(attributes.get, key), functools.partial(
                    attributes.__setitem__, key)
            elif value is not worker_seeds:
                yield from _generator(f"{depth}.{key}", value)


def capture(sampler: Any, worker_seeds: Any) -> State:
    """Return the state of a sampler, of its loader's generator and of the global generators."""
    return {name: get() for name, get, _ in _slots(sampler, worker_seeds)}


def restore(sampler: Any, worker_seeds: Any, state: State) -> None:
    for name, _, put in _slots(sampler, worker_seeds):
        if name in state:
            put(state[name])


def _text(value: Any) -> str:
    return json.dumps(value, default=lambda array: array.tolist())


@dataclasses.dataclass
class PassStart:
    """Pass `number` begins at position `first`, with the sampler in `state`. `digest` identifies its first draws."""

    number: int
    first: int
    digest: str
    state: State
    _packed: list[Any] | None = None

    def packed(self, initial: State) -> list[Any]:
        """Return JSON data with what differs from the `initial` state. A generator takes up to 5 kB."""
        if self._packed is None:
            changed = {name: value for name, value in self.state.items() if _text(value) != _text(initial.get(name))}
            data = base64.b64encode(zlib.compress(_text(changed).encode())).decode()
            self._packed = [self.number, self.first, self.digest, data]
        return self._packed

    @classmethod
    def unpack(cls, packed: list[Any], initial: State) -> PassStart:
        number, first, digest, data = packed
        changed = json.loads(zlib.decompressobj().decompress(base64.b64decode(data), PACKED_BYTES_MAX))
        return cls(int(number), int(first), str(digest), {**initial, **changed}, packed)
