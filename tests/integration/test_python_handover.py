#!/usr/bin/env python3
"""A replacement gets `state=` and the schedule although their holder is paused, away or unreachable, and the log, the
status and the audit say which optimizer moments it got."""
import contextlib
import functools
import json
import os
import pathlib
import re
import signal
import sys
import time

from test_run import Run, wait  # Before lib.torch_jobs, which takes this folder off the path.

# isort: split
from lib.ensemble import check, main, manifest
from lib.pods import KEEPS_ARTIFACTS, pod_environment
from lib.relay import Relay
from lib.torch_jobs import Job, diloco, shard, torch

# isort: split
from diloco._core import handover

SMALL_WINDOWS = 4 << 10  # The model's moments then take eight windows, which is above the threshold.


class Pods(Job):
    def __init__(self, build, **sync):
        super().__init__(build, learners=1, **{"timeoutSeconds": 6, "heartbeatSeconds": 0.5, **sync})

    def start_syncers(self):
        self.start_syncer(prefix=KEEPS_ARTIFACTS)

    def start_pod(self, uid, learner, ranks=1, environment=(), **options):
        environment = pod_environment(self, learner) | dict(environment)
        self.fork_learner(uid, learner, functools.partial(train, uid, environment, **options), ranks)

    def told(self, uid, event):
        """Wait for an event of that learner, and return its state at that time."""
        path = self.folder / f"{uid}.{event}"
        self.until(path.exists, f"{uid} has {event}")
        return json.loads(path.read_text())

    def row(self, uid):
        return next((row for row in self.status()["learners"] if row["uid"] == uid), {})

    def confirmed(self, uid):
        row = self.until(lambda: "trainingState" in (row := self.row(uid)) and row, f"{uid} has confirmed")
        return row["moments"], row["trainingState"], row.get("lacksState")

    def keeper(self):
        keeping = self.status()["optimizerState"]
        return keeping["learner"] if keeping["phase"] == "ready" else None

    def stop_pod(self, uid):
        self.signal(f"{uid}.0", signal.SIGTERM)
        return self.result(f"{uid}.0")


def train(uid, environment, pause=None, window=0):
    """After 20 steps it waits for the file UID.go, in a "declared" or "undeclared" pause. Returns the final state."""
    os.environ.update(environment)
    handover.WINDOW_BYTES = window
    torch.manual_seed(0)
    model, average = torch.nn.Linear(64, 64, bias=False), torch.nn.BatchNorm1d(2)
    model = shard(model) if "RANK" in os.environ else model
    optimizer = torch.optim.AdamW(model.parameters())
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9999)

    def tell(event):
        states = [state for state in optimizer.state.values() if state["step"] > 0]
        state = {"average": int(average.running_mean[0]), "schedule": scheduler.last_epoch,
                 "adam": max((int(state["step"]) for state in states), default=0),
                 "moments": any(bool(state["exp_avg_sq"].any()) for state in optimizer.state.values())}
        if learner.ranks.is_leader:
            pathlib.Path(f"{uid}.partial").write_text(json.dumps(state))
            os.rename(f"{uid}.partial", f"{uid}.{event}")
        return state

    with diloco.Learner(model, data=False, optimizer=optimizer, state={"average": average}) as learner:
        tell("joined")
        for step in range(1, 10**6):
            model(torch.randn(2, 64)).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
            average.running_mean += 1
            if not learner.step(tokens=2):
                return tell("left")
            if step == 20:
                tell("trained")
                with learner.paused() if pause == "declared" else contextlib.nullcontext():
                    while pause and not os.path.exists(f"{uid}.go"):
                        time.sleep(0.05)
            time.sleep(0.1 if step > 20 else 0.01)


def start_waiting_heir(job, pause="declared", **options):
    job.start_pod("old", 0, pause=pause)
    job.told("old", "trained")
    job.until(lambda: job.row("old").get("paused") and job.keeper() == 0, "the pause in the status")
    job.start_pod("new", 1, **options)
    job.until(lambda: job.row("new").get("lacksState"), "the heir lacks the state")


def check_continues(state, at_least, moments=True):
    check(state["average"] >= at_least and state["schedule"] >= at_least and state["moments"] == moments
          and (state["adam"] >= at_least if moments else state["adam"] == 0), f"{state}, after {at_least} steps")


def test_a_joiner_waits_for_a_holder_that_evaluates(build):
    for pause, ranks in (("declared", 2), ("undeclared", 1)):
        with Pods(build) as job:
            start_waiting_heir(job, pause, ranks=ranks)
            if pause == "declared":
                job.until(lambda: "waiting for the training state" in job.log("new.0"), "its log")
            check(not (job.folder / "new.joined").exists() and "lacksState" not in job.row("old"), job.status())
            (job.folder / "old.go").touch()
            check_continues(job.told("new", "joined"), 20)
            check(job.confirmed("new") == ("peer", "peer", None), job.row("new"))
            check("took over the state of learner 0" in job.log("new.0"), job.log("new.0"))


