"""Passes libdiloco's tasks (diloco_use_shards) from rank 0 to all ranks of a learner, between two steps."""
from __future__ import annotations

import abc
import array
import ctypes
from collections.abc import Callable
from typing import Any

from . import library
from .library import Error, Task
from .orders import PLAN, TASK, Orders

Run = tuple[int, int, int]  # Tensor, first element, number of elements.


class Tasks(abc.ABC):
    """A subclass does the arithmetic, in the framework that holds the model."""

    def __init__(self, ranks: Orders) -> None:
        self._ranks, self.is_closed = ranks, False
        self.failure: BaseException | None = None  # Raised again when libdiloco's function has returned.
        self._flights: dict[int, Any] = {}

    @property
    def fragments(self) -> int:
        """The number of fragments that have had a task."""
        return len(self._flights)

    def callbacks(self) -> library.Shards:
        """Return the argument of diloco_use_shards, which must live as long as the link."""
        return library.Shards(struct_size=ctypes.sizeof(library.Shards), wait=library.Wait(self.guarded(self._wait)),
                              abilities=library.ORTHOGONALIZES | library.SEPARATES_BUFFERS,
                              begin=library.Begin(self.guarded(lambda task: self.lead(task.contents))))

    def guarded(self, function: Callable[..., int]) -> Callable[..., int]:
        """Turn a function into a callback of libdiloco, which takes a context and cannot raise."""
        def call(_context: object, *arguments: object) -> int:
            if self.is_closed:
                return -1  # The other ranks do not listen any more.
            try:
                return function(*arguments)
            except BaseException as error:
                self.failure = self.failure or error
                return -1
        return call

    def lead(self, task: Task) -> int:
        """Begin a task on all ranks, and return enum diloco_copy."""
        if task.fragment not in self._flights:
            runs = array.array("q", [number for piece in task.pieces[:task.piece_count]
                                     for number in (piece.tensor, piece.first, piece.count)]).tobytes()
            self._ranks.order(PLAN, task.fragment, more=runs)
            self.obey(PLAN, task.fragment, runs)
        self._ranks.order(TASK, task.fragment, more=bytes(task))
        return self.obey(TASK, task.fragment, bytes(task))

    def obey(self, kind: int, fragment: int, more: bytes) -> int:
        """Do this rank's part of an order."""
        if kind == TASK:
            return self._begin(Task.from_buffer_copy(more), self._flights[fragment])
        if kind != PLAN:
            raise Error(f"rank 0 of this learner orders {kind}: do all ranks have the same version of diloco?")
        numbers = array.array("q", more)
        self._flights[fragment] = self._plan(list(zip(numbers[::3], numbers[1::3], numbers[2::3])))
        return library.COPIED

    @abc.abstractmethod
    def _plan(self, runs: list[Run]) -> Any:
        """Return what this rank keeps for the fragment that consists of `runs`."""

    @abc.abstractmethod
    def _begin(self, task: Task, flight: Any) -> int:
        """Begin a task, and return enum diloco_copy. Its pointers are valid only on rank 0."""

    @abc.abstractmethod
    def _wait(self, fragment: int) -> int:
        """Complete a fragment's task and return 0. Only rank 0 calls it, on a thread of libdiloco."""
