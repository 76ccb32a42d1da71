#!/usr/bin/env python3
"""A JAX learner keeps its Optax state on the syncer through a suspension, and hands it to a successor."""
import functools
import json
import os
import pathlib
import signal
import time

from lib.ensemble import check, main
from lib.jax_jobs import Job, diloco, jax, whole
from lib.pods import KEEPS_ARTIFACTS, pod_environment

# isort: split
import jax.numpy as jnp
import optax
from diloco._core import handover


class Pods(Job):
    def start_syncers(self):
        self.start_syncer(prefix=KEEPS_ARTIFACTS)


def train(environment):
    os.environ.update(environment)
    optimizer, params = optax.adam(optax.linear_schedule(0.1, 0, 10**6)), {"w": jnp.ones(64)}
    update = jax.jit(optimizer.update)
    with diloco.jax.Learner(params, optimizer.init(params)) as learner:
        params, opt_state = learner.initial()
        joined = whole(opt_state)
        while learner.ended is None:
            updates, opt_state = update(params, opt_state)
            params, opt_state = learner.step(optax.apply_updates(params, updates), opt_state, tokens=1)
            time.sleep(0.02)
    return [[leaf.tolist() for leaf in leaves] for leaves in (joined, whole(opt_state))]


def test_a_suspension_keeps_the_state(build):
    with Pods(build, learners=1, timeoutSeconds=120) as job:
        states = []
        for uid in ("first", "resumed"):
            job.start_jax(uid, 0, functools.partial(train, pod_environment(job)))
            job.until(lambda: job.status()["optimizerState"]["phase"] == "ready", "a keeper", 300)
            job.post("/keep-state?learner=0")
            states += job.result(f"{uid}.0", 300)
        check(states[0] != states[1] == states[2] != states[3], states)


def test_state_with_nan_starts_fresh(build):
    def spoil():
        params = {"w": jnp.ones(64)}
        with diloco.jax.Learner(params, optax.adam(0.1).init(params)) as learner:
            params, joined = learner.initial()
            spoiled = jax.tree.map(lambda leaf: leaf * jnp.nan if leaf.ndim else leaf, joined)
            while learner.info.pushes_total < 3:
                params, _ = learner.step(params, spoiled, tokens=1)
                time.sleep(0.02)
        return bool(jnp.isnan(joined[0].mu["w"]).any())

    with Job(build, learners=1) as job:
        for uid in ("first", "second"):
            job.start_jax(uid, 0, spoil)
            check(not job.result(f"{uid}.0", 300), f"{uid} starts from NaN")
        check("that arrived contains NaN" in job.log("second.0"), job.log("second.0"))


def train_with_average(uid, environment, pauses=False):
    """Its moments are above the threshold, and optax.ema is state that must not start over."""
    os.environ.update(environment)
    handover.WINDOW_BYTES = 4 << 10
    optimizer, params = optax.chain(optax.adam(0.01), optax.ema(0.9)), {"w": jnp.ones(4096)}
    update = jax.jit(optimizer.update)
    with diloco.jax.Learner(params, optimizer.init(params)) as learner:
        params, opt_state = learner.initial()
        (adam, _), average = opt_state
        pathlib.Path(f"{uid}.joined").write_text(json.dumps(
            [int(adam.count), bool(adam.nu["w"].any()), int(average.count), bool(average.ema["w"].any())]))
        while learner.ended is None:
            updates, opt_state = update(params, opt_state)
            params, opt_state = learner.step(optax.apply_updates(params, updates), opt_state, tokens=1)
            time.sleep(0.2)
            if pauses and learner.steps == 10:
                with learner.paused():
                    while not os.path.exists("go"):
                        time.sleep(0.05)


def test_successors_get_the_state_from_a_paused_learner_and_the_store(build):
    def start(uid, learner, **options):
        environment = pod_environment(job, learner)
        job.start_jax(uid, learner, functools.partial(train_with_average, uid, environment, **options))

    def row(uid):
        return next((row for row in job.status()["learners"] if row["uid"] == uid), {})

    def joined(uid):
        path = job.folder / f"{uid}.joined"
        job.until(lambda: path.exists() and path.read_text() and "moments" in row(uid), f"{uid} has joined", 300)
        return [row(uid)["moments"], *json.loads(path.read_text())]

    with Pods(build, learners=1) as job:
        start("old", 0, pauses=True)
        job.until(lambda: row("old").get("paused") and row("old")["step"] == 10, "the pause", 300)
        start("new", 1)
        job.until(lambda: "waiting for the training state" in job.log("new.0") and row("new")["lacksState"], "it waits")
        (job.folder / "go").touch()
        found = joined("new")
        check(found[:3] == ["skipped", 0, False] and found[3] > 10 and found[4], found)
        job.post("/keep-state?learner=0")
        job.result("old.0")
        job.signal("new.0", signal.SIGKILL)
        start("first", 1)
        first = joined("first")
        start("second", 0)
        second = joined("second")
        check(first[0] == "stored" and first[1] > 10 and first[2] and second[:3] == first[:3], f"{first}, {second}")
        check(second[3] > first[3] and row("second")["trainingState"] == "peer", f"{first}, {second}")


if __name__ == "__main__":
    main([test_a_suspension_keeps_the_state, test_successors_get_the_state_from_a_paused_learner_and_the_store,
          test_state_with_nan_starts_fresh])
