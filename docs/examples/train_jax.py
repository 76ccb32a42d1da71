#!/usr/bin/env python3
"""A small Flax transformer that predicts the next byte of a text. Run it alone, or as the learners of a job:

    python3 train_jax.py
    diloco run train_jax.yaml --evaluator "python3 train_jax.py --evaluate" -- python3 train_jax.py

The lines marked with (+) were added for the job. Alone they do nothing."""
import argparse
import functools
import gzip
import pathlib
from typing import Any

import flax.linen as nn
import grain
import jax
import numpy as np
import optax
from jax.sharding import Mesh, NamedSharding, PartitionSpec

import diloco.jax  # (+)

LENGTH, VOCABULARY, WIDTH, LAYERS, HEADS = 64, 256, 64, 2, 4
BATCH, STEPS, VALIDATION = 8, 1000, 256
EMBEDDINGS = ["params.embed", "params.place", "params.head"]


class Model(nn.Module):
    @nn.compact
    def __call__(self, tokens: jax.Array) -> jax.Array:
        x = nn.Embed(VOCABULARY, WIDTH, name="embed")(tokens) + self.param("place", nn.initializers.zeros,
                                                                           (LENGTH, WIDTH))
        for _ in range(LAYERS):
            x += nn.MultiHeadAttention(HEADS, use_bias=False)(nn.RMSNorm()(x), mask=nn.make_causal_mask(tokens))
            x += nn.Dense(WIDTH)(nn.gelu(nn.Dense(4 * WIDTH)(nn.RMSNorm()(x))))
        return nn.Dense(VOCABULARY, use_bias=False, name="head")(nn.RMSNorm()(x))


def loss_of(params: Any, batch: jax.Array) -> jax.Array:
    return optax.softmax_cross_entropy_with_integer_labels(Model().apply(params, batch[:, :-1]), batch[:, 1:]).mean()


def read(path: pathlib.Path) -> np.ndarray:
    """Return a text, packed with gzip or not, as rows of bytes."""
    data = path.read_bytes()
    data = gzip.decompress(data) if data[:2] == b"\x1f\x8b" else data
    return np.frombuffer(data, np.uint8, len(data) - len(data) % (LENGTH + 1)).reshape(-1, LENGTH + 1)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("text", nargs="?", type=pathlib.Path, default="/usr/share/dictd/gcide.dict.dz")
    parser.add_argument("--evaluate", action="store_true")
    options = parser.parse_args()
    diloco.jax.initialize()  # (+) In place of jax.distributed.initialize().
    mesh, rows = Mesh(np.array(jax.devices()), ("data",)), read(options.text)
    training, validation = rows[:-VALIDATION], rows[-VALIDATION:]
    schedule = optax.warmup_cosine_decay_schedule(0, 0.01, STEPS // 20, STEPS)
    optimizer = optax.chain(optax.clip_by_global_norm(1), optax.adamw(schedule))

    @functools.partial(jax.jit, out_shardings=NamedSharding(mesh, PartitionSpec()))
    def initial() -> tuple[Any, Any]:
        params = Model().init(jax.random.key(0), rows[:1, :-1])
        return params, optimizer.init(params)

    @functools.partial(jax.jit, donate_argnums=(0, 1))
    def train_step(params: Any, opt_state: Any, batch: jax.Array) -> tuple[Any, Any, jax.Array]:
        loss, gradients = jax.value_and_grad(loss_of)(params, batch)
        updates, opt_state = optimizer.update(gradients, opt_state, params)
        return optax.apply_updates(params, updates), opt_state, loss

    params, opt_state = initial()
    if options.evaluate:
        evaluator, validate = diloco.jax.Evaluator(params, embeddings=EMBEDDINGS), jax.jit(loss_of)
        while evaluator.wait(every=5):
            evaluator.report(validate(evaluator.params, validation), sequences=VALIDATION)
        return
    sampler = diloco.jax.Sampler(len(training), BATCH)  # (+) In place of grain.samplers.IndexSampler.
    learner = diloco.jax.Learner(params, opt_state, data=sampler, schedule_steps=STEPS, embeddings=EMBEDDINGS)  # (+)
    params, opt_state = learner.initial()  # (+)
    batches = iter(grain.DataLoader(data_source=training, sampler=sampler,
                                    operations=[grain.transforms.Batch(BATCH // jax.process_count())]))
    for step in learner.range(STEPS):  # In place of range(STEPS).
        batch = jax.make_array_from_process_local_data(NamedSharding(mesh, PartitionSpec("data")), next(batches))
        params, opt_state, loss = train_step(params, opt_state, batch)
        params, opt_state = learner.step(params, opt_state, tokens=BATCH * LENGTH, loss=loss)  # (+)
        if step % 50 == 0:
            print(f"step {step}  loss {float(loss):.3f}", flush=True)


if __name__ == "__main__":
    main()
