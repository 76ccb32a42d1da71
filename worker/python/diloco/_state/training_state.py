"""Everything besides the model that a PyTorch learner needs to continue: optimizers, schedule, scalers, step count."""
from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import torch

from .._core import library
from .._core.epochs import Epochs
from .._core.handover import Handover, Storage
from .._core.library import Error, Info, log
from .._core.registry import Entry
from .._exchange.devices import device_of
from .._optim import objects
from .._optim.adapter import Adapter
from .._optim.family import Family, builtin_class, walk
from .._optim.masters import Master, Masters
from ..optimizer import examine
from ..parameters import Exchanged
from ..ranks import Ranks
from ..shards import floats, local
from .declared import Declared
from .late_position import LatePosition, scaler_state
from .optimizer_state import FORGETFUL, OptimizerState, SharedTensor
from .pace import JobPace
from .schedule import Schedule
from .state_exchange import StateExchange
from .stray_copies import StrayCopies

STRAY_CHECKS, STRAY_CHECKS_EVERY = (2, 16), 64  # Steps. An average may be updated rarely, or by the main learner only.
_STRAY = "a copy of the weights"
COPIES_COMPARED_AT = 2  # A step after which every moment has values.


def _find_scalers() -> list[Any]:
    """Return the script's gradient scaler. Several cannot be told apart, and have to be passed."""
    found = [scaler for scaler in objects.instances(torch.amp.GradScaler) if scaler.is_enabled()]
    return found if len(found) == 1 else []


