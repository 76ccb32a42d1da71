#!/usr/bin/env python3
"""A Flax NNX transformer with scanned layers that predicts the next byte of a text. It reads with Grain, and saves with
Orbax. Run it alone, or with half of the batch in each of two learners:

    python3 train_nnx.py text.txt --batch 16
    diloco run job.yaml -- python3 train_nnx.py text.txt --batch 8

The lines marked with (+) were added for the job. Alone they do nothing."""
import argparse
import itertools
import pathlib
from typing import Any

import grain
import jax
import numpy as np
import optax
import orbax.checkpoint as ocp
from flax import nnx
from jax.sharding import Mesh, NamedSharding, PartitionSpec

import diloco.jax  # (+)

LENGTH, VOCABULARY, WIDTH, LAYERS, HEADS = 32, 256, 32, 2, 2
SHARDS = 120  # For each process.
STACKS = {"blocks": 0}  # (+) The scanned layers, and their axis.


class Block(nnx.Module):
    def __init__(self, rngs: nnx.Rngs) -> None:
        self.norm1, self.norm2 = nnx.RMSNorm(WIDTH, rngs=rngs), nnx.RMSNorm(WIDTH, rngs=rngs)
        self.attention = nnx.MultiHeadAttention(HEADS, WIDTH, use_bias=False, decode=False, rngs=rngs)
        self.up, self.down = nnx.Linear(WIDTH, 4 * WIDTH, rngs=rngs), nnx.Linear(4 * WIDTH, WIDTH, rngs=rngs)

    def __call__(self, x: jax.Array) -> jax.Array:
        x += self.attention(self.norm1(x), mask=nnx.make_causal_mask(x[..., 0]))
        return x + self.down(nnx.gelu(self.up(self.norm2(x))))


class Model(nnx.Module):
    def __init__(self, rngs: nnx.Rngs) -> None:
        self.embed, self.place = nnx.Embed(VOCABULARY, WIDTH, rngs=rngs), nnx.Embed(LENGTH, WIDTH, rngs=rngs)
        self.blocks = nnx.vmap(Block)(rngs.fork(split=LAYERS))
        self.norm, self.head = nnx.RMSNorm(WIDTH, rngs=rngs), nnx.Linear(WIDTH, VOCABULARY, use_bias=False, rngs=rngs)

    def __call__(self, tokens: jax.Array) -> jax.Array:
        layers = nnx.scan(lambda x, block: block(x), in_axes=(nnx.Carry, 0), out_axes=nnx.Carry)
        return self.head(self.norm(layers(self.embed(tokens) + self.place.embedding[...], self.blocks)))


def loss_of(model: Model, batch: jax.Array) -> jax.Array:
    return optax.softmax_cross_entropy_with_integer_labels(model(batch[:, :-1]), batch[:, 1:]).mean()


@nnx.jit
def train_step(model: Model, optimizer: nnx.Optimizer, batch: jax.Array) -> jax.Array:
    loss, gradients = nnx.value_and_grad(loss_of)(model, batch)
    optimizer.update(model, gradients)
    return loss


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("text", type=pathlib.Path)
    parser.add_argument("--batch", type=int, default=16, help="sequences per step, over all processes")
    parser.add_argument("--steps", type=int, default=600)
    parser.add_argument("--checkpoints", type=pathlib.Path, default="checkpoints")
    options = parser.parse_args()
    diloco.jax.initialize()  # (+) In place of jax.distributed.initialize().
    mesh, text = Mesh(np.array(jax.devices()), ("data",)), np.fromfile(options.text, np.uint8)
    rows = grain.MapDataset.source(text[:len(text) - len(text) % (LENGTH + 1)].reshape(-1, LENGTH + 1)).shuffle(seed=0)
    schedule = optax.warmup_cosine_decay_schedule(0, 0.01, options.steps // 20, options.steps)

    def create() -> tuple[Model, nnx.Optimizer]:
        model = Model(nnx.Rngs(0))
        return model, nnx.Optimizer(model, optax.chain(optax.clip_by_global_norm(1), optax.adamw(schedule)),
                                    wrt=nnx.Param)

    def open_shard(index: int, count: int) -> Any:
        batches = rows[index::count].batch(options.batch // jax.process_count(), drop_remainder=True)
        return batches.to_iter_dataset(grain.ReadOptions(num_threads=1, prefetch_buffer_size=2))

    model, optimizer = jax.jit(create, out_shardings=NamedSharding(mesh, PartitionSpec()))()
    data = diloco.jax.Shards(open_shard, SHARDS * jax.process_count())  # (+) In place of one shard per process.
    learner = diloco.jax.Learner(model, optimizer, data=data, schedule_steps=options.steps,  # (+)
                                 layers=STACKS, embeddings=["head"])
    passes = itertools.chain.from_iterable(itertools.repeat(data))
    for step, own in zip(learner.range(options.steps), passes):  # In place of range(options.steps).
        batch = jax.make_array_from_process_local_data(NamedSharding(mesh, PartitionSpec("data")), own)
        loss = train_step(model, optimizer, batch)
        learner.step(model, optimizer, tokens=options.batch * LENGTH, loss=loss)  # (+)
        if step % 50 == 0:
            print(f"step {step}  loss {float(loss):.3f}", flush=True)
    if learner.is_main_learner:  # (+)
        with ocp.StandardCheckpointer() as checkpointer:
            checkpointer.save(options.checkpoints.resolve() / str(learner.steps), nnx.state(model))


if __name__ == "__main__":
    main()
