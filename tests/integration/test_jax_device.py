#!/usr/bin/env python3
"""A JAX learner's times are those of its device, and it does not fall back to the CPU."""
import functools
import os
from unittest import mock

from lib import step_times
from lib.ensemble import check, main
from lib.jax_jobs import Job, diloco, jax, refusal

# isort: split
import jax.numpy as jnp
from diloco._core import gpus

ROUNDS, ROUND_SECONDS_MIN = 3_000_000, 2e-9  # Each needs the sine of the one before.


def train(job):
    @jax.jit
    def train_step(params):
        slow = jax.lax.fori_loop(0, ROUNDS, lambda _, value: jnp.sin(value) + 1, params["w"][0])
        return {"w": params["w"] + 1e-3 * slow}, slow

    def enqueue():
        trees[0], marker = train_step(trees[0])
        return marker.is_ready

    def step():
        trees[:] = learner.step(*trees, tokens=1)

    with diloco.jax.Learner({"w": jnp.ones(2048)}, {}) as learner:
        trees = list(learner.initial())
        return step_times.train(job, learner, enqueue, step)


def test_the_devices_time_counts_as_the_step(build):
    for setting, sync in step_times.SETTINGS.items():
        with Job(build, learners=1, **{"fragments": 1, **sync}) as job:
            job.start_jax("learner", 0, functools.partial(train, job))
            step_times.judge(setting, *job.result("learner.0", 300), ROUNDS * ROUND_SECONDS_MIN)


def test_a_pod_that_cannot_use_its_gpu_fails(build):
    def script():
        params = {"w": jnp.ones(8)}
        jax.config.update("jax_platforms", None)
        os.environ["DILOCO_ARTIFACTS"] = "1"
        with mock.patch.object(gpus.glob, "glob", lambda _: ["/dev/nvidia0"]):
            return refusal(diloco.jax.Learner, params, {})

    with Job(build) as job:
        job.start_jax("learner", 0, script)
        check("cannot use this machine's GPU" in job.result("learner.0"), job.result("learner.0"))


if __name__ == "__main__":
    main([test_the_devices_time_counts_as_the_step, test_a_pod_that_cannot_use_its_gpu_fails])