class TrainingState(Handover):
    """The training state of one learner. All ranks call its methods together, except where the leader is named."""

    def __init__(self, model: torch.nn.Module, tensors: list[Exchanged], ranks: Ranks, family: Family, scheduler: Any,
                 scaler: Any, declared: Mapping[str, Any], masters: Masters) -> None:
        self.adapter = Adapter(masters)
        self.epoch: int | None = None  # The one that Learner.epochs has yielded last.
        self.passes = 1.0  # Over the data, in each of those epochs.
        self._left: float | None = None  # See Epochs.left.
        self.peer_left: float | None = None
        self._ranks, self._tensors = ranks, tensors
        order = {id(tensor): i for i, entry in enumerate(tensors) for tensor in (entry.in_model, entry.tensor)}

        def place(optimizer: Any) -> int:  # A set has another order in every process.
            return min((order.get(id(tensor), len(order)) for group in optimizer.param_groups
                        for tensor in group["params"]), default=0)

        optimizers = [*sorted(family.named, key=place), *sorted(family.others, key=place)]
        are_new = [not any(optimizer.state.values()) for optimizer in optimizers]
        self.schedule = None if scheduler is False else Schedule(optimizers, scheduler, set(order), self.adapter)
        self._scalers, self._seeks_scaler = objects.flatten(scaler, "scaler"), scaler is None
        if ranks.gather(torch.tensor([len(optimizers)])).unique().numel() > 1:
            log.warning("the ranks of this learner have different numbers of optimizers, so their state is neither "
                        "handed to joiners nor saved. Use one optimizer for all stages of a rank")
            optimizers = []
        states = [OptimizerState(optimizer, tensors, ranks, is_new) for optimizer, is_new in zip(optimizers, are_new)]
        self._optimizers = [state for state in states if state.is_shared]
        if not isinstance(declared, Mapping):
            raise Error(f"state= got a {type(declared).__name__}: pass a dict, such as {{'ema': ema}}")
        self._declared = [Declared(name, declared[name], ranks) for name in sorted(declared)]
        self.adapter.declared = list(declared.values())
        moments = [entry for state in self._optimizers for entry in state.tensors]
        others = [entry for state in self._declared for entry in state.tensors]
        shared: list[SharedTensor] = [*moments, *others]
        # The flat views that an owner of master weights keeps would pass for copies of a vector.
        trained = [entry.in_module for entry in tensors if not entry.is_buffer and not entry.is_absent
                   and not (isinstance(entry.tensor, Master) and len(entry.shape) < 2)]
        self._strays = StrayCopies(model, trained, lambda: [
            *(entry.tensor for entry in tensors), *(one for state in self._declared for one in state.originals()),
            *(value for root in family.roots for _, value in walk(root) if isinstance(value, torch.Tensor))])
        self.exchange = StateExchange(shared, ranks, device_of([local(entry.tensor) for entry in tensors]))
        numbers = {entry.name: i for i, entry in enumerate(tensors)}
        groups = [*(numbers[entry.parameter] for entry in moments),
                  *range(len(tensors), len(tensors) + len(others) + 1)]
        is_forgetful = all(builtin_class(state.optimizer) in FORGETFUL for state in self._optimizers)
        super().__init__([(entry.name, 4 * math.prod(entry.shape)) for entry in shared], groups, len(declared),
                         len(moments) if is_forgetful else 0)
        self._has_file = bool(self._optimizers or shared)
        self._keeps_moments = bool(moments)
        self._is_resized = False
        self._late: LatePosition | None = None
        self.has_epochs = False
        self._own_steps = 0
        self._per_rank: set[int] = set()  # Optimizers for which only rank 0's own state has arrived.
        self._fill_registry(is_forgetful)

    def _fill_registry(self, is_forgetful: bool) -> None:
        def names(owners: Any) -> list[str]:
            return [type(owner).__name__ for owner in owners]

        self.registry["optimizers"] = Entry(
            lambda: names(state.optimizer for state in self._optimizers),
            lambda is_late: [] if is_late else [state.capture() for state in self._optimizers],
            self._restore_optimizers, is_essential=not is_forgetful)
        self.registry["scalers"] = Entry(
            lambda: names(self._scalers),
            lambda is_late: [scaler_state(one) if is_late else objects.plain(one.state_dict())
                             for one in self._scalers],
            lambda _: self._load_scalers(captures=False))
        if self.schedule is not None:
            self.registry["schedule"] = Entry(self.schedule.names, self.schedule.capture, self._restore_schedule,
                                              is_essential=True)
        self.registry["averages"] = Entry(list, self._strays.capture, self._strays.restore)
        self.registry["flat_averages"] = Entry(list, self._strays.capture_flat, self._strays.restore_flat)
        self.registry["ends_with_copy"] = Entry(list, self._strays.capture_end, self._strays.restore_end)
        for state in self._declared:
            self._add_declared(state)

    def _add_declared(self, state: Declared) -> None:
        self.registry[f"state/{state.name}"] = Entry(
            lambda: [state.name], state.capture,
            lambda captured: state.restore(captured, self._has_tensors), is_essential=True)

    # --- the leader ---

    def _copy_tensors(self, kind: int, ranges: list[library.StateRange]) -> None:
        self.exchange.lead(kind, [(piece.state, piece.offset // 4, piece.size // 4) for piece in ranges],
                           [floats(piece.bytes, piece.size // 4) for piece in ranges])

    def _position(self, is_late: bool = False) -> dict[str, Any]:
        return {**self._counters(), "epoch": self.epoch, "ranks": 0 if self._is_resized else self._ranks.size,
                "passes": self.passes, "left": self._left, **self.registry.capture(is_late)}

    def _save_position(self, files: Storage, tokens: int) -> None:
        if self._late is None and files.is_due:
            self._late = LatePosition(self._position(is_late=True), tokens)
        if self._late is not None and self._late.has_arrived():
            files.save_position(self._late.read, self._late.tokens)
            self._late = None

    # --- all ranks ---

    def begin(self, collected: bytes, info: Info) -> None:
        """Continue from what the leader has collected."""
        super().begin(collected, info)
        self._is_resized = self._rest.get("ranks", self._ranks.size) != self._ranks.size
        progress = min(info.tokens_all / info.token_budget, 1.0) if info.token_budget else 0.0
        self._at_start = self._pace(progress, 0, info)
        self._is_late = info.tokens_all > 0
        try:
            self.steps, epoch = int(self._rest.get("steps", 0)), self._rest.get("epoch")
            self.epoch = None if epoch is None else int(epoch)
            self.passes = float(self._rest.get("passes", 1.0))
            if info.recovered_from >= 0 and self._rest.get("left") is not None:
                self.peer_left = float(self._rest["left"])
            self.registry.restore(self._rest, self._is_under_way)
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise Error(f"the training state from a peer or file does not fit this script ({error!r}): give all "
                        "learners the same optimizers, schedulers, scalers and state=") from error
        if self._ranks.is_leader:
            log.info("state that survives a restart: %s", ", ".join(["the step count", *self.registry.names]))
        for number, state in enumerate(self._optimizers):
            self._has_moments &= self._accept(number, state, info)

    def _accept(self, number: int, state: OptimizerState, info: Info) -> bool:
        """Return whether an optimizer continues from what has arrived. Otherwise it is reset."""
        if not self._has_tensors or self._has_skipped:
            state.reset(is_damaged=self._is_damaged)
        elif number in self._per_rank:
            state.reset(is_damaged=True)
        elif self._ranks.any(any(entry.local.isnan().any() for entry in state.tensors)):
            log.warning("the state of %s contains NaN and starts fresh", type(state.optimizer).__name__)
            state.reset(is_damaged=True)
        else:
            return info.recovered_from < 0 or examine(state.optimizer, self._ranks, info.recovered_from)
        return False

    def _restore_optimizers(self, captured: Any) -> bool:
        self._per_rank = {number for number, own in enumerate(captured or ()) if own.get("per_rank")}
        for state, own in zip(self._optimizers if self._has_tensors else (), captured or ()):
            state.restore({**own, "scalars": []} if self._has_skipped else own, with_settings=self._is_trusted)
        has_state = any(state.tensors for state in self._optimizers)  # Plain SGD loses nothing.
        return (self._has_tensors and not self._per_rank) or not has_state

    def _restore_schedule(self, captured: Any) -> bool:
        assert self.schedule is not None
        self.schedule.begin(captured, self._is_late, self._at_start)
        return captured is not None

    def stepped(self, tokens: int, info: Info) -> None:
        """Note a step in which all ranks together have trained `tokens`."""
        super().stepped(tokens, info)
        self._own_steps += 1
        if self._own_steps == 1 and self._seeks_scaler and not self._scalers:  # It may be newer than the learner.
            self._load_scalers(captures=self._ranks.is_leader)
        for state in self._declared:
            state.forget()
        for optimizer in self._optimizers if self._own_steps == COPIES_COMPARED_AT else ():
            optimizer.compare_copies(self._ranks)
        if self._own_steps in STRAY_CHECKS or self._own_steps % STRAY_CHECKS_EVERY == 0:
            self.check_averages()
        if self.schedule is not None:
            self.schedule.stepped(self.steps)
        if self._files is not None:
            self._save_position(self._files, info.tokens_all)

    def begin_averages(self, only_saves: bool) -> None:
        """Call once the model has the job's weights. `only_saves`: this is the main learner of a finished job."""
        self._strays.begin(self._is_under_way, only_saves)

    def end_averages(self) -> None:
        self._strays.end()

    def check_averages(self) -> None:
        self._strays.check()
        if self._strays.is_lost and _STRAY not in self.registry.lost:
            self.registry.lost.append(_STRAY)

    def follow(self, progress: float, step_tokens: float, info: Info, epochs: Epochs | None) -> None:
        """Keep the schedule with the job's `progress`. `step_tokens` is the mean of this process's steps."""
        if self.schedule is not None and info.token_budget and step_tokens > 0:
            self.schedule.follow(self._pace(progress, info.token_budget / (step_tokens * info.sharing_learners), info))
        if epochs is not None and epochs.length is not None:
            self.passes, self._left = epochs.length.passes, epochs.left
            if self.schedule is not None:
                self.schedule.follow_epoch(epochs.lag, epochs.is_complete)
                self.epoch = epochs.number + self.schedule.lag

    def _pace(self, progress: float, steps: float, info: Info) -> JobPace:
        learners = info.sharing_learners
        return JobPace(progress, steps, learners == 1 and not self._is_resized, self.has_epochs, learners,
                       info.token_budget)

    @property
    def has_counters(self) -> bool:
        """Whether `state=` has an object that may be a schedule or a step count."""
        return any(not state.tensors for state in self._declared)

    def has_received(self, tensor: torch.Tensor) -> bool:
        """Return whether `begin` has filled this part of an optimizer's tensor from a peer or a file."""
        return self._has_tensors and not self._has_skipped and any(
            entry.local.data_ptr() == tensor.data_ptr() for state in self._optimizers for entry in state.tensors)

    def warn_of_omissions(self) -> None:
        """Call after some steps: optimizers may create state late, or keep it in attributes."""
        for state in self._optimizers:
            if (name := state.left_out(self._tensors)) is not None:
                log.warning("a part of the state of %s, such as %s, is not handed over to joiners or saved, so it "
                            "starts fresh after a restart", type(state.optimizer).__name__, name)

    def close(self) -> None:
        super().close()
        self.exchange.close()
        self.adapter.close()

    def _load_scalers(self, captures: bool) -> bool:
        """The search for a scaler reads the whole heap, so a rank skips it unless it has state to load or capture."""
        states = self._rest.get("scalers", ())
        if self._seeks_scaler and (states or captures):
            self._scalers = _find_scalers()
        for scaler, state in zip(self._scalers, states):
            scaler.load_state_dict(objects.merged(scaler.state_dict(), state))
        return bool(states)
