"""Continues the learning-rate schedule in a process that joins a job under way.

There are three cases. If the script is configured like the one whose state it got, the schedulers load that state. If
it was changed, say to a lower peak rate, its own schedulers are stepped to the same position. Without any state the
position is estimated from the job's tokens, and the rate is zero for the one or two steps that this takes.
From then on, pace.py keeps the schedulers with the job."""
from __future__ import annotations

import hashlib
import warnings
from collections.abc import Callable
from typing import Any

import torch
from torch.optim import lr_scheduler

from .._core.audit import Audit
from .._core.library import log
from .._core.rate_judge import RateJudge, Source
from .._optim import deepspeed, objects
from .._optim.adapter import Adapter, set_rates
from .pace import REPLAY_MAX, JobPace, Pace, hold_at_end, position_of, replace_functions

SETTLED_STEPS = 50  # Earlier in a run, a warm-up can double the rate from one step to the next.
WATCHED_STEPS = 2  # Enough to see a scheduler move, whether the script steps it before or after the learner.


def _find(parameters: set[int]) -> list[Any]:
    """Return the outermost schedulers that drive any of these parameters, in an order that all learners share."""
    found = [scheduler for scheduler in objects.instances(lr_scheduler.LRScheduler, *deepspeed.scheduler_classes())
             if any(id(tensor) in parameters
                    for group in getattr(getattr(scheduler, "optimizer", None), "param_groups", ())
                    for tensor in group["params"])]
    nested = {id(part) for scheduler in found for value in vars(scheduler).values()
              for part in (value if isinstance(value, (list, tuple)) else [value])}
    return sorted((scheduler for scheduler in found if id(scheduler) not in nested), key=lambda scheduler: (
        [tuple(tensor.shape) for group in scheduler.optimizer.param_groups for tensor in group["params"]],
        repr(objects.plain(scheduler.state_dict()))))


