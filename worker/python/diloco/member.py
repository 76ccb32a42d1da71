"""What a learner and an evaluator of a job have in common: the model's tensors and the way to the job's syncers."""
from __future__ import annotations

import atexit
import contextlib
import ctypes
import functools
import signal
import threading
import weakref

import torch

from . import parameters
from ._core import job, launcher, library
from ._core.library import Error
from ._core.watchdog import Watchdog
from ._exchange import memory
from ._exchange.shard_exchange import ShardExchange, reshard
from ._model import fsdp1, stages, unsupported
from ._model.description import Description
from ._model.unexchanged import Unexchanged
from ._optim.family import Family
from ._optim.weight_copies import WeightCopies
from ._state.training_state import TrainingState
from .ranks import FAILED, PATIENCE, READ, RESULT, WRITE, Ranks

TRAINER_MAX = 95  # Characters of the text that tells the job what computes.


@contextlib.contextmanager
def _interruptible():
    """Lets Ctrl-C end the program at once. Joining may take minutes, and Python would heed a signal only afterwards."""
    is_main = threading.current_thread() is threading.main_thread()
    is_ours = is_main and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_ours:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        yield
    finally:
        if is_ours:
            signal.signal(signal.SIGINT, signal.default_int_handler)


def on_host():
    """A context in which new tensors are in host memory, whatever torch.set_default_device says."""
    return torch.device("cpu") if hasattr(torch, "set_default_device") else contextlib.nullcontext()


