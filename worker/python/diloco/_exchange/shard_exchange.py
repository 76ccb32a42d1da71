"""Runs libdiloco's tasks (diloco_use_shards) on all ranks of a learner, each on its own part of the model.

Rank 0 gets a task between two steps and passes it on, so all ranks snapshot and apply at the same step. The rest
overlaps the following steps:

                       training thread                   transfer thread
    on an accelerator  enqueues copy, encode, download   gathers the push
                       enqueues upload, decode, add      scatters the update, before that
    on the CPU         copies the parameters             encodes and gathers
                       adds the correction               scatters and decodes, before that

A push is orthogonalized just before it is encoded."""
from __future__ import annotations

import contextlib
import ctypes
import dataclasses
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

from .._core import library
from .._core.library import Task
from .._core.tasks import Run, Tasks
from .._libraries import torchao
from .._model import mirrors
from .._optim.weight_copies import WeightCopies
from ..holdings import Holdings
from ..parameters import Exchanged
from ..ranks import Ranks
from ..shards import local
from . import devices, relay as _relay
from .fragment import Fragment, Push, kinds_of
from .placement import Placement
from .store import Store
from .strips import Share
from .transfers import Transfers

OVERLAP_ELEMENTS_MIN = 1 << 18  # One CPU process finishes a smaller fragment faster than it hands it over.
ORTHOGONAL_COST = 16  # An orthogonalized push is at least so many times the work of a plain one.
OFFLOADED_ELEMENTS_MAX = 1 << 26  # A rank with more of them on the host is slow to orthogonalize them.
PREFETCH_DIVISOR = 12  # One in so many fragments is fetched ahead: by default, a step's push and its update.
Job = Callable[[], None]


@dataclasses.dataclass(eq=False, repr=False)
class _Flight:
    """A fragment, and the memory that its exchange holds from one task to the next."""
    fragment: Fragment
    store: Store
    relay: _relay.Leader | _relay.Follower
    entries: list[Exchanged]  # The tensors with a part in the fragment, on any rank.
    job: int = 0  # Its last job on the transfer thread.
    successor: _Flight | None = None  # The fragment that was pushed after it.
    staged: torch.Tensor | None = None  # In host memory: the anchor, or the update if the device decodes it.


