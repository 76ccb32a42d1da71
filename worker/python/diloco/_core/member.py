"""What learners and evaluators of any framework have in common: joining the job, and calling libdiloco together."""
from __future__ import annotations

import atexit
import contextlib
import ctypes
import math
import os
import signal
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from . import job, launcher, library, run_warnings, same_code, working_folder
from .code import code_word
from .library import Error
from .orders import FAILED, PATIENCE, READ, RESULT, WRITE
from .results import MainGate
from .tensors import registered_shape
from .watchdog import Watchdog

TRAINER_MAX = 95  # Characters of the text that tells the job what computes.
BusyCheck = Callable[[], Any]  # Returns the watchdog's `is_device_busy`.
_ended_jobs: set[tuple[str | None, ...]] = set()  # Those whose end this process has seen.


def _job_address() -> tuple[str | None, ...]:
    return os.environ.get("DILOCO_JOB"), os.environ.get("DILOCO_ENDPOINTS")


@contextlib.contextmanager
def _interruptible() -> Iterator[None]:
    """Let Ctrl-C end the program at once. Joining may take minutes, and Python heeds a signal only afterwards."""
    is_main = threading.current_thread() is threading.main_thread()
    is_ours = is_main and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_ours:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        yield
    finally:
        if is_ours:
            signal.signal(signal.SIGINT, signal.default_int_handler)


