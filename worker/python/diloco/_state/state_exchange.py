"""Moves ranges of the optimizers' tensors between the ranks that hold them and flat float32 memory on the leader.

A range counts elements of the unsharded tensor, so learners with different shardings can hand each other their state.
To read, each rank only begins to copy its own elements during the step. A thread gathers them meanwhile."""
from __future__ import annotations

import array
import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence

import torch

from .. import shards
from .._core.library import Error
from .._exchange.devices import Device
from ..ranks import READ, WRITE, Ranks
from .optimizer_state import SharedTensor

TAG = 2  # Keeps these messages apart from parameters, which may be in flight between the same ranks.

Run = tuple[int, int, int]  # The tensor, its first element, and the number of elements.


class _Transfer(threading.Thread):
    """Runs a function in the background. It is a daemon, so that an exiting process does not wait for a lost rank."""

    def __init__(self, work: Callable[[], None]) -> None:
        super().__init__(name="diloco-state", daemon=True, target=self._attempt, args=(work,))
        self.failure: Exception | None = None
        self.start()

    def _attempt(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as error:
            self.failure = error


def _message(cuts: list[shards.Cut]) -> torch.Tensor:
    return torch.empty(sum(cut.inner.count for cut in cuts), dtype=torch.float32, device="cpu")


def _places(cuts: list[shards.Cut], message: torch.Tensor) -> Iterator[tuple[shards.Cut, torch.Tensor]]:
    for cut, flat in zip(cuts, message.split([cut.inner.count for cut in cuts])):
        yield cut, flat.view(cut.inner.size)


class StateExchange:
    """The leader calls `lead` while the other ranks listen for orders, which they pass to `obey`."""

    def __init__(self, tensors: list[SharedTensor], ranks: Ranks, device: Device) -> None:
        self._tensors, self._ranks, self._device = tensors, ranks, device
        self._shapes = [tensor.shape for tensor in tensors]
        self._transfer: _Transfer | None = None

    def lead(self, kind: int, runs: list[Run], values: list[torch.Tensor]) -> None:
        """Copy runs to (READ) or from (WRITE) `values`, a flat tensor for each. A read is complete after `finish`."""
        self._ranks.order(kind, more=array.array("q", [number for run in runs for number in run]).tobytes(), state=True)
        self._copy(kind, runs, values)

    def obey(self, kind: int, _number: int, more: bytes) -> None:
        numbers = array.array("q", more)
        self._copy(kind, list(zip(numbers[::3], numbers[1::3], numbers[2::3])), ())

    def finish(self) -> None:
        """Wait for the read that is under way. Any thread may call this."""
        if (transfer := self._transfer) is not None:
            transfer.join()
            if transfer.failure is not None:
                raise transfer.failure

    def close(self) -> None:
        with contextlib.suppress(Error):
            self.finish()

    def _copy(self, kind: int, runs: list[Run], values: Sequence[torch.Tensor]) -> None:
        self.finish()
        with torch.no_grad():
            {READ: self._read, WRITE: self._write}[kind](runs, values)

    def _cuts(self, runs: list[Run], rank: int, is_wanted: Callable[[SharedTensor], bool]) -> list[shards.Cut]:
        """Return what `rank` holds of the runs of the wanted tensors."""
        boxes = {index: self._tensors[index].boxes[rank] for index, _, _ in runs
                 if rank in self._tensors[index].boxes and is_wanted(self._tensors[index])}
        held = [(index, first, count if index in boxes else 0) for index, first, count in runs]
        return list(shards.cuts(held, self._shapes, boxes))

    def _sent_by(self, runs: list[Run], rank: int) -> list[shards.Cut]:
        return self._cuts(runs, rank, lambda tensor: rank in tensor.senders)

    def _view(self, cut: shards.Cut) -> torch.Tensor:
        entry = self._tensors[cut.tensor]
        view: torch.Tensor = entry.boxes[self._ranks.rank].view(entry.local, cut.inner)
        return view

    def _read(self, runs: list[Run], values: Sequence[torch.Tensor]) -> None:
        cuts = self._sent_by(runs, self._ranks.rank)
        ranks, message = self._ranks, _message([] if self._ranks.is_leader else cuts)
        places = [(cut, cut.of_run(values[cut.piece])) for cut in cuts] if ranks.is_leader else _places(cuts, message)
        complete = self._begin_copies([(self._view(cut), place) for cut, place in places])

        def work() -> None:
            if complete is not None:
                complete()
            if ranks.is_leader:
                self._gather(runs, values)
            elif cuts:
                ranks.wait(ranks.send(message, tag=TAG))

        if complete is not None or ranks.size > 1:
            self._transfer = _Transfer(work)

    def _begin_copies(self, pairs: list[tuple[torch.Tensor, torch.Tensor]]) -> Callable[[], None] | None:
        """Copy each source into its place in pageable memory. Sources on the device go through a snapshot there and
        pinned memory, so that the step does not wait. Return the function that completes those, if there are any."""
        device, late = self._device, []
        for source, place in pairs:
            if source.device == device.device and not device.is_host:
                late.append((source, place))
            else:
                place.copy_(source)
        if not late:
            return None
        sizes, places = [source.numel() for source, _ in late], [place for _, place in late]
        snapshot = device.scratch(sum(sizes))
        for (source, _), part in zip(late, snapshot.split(sizes)):
            part.view(source.shape).copy_(source)
        arriving, ticket = device.download(snapshot), device.ticket()

        def complete() -> None:
            device.wait(ticket)
            for place, part in zip(places, arriving.split(sizes)):
                place.copy_(part.view(place.shape))
            device.release(arriving)
        return complete

    def _gather(self, runs: list[Run], values: Sequence[torch.Tensor]) -> None:
        for rank in range(1, self._ranks.size):
            if cuts := self._sent_by(runs, rank):
                message = _message(cuts)
                self._ranks.wait(self._ranks.receive(message, rank, tag=TAG))
                for cut, place in _places(cuts, message):
                    cut.of_run(values[cut.piece]).copy_(place)

    def _write(self, runs: list[Run], values: Sequence[torch.Tensor]) -> None:
        """Replicated tensors are broadcast. Of the others, each rank is sent its shard."""
        ranks = self._ranks
        replicated = self._cuts(runs, ranks.rank, lambda tensor: tensor.is_replicated)
        if not ranks.is_leader:
            self._accept(replicated, ranks.share)
            self._accept(self._cuts(runs, ranks.rank, lambda tensor: not tensor.is_replicated),
                         lambda message: ranks.wait(ranks.receive(message, tag=TAG)))
            return
        if replicated and ranks.size > 1:
            ranks.share(self._pack(replicated, values))
        for rank in range(1, ranks.size):
            if cuts := self._cuts(runs, rank, lambda tensor: not tensor.is_replicated):
                ranks.wait(ranks.send(self._pack(cuts, values), rank, tag=TAG))
        for cut in self._cuts(runs, 0, lambda _: True):
            self._view(cut).copy_(cut.of_run(values[cut.piece]))

    @staticmethod
    def _pack(cuts: list[shards.Cut], values: Sequence[torch.Tensor]) -> torch.Tensor:
        message = _message(cuts)
        for cut, place in _places(cuts, message):
            place.copy_(cut.of_run(values[cut.piece]))
        return message

    def _accept(self, cuts: list[shards.Cut], receive: Callable[[torch.Tensor], None]) -> None:
        if cuts:
            message = _message(cuts)
            receive(message)
            for cut, place in _places(cuts, message):
                self._view(cut).copy_(place)
