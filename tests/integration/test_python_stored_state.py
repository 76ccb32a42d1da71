#!/usr/bin/env python3
"""Learners without a folder of their own keep Adam's state and `state=` on the syncers through a planned stop."""
import functools
import hashlib
import json
import os
import signal
import subprocess
import time

from lib.ensemble import check, main
from lib.pods import KEEPS_ARTIFACTS, pod_environment
from lib.torch_jobs import Job, diloco, shard, torch


class Pods(Job):
    def __init__(self, build):
        super().__init__(build, learners=1, fragments=2)
        self.job["spec"]["syncer"]["shards"] = self.shards = 2
        self.addresses = [None] * self.shards
        self.job_file.write_text(json.dumps(self.job))

    def start_syncers(self):
        for number in range(self.shards):
            self.start_syncer(number, prefix=KEEPS_ARTIFACTS)

    def stop_syncers(self):
        for number in range(self.shards):
            self.signal(f"syncer-{number}", signal.SIGTERM)
            self.wait_exit(f"syncer-{number}", 60, None)
            del self.processes[f"syncer-{number}"]

    def keeping(self):
        return self.status()["optimizerState"]

    def start_pod(self, uid, learner=0, ranks=1, **options):
        self.fork_learner(uid, learner, functools.partial(train, pod_environment(self, learner), **options), ranks)
        self.until(lambda: "has stepped" in self.log(f"{uid}.0") and self.keeping()["phase"] == "ready", "a keeper")

    def stripes(self):
        return sorted(self.folder.glob("state-*/artifacts/training/optimizers-*"))


def train(environment, width=1024, amsgrad=False):
    """Returns the state after joining and at the end. It fills more than one chunk on the first of two shards."""
    os.environ.update(environment)
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(width, 600), torch.nn.Linear(600, width))
    model = shard(model) if "RANK" in os.environ else model
    optimizer, counter = torch.optim.AdamW(model.parameters(), amsgrad=amsgrad), torch.nn.BatchNorm1d(1)

    def describe():
        moments = [state[key] for state in optimizer.state.values() for key in ("exp_avg", "exp_avg_sq")]
        whole = [one.full_tensor() if hasattr(one, "full_tensor") else one for one in moments]
        return {"adam": max((int(state["step"]) for state in optimizer.state.values()), default=0),
                "steps": learner.steps, "counter": int(counter.num_batches_tracked),
                "moments": hashlib.sha256(b"".join(one.numpy().tobytes() for one in whole)).hexdigest()}

    with diloco.Learner(model, data=False, optimizer=optimizer, state={"counter": counter}) as learner:
        joined = describe()
        while learner.ended is None:
            model(torch.randn(2, width)).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            counter.num_batches_tracked += 1
            learner.step(tokens=2)
            if counter.num_batches_tracked == joined["counter"] + 10:
                print("has stepped", flush=True)
            time.sleep(0.05 if width > 2 else 0.005)
        return joined, describe()


def test_every_planned_stop_keeps_the_state(build):
    with Pods(build) as job:
        stops = {"suspended": (1, lambda: job.post("/keep-state?learner=0")),
                 "sharded": (2, lambda: job.post("/keep-state?learner=0")),
                 "stopped": (1, job.stop_job),
                 "preempted": (1, lambda: job.signal("preempted.0", signal.SIGTERM)),
                 "last": (1, job.stop_job)}
        left = None
        for uid, (ranks, stop) in stops.items():
            job.start_pod(uid, ranks=ranks)
            stop()
            joined, ended = [job.result(f"{uid}.{rank}") for rank in range(ranks)][0]
            check(left is None or joined == left, f"{uid} began with {joined}, and not {left}")
            check(ended["adam"] == ended["counter"] == ended["steps"] > joined["steps"], ended)
            job.until(lambda: job.keeping()["phase"] == "stored", "the status")
            check(len(job.stripes()) == 2, f"not one copy on two shards: {job.stripes()}")
            left = ended
            job.stop_syncers()
            job.start_syncers()


def test_only_one_learner_stores(build):
    with Pods(build) as job:
        for learner in range(3):
            job.start_pod(f"pod-{learner}", learner, width=2)
        job.signal("pod-0.0", signal.SIGTERM)
        job.result("pod-0.0")
        job.until(lambda: job.keeping()["phase"] == "ready" and job.keeping()["learner"] > 0, "another keeper")
        check(not job.stripes(), "a learner stored although others train on")
        job.stop_job()
        ends = [job.result(f"pod-{learner}.0") for learner in (1, 2)]
        job.until(lambda: job.keeping()["phase"] == "stored", "the status")  # Whoever ends first stores.
        final = json.loads((job.folder / "state-0/artifacts/training/final.json").read_text())
        check(len(job.stripes()) == 1 and final["steps"] == ends[job.keeping()["learner"] - 1][1]["steps"], final)


def test_state_that_does_not_fit_is_not_loaded(build):
    def damage():
        job.stripes()[0].write_bytes(job.stripes()[0].read_bytes()[::-1])

    def outdate():
        position = job.folder / "state-0/artifacts/training/position.json"
        job.start_pod("crashed", width=2)
        job.until(lambda: json.loads(position.read_text())["steps"] > steps + 100, "many further steps")
        job.signal("crashed.0", signal.SIGKILL)

    def roll_back():
        job.stop_syncers()
        subprocess.run([job.bin / "diloco-export", "--state-dir=state-0", "--state-dir=state-1", "--roll-back=early"],
                       cwd=job.folder, check=True)
        job.start_syncers()

    with Pods(build) as job:
        job.start_pod("first", width=2)
        job.post("/checkpoint?name=early")
        job.until(lambda: all(json.loads(job.get("/checkpoints", n))["checkpoints"] for n in (0, 1)), "a checkpoint")
        job.signal("first.0", signal.SIGTERM)
        steps = job.result("first.0")[1]["steps"]
        causes = [(damage, "is damaged"), (lambda: job.stripes()[0].unlink(), "is damaged"), (outdate, "planned stop"),
                  (roll_back, "rolled back"), (lambda: None, "other optimizers")]
        for number, (cause, warning) in enumerate(causes):
            cause()
            job.start_pod(number, width=2, amsgrad=warning == "other optimizers")
            job.signal(f"{number}.0", signal.SIGTERM)
            joined, ended = job.result(f"{number}.0")
            check(joined["adam"] == 0 and warning in job.log(f"{number}.0"), f"{warning}: {joined}")
            check((joined["steps"] >= steps) == (cause is not roll_back), f"{warning}: the position is {joined}")
            steps = ended["steps"]


if __name__ == "__main__":
    main([test_every_planned_stop_keeps_the_state, test_only_one_learner_stores,
          test_state_that_does_not_fit_is_not_loaded])