class ShardExchange(Tasks):
    """Exchanges `tensors`. `sharded` are the model's FSDP units. All ranks create it together."""

    _ranks: Ranks

    def __init__(self, tensors: list[Exchanged], ranks: Ranks, sharded: Sequence[Any] = (),
                 copies: WeightCopies | None = None) -> None:
        super().__init__(ranks)
        self.copies = copies or WeightCopies()
        self.tensors, self._sharded = tensors, sharded
        self.holdings = Holdings(tensors, ranks)
        # FSDP's CPU offload leaves buffers on the GPU.
        weights = [entry for entry in tensors if not entry.is_buffer]
        self.device = devices.device_of([local(entry.tensor) for entry in weights or tensors])
        counts = [box.count for box in self.holdings.boxes[ranks.rank]]
        low_bits = sum(count for count, entry in zip(counts, tensors) if entry.is_rounded)
        self.placement = Placement(4 * sum(counts), 4 * low_bits, self.device.size)
        self._is_native = self.device.is_host and not self.placement.on_device
        self._kinds = kinds_of(tensors)
        self._last_pushed: _Flight | None = None
        is_large = sum(counts) > OFFLOADED_ELEMENTS_MAX
        self._warns_of_offload = is_large and ranks.is_leader and self.device.is_host and torch.cuda.is_initialized()
        self.is_training = False  # Another step follows what is written now.
        self.has_joined = False
        self.has_written = False  # The same on all ranks. Whoever acts on it resets it.
        self._flights: dict[int, _Flight]
        self.transfers = Transfers()

    def _wait(self, fragment: int) -> int:
        self.transfers.wait(self._flights[fragment].job)
        return 0

    def obey(self, kind: int, fragment: int, more: bytes) -> int:
        with self._own_modes():
            return super().obey(kind, fragment, more)

    @contextlib.contextmanager
    def _own_modes(self) -> Iterator[None]:
        """Keep the modes in which the script calls `step` out of the arithmetic."""
        with torch.inference_mode(False), torch.no_grad(), torch.autocast(self.device.device.type, enabled=False):
            yield

    def end_step(self) -> None:
        """Call after the tasks of each training step, or after each evaluation."""
        device, placement = self.device, self.placement
        if not isinstance(device, devices.Cuda):
            return
        with self._own_modes():
            if placement.may_move:
                must_move = placement.after_step(device.room())
                if must_move and (not placement.on_device or placement.size < devices.host_memory_left()):
                    self._move_copies(device)
            if not placement.on_device:
                self._prefetch()

    def end_training(self) -> None:
        """Give the model the merged values of the buffers that kept their own values during training."""
        self.is_training = False
        with torch.no_grad():
            mirrors.apply(((entry.mirror, local) for entry in self.tensors if entry.mirror is not None), False)

    def close(self) -> None:
        """Finish what is under way, and free the base copy."""
        self.is_closed = True
        self.transfers.close()
        for flight in self._flights.values():
            flight.successor = None
        self._flights.clear()
        self._last_pushed = None

    def _plan(self, runs: list[Run]) -> _Flight:
        held, rank = self.holdings, self._ranks.rank
        shares = {one: Share(runs, held.shapes, boxes, held.owns[one], self._kinds)
                  for one, boxes in held.boxes.items()}
        self.device.floats_max = max(self.device.floats_max, shares[rank].count)
        fragment = Fragment(shares[rank], self.tensors, held.boxes[rank], self._is_native)
        store = Store(self.device, fragment.copies_count, self._parking(fragment.copies_count))
        relay = (_relay.Follower(self._ranks, shares[rank], held.replicas[rank]) if rank
                 else _relay.Leader(self._ranks, [*shares.values()], held.replicas))
        entries = [self.tensors[index] for index in {run[0] for run in runs}]
        return _Flight(fragment, store, relay, entries)

    def _begin(self, task: Task, flight: _Flight) -> int:
        self.transfers.finish(flight.job)
        if task.kind in (library.APPLY, library.RESTORE):
            self._write(task, flight)
            return library.COPIED
        if task.kind == library.PUSH:
            if self._last_pushed is not None:
                self._last_pushed.successor = flight
            self._last_pushed = flight
        if task.side and self._warns_of_offload:
            self._warns_of_offload = False
            library.log.warning("the exchanged weights are offloaded, so the CPU orthogonalizes them, which can take "
                                "longer than the interval: turn the offload off, or start a job with "
                                "sync.outerOptimizer.type: nesterov")
        least = OVERLAP_ELEMENTS_MIN // (ORTHOGONAL_COST if task.side else 1)
        is_small = self._ranks.size == 1 and self.device.is_host and flight.fragment.share.count < least
        if is_small:
            task.flags &= ~library.OVERLAPS
        memory = (ctypes.c_uint8 * task.size).from_address(task.bytes) if self._ranks.is_leader else bytearray(1)
        data = torch.frombuffer(memory, dtype=torch.uint8)
        job = self._receive(task, flight, data) if task.kind == library.STAGE else self._send(task, flight, data)
        if task.flags & library.OVERLAPS:
            flight.job = self.transfers.add(job)
            return library.COPYING
        if not is_small:  # Ranks must transfer in one order. A few buffers need not wait for another fragment.
            self.transfers.finish()
        job()
        return library.COPIED

    def _send(self, task: Task, flight: _Flight, data: torch.Tensor) -> Job:
        """Take a snapshot, and return the job that turns it into `data`. The job holds no device memory."""
        fragment, device, store, is_push = flight.fragment, self.device, flight.store, task.kind == library.PUSH
        copies = store.load()[0] if store.is_filled else None
        base, low = (None, None) if copies is None else fragment.split(copies)
        values = device.scratch(fragment.share.count)
        if is_push or base is None:
            if fragment.has_buffers:
                reshard(self._sharded)  # Their mirrors look up the module's current tensor.
            self.copies.evaluate()
            fragment.read(values, low)
        else:
            values.copy_(base)
        original = device.lasting(len(values), torch.bfloat16) if task.side else None
        message = device.lasting(_relay.message_bytes(fragment.share, task.codec), torch.uint8)

        def compute() -> None:
            if is_push:
                assert base is not None
                fragment.subtract(base, values, task, original)
            fragment.encode(task.codec, values, message)
            device.release(values)

        later = compute if self._is_native else None
        if later is None:
            compute()
        arriving = message if device.is_host else device.download(message)
        ticket, is_kept = device.ticket(), is_push and device.is_host
        if is_push:
            store.keep(Push(task.codec, message, original))
        elif copies is not None:
            store.save(copies)

        def job() -> None:
            device.wait(ticket)
            if later is not None:
                later()
            flight.relay.gather(task.codec, arriving, data, is_push)
            if not is_kept:
                device.release(arriving)
        return job

    def _receive(self, task: Task, flight: _Flight, data: torch.Tensor) -> Job:
        """Return the job that brings the update `data` to this rank."""
        fragment = flight.fragment
        update = self.device.host(_relay.message_bytes(fragment.share, task.codec, loose_arrays=2), torch.uint8)
        staged = flight.staged = self.device.host(fragment.share.count) if self._is_native else update

        def job() -> None:
            flight.relay.scatter(task.codec, update, data)
            if self._is_native:
                copies, push = flight.store.load()
                fragment.stage(task, update, push, fragment.split(copies)[0], staged)
                self.device.release(update)
            if task.flags & library.OVERLAPS:
                flight.relay.confirm()
        return job

    def _write(self, task: Task, flight: _Flight) -> None:
        fragment, device, staged = flight.fragment, self.device, flight.staged
        copies, push = flight.store.load()
        base = anchor = fragment.split(copies)[0]
        if task.kind == library.APPLY:
            assert staged is not None
            anchor = staged if self._is_native else device.scratch(fragment.share.count)
            if not self._is_native:
                fragment.stage(task, device.upload(staged), push, base, anchor)
        reshard(self._sharded)
        with self.copies.following(entry.in_model for entry in flight.entries if self.has_joined):
            fragment.write(task, copies, anchor, self.is_training)
            for entry in flight.entries:
                entry.clamp()
        for entry in flight.entries:
            torchao.forget_float8_scale(entry.in_model)
        device.publish(self._sharded)
        self.has_written = True
        if staged is not None:
            device.release(staged, anchor)
        flight.staged = None
        flight.store.save(copies)
        flight.store.keep(None)

    def _parking(self, count: int) -> torch.Tensor | None:
        """Return host memory for a fragment's copies, if they belong there."""
        is_parked = not self.placement.on_device and not self.device.is_host
        return self.device.parking(count, self.placement.size // 4) if is_parked else None

    def _move_copies(self, device: devices.Cuda) -> None:
        self.placement.moved()
        for flight in self._flights.values():
            flight.store.move(self._parking(flight.store.count))
        device.trim()
        library.log.info("the exchange keeps its %.3g GB of copies %s", self.placement.size / 1e9,
                         f"on {device.device}" if self.placement.on_device else "in host memory, to make room")

    def _prefetch(self) -> None:
        """Fetch the copies of the fragments that have an update, and of those that were pushed next last time."""
        due, pushed = [flight for flight in self._flights.values() if flight.staged is not None], self._last_pushed
        most = -(-len(self._flights) // PREFETCH_DIVISOR)
        while len(due) < most and pushed is not None and (pushed := pushed.successor) is not None:
            due.append(pushed)
        for flight in due[:most]:
            flight.store.prefetch()


def reshard(sharded: Sequence[Any]) -> None:
    """After a forward pass without a backward one, FSDP keeps whole tensors and would not see writes to the shards."""
    for module in sharded:
        module.reshard()