class Schedule:
    """The rates of `optimizers`, and the schedulers that are `given` or else found for the ids in `parameters`."""

    def __init__(self, optimizers: list[Any], given: Any, parameters: set[int], adapter: Adapter | None = None) -> None:
        self._optimizers, self._parameters, self._adapter = optimizers, parameters, adapter or Adapter()
        self._given = objects.flatten(given, "scheduler")
        self._schedulers: list[Any] = []
        self._origin = ""  # A digest of the configuration, once the schedulers are known.
        self._received: dict[str, Any] | None = None
        self._is_late = self._is_pending = False
        self._start: list[int] = []
        self._epoch: int | None = None
        self._at_epoch: list[int] = []  # The positions when that epoch began.
        self._at_start = self._job = JobPace(0, 0, True)
        self._steps = self._job_start = self._job_steps = self.lag = self._moved_at = 0
        self._paces: list[Pace] = []
        self._plateau: tuple[Any, float] | None = None  # A ReduceLROnPlateau and its first rate.
        self.is_paced = False  # Whether a framework's callback moves the schedulers with the job.
        self._attach(is_last_chance=False)

    def begin(self, received: dict[str, Any] | None, is_late: bool, job: JobPace) -> None:
        """Continue from what another process has captured. `is_late`: the job has trained already."""
        self._at_start = self._job = job
        self._received, self._is_late, self._is_pending = received, is_late, received is not None
        if received is not None and received["origin"] == self._origin:
            self._continue()
        if is_late or self._is_pending or not self._origin:
            self._adapter.hold(self._optimizers, self._is_rate_unknown)

    def start_at(self, position: int) -> None:
        """Call before the first step if the job continues an earlier run: its budget is for the schedule's rest."""
        self._job_start = position
        for pace in self._paces:
            pace.start = position

    def names(self) -> list[str]:
        return [type(scheduler).__name__ for scheduler in self._schedulers]

    def begin_epoch(self, epoch: int) -> None:
        """Call when Learner.epochs yields. If it yields an epoch again, the step of a per-epoch scheduler is undone."""
        self._continue()
        self.follow_epoch(0)
        for pace, position in zip(self._paces, self._at_epoch if epoch == self._epoch else ()):
            if pace.counts_epochs:
                pace.move_to(position)
        self._epoch, self._at_epoch = epoch, [position_of(pace.scheduler) for pace in self._paces]

    def follow_epoch(self, lag: int, is_loop_over: bool = False) -> None:
        """Keep per-epoch schedulers in the job's epoch while it is `lag` ahead of the script's."""
        if lag != self.lag and self._steps > WATCHED_STEPS and (self.lag or all(
                pace.counts_epochs and pace.is_alone and pace.position == self._epoch for pace in self._paces)):
            for pace in self._paces:
                if lag > self.lag == 0:
                    pace.mark()
                pace.move_to(pace.position + lag - self.lag)
            self.lag, self._moved_at = lag, self._steps
        for pace in self._paces if is_loop_over else ():
            if pace.counts_epochs:
                pace.mark()

    def replace_functions(self, replace: Callable[[Any], Any]) -> None:
        self._continue()  # Finds the schedulers that are newer than the learner.
        for pace in self._paces:
            replace_functions(pace.scheduler, replace)

    def capture(self, is_late: bool = False) -> dict[str, Any] | None:
        """Return the state as `objects.plain` does; None while this process does not know the position itself."""
        if self._is_estimating or self._is_pending or not self._origin:
            return self._received
        return {"origin": self._origin, "positions": [position_of(scheduler) for scheduler in self._schedulers],
                "rates": self._rates(is_late), "states": self._states(is_late),
                "paces": [pace.capture() for pace in self._paces], "budget": self._job.budget}

    def stepped(self, steps: int) -> None:
        """Note a training step. `steps` is how many a learner has made that was there from the start."""
        self._steps, self._job_steps = self._steps + 1, steps
        if self._steps <= WATCHED_STEPS:
            self._continue()
            if self._is_estimating:
                self._estimate(steps)
            if not self._is_estimating:
                self._adapter.release()
        for scheduler in self._schedulers:
            hold_at_end(scheduler)

    def follow(self, job: JobPace) -> None:
        """Call after the job has heard of a training step."""
        self._job = job
        if not self.is_paced and not self._is_estimating:
            for pace in self._paces:
                pace.step(job)

    def place(self, scheduler: Any, position: int, tolerance: float) -> None:
        """Move a scheduler that has continued from a learner whose steps had another size."""
        for pace in self._paces:
            if pace.scheduler is scheduler and abs(position_of(scheduler) - position) > tolerance:
                pace.move_to(position)

    def report(self, judge: RateJudge, audit: Audit) -> Source:
        """Call on the leader after a step. Return what sets the rate."""
        is_settled = self._steps == WATCHED_STEPS + 1 and self._job_steps > SETTLED_STEPS
        judge.may_refuse &= len(self._paces) == len(self._schedulers)  # Others keep their position through a restart.
        if is_settled and self._received is not None and not self._schedulers and self._growth == 1:
            is_certain = self._received["origin"] == self._origin and not self._job.has_epochs
            for now, before in zip(self._rates(), self._received["rates"]):
                judge.resumed(now, before, is_certain)
        for pace in self._paces:
            judge.scheduler(pace, self._job)
        if self._plateau is not None:
            scheduler, first = self._plateau
            audit.plateau(position_of(scheduler), scheduler.optimizer.param_groups[0]["lr"] / first)
        if self.is_paced or (self._paces and self._steps == self._moved_at + 1):
            return Source.JOB
        return max((pace.source for pace in self._paces), default=Source.LOOP)

    @property
    def _growth(self) -> float:
        """The job's budget as a multiple of the one under which the received state was captured."""
        earlier = (self._received or {}).get("budget")
        return self._at_start.budget / earlier if earlier and self._at_start.budget else 1.0

    @property
    def _is_estimating(self) -> bool:
        return self._is_late and self._received is None and bool(self._schedulers)

    def _groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._optimizers for group in optimizer.param_groups
                if group.get("lr") is not None]

    def _rates(self, is_late: bool = False) -> list[Any]:
        return [objects.plain(rate.detach().reshape(()), is_late=is_late)
                if isinstance(rate, torch.Tensor) else float(rate)
                for rate in (group["lr"] for group in self._groups())]

    def _states(self, is_late: bool = False) -> list[Any]:
        return [objects.plain(scheduler.state_dict(), is_late=is_late) for scheduler in self._schedulers]

    def _attach(self, is_last_chance: bool) -> None:
        """Find the schedulers. A script may create them after the learner, so the last chance is its first step."""
        if self._origin:
            return
        with self._adapter.masters.in_groups():
            found = self._given or _find(self._parameters)
        driven = objects.flatten([getattr(scheduler, "optimizer", None) for scheduler in found], "optimizer")
        if is_last_chance or self._given or (found and set(map(id, self._optimizers)) <= set(map(id, driven))):
            self._schedulers, self._optimizers = found, objects.flatten([self._optimizers, driven], "optimizer")
            self._start = [position_of(scheduler) for scheduler in found]
            owners = [id(getattr(scheduler, "optimizer", None)) for scheduler in found]
            self._paces = [Pace(scheduler, owners.count(id(scheduler.optimizer)) == 1) for scheduler in found
                           if isinstance(scheduler, (lr_scheduler.LRScheduler, *deepspeed.scheduler_classes()))
                           and hasattr(scheduler, "optimizer")]
            self._plateau = next(((one, rate) for one in found if isinstance(one, lr_scheduler.ReduceLROnPlateau)
                                  and isinstance(rate := one.optimizer.param_groups[0]["lr"], float) and rate), None)
            self._origin = hashlib.sha256(repr((self._rates(), self._states())).encode()).hexdigest()

    def _continue(self) -> None:
        self._attach(is_last_chance=True)
        if not self._is_pending or self._received is None:
            return
        self._is_pending = False
        for pace, captured in zip(self._paces, self._received.get("paces", ())):
            pace.restore(captured, self._at_start.is_steady, self._growth)
        if self._received["origin"] == self._origin:
            for scheduler, state in zip(self._schedulers, self._received["states"]):
                scheduler.load_state_dict(objects.merged(scheduler.state_dict(), state))
            set_rates(self._groups(), self._received["rates"])
        elif len(self._received["positions"]) == len(self._schedulers):
            progress = self._at_start.progress
            followers = {id(pace.scheduler): round(pace.position_at(progress, pace.length))
                         for pace in self._paces if pace.follows}
            self._replay([followers.get(id(scheduler), position)
                          for scheduler, position in zip(self._schedulers, self._received["positions"])])
        else:
            self._received = None

    def _replay(self, positions: list[int]) -> None:
        missing = [(scheduler, position - position_of(scheduler))
                   for scheduler, position in zip(self._schedulers, positions)
                   if not isinstance(scheduler, lr_scheduler.ReduceLROnPlateau)]
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # PyTorch expects a step of the optimizer first.
            for done in range(min(max((count for _, count in missing), default=0), REPLAY_MAX)):
                for scheduler, count in missing:
                    if done < count:
                        scheduler.step()
                        hold_at_end(scheduler)

    def _estimate(self, steps: int) -> None:
        moves = [0 if isinstance(scheduler, lr_scheduler.ReduceLROnPlateau) else position_of(scheduler) - start
                 for scheduler, start in zip(self._schedulers, self._start)]
        if not any(moves) and self._steps < WATCHED_STEPS:
            return
        self._is_late = False
        self._replay([self._job_start + move * steps or self._epoch or 0 for move in moves])
        self._at_epoch = [position_of(pace.scheduler) for pace in self._paces]
        if not all(moves) and (self._epoch is None or not all(pace.counts_epochs for pace in self._paces)):
            log.warning("the learning rate scheduler %s starts over at about step %d: it does not advance with every "
                        "step, and no learner or file has its state. Set DILOCO_STATE_DIR to a folder that survives "
                        "restarts, or compute the rate from learner.progress",
                        type(self._schedulers[moves.index(0)]).__name__, steps)

    def _is_rate_unknown(self) -> bool:
        self._continue()
        return self._is_estimating