class BaseMember:
    """Does nothing without DILOCO_JOB in the environment.

    Of a learner's processes only the leader calls libdiloco. The others do what it orders until the call is over, and
    know then what it knows."""

    ranks: Any  # Orders
    _link: Any = None
    _watchdog: Any = None
    _exchange: Any = None  # Tasks, with `tensors` and `close`.
    _state: Any = None  # A learner's Handover.
    _has_last_weights = False  # Whether the job has finished or stopped, and has sent the weights that it exports.
    _is_interrupted = False  # Whether training has ended without a result, and the script has yet to hear of that.

    def __init__(self) -> None:
        self.info, self._gate = library.Info(), MainGate()
        self.ended: str | None = None  # Says why the job is over, once it is.
        self.in_job = library.in_job()
        self.has_result = not self.in_job  # Whether the model is what training was for, and worth saving.
        # The job's current numbers, booleans and enums under `training` and `sync`, by paths such as "sync.trust".
        self.settings: dict[str, Any] = {}
        if self.in_job and _job_address() in _ended_jobs:
            raise Error("this process has already trained to the end of its job, so it cannot join again: run each "
                        "phase of training as a job of its own")
        if self.in_job:
            launcher.register()

    def _attach(self, ranks: Any) -> None:
        self.ranks, self._thread = ranks, threading.get_ident()
        atexit.register(_close, weakref.ref(self))  # So that the others know at once when the program ends early.

    def _connect(self, role: int, trainer: str, frozen: str, described: bytes, data: Any, busy: BusyCheck) -> None:
        """Register the exchange's tensors, and join. `frozen` is the word of tensors.frozen_word."""
        if self.ranks.is_leader:
            try:
                if role == library.LEARNER:
                    same_code.check()
                words = code_word() + frozen
                self._open(role, trainer[:TRAINER_MAX - len(words)] + words, described, data, busy)
            except BaseException as error:
                raise self._tell(error) from None
        with _interruptible():
            self._call("join")
        if self.ranks.is_leader:
            run_warnings.outbox.connect(self._link.warn)
        self._read_settings()

    def _await_device(self, will_wait: Callable[[], bool]) -> None:
        """Wait for the step's kernels if libdiloco would, since it counts its own waits as the cost of a sync."""
        raise NotImplementedError

    def _begin_state(self) -> None:
        changes = self.info.settings_changes
        with _interruptible():
            collected = self._same(lambda: (library.CONTINUE, self._state.collect(self.info, self.settings)))[1]
        if self.info.settings_changes != changes:
            self._read_settings()
        self._state.begin(collected, self.info)
        if self.ranks.is_leader:
            self._state.confirm(self.info)

    def _read_settings(self) -> None:
        words = self._same(lambda: (library.CONTINUE, self._link.settings()))[1]
        self.settings = job.parse_settings(words) or job.manifest_settings()

    def _open(self, role: int, trainer: str, described: bytes, data: Any, busy: BusyCheck) -> None:
        options = library.job_options(role, trainer)
        options.assumed_join_timeout_seconds = job.manifest_settings().get("sync.joinTimeoutSeconds", 0)
        self._link = library.Link(options)
        self._shards, state, guarded = self._exchange.callbacks(), self._state, self._exchange.guarded
        self._link.call("use_shards", self._shards)
        if role == library.LEARNER:
            self._watchdog = Watchdog(self._link, self.ranks.timeout_seconds, busy())
        self._memory = library.Memory(
            struct_size=ctypes.sizeof(library.Memory),
            read_state=library.State(guarded(lambda *part: state.lead_state(READ, *part))),
            write_state=library.State(guarded(lambda *part: state.lead_state(WRITE, *part))))
        self._link.call("use_memory", self._memory)
        for entry in self._exchange.tensors:
            shape = registered_shape(entry.shape)
            self._link.call("register", entry.name.encode(), None, len(shape), (library.U64 * len(shape))(*shape),
                            entry.role, entry.layer)
            if entry.experts:
                self._link.call("declare_experts", entry.name.encode(), entry.experts)
        self._link.call("describe_model", described, len(described))
        if self._state is not None:
            self._state.register(self._link)
        if data is not None:
            data.register(self._link)

    def _tell(self, error: BaseException) -> BaseException:
        """Raise in the other processes what has gone wrong at the leader, and return it."""
        failure: BaseException = self._exchange.failure or error
        self._exchange.failure = None
        with contextlib.suppress(Error):  # When another process is the reason, there may be nobody to tell.
            self.ranks.order(FAILED, getattr(failure, "code", Error.code),
                             more=f"{getattr(failure, 'words', '')}\n{failure}".encode())
        return failure

    def _call(self, name: str, *arguments: Any) -> None:
        """Calls a function of libdiloco that tells the job's state."""
        self._lead(lambda: self._link.call(name, *arguments, self.info))

    def _lead(self, work: Callable[[], int]) -> None:
        """The leader does `work`, which returns how the job stands, and the others what it orders meanwhile.
        Afterwards all know `info` and `ended`."""
        def tell() -> tuple[int, bytes]:
            result = work()
            if self.ended is None:
                self.info.is_main = self._gate.admits(bool(self.info.is_main), result != library.CONTINUE)
                if result == library.DONE and self.info.is_main:
                    working_folder.mark_end_of_training()
            return result, b"" if result == library.CONTINUE else self._link.text().encode()

        changes = self.info.settings_changes
        result, text = self._same(tell)
        if self.info.settings_changes != changes:
            self._read_settings()
        if result != library.CONTINUE:
            if self.ended is None and self.ranks.is_leader:
                library.log.info("over: %s", text.decode())
            self._is_interrupted |= self.ended is None and result != library.DONE
            self.ended, self.has_result = text.decode(), result == library.DONE
            self._has_last_weights = result in (library.DONE, library.STOPPED)
            if result != library.LEFT:
                _ended_jobs.add(_job_address())

    def _same(self, work: Callable[[], tuple[int, bytes]]) -> tuple[int, bytes]:
        """Returns on all processes what `work` returns at the leader: a number and bytes."""
        if not self.ranks.is_leader:
            return self._obey()
        self.ranks.begin()
        try:
            result, more = work()
            self.ranks.order(RESULT, result, self.info, more)
        except BaseException as error:
            raise self._tell(error) from None
        return result, more

    def _obey(self) -> tuple[int, bytes]:
        while True:
            kind, number, info, more, is_state = self.ranks.hear()
            if kind == RESULT:
                self.info = info
                return number, more
            if kind == FAILED:
                words, _, text = more.decode().partition("\n")
                kind, text = library.ERRORS.get(number, Error), f"process 0 of this learner: {text}"
                raise kind(text, words) if kind is library.Refused else kind(text)
            if kind != PATIENCE:
                (self._state.exchange if is_state else self._exchange).obey(kind, number, more)

    @property
    def progress(self) -> float:
        """The share of the job's tokens that all learners have trained: 0 to 1. Let learning rates follow this:
        then a learner that joins late has the same rate as the others. Without a job it stays 0."""
        return min(self.info.tokens_all / self.info.token_budget, 1.0) if self.info.token_budget else 0.0

    def metrics(self) -> dict[str, float]:
        """What is known since the last call, as a flat dict for any logger; empty without a job."""
        info = self.info
        losses = {"diloco/loss": info.loss, "diloco/validation_loss": info.validation_loss}
        return {} if not self.in_job else {
            **{name: loss for name, loss in losses.items() if not math.isnan(loss)},
            "diloco/learner": info.learner, "diloco/step": info.step, "diloco/progress": self.progress,
            "diloco/tokens_all": info.tokens_all, "diloco/updates": info.updates_total,
            "diloco/pushes": info.pushes_total, "diloco/refused_pushes": info.refused, "diloco/round": info.last_round,
            "diloco/connected_syncers": info.connected_shards, "diloco/sent_mb": info.bytes_sent / 1e6,
            "diloco/received_mb": info.bytes_received / 1e6, "diloco/waited_seconds": info.waited_seconds}

    def close(self) -> None:
        """Leaves the job and frees everything; happens by itself when the program ends."""
        if self._state is not None:
            self._state.close()
        if self._exchange is not None:
            self._exchange.close()
        self._close_link()

    def _close_link(self) -> None:
        if self._watchdog is not None:
            self._watchdog.close()
        if self._link is not None:
            run_warnings.outbox.disconnect(self._link.warn)
            self._link.close()

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:  # Nobody can call `step` any more.
        if self._exchange is None or self._exchange.is_closed:
            return
        if threading.get_ident() == self._thread:
            self.close()
        else:  # The garbage collector may run on a thread that closing waits for.
            threading.Thread(target=self.close).start()


def _close(reference: weakref.ref[BaseMember]) -> None:
    if (member := reference()) is not None:
        member.close()
