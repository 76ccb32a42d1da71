"""The processes of one learner: the first one, the leader, decides, and the others do the same in the same order.

Only the leader is connected to the job's syncers. Between two steps it tells the others what happens now, over
connections of their own between the hosts, so that no accelerator waits for it. A learner trains with all its processes
or not at all: when one is gone, or hangs, the others notice it here and end, too.

The end of a process is noticed at once. For one that hangs the others wait as long as in the program's own
collectives (the timeout of init_process_group). The leader may have to wait longer for the job; meanwhile it
says that it is well."""
from __future__ import annotations

import array
import contextlib
import ctypes
import os
import threading
import time
import weakref

import torch
import torch.distributed as dist

from ._core.library import Error, Info
from ._runtime.control import Control
from ._runtime.network import gloo_address, gloo_interface

# What the leader may order. PLAN and TASK name a fragment; RESULT and FAILED end a call.
PLAN, READ, WRITE, RESULT, FAILED, PATIENCE, TASK = range(7)
PARAMETERS_TAG = 1  # Optimizer state may be in flight between the same ranks.


class Order(ctypes.Structure):
    """What the leader says. More bytes may follow in the same message."""
    _fields_ = [("kind", ctypes.c_uint32), ("state", ctypes.c_uint32), ("number", ctypes.c_int32), ("info", Info)]


