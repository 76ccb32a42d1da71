"""What a learner of any framework tells the job once it has joined: its steps, pauses, votes to finish and goodbye."""
from __future__ import annotations

import contextlib
import enum
import functools
import math
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from . import library, provenance
from .audit import Audit
from .checks import Checks, Data
from .epoch_length import SLACK_OF_JOB
from .epochs import Epochs
from .member import BaseMember
from .progress import Progress
from .rate_judge import RateJudge, Source
from .stream import BaseStream
from .tensors import roles_text

# So many refused pushes in a row, and a learner is beyond help: where its parameters are not finite, and where they
# are. After a resume, some are refused until the optimiser has found its pace again.
REFUSED_MAX, REFUSED_MOST = 16, 512
# A learner that has nothing left to train waits so long for the job to begin its end, and so long for the end itself.
IDLE_SECONDS_MAX, ENDING_SECONDS_MAX, IDLE_STEP_SECONDS = 15.0, 1800.0, 0.01
FINAL_PUSHES_MAX = 3  # Per fragment, from a spent budget to the end: a late one, the open round's and the last.
PLANNED_FLUSH_SECONDS = 60.0  # For the last pushes of the learner that stores its state before a suspension.
SIGN_OF_LIFE_SECONDS = 0.001  # Any declared pause restarts the watchdog's clocks.
VOTE_SECONDS = 1.0  # A vote to finish is repeated, since a syncer forgets it with the connection.
# The other learners have stopped training if the job's tokens stand still for so many heartbeats and own steps.
STALL_HEARTBEATS, STALL_STEPS, LOOK_SECONDS = 2, 10, 0.05


class _Job(enum.IntEnum):
    """What a learner sees while it waits for the others."""

    TRAINS = 0
    ENDS = 1  # Or this learner must leave.
    STALLS_NEAR_ITS_END = 2
    STALLS = 3


