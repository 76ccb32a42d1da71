"""Temporary memory of the exchange, and copies between a rank's device and the host.

Only the training thread calls into the device's runtime: a CUDA call on another thread would break a graph capture in
the next step. The transfer thread may use `wait` and `release`. Only a copy or a call that is seconds late makes
another thread ask the runtime, and a capture does not begin before the device has caught up."""
from __future__ import annotations

import contextlib
import dataclasses
import mmap
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

from .._core import gpus, library
from .._core.library import Error
from .._libraries import pytorch
from .placement import Room

SPARES = 3  # Free host buffers that are kept when none of them fits.
SMALL_BYTES = 1 << 16
TAIL_SHARE = 16  # An array below 1/16 of the largest fragment gets a host buffer of its own size.
POLL_SECONDS, CHECK_SECONDS, COPY_SECONDS_MAX = 0.0005, 2.0, 1800.0


@dataclasses.dataclass(eq=False)
class _Buffer:
    memory: torch.Tensor
    count: int
    address: int
    is_taken: bool = False
    ticket: int = 0  # The last copy that reads it.


class Device:
    """The CPU, or any device with blocking copies. Host buffers are reused, since new pages cost more than a copy."""

    def __init__(self, device: torch.device) -> None:
        self.device, self.is_host = device, device.type == "cpu"
        self.size = 0  # The bytes of its memory, if they are known.
        self._buffers: list[_Buffer] = []
        self.floats_max = 0  # A float32 buffer holds so many, so that it serves any fragment.
        self._ticket = 0  # Counts the asynchronous copies that have begun.

    def parking(self, count: int, _total: int) -> torch.Tensor:
        """Return host memory for `count` of `_total` floats, which only `park` and `fetch` may use."""
        return torch.empty(count, dtype=torch.float32, device="cpu")

    def park(self, tensor: torch.Tensor, place: torch.Tensor | None = None) -> torch.Tensor:
        """Begin to copy a tensor to the host, into `place` or new memory, for a later `fetch`."""
        return tensor.cpu() if place is None else place.copy_(tensor)

    def fetch(self, parked: Sequence[torch.Tensor]) -> Callable[[], list[torch.Tensor]]:
        """Begin to copy parked tensors to the device. The result returns them, for the operations after its call.
        The last of those operations must be followed by a `park`, before the tensors are freed."""
        return lambda: [tensor.to(self.device) for tensor in parked]

    def host(self, count: int, dtype: torch.dtype = torch.float32) -> torch.Tensor:
        """Return host memory, until `release`."""
        if count == 0:
            return torch.empty(0, dtype=dtype, device="cpu")
        done = self._done()
        free = [one for one in self._buffers if one.memory.dtype == dtype and not one.is_taken and one.ticket <= done]
        is_fragment = dtype == torch.float32 and count * TAIL_SHARE > self.floats_max
        need = max(count, self.floats_max if is_fragment else SMALL_BYTES)
        # A push is kept until its update, so it must not occupy a much larger buffer.
        buffer = next((one for one in free if need <= one.count <= 2 * need), None)
        if buffer is None:
            need += need // 16  # Fragments differ a little in size.
            memory = self._allocate(need * torch.empty(0, dtype=dtype).element_size()).view(dtype)
            buffer = _Buffer(memory, need, memory.data_ptr())
            self._buffers = [*(kept for kept in self._buffers if kept not in free[:-SPARES]), buffer]
        buffer.is_taken = True
        return buffer.memory[:count]

    def scratch(self, count: int, dtype: torch.dtype = torch.float32) -> torch.Tensor:
        """Return memory on the device, until `release`."""
        return self.host(count, dtype) if self.is_host else torch.empty(count, dtype=dtype, device=self.device)

    def lasting(self, count: int, dtype: torch.dtype = torch.float32) -> torch.Tensor:
        """Like `scratch`, for memory that is still in use when the script's next step begins."""
        return self.scratch(count, dtype)

    def release(self, *tensors: torch.Tensor) -> None:
        """Give memory back. It is reused once the copies that have begun are complete."""
        addresses = [tensor.data_ptr() for tensor in tensors]
        for buffer in self._buffers:
            if buffer.address in addresses:
                buffer.ticket = self._ticket
                buffer.is_taken = False

    def download(self, tensor: torch.Tensor) -> torch.Tensor:
        """Begin to copy a flat tensor to the host. Use `ticket` and `wait` before reading it, and release it."""
        return self.host(len(tensor), tensor.dtype).copy_(tensor)

    def upload(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return a tensor on the device, for the operations that are enqueued from now on."""
        return tensor.to(self.device)

    def ticket(self) -> int:
        """Return a number that stands for all copies that have begun."""
        return self._ticket

    def wait(self, ticket: int) -> None:
        begun = checked = time.monotonic()
        while self._done() < ticket:
            if (now := time.monotonic()) > checked + CHECK_SECONDS:
                checked = now
                self._check()
            if now > begun + COPY_SECONDS_MAX:
                raise Error(f"a copy from {self.device} has not finished in {COPY_SECONDS_MAX:.0f} s: the device hangs")
            time.sleep(POLL_SECONDS)

    def await_steps(self, will_wait: Callable[[], bool]) -> None:
        """Call at the end of each step. Waits for it if the exchange would."""
        if not self.is_host and will_wait():
            torch.ones(1, device=self.device).item()

    def busy_check(self) -> Callable[[], bool] | None:
        """Return a function for any thread that tells whether the device has unfinished work, if that can be known."""
        return None

    def publish(self, sharded: Sequence[Any]) -> None:
        """Make the next all-gather of these FSDP2 modules wait for the parameters that were just written. After
        set_post_optim_event, it waits only for that event, which the script recorded before."""
        sharded = [] if self.is_host else [module for module in sharded if hasattr(module, "set_post_optim_event")]
        if not sharded:
            return
        runtime = getattr(torch, self.device.type)
        if (streams := pytorch.fsdp2_gather_streams(sharded)) is None:
            runtime.synchronize(self.device)
        for stream in streams or ():
            stream.wait_stream(runtime.current_stream(self.device))

    def _allocate(self, size: int) -> torch.Tensor:
        memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)  # Unlike heap memory, it returns to the system.
        with contextlib.suppress(OSError):
            memory.madvise(mmap.MADV_HUGEPAGE)
        return torch.frombuffer(memory, dtype=torch.uint8)

    def _done(self) -> int:
        return self._ticket

    def _check(self) -> None:
        """Raise the device's error. After one, its copies never finish."""


class Cuda(Device):
    """Copies on a stream of its own. Each copy is followed by one of its ticket into pinned memory, where the transfer
    thread sees it without a CUDA call. Parked tensors use a second stream, whose order is all that they need."""

    def __init__(self, device: torch.device) -> None:
        super().__init__(device)
        self._stream, self._stepped = torch.cuda.Stream(device), torch.cuda.Event()
        self._arrived = torch.empty(1, dtype=torch.int64, device="cpu", pin_memory=True).zero_()
        self._bus, self._aside = torch.cuda.Stream(device), torch.cuda.Stream(device)
        self._slab, self._parked_count = torch.empty(0, dtype=torch.float32, device="cpu"), 0
        self._failures = self._statistics()["num_ooms"]
        self.size, self._peak, self._left, self._freed = torch.cuda.mem_get_info(device)[1], -1, 0, 0

    def parking(self, count: int, total: int) -> torch.Tensor:
        # PyTorch rounds pinned allocations up to a power of two, so fragments share slabs of such sizes.
        if count > len(self._slab):
            left = max(total - self._parked_count, 1)
            self._slab = self._allocate(4 << max(left.bit_length() - 1, (count - 1).bit_length())).view(torch.float32)
        place, self._slab, self._parked_count = self._slab[:count], self._slab[count:], self._parked_count + count
        return place

    def park(self, tensor: torch.Tensor, place: torch.Tensor | None = None) -> torch.Tensor:
        place = torch.empty_like(tensor, device="cpu", pin_memory=True) if place is None else place
        with self._on_bus():
            place.copy_(tensor, non_blocking=True)
        tensor.record_stream(self._bus)
        return place

    def fetch(self, parked: Sequence[torch.Tensor]) -> Callable[[], list[torch.Tensor]]:
        # The `park` after their use makes the bus wait, so the next fetch can reuse this memory at once.
        with self._on_bus():
            fetched = [tensor.to(self.device, non_blocking=True) for tensor in parked]
        arrived = self._bus.record_event()

        def result() -> list[torch.Tensor]:
            torch.cuda.current_stream(self.device).wait_event(arrived)
            return fetched
        return result

    def lasting(self, count: int, dtype: torch.dtype = torch.float32) -> torch.Tensor:
        # PyTorch caches memory by stream. A piece of the script's cache would split a block that its next step needs.
        with torch.cuda.stream(self._aside):
            memory = self.scratch(count, dtype)
        current = torch.cuda.current_stream(self.device)
        current.wait_stream(self._aside)  # PyTorch has few streams, so the script may have been given this one too.
        memory.record_stream(current)
        return memory

    def room(self) -> Room:
        """Call once after each step."""
        statistics = self._statistics()
        reserved = statistics["reserved_bytes"]["all"]
        if reserved["peak"] > self._peak:  # Most steps spare the call of the driver.
            self._peak = reserved["peak"]
            free = torch.cuda.mem_get_info(self.device)[0]
            allowed = int(self.size * torch.cuda.get_per_process_memory_fraction(self.device))
            self._left = min(free + reserved["current"], allowed) - self._peak
        freed, self._freed = self._freed, reserved["freed"]
        return Room(self._left, has_run_out=statistics["num_ooms"] > self._failures, is_certain=freed == self._freed)

    def trim(self) -> None:
        """Wait for the device, and give back all cached memory, such as what the copies leave when they move."""
        self._slab, self._parked_count = self._slab.new_empty(0), 0
        pytorch.empty_caches(self.device)

    def download(self, tensor: torch.Tensor) -> torch.Tensor:
        out = self.host(len(tensor), tensor.dtype)
        self._stream.wait_stream(torch.cuda.current_stream(self.device))
        with self._copying():
            out.copy_(tensor, non_blocking=True)
        tensor.record_stream(self._stream)
        return out

    def upload(self, tensor: torch.Tensor) -> torch.Tensor:
        # A copy from pageable memory would make the host wait for the stream.
        address = tensor.data_ptr()
        is_pinned = any(buffer.address == address for buffer in self._buffers)
        pinned = tensor if is_pinned else self.host(len(tensor), tensor.dtype).copy_(tensor)
        with self._copying():
            out = torch.empty_like(tensor, device=self.device).copy_(pinned, non_blocking=True)
        if not is_pinned:
            self.release(pinned)
        current = torch.cuda.current_stream(self.device)
        current.wait_stream(self._stream)
        out.record_stream(current)
        return out

    def await_steps(self, will_wait: Callable[[], bool]) -> None:
        """Otherwise the host leads by one step at most, so that it measures the device's pace without stalling it."""
        self._stepped.synchronize()
        self._stepped.record(torch.cuda.current_stream(self.device))
        super().await_steps(will_wait)

    def busy_check(self) -> Callable[[], bool] | None:
        stream = torch.cuda.current_stream(self.device)

        def is_busy() -> bool:
            with contextlib.suppress(RuntimeError):
                return not stream.query()
            return True  # After an error nothing finishes.
        return is_busy

    def _on_bus(self) -> contextlib.AbstractContextManager[None]:
        self._bus.wait_stream(torch.cuda.current_stream(self.device))
        return torch.cuda.stream(self._bus)

    def _statistics(self) -> dict[str, Any]:
        return torch.cuda.memory_stats_as_nested_dict(self.device)

    @contextlib.contextmanager
    def _copying(self) -> Iterator[None]:
        with torch.cuda.stream(self._stream):
            yield
            self._ticket += 1
            self._arrived.copy_(torch.full((1,), self._ticket, device=self.device), non_blocking=True)

    def _allocate(self, size: int) -> torch.Tensor:
        return torch.empty(size, dtype=torch.uint8, device="cpu", pin_memory=True)

    def _done(self) -> int:
        return int(self._arrived)

    def _check(self) -> None:
        self._stream.query()


def host_memory_left() -> int:
    left = library.U64()
    library.call("available_memory", left)
    return left.value


def check_gpu() -> None:
    """Raise PyTorch's reason if it cannot use the GPU that this process was given."""
    is_amd = bool(torch.version.hip)
    if gpus.is_given(is_amd or bool(torch.version.cuda), is_amd) and not torch.cuda.is_available():
        gpus.require(f"PyTorch {torch.__version__}", torch.cuda.init)


def device_of(tensors: Sequence[torch.Tensor]) -> Device:
    """Return the first accelerator that holds one of the tensors, or else the CPU."""
    device = max((tensor.device for tensor in tensors), key=lambda device: device.type != "cpu")
    return Cuda(device) if device.type == "cuda" else Device(device)
