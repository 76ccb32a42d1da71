"""The processes of one learner: the first one, the leader, decides, and the others do the same in the same order.

Only the leader is connected to the job's syncers. Between two steps it tells the others what happens now, over
connections of their own between the hosts, so that no accelerator waits for it. A learner trains with all its processes
or not at all: when one is gone, or hangs, the others notice it here and end, too.

The end of a process is noticed at once. For one that hangs the others wait up to a time limit. The leader may
have to wait longer for the job; meanwhile it says that it is well."""
from __future__ import annotations

import array
import contextlib
import ctypes
import threading
import time
import weakref
from collections.abc import Iterator
from typing import Any

from .library import Error, Info

# What the leader may order. PLAN and TASK name a fragment; RESULT and FAILED end a call.
PLAN, READ, WRITE, RESULT, FAILED, PATIENCE, TASK = range(7)


class Order(ctypes.Structure):
    """What the leader says. More bytes may follow in the same message."""
    _fields_ = [("kind", ctypes.c_uint32), ("state", ctypes.c_uint32), ("number", ctypes.c_int32), ("info", Info)]


class Orders:
    """This process among those of its learner. It is alone unless a subclass sets `rank` and `size`, and calls `_use`.

    Attributes:
        timeout_seconds: How long this process waits for the others; 0 if it is alone.
    """

    rank, size, timeout_seconds = 0, 1, 0.0

    def _use(self, control: Any, seconds: float) -> None:
        """Send orders over `control` (_runtime/control.py), whose time limit is `seconds`."""
        self._control, self.timeout_seconds, self._order = control, seconds, Order()
        self._ordering, self._are_listening = threading.Lock(), False
        if self.is_leader:
            threading.Thread(target=_keep_patient, args=(weakref.ref(self), seconds / 4), daemon=True).start()

    @property
    def is_leader(self) -> bool:
        return self.rank == 0

    @contextlib.contextmanager
    def _together(self, what: str) -> Iterator[None]:
        """Names what is known when a process of this learner is gone."""
        try:
            yield
        except (RuntimeError, OSError) as error:
            reason = str(error).splitlines()[0]
            raise Error(f"process {self.rank} of {self.size} of this learner cannot {what}: another one has ended "
                        f"or is stuck, so this one ends, too. The other's output says why. ({reason})") from error

    def order(self, kind: int, number: int = 0, info: Info | None = None, more: bytes = b"",
              state: bool = False) -> None:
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

    def begin(self) -> None:
        """The leader begins a call that the others follow until RESULT or FAILED."""
        self._are_listening = self.size > 1

    def hear(self) -> tuple[int, int, Info, bytes, bool]:
        """What the leader orders: (kind, number, info, more, state)."""
        with self._together("hear from the first one"):
            message, = self._control.receive()
        order = Order.from_buffer_copy(message)
        return order.kind, order.number, order.info, message[ctypes.sizeof(Order):], bool(order.state)

    def gather_numbers(self, number: float) -> list[float]:
        """Return every rank's number as a float. Not for use between orders."""
        if self.size == 1:
            return [float(number)]
        with self._together("hear from the others"):
            return array.array("d", self._control.gather(array.array("d", [number]).tobytes())).tolist()


def _keep_patient(reference: weakref.ref[Orders], seconds: float) -> None:
    """Runs beside the leader until nobody needs its `Orders` any more, to which `reference` is a weak one."""
    while (ranks := reference()) is not None:
        try:
            ranks.order(PATIENCE)
        except Error:
            return  # The leader's next order fails, too, and says so.
        del ranks
        time.sleep(seconds)
