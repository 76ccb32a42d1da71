#!/usr/bin/env python3
"""A JAX learner keeps its Optax state on the syncer through a suspension."""
import functools
import os
import time

from lib.ensemble import check, main
from lib.jax_jobs import Job, diloco, jax, whole
from lib.pods import KEEPS_ARTIFACTS, pod_environment

# isort: split
import jax.numpy as jnp
import optax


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


if __name__ == "__main__":
    main([test_a_suspension_keeps_the_state])