def test_a_waiting_joiner_reads_what_the_holder_stores(build):
    for is_asked in (True, False):
        with Pods(build) as job:
            start_waiting_heir(job)
            if is_asked:
                job.post("/keep-state?learner=0")
            else:
                job.signal("old.0", signal.SIGTERM)
            (job.folder / "old.go").touch()
            left, joined = job.result("old.0"), job.told("new", "joined")
            check_continues(joined, 21)
            check(job.confirmed("new")[2] is None, job.row("new"))
            check(is_asked or (joined == left and job.confirmed("new")[:2] == ("stored", "stored")), f"{joined} {left}")


def test_a_joiner_waits_across_a_restart_of_the_syncer(build):
    with Pods(build, timeoutSeconds=20) as job:
        start_waiting_heir(job)
        job.signal("old.0", signal.SIGSTOP)  # The joiner is the first to be back.
        job.signal("syncer-0", signal.SIGTERM)
        job.wait_exit("syncer-0", 60, None)
        del job.processes["syncer-0"]
        job.start_syncers()
        job.until(lambda: job.row("new").get("lacksState"), "the new syncer knows what the heir lacks")
        check(job.row("old").get("state") != "connected" and not (job.folder / "new.joined").exists(), job.status())
        job.signal("old.0", signal.SIGCONT)
        job.until(lambda: job.row("old").get("paused"), "the holder is back")
        (job.folder / "old.go").touch()
        check_continues(job.told("new", "joined"), 20)
        check(job.confirmed("new") == ("peer", "peer", None), job.row("new"))


def test_a_joiner_waits_across_a_failover(build):
    class Replaceable(Pods):
        def start_syncers(self, term=0):
            self.start_syncer(0, "127.0.0.1:0", extra=("--state-dir", self.folder / f"term-{term}"), prefix=(
                *KEEPS_ARTIFACTS, f"DILOCO_TERMS={term}", f"DILOCO_STATE_MARKER={self.folder}/marker"))

    def route(address):
        job.addresses[0], name.target = address, ("127.0.0.1", int(address.rsplit(":", 1)[1]))
        name.cut()

    with Replaceable(build) as job, contextlib.closing(Relay(job.addresses[0])) as name:
        job.endpoints = lambda: f"ws://{name.address}"
        start_waiting_heir(job)
        job.signal("syncer-0", signal.SIGKILL)
        (job.folder / "syncer-0.log").unlink()
        job.start_syncers(term=1)
        route(job.addresses[0])
        route(job.until(lambda: re.findall(r"listening address=(\S+).* state=/", job.log("syncer-0")), "election")[0])
        job.until(lambda: job.row("new").get("lacksState") and job.row("old"), "the replacement knows both")
        check(not (job.folder / "new.joined").exists(), "it has not waited")
        (job.folder / "old.go").touch()
        check_continues(job.told("new", "joined"), 20)
        check(job.confirmed("new") == ("peer", "peer", None) and job.status()["failover"]["term"] == 1, job.status())


def test_a_learner_that_cannot_reach_the_holder_gets_the_stored_state(build):
    for unreachable in ({"DILOCO_SERVE_LISTEN": "off"}, {"DILOCO_SERVE_ADDRESS": "127.0.0.1:1"}):
        with Pods(build, timeoutSeconds=3) as job:
            job.start_pod("old", 0, environment=unreachable)
            job.told("old", "trained")
            job.start_pod("new", 1)
            check(job.told("new", "trained")["average"] == 20, "it had a source")
            check(job.confirmed("new") == ("fresh", "fresh", True) and job.keeper() == 0, job.status())
            check("without the job's state=" in job.log("new.0"), job.log("new.0"))
            job.post("/keep-state?learner=0")
            left = job.result("old.0")
            job.result("new.0")  # It leaves by itself, and does not replace the stored copy.
            job.start_pod("again", 1)
            check(job.told("again", "joined") == left, f"{job.told('again', 'joined')}, and not {left}")


def test_the_end_of_the_job_ends_the_wait(build):
    with Pods(build) as job:
        start_waiting_heir(job)
        job.post("/stop")
        check(job.told("new", "joined")["average"] == 0, "it had a source")
        (job.folder / "old.go").touch()
        left = job.result("old.0")
        job.result("new.0")
        final = json.loads((job.folder / "state-0/artifacts/training/final.json").read_text())
        check(final["steps"] == left["schedule"], f"the learner without the state has stored: {final}")
        job.start_pod("late", 2, environment={"DILOCO_ARTIFACTS": ""})  # It has neither a peer nor a store.
        job.result("late.0")


def test_a_state_of_another_shape_is_not_waited_for(build):
    def changed(environment):
        os.environ.update(environment)
        model = torch.nn.Linear(64, 64, bias=False)
        with diloco.Learner(model, data=False, state={"other": torch.nn.BatchNorm1d(3)}):
            job.wait(lambda: "trainingState" in job.row("new"), 60, "its confirmation")
            return job.row("new")

    with Pods(build) as job:
        job.start_pod("old", 0)
        job.told("old", "trained")
        job.fork_learner("new", 1, functools.partial(changed, pod_environment(job, 1)))
        row = job.result("new.0")
        check(row["trainingState"] == "fresh" and "lacksState" not in row, row)