class Member:
    """Does nothing without DILOCO_JOB in the environment.

    Of a learner's processes only the leader calls libdiloco. The others do what it orders until the call is over, and
    know then what it knows."""

    def __init__(self, model, role, *, group=None, data=None, optimizer=None, scheduler=None, scaler=None,
                 tokenizer=None, state=None, **which):
        self.info, self.ended = library.Info(), None  # `ended` says why the job is over, once it is.
        self.in_job = library.in_job()
        self.has_result = not self.in_job  # Whether the model is what training was for, and worth saving.
        # The job's current numbers, booleans and enums under `training` and `sync`, by paths such as "sync.trust".
        self.settings = {}
        self._link = self._watchdog = self._exchange = self._state = self._description = None
        if not self.in_job:
            return
        launcher.register()
        model = stages.as_module(model)
        unsupported.check_parallelism(model, optimizer)
        self._sharded = [module for module in model.modules()
                         if hasattr(module, "reshard") and hasattr(module, "unshard")] + fsdp1.units(model)
        reshard(self._sharded)
        self.ranks, self._thread = Ranks(group), threading.get_ident()
        atexit.register(_close, weakref.ref(self))  # So that the others know at once when the program ends early.
        if data is not None:
            data.prepare(self.ranks)
        self._family, self._copies = Family(optimizer), WeightCopies()
        optimizers = self._family.members
        is_learner = role == library.LEARNER
        in_place = unsupported.updated_in_place(optimizers) if is_learner else set(map(id, model.parameters()))
        choose = functools.partial(parameters.exchanged, model, in_place=in_place, ranks=self.ranks, **which)
        try:
            with on_host():
                tensors = choose(all_buffers=job.exchanges_buffers())
                stages.check_pipeline(model, {id(entry.in_model): entry.name for entry in tensors}, self.ranks)
                self._has_stages = self.ranks.any(any(entry.is_absent for entry in tensors))
                self._exchange = ShardExchange(tensors, self.ranks, self._sharded, self._copies)
                if is_learner:
                    unsupported.check_optimizers(optimizers, tensors)
                    self._has_masters = bool(which.get("masters"))  # Merges are written into these.
                    self._copies.add(() if self._has_masters else self._family.roots)
                    self._state = TrainingState(tensors, self.ranks, self._family, scheduler, scaler, state or {})
                memory.check(self._exchange, self.ranks)
                with self._copies.following((entry.in_model for entry in tensors), self._state and self._state.has_received):
                    self._join_any_version(functools.partial(self._join, model, role, data, tokenizer), choose)
                    if is_learner:
                        collected = self._same(lambda: (library.CONTINUE, self._state.collect(self.info, self.settings)))[1]
                        self._state.begin(collected, self.info)
                self._copies.resume()
                self._exchange.has_joined = True
        except BaseException:
            self.close()
            raise

    def _join_any_version(self, join, choose):
        """A job that began with version 0.1 has no buffers in its layout, and a syncer of that version takes no model
        description. Only a refusal shows either, so the second attempt leaves out what was refused."""
        try:
            join(describes=True)
        except library.Refused as refusal:
            has_buffers = any(entry.is_buffer for entry in self._exchange.tensors)
            is_old_syncer = refusal.reason == "table"
            if not is_old_syncer and not (has_buffers and refusal.reason == "tensors"):
                raise
            self._close_link()
            self._exchange = ShardExchange(choose(all_buffers=False), self.ranks, self._sharded, self._copies)
            try:
                join(describes=not is_old_syncer)
            except library.Refused as second:
                raise (second if is_old_syncer or second.reason != "tensors" else refusal) from None

    def _join(self, model, role, data, tokenizer, describes):
        tensors, described = self._exchange.tensors, b""
        self._unexchanged = Unexchanged(model, tensors, self.ranks)
        if role == library.LEARNER and describes:
            self._description = Description(model, tensors, tokenizer, self.ranks)
            described = self._description.limited()  # libdiloco borrows it until the join returns.
        else:
            self._description = None
        if self.ranks.is_leader:
            with self._telling():
                self._open(tensors, role, data, described)
        try:
            with _interruptible():
                self._call("join")
        except library.Refused as refusal:
            if data is None or not data.adopt(refusal.fields):
                raise
            self._close_link()
            self._join(model, role, data, tokenizer, describes)
        self._read_settings()

    def _read_settings(self) -> None:
        words = self._same(lambda: (library.CONTINUE, self._link.settings()))[1]
        self.settings = job.parse_settings(words) or job.manifest_settings()

    def _open(self, tensors, role, data, described):
        device = self._exchange.device.device.type
        trainer, frozen = f"torch {torch.__version__} {device} x{self.ranks.size}", self._unexchanged.word
        options = library.job_options(role, trainer[:TRAINER_MAX - len(frozen)] + frozen)
        options.assumed_join_timeout_seconds = job.manifest_settings().get("sync.joinTimeoutSeconds", 0)
        self._link = library.Link(options)
        self._shards, state, guarded = self._exchange.callbacks(), self._state, self._exchange.guarded
        self._link.call("use_shards", self._shards)
        if role == library.LEARNER:
            self._watchdog = Watchdog(self._link, self.ranks.timeout_seconds, self._exchange.device.busy_check())
        self._memory = library.Memory(
            struct_size=ctypes.sizeof(library.Memory),
            read_state=library.State(guarded(lambda *part: state.lead_state(READ, *part))),
            write_state=library.State(guarded(lambda *part: state.lead_state(WRITE, *part))))
        self._link.call("use_memory", self._memory)
        for entry in tensors:
            shape = parameters.registered_shape(entry.tensor)
            self._link.call("register", entry.name.encode(), None, len(shape), (library.U64 * len(shape))(*shape),
                            entry.role, entry.layer)
            if entry.experts:
                self._link.call("declare_experts", entry.name.encode(), entry.experts)
        self._link.call("describe_model", described, len(described))
        if self._state is not None:
            self._state.register(self._link)
        if data is not None:
            data.register(self._link)

    @contextlib.contextmanager
    def _telling(self):
        """What goes wrong at the leader is raised in the other processes, too."""
        try:
            yield
        except BaseException as error:
            failure, self._exchange.failure = self._exchange.failure or error, None
            with contextlib.suppress(Error):  # When another process is the reason, there may be nobody to tell.
                self.ranks.order(FAILED, getattr(failure, "code", Error.code),
                                 more=f"{getattr(failure, 'words', '')}\n{failure}".encode())
            raise failure from None

    def _call(self, name, *arguments):
        """Calls a function of libdiloco that tells the job's state."""
        self._lead(lambda: self._link.call(name, *arguments, self.info))

    def _lead(self, work):
        """The leader does `work`, which returns how the job stands, and the others what it orders meanwhile. Afterwards
        all know `info` and `ended`."""
        def tell():
            result = work()
            return result, b"" if result == library.CONTINUE else self._link.text().encode()

        changes = self.info.settings_changes
        result, text = self._same(tell)
        if self.info.settings_changes != changes:
            self._read_settings()
        if result != library.CONTINUE:
            if self.ended is None and self.ranks.is_leader:
                library.log.info("over: %s", text.decode())
            self.ended = text.decode()
            self.has_result = result in (library.DONE, library.STOPPED)

    def _same(self, work):
        """Returns on all processes what `work` returns at the leader: a number and bytes."""
        if not self.ranks.is_leader:
            return self._obey()
        self.ranks.begin()
        with self._telling():
            result, more = work()
            self.ranks.order(RESULT, result, self.info, more)
        return result, more

    def _obey(self):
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
    def progress(self):
        """The share of the job's tokens that the whole ensemble has trained: 0 to 1. Let learning rates follow this:
        then a learner that joins late has the same rate as the others. Without a job it stays 0."""
        return min(self.info.tokens_all / self.info.token_budget, 1.0) if self.info.token_budget else 0.0

    def metrics(self):
        """What is known since the last call, as a flat dict for any logger; empty without a job."""
        info = self.info
        return {} if not self.in_job else {
            "diloco/learner": info.learner, "diloco/step": info.step, "diloco/progress": self.progress,
            "diloco/tokens_all": info.tokens_all, "diloco/updates": info.updates_total,
            "diloco/pushes": info.pushes_total, "diloco/refused_pushes": info.refused, "diloco/round": info.last_round,
            "diloco/connected_syncers": info.connected_shards, "diloco/sent_mb": info.bytes_sent / 1e6,
            "diloco/received_mb": info.bytes_received / 1e6, "diloco/waited_seconds": info.waited_seconds}

    def close(self):
        """Leaves the job and frees everything; happens by itself when the program ends."""
        if self._state is not None:
            self._state.close()
        if self._exchange is not None:
            self._exchange.close()
        self._close_link()

    def _close_link(self):
        if self._watchdog is not None:
            self._watchdog.close()
        if self._link is not None:
            self._link.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def __del__(self):  # Nobody can call `step` any more.
        if getattr(self, "_exchange", None) is None or self._exchange.is_closed:
            return
        if threading.get_ident() == self._thread:
            self.close()
        else:  # The garbage collector may run on a thread that closing waits for.
            threading.Thread(target=self.close).start()


def _close(member):
    if member() is not None:
        member().close()
