"""Draws of undisturbed jobs, and of what disturbs a job's end: absent shards, lost work, stops, cut scripts."""
import re
import resource
import signal
import time

from draws import STEP_SECONDS, STEPS, Fault, Machine

OUTAGE = r"SyncersNotReady|WaitingForQuorum|BelowMinimum"
# `diloco run` gives up its waits after 20 s and sync.finishSeconds. An outage must outlast that.
PATIENCE_SECONDS = 35
# A shard that lacks work has old weights for a while. Making up for it can run into a second pass over the data, which
# the built-in trainer did not expect, so it leaves a lease unfinished.
MAKING_UP = r"TrainingTrouble|the model gets worse|ModelGetsWorse|came from later passes"
UNTRAINED = 5.0  # As a margin for `good`, when only the job's first seconds are in all shards.


class Equal(Fault):
    kind = "equal"

    def adapt(self, plan, rng):
        return plan.but(fleet=(Machine(),) * len(plan.fleet))


class Undisturbed(Fault):
    kind = "undisturbed"


class Preemption(Fault):
    kind = "preemption"
    true_warnings = r"WaitingForQuorum|BelowMinimum"
    least_coverage = 0.9

    def adapt(self, plan, rng):
        self.learner, self.at = rng.randrange(len(plan.fleet)), rng.choice((0.2, 0.5, 0.8))
        self.signal = rng.choice(("KILL", "TERM"))
        return plan

    def act(self, job):
        job.reach(self.at)
        job.diloco("kill", "run", "learner", self.learner, self.signal)


class StopAndResume(Fault):
    kind = "stop-and-resume"
    least_coverage = 0.9

    def adapt(self, plan, rng):
        self.at = rng.choice((0.2, 0.5))
        return plan

    def act(self, job):
        job.reach(self.at)
        job.diloco("stop", "run")
        job.await_end()
        job.start()


class Outage(Fault):
    """One syncer is lost early in the job, and cannot start again until the test lets it."""

    true_warnings = OUTAGE
    least_coverage = 0  # Learners that get no leases repeat items.
    most_tokens = 1.5  # Learners that hear of no count have to estimate it.
    good_margin = UNTRAINED  # The last checkpoint is whole, but no training follows that could show it to be good.

    def adapt(self, plan, rng):
        plan = plan.but(shards=max(plan.shards, 2))
        self.shard = rng.randrange(1, plan.shards) if rng.random() < 0.75 else 0
        return plan

    def prepare(self, job):
        job.spec["sync"] |= {"heartbeatSeconds": 2, "timeoutSeconds": 8, "finishSeconds": 5}

    def begin(self, job):
        job.reach(0.05)
        job.until(lambda: job.diloco("checkpoint", "run", "--list").stdout.count("\n") > 1, "the first checkpoint")
        job.set_flag(f"hold-syncer-{self.shard}")
        job.signal(f"syncer-{self.shard}", signal.SIGKILL)

    def last(self, job, seconds):
        end = time.monotonic() + seconds
        job.until(lambda: time.monotonic() > end, "the end of the outage")

    def mend(self, job):
        job.set_flag(f"hold-syncer-{self.shard}", False)


class AbsentShard(Outage):
    """The outage outlasts the budget. The learners keep their work, so the result must be right."""

    kind = "absent-shard"
    # The job makes up for what the shard has missed, and reports that shortfall meanwhile.
    true_warnings = f"{OUTAGE}|without a connection|TrainingTrouble"

    def act(self, job):
        self.begin(job)
        self.last(job, 2 * STEPS * STEP_SECONDS + PATIENCE_SECONDS)
        self.mend(job)


class ReturningShard(Outage):
    """The shard is back shortly before the budget is used, so little training follows that could repair the model."""

    kind = "returning-shard"
    # Without the shard, the learners drift apart, and their work is pending.
    true_warnings = f"{OUTAGE}|pushes that disagree|without a connection|TrainingTrouble"

    def adapt(self, plan, rng):
        plan = super().adapt(plan, rng)
        self.shard = max(self.shard, 1)  # Shard 0 counts the tokens that the test waits for.
        return plan

    def prepare(self, job):
        """The default sync.timeoutSeconds lets the shard wait for learners that are backing off."""

    def act(self, job):
        self.begin(job)
        job.reach(0.7)
        self.mend(job)


class FrozenShard(Outage):
    """The syncer keeps its sockets, and reads the learners' old reports from them when it thaws."""

    kind = "frozen-shard"

    def act(self, job):
        job.reach(0.3)
        job.signal(f"syncer-{self.shard}", signal.SIGSTOP)
        try:
            self.last(job, 2 * STEPS * STEP_SECONDS + PATIENCE_SECONDS)
        finally:
            job.signal(f"syncer-{self.shard}", signal.SIGCONT)