class Ranks:
    """This process among those of its learner; alone where there is no process group."""

    def __init__(self, group=None):
        self.rank, self.size = 0, 1
        world = int(os.environ.get("WORLD_SIZE") or 1)
        if not (dist.is_available() and dist.is_initialized()):
            if world > 1:
                raise Error(f"this learner has {world} processes (WORLD_SIZE), which do not know each other yet: call "
                            "torch.distributed.init_process_group() first")
            return
        self.size, self.rank = dist.get_world_size(group), dist.get_rank(group)
        if self.rank < 0:
            raise Error("this process is not part of the process group that it gives to its learner")
        if self.size == 1:
            return
        self.members = list(range(self.size)) if group is None else dist.get_process_group_ranks(group)
        self._patience = timeout_of(group)
        self._connect(group is None)
        self._order = Order()
        self._ordering, self._are_listening = threading.Lock(), False
        if self.is_leader:
            seconds = self._patience.total_seconds() / 4
            threading.Thread(target=_keep_patient, args=(weakref.ref(self), seconds), daemon=True).start()

    def _connect(self, are_all):
        """All processes of torch.distributed make a group together, unless it is for some of them."""
        few = {} if are_all else {"ranks": self.members, "use_local_synchronization": True}
        try:
            with gloo_interface(self.members):
                self._tables = dist.new_group(backend="gloo", timeout=self._patience, **few)
                # Values may be on their way on another thread while the ranks gather something.
                self._values = dist.new_group(backend="gloo", timeout=self._patience, **few)
                self._control = Control(self.rank, self.size, gloo_address(), self._patience.total_seconds(),
                                        self.gather_objects)
        except (RuntimeError, OSError) as error:
            raise Error("the ranks of this learner cannot connect over Gloo. If they are on several hosts, set "
                        f"GLOO_SOCKET_IFNAME to the network interface between them, such as eth0 ({error})") from error

    @property
    def timeout_seconds(self):
        """How long this process waits for the others in the program's collectives; 0 if it is alone."""
        return self._patience.total_seconds() if self.size > 1 else 0.0

    @property
    def is_leader(self):
        return self.rank == 0

    @contextlib.contextmanager
    def _together(self, what):
        """Names what is known when a process of this learner is gone."""
        try:
            yield
        except (RuntimeError, OSError) as error:
            reason = str(error).splitlines()[0]
            raise Error(f"process {self.rank} of {self.size} of this learner cannot {what}: another one has ended or is "
                        f"stuck, so this one ends, too. The other's output says why. ({reason})") from error

    def order(self, kind, number=0, info=None, more=b"", state=False):
        """The leader tells the others what to do; without others it does nothing. `state`: with the optimiser's state,
        not with the parameters."""
        if self.size == 1:
            return
        with self._ordering, self._together("reach the others"):
            if kind == PATIENCE and not self._are_listening:
                return
            self._order.kind, self._order.number, self._order.state = kind, number, state
            if info is not None:
                self._order.info = info
            self._control.send(bytes(self._order) + more)
            self._are_listening = kind not in (RESULT, FAILED)

    def begin(self):
        """The leader begins a call that the others follow until RESULT or FAILED."""
        self._are_listening = self.size > 1

    def hear(self):
        """What the leader orders: (kind, number, info, more, state)."""
        with self._together("hear from the first one"):
            message, = self._control.receive()
        order = Order.from_buffer_copy(message)
        return order.kind, order.number, order.info, message[ctypes.sizeof(Order):], bool(order.state)

    def share(self, tensor):
        """The leader's tensor, to all: each process gives one of the same size."""
        with self._together("hear from the first one" if self.rank else "reach the others"):
            dist.broadcast(tensor, self.members[0], group=self._values)

    def send(self, tensor, to=0, tag=0):
        """Begins to send to a process; `wait` for what it returns."""
        with self._together(f"send to process {to}"):
            return dist.isend(tensor, self.members[to], group=self._values, tag=tag)

    def receive(self, tensor, source=0, tag=0):
        """Begins to receive from a process; `wait` for what it returns."""
        with self._together(f"receive from process {source}"):
            return dist.irecv(tensor, self.members[source], group=self._values, tag=tag)

    def wait(self, work):
        with self._together("exchange parameters with another one"):
            work.wait()

    def send_all(self, tensors, to):
        """Sends parts of a fragment, which may be strided or empty, and waits."""
        dense = [tensor.contiguous() for tensor in tensors if tensor.numel() > 0]
        for work in [self.send(tensor, to, PARAMETERS_TAG) for tensor in dense]:
            self.wait(work)

    def receive_all(self, tensors, source):
        """The other side of `send_all`."""
        tensors = [tensor for tensor in tensors if tensor.numel() > 0]
        dense = [tensor if tensor.is_contiguous() else tensor.new_empty(tensor.shape) for tensor in tensors]
        for tensor, arrived, work in zip(tensors, dense, [self.receive(one, source, PARAMETERS_TAG) for one in dense]):
            self.wait(work)
            if arrived is not tensor:
                tensor.copy_(arrived)

    def gather(self, tensor):
        """Everybody's tensor, by process; they have the same shape."""
        if self.size == 1:
            return tensor[None]
        everybody = [torch.empty_like(tensor) for _ in range(self.size)]
        with self._together("hear from the others"):
            dist.all_gather(everybody, tensor, group=self._tables)
        return torch.stack(everybody)

    def gather_numbers(self, number):
        """Return every rank's number as a float. Cheaper than `gather`, but not for use between orders."""
        if self.size == 1:
            return [float(number)]
        with self._together("hear from the others"):
            return array.array("d", self._control.gather(array.array("d", [number]).tobytes())).tolist()

    def to_leader(self, data, source):
        """Returns at the leader the bytes `data` of process `source`, which are not empty. All processes call it."""
        if source == 0 or self.rank not in (0, source):
            return data
        size, move = torch.tensor([len(data)], device="cpu"), self.receive if self.is_leader else self.send
        self.wait(move(size, source - self.rank))
        data = bytearray(int(size) if self.is_leader else data)
        self.wait(move(torch.frombuffer(data, dtype=torch.uint8), source - self.rank))
        return bytes(data)

    def any(self, holds):
        """Whether something holds on any process."""
        return bool(self.gather(torch.tensor([bool(holds)], device="cpu")).any())

    def gather_objects(self, thing):
        """Everybody's `thing`, by process."""
        if self.size == 1:
            return [thing]
        everybody = [None] * self.size
        with self._together("compare its model with the others'"):
            dist.all_gather_object(everybody, thing, group=self._tables)
        return everybody


def _keep_patient(reference, seconds):
    """Runs beside the leader until nobody needs its `Ranks` any more, to which `reference` is a weak one."""
    while (ranks := reference()) is not None:
        try:
            ranks.order(PATIENCE)
        except Error:
            return  # The leader's next order fails, too, and says so.
        del ranks
        time.sleep(seconds)


def timeout_of(group):
    """For how long the collectives of a process group wait."""
    group = group or dist.group.WORLD
    for device in ("cuda", "cpu"):
        with contextlib.suppress(AttributeError, RuntimeError):  # Not public, and older versions have other names.
            return group._get_backend(torch.device(device)).options._timeout
    return dist.default_pg_timeout