def test_every_view_says_which_moments_a_joiner_got(build):
    cases = [(0, "0", "peer"), (SMALL_WINDOWS, "0", "skipped"), (SMALL_WINDOWS, "1", "peer")]
    for window, waits, moments in cases:
        with Pods(build) as job:
            job.start_pod("old", 0, window=window)
            job.told("old", "trained")
            job.start_pod("new", 1, window=window, environment={"DILOCO_WAIT_FOR_STATE": waits})
            check_continues(job.told("new", "joined"), 20, moments == "peer")
            check(job.confirmed("new") == (moments, "peer", None), job.row("new"))
            audit, is_fresh = job.status()["audit"], moments == "skipped"
            check(audit.get("momentsFresh" if is_fresh else "momentsCopied") == 1, audit)
            for said in (audit["summary"], job.until(lambda: job.log("new.0"), "its log")):
                check(("with fresh optimizer moments" in said) == is_fresh, said)
            log = job.log("syncer-0")
            check(f"learner=1 moments={moments} training_state=peer" in log, log)
            check(bool(re.search("state taken over .* moments=skipped", log)) == is_fresh, log)


def test_learners_that_return_early_get_the_stored_moments(build):
    for window, in_folder in ((SMALL_WINDOWS, False), (SMALL_WINDOWS, True), (0, False)):
        with Pods(build) as job:
            options = {"window": window, "environment": {"DILOCO_STATE_DIR": str(job.folder)} if in_folder else {}}
            job.start_pod("before", 0, **options)
            job.told("before", "trained")
            job.until(lambda in_folder=in_folder: in_folder or job.keeper() == 0, "a keeper")
            left = job.stop_pod("before")
            job.start_pod("first", 0, **options)
            check(job.told("first", "joined") == left and job.confirmed("first")[0] == "stored", job.row("first"))
            job.told("first", "trained")
            job.start_pod("second", 1, **options)
            second = job.told("second", "joined")
            check_continues(second, left["adam"])
            check(second["average"] >= left["average"] + 20, f"state= is not the peer's: {second}")
            check((second["adam"] == left["adam"]) == bool(window), f"the moments are from the wrong source: {second}")
            check(job.confirmed("second") == ("stored" if window else "peer", "peer", None), job.row("second"))
            if window:
                job.stop_pod("second")
                job.until(lambda: job.row("first")["step"] > 101, "the stored moments are old")
                job.start_pod("late", 1, **options)
                check_continues(job.told("late", "joined"), left["adam"] + 100, moments=False)


def test_a_crash_soon_after_a_resume_falls_back_to_the_stored_state(build):
    for in_folder in (False, True):
        with Pods(build) as job:
            options = {"environment": {"DILOCO_STATE_DIR": str(job.folder)} if in_folder else {}}
            job.start_pod("before", 0, **options)
            job.told("before", "trained")
            left = job.stop_pod("before")
            job.start_pod("crashes", 0, pause="declared", **options)
            job.until(lambda: job.row("crashes").get("paused"), "its pause")
            job.signal("crashes.0", signal.SIGKILL)
            job.start_pod("again", 0, **options)
            again = job.told("again", "joined")
            check(again["average"] == again["adam"] == left["adam"] < again["schedule"], f"{again}, after {left}")


RUN_SCRIPT = """
import time, torch, diloco
from diloco._core import handover
handover.WINDOW_BYTES = 4 << 10
model = torch.nn.Linear(64, 64)
optimizer = torch.optim.AdamW(model.parameters())
learner = diloco.Learner(model, data=False, optimizer=optimizer)
while learner.step(tokens=1):
    time.sleep(0.1)
"""


def test_diloco_run_says_that_moments_were_skipped(build):
    job = manifest("unused", learners={"replicas": 2})
    job["spec"]["training"] = {"tokenBudget": 10**9}
    package = f"PYTHONPATH={pathlib.Path(diloco.__file__).parents[1]}"
    with Run(build, job, ["--", "env", package, sys.executable, "-c", RUN_SCRIPT]) as run:
        run.training(2)
        run.ask("kill", "run", "learner", "1")
        wait(lambda: run.has_event("fresh optimizer moments, since they are too large", "learner-1"), 120, "the event")
        check(not run.has_event("took over the state"), "it promises more than the learner got")


if __name__ == "__main__":
    main([test_a_waiting_joiner_reads_what_the_holder_stores, test_a_joiner_waits_for_a_holder_that_evaluates,
          test_a_joiner_waits_across_a_restart_of_the_syncer, test_a_joiner_waits_across_a_failover,
          test_a_learner_that_cannot_reach_the_holder_gets_the_stored_state,
          test_the_end_of_the_job_ends_the_wait, test_a_state_of_another_shape_is_not_waited_for,
          test_every_view_says_which_moments_a_joiner_got,
          test_learners_that_return_early_get_the_stored_moments,
          test_a_crash_soon_after_a_resume_falls_back_to_the_stored_state,
          test_diloco_run_says_that_moments_were_skipped])