class LostLearners(Outage):
    """Learners are lost while the shard is away. The job trains their work again, so the result must be right."""

    true_warnings = f"{OUTAGE}|{MAKING_UP}"
    most_tokens = 2.5

    def adapt(self, plan, rng):
        plan = super().adapt(plan, rng)
        self.shard = max(self.shard, 1)  # Shard 0 counts the tokens that the test waits for.
        return plan

    def main(self, job):
        return int(re.search(r" joined learner=(\d+) .*role=learner", (job.dir / "logs/syncer-0.log").read_text())[1])

    def lose(self, job, share, spares_main=False):
        self.begin(job)
        job.reach(share)
        for learner in set(range(len(job.plan.fleet))) - ({self.main(job)} if spares_main else set()):
            job.diloco("kill", "run", "learner", learner)


class EarlyOutage(LostLearners):
    """The shard misses a fifth of the job for good, and the rest goes well."""

    kind = "early-outage"
    good_margin = Fault.good_margin
    most_tokens = 1.6

    def act(self, job):
        self.lose(job, 0.3)
        self.mend(job)


class OneSurvivor(LostLearners):
    """The budget is used, and only the main learner stays, as after a long wait."""

    kind = "one-survivor"

    def act(self, job):
        self.lose(job, 0.98, spares_main=True)
        self.last(job, PATIENCE_SECONDS)
        self.mend(job)


class LateSurvivor(LostLearners):
    """The others are replaced during the outage, and a replacement finds the shard before the survivor does."""

    kind = "late-survivor"

    def act(self, job):
        def joins():
            return (job.dir / f"logs/syncer-{self.shard}.log").read_text().count("role=learner uid")

        self.lose(job, 0.7, spares_main=True)
        survivor, before = f"learner-{self.main(job)}", joins()
        job.signal(survivor, signal.SIGSTOP)
        try:
            self.mend(job)
            job.until(lambda: joins() > before, "a replacement")
            self.last(job, 1)
        finally:
            job.signal(survivor, signal.SIGCONT)


class LostWork(LostLearners):
    """The budget is used, and all work on the absent shard's fragments is lost."""

    kind = "lost-work"

    def act(self, job):
        self.lose(job, 0.98)
        self.last(job, PATIENCE_SECONDS)
        self.mend(job)


class FullDisk(Fault):
    """A syncer can store nothing for most of the job. All learners are preempted before there is room again."""

    kind = "full-disk"
    true_warnings = (f"{OUTAGE}|{MAKING_UP}|cannot be stored|merging has stopped|MergingStopped|LowMergedShare|"
                     "reached the model")
    least_coverage = 0
    most_tokens = 2.2

    def adapt(self, plan, rng):
        self.shard = rng.randrange(plan.shards)
        return plan

    def act(self, job):
        job.reach(0.05)
        syncer = job.pid_of(f"syncer-{self.shard}")
        limits = resource.prlimit(syncer, resource.RLIMIT_FSIZE)
        resource.prlimit(syncer, resource.RLIMIT_FSIZE, (4096, limits[1]))
        job.reach(0.8)
        for learner in range(len(job.plan.fleet)):
            job.signal(f"learner-{learner}", signal.SIGKILL)
        resource.prlimit(syncer, resource.RLIMIT_FSIZE, limits)


class StopInOutage(Outage):
    kind = "stop-in-outage"
    last_word = r"^Stopped: .*syncer \d was away"
    true_warnings = rf"{OUTAGE}|syncer \d was away"

    def adapt(self, plan, rng):
        self.after = rng.choice((3, 2 * STEPS * STEP_SECONDS))  # Before the budget is used, or after it.
        return super().adapt(plan, rng)

    def act(self, job):
        self.begin(job)
        self.last(job, self.after)
        job.notes["stop"] = job.diloco("stop", "run").returncode

    def judge(self, result, control):
        if result.notes.get("stop") == 0 and result.phase != "Stopped":
            yield f"the stop was accepted, and the job is {result.phase}"


class UnfinishedScripts(Fault):
    """The main learner is killed in its last save, and the evaluator fails after its last evaluation."""

    kind = "unfinished-scripts"
    last_word = r"(?s)(?=.*learner \d)(?=.*the evaluator).*after training"
    true_warnings = r"after training"

    def adapt(self, plan, rng):
        return plan.but(is_script=True, has_evaluator=True)

    def in_script(self, trainer):
        evaluate = trainer.evaluate

        def save():
            if trainer.learner.is_main:
                signal.raise_signal(signal.SIGKILL)

        def evaluate_and_fail():
            evaluate()
            raise RuntimeError("the upload has failed")

        trainer.save, trainer.evaluate = save, evaluate_and_fail
