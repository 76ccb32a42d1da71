#!/usr/bin/env python3
"""A JAX learner that joins with a fresh optimizer takes steps of the usual length."""
import functools
import os
import signal

from lib.ensemble import check, main
from lib.jax_jobs import Job, diloco, jax, sharded, whole

# isort: split
import jax.numpy as jnp
import numpy as np
import optax
from jax.sharding import Mesh

WARM = (0.1 / 1.9) ** 0.5  # The length of a warm Adam's steps on noise, in learning rates.


def step_lengths(steps):
    os.environ["DILOCO_STATE_DIR"] = f"saved-{steps}"  # The joiner must not find the first learner's state.
    optimizer = optax.adam(1.0)

    @functools.partial(jax.jit, donate_argnums=(0, 1))
    def train_step(params, opt_state, noise):
        updates, opt_state = optimizer.update({"w": noise}, opt_state)
        return optax.apply_updates(params, updates), opt_state

    params, opt_state = sharded(lambda: (own := {"w": jnp.zeros(2048)}, optimizer.init(own)),
                                Mesh(np.array(jax.devices()), ("fsdp",)))
    lengths, sharding = [], params["w"].sharding
    with diloco.jax.Learner(params, opt_state) as learner:
        params, opt_state = learner.initial()
        for noise in np.random.default_rng(0).standard_normal((steps, 2048), np.float32):
            before = whole(params)[0]
            if steps == 2 and lengths:  # With a notice, it sends its work. A job without any would start anew.
                signal.raise_signal(signal.SIGTERM)
            params, opt_state = learner.step(*train_step(params, opt_state, noise), tokens=1)
            lengths.append(float((whole(params)[0] - before).std()) / WARM)
    check(params["w"].sharding.is_equivalent_to(sharding, 1), "the sharding has changed")
    return lengths


def test_a_fresh_optimizer_is_ramped(build):
    with Job(build, learners=1, interval=1000, warmup={"steps": 0}, timeoutSeconds=120) as job:
        job.start_jax("first", 0, functools.partial(step_lengths, 2))
        check(job.result("first.0", 300)[0] > 4, "the job's first learner was ramped")
        job.start_jax("joiner", 1, functools.partial(step_lengths, 24), processes=2)
        lengths = job.result("joiner.0", 300)
        check(min(lengths) > 0.5 and max(lengths) < 1.25 and lengths[-1] > 1, lengths)


if __name__ == "__main__":
    main([test_a_fresh_optimizer_is_ramped])