class BaseLearner(BaseMember):
    """A subclass sets `_progress` and `_notice` once it has joined, and counts its own `_steps`."""

    _LOOP_ENDS = "step() returns False"
    _has_waited, _waited_at = False, -1
    _progress: Progress
    _notice: Any = None
    _audit: Audit | None = None
    _checks: Checks  # Set together with `_audit`.
    _steps, _steps_after_end = 0, 0
    _stream: BaseStream | None = None
    _positions, _is_paused = 0, False  # The positions of the ledger that it has trained on.
    _vote_due: float | None = None  # The time of the next vote, once the script has called `finish`.
    _source = Source.LOOP  # What the script has read of `progress` and `steps` since the last step.

    @property
    def progress(self) -> float:
        """The share of the job's token budget that all learners have trained, from 0 to 1. It moves at every step and
        is the same on all ranks. Without a job it stays 0."""
        self._source = Source.JOB
        return min(self._progress.tokens / self.info.token_budget, 1.0) if self.info.token_budget else 0.0

    @property
    def steps(self) -> int:
        """Calls of `step` so far, including those of the learner whose state this one continues. Use it in place of a
        loop counter, which starts over in every process."""
        self._source = max(self._source, Source.STEPS)
        return self._steps if self._state is None else self._state.steps

    @property
    def is_main_learner(self) -> bool:
        """Like `is_main`, but true in all processes of that learner, for a collective save. True outside a job."""
        return not self.in_job or bool(self.info.is_main and (self.ended is None or self.has_result))

    def metrics(self) -> dict[str, float]:
        """What is known since the last call, as a flat dict for any logger; empty without a job."""
        source, metrics = self._source, super().metrics()
        self._source = source
        return metrics

    def finish(self) -> None:
        """Ask the job to end as a success before its budget is spent, as for early stopping. Call on every process.

        The job ends once most of its connected learners have asked. Keep training until `ended` is set; a job's
        only learner waits for the end here, so that the export has the weights of this moment."""
        if not self.in_job or self.ended is not None or self._vote_due is not None:
            return
        self._vote_due = 0.0
        if self.info.sharing_learners == 1:
            self._await_end()
        self._exit_if_interrupted()
        if self.ended is not None:
            self._steps_after_end = -1  # The script goes on until `step` returns False, as it should.
        elif self.ranks.is_leader:
            library.announce("a learner has asked to stop early, and trains on until most learners have asked too")

    @contextlib.contextmanager
    def paused(self, seconds: float = math.inf) -> Iterator[None]:
        """Declare that the block may wait for up to `seconds`, so that this learner is not restarted as hung.

        Needed only for waits of over a minute without computation or I/O, such as for a remote evaluation."""
        if not seconds >= 0:
            raise ValueError(f"paused() needs 0 or more seconds, not {seconds}")
        self._declare_pause(seconds)
        try:
            yield
        finally:
            self._declare_pause(0)

    def _declare_pause(self, seconds: float) -> None:
        self._is_paused = seconds > SIGN_OF_LIFE_SECONDS
        if self._link is not None and self._link.handle:  # Hang detection goes on after training.
            self._link.call("pause", seconds)

    def _show_life(self) -> None:
        """Tell the watchdog of progress without a step. A longer pause that the script has declared stays."""
        if not self._is_paused:
            self._declare_pause(SIGN_OF_LIFE_SECONDS)

    def _advance(self, tokens: int, step: Callable[[], int]) -> None:
        """Have the leader call `step`, and do on all processes what is due."""
        raise NotImplementedError

    def _is_finite(self) -> bool:
        """Return whether all parameters are finite; the same on all processes."""
        raise NotImplementedError

    def _is_chosen(self) -> bool:
        """Return whether this is the job's one process for logging and saving."""
        return bool(self.is_main_learner and self.ranks.is_leader)

    def _begin_audit(self, data: Any, source: Any) -> None:
        """Call on the leader, with the script's `data` argument and the sampler or stream behind it."""
        self._stream = source if isinstance(source, BaseStream) else None
        library.announce(roles_text(self._exchange.tensors))
        note = functools.partial(self._link.call, "note")
        self._audit, self._judge = Audit(self.info.learner, note), RateJudge(self.info.tokens_all > 0)
        self._checks = Checks(Data.UNKNOWN if data is None else Data.SCRIPT if data is False else Data.JOB,
                              self.info.tokens_all > 0, note)

    def _report(self, tokens: int, rate: float | None, source: Source, epochs: Epochs | None = None) -> None:
        """Call on the leader after a step. `source` is what the framework knows about the rate's origin."""
        assert self._audit is not None
        source, progress = max(source, self._source), self.progress
        if rate is not None and self.info.token_budget:
            self._judge.step(rate, source, progress, self.info.sharing_learners, epochs)
        self._audit.step(rate, progress, is_adrift=self._judge.has_warned, is_main=bool(self.info.is_main),
                         lost=self._state.registry.lost)
        self._checks.step(self.info, tokens)
        if self._stream is None:  # A stream also counts the empty positions that it skips.
            self._audit.trained(self._positions, progress)
        else:
            self._stream.judge_rereading(self._progress.own + tokens, self.info.token_budget)

    def _step(self, tokens: int, loss: float, used: int) -> int:
        self._judge.raise_if_refused()  # From here an error reaches all ranks.
        if self._vote_due is not None and time.monotonic() >= self._vote_due:
            self._vote_due = time.monotonic() + VOTE_SECONDS
            self._link.call("note", b"finish", 0, 0, 0, None)
        if used > 0:
            self._link.call("trained", used)
            self._positions += used
        self._await_device(lambda: bool(self._link.call("will_wait")))
        result = self._link.call("step", tokens, loss, self.info)
        provenance.note_step(self.info)
        has_notice = self._notice.is_heeded if self.ranks.size > 1 else self._notice.came
        if result == library.CONTINUE and (has_notice or self._state.should_leave):
            seconds = self._notice.flush_seconds if has_notice else PLANNED_FLUSH_SECONDS
            with contextlib.suppress(library.Error):  # Then not all could be sent in time.
                self._link.call("leave", 1, seconds, b"terminated")
            self._link.call("step", 0, math.nan, self.info)  # Says that this learner has left.
            result = library.LEFT
        return result

    def _await_budget(self) -> None:
        """Wait for the end only once: a job that goes on needs this learner, to make up for lost or rejected steps."""
        if not self._has_waited:
            self._has_waited = True
            self._await_end()

    def _await_others(self) -> None:
        """This learner has trained its last batch. Wait while the others train theirs, and end the job if all together
        leave only a trifle of the budget. If they leave more, return to training."""
        if self._waited_at == self._steps:
            return
        if self._waited_at < 0 and self.ranks.is_leader and self.info.sharing_learners > 1 and (
                self._progress.tokens < (1 - SLACK_OF_JOB) * self.info.token_budget):
            library.announce("this learner has had its last batch, and waits for the others to train the rest of the "
                             "budget. A loop that counts steps and uses learner.progress never waits")
        self._has_waited, self._waited_at = True, self._steps
        job = self._watch_job()
        if job is _Job.ENDS:
            self._await_end()
        if job is not _Job.STALLS and self.ended is None:
            self._vote_due = 0.0
            self._await_end()

    def _watch_job(self) -> _Job:
        """Takes no steps, since the pushes of an idle learner would dilute the others'."""
        info, budget, most, moved = library.Info(), self.info.token_budget, 0, time.monotonic()
        patience = (STALL_HEARTBEATS * self.settings.get("sync.heartbeatSeconds", IDLE_SECONDS_MAX)
                    + STALL_STEPS * self._notice.step_seconds)

        def look() -> tuple[int, bytes]:
            nonlocal most, moved
            self._show_life()
            self._link.call("rest")
            self._link.call("look", info)
            tokens, now = max(info.tokens_all, self._progress.certain), time.monotonic()
            most, moved = (tokens, now) if tokens > most else (most, moved)
            if (tokens >= budget or self._link.library.diloco_is_ending(self._link.handle) or self._notice.is_heeded
                    or self._state.should_leave):
                return _Job.ENDS, b""
            is_near = tokens >= (1 - SLACK_OF_JOB) * budget
            if info.sharing_learners == 1 or now - moved > patience + (0 if is_near else IDLE_SECONDS_MAX):
                return _Job.STALLS_NEAR_ITS_END if is_near else _Job.STALLS, b""
            time.sleep(LOOK_SECONDS)
            return _Job.TRAINS, b""

        while (job := _Job(self._same(look)[0])) is _Job.TRAINS:
            self._notice.step(self.ranks)
        return job

    def _await_end(self) -> None:
        """Takes part in the job's last rounds without training."""
        began, pushes = time.monotonic(), self.info.pushes_total
        asked, within_budget = began, pushes

        def idle() -> tuple[int, bytes]:
            nonlocal asked, within_budget
            is_ending = self._link.library.diloco_is_ending(self._link.handle)
            time.sleep(IDLE_STEP_SECONDS)
            now = time.monotonic()
            if self._vote_due is not None and self.info.pushes_total == pushes:
                asked = now  # A vote leaves with the next push, which can be a whole interval away.
            if self._vote_due is not None or not 0 < self.info.token_budget <= self.info.tokens_all:
                within_budget = self.info.pushes_total
            goes_on = (now - asked >= IDLE_SECONDS_MAX
                       or self.info.pushes_total - within_budget > FINAL_PUSHES_MAX * self._exchange.fragments)
            return int(now - began < ENDING_SECONDS_MAX and (bool(is_ending) or not goes_on)), b""

        exchanges = None
        while self.ended is None and self._same(idle)[0]:
            # A push without any token is malformed, so each exchange is followed by one.
            before, exchanges = exchanges, self.info.pushes_total + self.info.updates_total
            tokens = int(before != exchanges)
            self._advance(tokens, functools.partial(self._step, tokens, math.nan, 0))

    def _exit_if_interrupted(self) -> None:
        """Call before returning to the script. Alone, Ctrl-C or a signal would keep it from its last lines too."""
        if self._is_interrupted:
            self._is_interrupted = False
            if self.ranks.is_leader:
                library.announce("the script ends here, since its model is not the job's result: %s", self.ended)
            raise library.Interrupted(0)

    def _raise_if_lost(self) -> None:
        """Raise if this learner will not recover by itself."""
        refused = self.info.refused
        if self.ended is None and refused >= REFUSED_MAX and (not self._is_finite() or refused >= REFUSED_MOST):
            raise library.Error(f"the last {refused} pushes of this learner were refused, and its parameters are lost: "
                                "not finite, or far from the others'. It ends, to be started again with the "
                                "ensemble's. If that comes often, clip gradients or lower the rate")

    def _save_state(self) -> None:
        def save() -> tuple[int, bytes]:
            self._state.save(self.info, self._has_last_weights, self._notice.seconds_left)
            return library.CONTINUE, b""

        self._same(save)

    def _leaves_early(self) -> bool:
        """Call on closing. Return whether training ends here and its state should be saved."""
        if self._notice is None or self.ended is not None:
            return False
        self.ended = "left before the job's end"
        self._notice.end()
        has_failed = bool(getattr(sys, "last_value", None)) or isinstance(sys.exc_info()[1], Exception)
        if not has_failed and not self._notice.came:
            library.log.warning("this learner leaves the job before its end. To train to the end, go through the data "
                                "again and again until %s", self._LOOP_ENDS)
        return self.ranks.size == 1 and not has_failed  # Several ranks need not close together.
