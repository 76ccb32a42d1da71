#!/usr/bin/env python3
"""JAX as scripts use it: the checks of all frameworks, whole NNX objects with scanned layers, Grain, Orbax and pmap."""
import collections
import contextlib
import functools
import os
import pathlib
import signal
import sqlite3
import time
from unittest import mock

from lib import scenarios
from lib.ensemble import check, main
from lib.jax_jobs import Job, diloco, jax, refusal, whole, with_devices

# isort: split
import grain
import jax.numpy as jnp
import numpy as np
import optax
import orbax.checkpoint as ocp
from flax import linen, nnx
from jax.experimental import multihost_utils
from jax.sharding import Mesh, NamedSharding, PartitionSpec

from lib.ledger import ledger

STEPS, RECORDS = 120, 1600


def script(data):
    sampler, params = diloco.jax.Sampler(10**6, scenarios.BATCH), jnp.linspace(0, 1, 4)
    learner, batches = diloco.jax.Learner(params, data=data and sampler), sampler.batches()

    def step(values, rate, shows_batch):
        nonlocal params
        next(batches)
        params = learner.step(params - rate * np.float32(values), tokens=len(values), learning_rate=rate,
                              batch=np.array(values) if shows_batch else None)[0]

    return learner, step


def test_the_scenarios_of_all_frameworks(build):
    scenarios.run_all(functools.partial(Job, build), Job.start_jax, script)


class Model(nnx.Module):
    def __init__(self, rngs):
        self.embed, self.norm = nnx.Embed(8, 8, rngs=rngs), nnx.BatchNorm(8, use_bias=False, use_scale=False, rngs=rngs)
        self.blocks, self.fixed = nnx.Param(jax.random.normal(rngs(), (2, 8, 8)) / 4), nnx.Param(jnp.arange(8.0))
        self.dropout = nnx.Dropout(0.01, rngs=rngs)

    def __call__(self, tokens):
        x = self.dropout(self.norm(self.embed(tokens)))
        return jax.lax.scan(lambda x, kernel: (x + x @ kernel, None), x, self.blocks[...])[0] + self.fixed[...] / 8


TRAINED = nnx.All(nnx.Param, nnx.Not(nnx.PathContains("fixed")))


def loss_of(model):
    return optax.softmax_cross_entropy_with_integer_labels(model(jnp.arange(8)), jnp.arange(8)[::-1]).mean()


def values(model):
    return [leaf.tolist() for leaf in whole(nnx.state(model, nnx.Any(nnx.Param, nnx.BatchStat)))]


def train_nnx(notice_at=None):
    @nnx.jit
    def train_step(model, optimizer):
        loss, gradients = nnx.value_and_grad(loss_of, argnums=nnx.DiffState(0, TRAINED))(model)
        optimizer.update(model, gradients)
        return loss

    model = Model(nnx.Rngs(0))
    optimizer = nnx.Optimizer(model, optax.adam(optax.linear_schedule(0.03, 0, 2 * STEPS)), wrt=TRAINED)
    with diloco.jax.Learner(model, optimizer, schedule_steps=2 * STEPS, layers={"blocks": 0}, donate=True) as learner:
        facts = {"roles": {one.name: one.role for one in learner._exchange.tensors}, "first": int(optimizer.step[...]),
                 "key": jax.random.key_data(model.dropout.rngs.key[...]).tolist(), "preempted": []}
        for step in learner.range(STEPS):
            if step == notice_at:
                os.kill(os.getpid(), signal.SIGTERM)
            learner.step(model, optimizer, tokens=8, loss=train_step(model, optimizer))
            facts["preempted"] += [step] * multihost_utils.reached_preemption_sync_point(step)
            time.sleep(0.01)
    return {**facts, "count": int(optimizer.opt_state[-1].count[...]), "values": values(model)}


def load_nnx(folder):
    model = diloco.jax.load(folder, Model(nnx.Rngs(1)), layers={"blocks": 0}, frozen=["fixed"])
    return values(model), float(nnx.jit(loss_of)(model))


def normalized():
    return nnx.Sequential(nnx.BatchNorm(4, rngs=nnx.Rngs(0)), nnx.Linear(4, 4, rngs=nnx.Rngs(0)),
                          nnx.Embed(4, 4, rngs=nnx.Rngs(0)))


def averaged(params):
    """Joins, and returns for each averaged tensor whether it is a variance."""
    with diloco.jax.Learner(params, data=False) as learner:
        params = learner.initial()[0]
        while learner.info.updates_total < 4:
            params = learner.step(params, tokens=1)[0]
        return [one.is_variance for one in learner._exchange.tensors if one.is_buffer]


def test_batch_statistics_are_averaged_however_they_are_passed(build):
    def as_version_0_3():
        with mock.patch.multiple("diloco._jax.trees", statistics=lambda _: frozenset(), tables=lambda _: frozenset()):
            return averaged(ways["state"]())

    ways = {"module": normalized, "state": lambda: nnx.state(normalized()),
            "split": lambda: nnx.split(normalized(), nnx.Param, ...)[1:], "nested": lambda: {"model": normalized()},
            "linen": lambda: linen.Sequential([linen.Embed(4, 4), linen.BatchNorm(use_running_average=False)]).init(
                jax.random.key(0), jnp.ones(2, int))}
    for name, make in ways.items():
        with Job(build, learners=1, fragments=1) as job:
            job.start_jax(name, 0, lambda make=make: averaged(make()))
            check(job.result(f"{name}.0") == [False, True], name)
            check("embeddings and heads: 1 " in job.log(f"{name}.0"), job.log(f"{name}.0"))
    with Job(build, learners=1, fragments=1) as job:
        for name, function in (("older", as_version_0_3), ("newer", lambda: averaged(ways["state"]()))):
            job.start_jax(name, 0, function)
            check(job.result(f"{name}.0") == [] and "embeddings and" not in job.log(f"{name}.0"),
                  "a stored job has changed its roles")
        check("batch statistics as weights" in job.log("newer.0"), job.log("newer.0"))


def test_nnx_objects_train_in_place_through_a_preemption(build):
    with Job(build, 8 * STEPS, learners=1, fragments=2, interval=8, timeoutSeconds=120, finishSeconds=120) as job:
        job.start_jax("first", 0, functools.partial(train_nnx, notice_at=40))
        first = job.result("first.0", 300)
        job.start_jax("second", 0, train_nnx)
        second = job.result("second.0", 300)
        check(first["roles"] == {"blocks.0.value": 0, "blocks.1.value": 0, "embed.embedding.value": 1,
                                 "norm.mean.value": 2, "norm.var.value": 2}, first["roles"])
        check((first["preempted"], second["preempted"]) == ([40], []), f"{first['preempted']}, {second['preempted']}")
        check(second["first"] == 41 and second["count"] == 2 * STEPS, f"{second['first']}, {second['count']}")
        check(first["key"] != second["key"], "the restart repeats its dropout masks")
        loaded, loss = job.call(functools.partial(load_nnx, job.export()))
        check(loaded == second["values"] and loss < 0.5, f"the export has a loss of {loss}, or other weights")


def save_with_orbax():
    sharding = NamedSharding(Mesh(np.array(jax.devices()), ("data",)), PartitionSpec("data"))
    params = jax.jit(lambda: jnp.linspace(0, 1, 512), out_shardings=sharding)()
    manager = ocp.CheckpointManager(pathlib.Path("saved").resolve(),
                                    options=ocp.CheckpointManagerOptions(save_interval_steps=8))
    with diloco.jax.Learner(params) as learner:
        params, _ = learner.initial()
        for step in learner.range(STEPS):
            if step == 20 and jax.process_index() == 1:
                os.kill(os.getpid(), signal.SIGTERM)
            saves = learner.is_main_learner
            params, _ = learner.step(0.99 * params, tokens=16)
            if saves:
                manager.save(step, args=ocp.args.StandardSave({"weight": params}))
            time.sleep(0.02)
    manager.wait_until_finished()
    restored = manager.restore(20, args=ocp.args.StandardRestore({"weight": params}))["weight"]
    manager.close()
    return {"steps": list(manager.all_steps()), "is_equal": bool((restored == params).all())}


def test_orbax_saves_from_two_processes_and_on_a_notice(build):
    with Job(build, learners=1, timeoutSeconds=120) as job:
        job.start_jax("learner", 0, save_with_orbax, processes=2)
        for rank in range(2):
            saved = job.result(f"learner.{rank}", 300)
            check(saved["steps"][-2:] == [16, 20] and saved["is_equal"], saved)


def prune(is_shared):
    params = {"weight": jnp.linspace(0, 1, 8), "mask": jnp.ones(8), "mean": jnp.zeros(8)}
    with diloco.jax.Learner(params, buffers=["mask", "mean"]) as learner:
        params, _ = learner.initial()
        kept = [1, 0, 1, 1] + [1 if is_shared else learner.info.learner % 2] * 4
        for _ in learner.range(STEPS):
            params = {"weight": 0.99 * params["weight"], "mask": jnp.array(kept, jnp.float32),
                      "mean": 0.9 * params["mean"] + 0.05}
            params, _ = learner.step(params, tokens=16)
            time.sleep(0.02)


def test_masks_that_differ_get_a_warning(build):
    for is_shared in (False, True):
        with Job(build, 16 * 2 * STEPS, interval=8, quorum=2, timeoutSeconds=120, finishSeconds=120) as job:
            for number in range(2):
                job.start_jax(f"learner{number}", number, functools.partial(prune, is_shared))
            job.result("learner0.0", 300)
            warnings = [line for line in job.log("learner0.0").splitlines() if "looks like a mask" in line]
            check(len(warnings) == (not is_shared) and all("mask looks" in line for line in warnings), warnings)


def shard(index, count):
    """Shards differ in length, and are filtered and prefetched."""
    records = grain.MapDataset.range(RECORDS)[index::count].shuffle(seed=index)
    return records.to_iter_dataset(grain.ReadOptions(1, 4)).filter(lambda record: record % 7 > 0).batch(1)


class Counter:
    """An endless shard, which notes the number of each batch that it reads."""

    def __init__(self, index, _count):
        self.index, self.at = index, 0

    def __iter__(self):
        with open(f"{os.environ['DILOCO_UID']}.read", "a", buffering=1) as noted:
            while True:
                print(self.at, file=noted)
                self.at += 1
                yield [self.index, self.at - 1]

    def get_state(self):
        return self.at

    def set_state(self, state):
        self.at = state


def read(make, dies_at=None):
    """Notes each record before its step is reported. Learners share no folder."""
    del os.environ["DILOCO_RUN"]
    data = make()
    sharding = NamedSharding(Mesh(np.array(jax.devices()), ("data",)), PartitionSpec())
    params, move = jax.jit(lambda: jnp.linspace(0, 1, 4), out_shardings=sharding)(), jax.jit(lambda x: x + 0.001)
    with diloco.jax.Learner(params, data=data) as learner:
        seen = open(f"{os.environ['DILOCO_UID']}.{jax.process_index()}.items", "a", buffering=1)
        while learner.ended is None:
            for batch in data:
                print(*batch, file=seen)
                params = learner.step(move(params), tokens=len(batch) * jax.process_count())[0]
                if learner.info.step == dies_at:
                    os.kill(os.getpid(), signal.SIGKILL)
                time.sleep(0.002)
                if learner.ended:
                    break
    return learner.is_main_learner


def test_grain_data_is_read_once_through_a_kill(build):
    wanted = {record for record in range(RECORDS) if record % 7}
    for make, processes in ((lambda: shard(0, 1), 1), (lambda: diloco.jax.Shards(shard, 32), 2)):
        with Job(build, len(wanted) + 150, learners=1, interval=8, fragments=1, warmup={"steps": 0},
                 timeoutSeconds=120) as job:
            job.start_jax("killed", 0, functools.partial(read, make, dies_at=300), processes=processes)
            for rank in range(processes):
                job.wait_exit(f"killed.{rank}", 300, code=None)
            job.start_jax("back", 0, functools.partial(read, make), processes=processes)
            check(all(job.result(f"back.{rank}", 300) for rank in range(processes)), "a process is not in the main one")
            seen = {path.name: [*map(int, path.read_text().split())] for path in job.folder.glob("*.items")}
            counts = collections.Counter(record for records in seen.values() for record in records)
            check(len(wanted - set(counts)) <= 0.01 * len(wanted), f"{len(wanted - set(counts))} records were missed")
            check(counts.total() < len(wanted) + 300 and len(seen["killed.0.items"]) == 300, f"{counts.total()} read")
            check(ledger(job)[2] and "bookmark" not in job.log("back.0"), job.log("back.0"))
            with contextlib.closing(sqlite3.connect(job.folder / "state-0" / "tape.db")) as tape:
                stored = tape.execute("SELECT count(*) FROM bookmarks WHERE length(state) > 100").fetchone()[0]
            check(stored > 0 and "does not reproduce" not in job.log("back.0"), "no bookmark with Grain's state")


def test_processes_that_lend_batches_continue_from_the_jobs_bookmarks(build):
    with Job(build, 4 * 200, learners=1, interval=8, fragments=1, mode="synchronous", overlap=0, warmup={"steps": 0},
             timeoutSeconds=120) as job:
        for uid, dies_at in (("killed", 150), ("back", None)):
            job.start_jax(uid, 0, functools.partial(read, lambda: diloco.jax.Shards(Counter, 32), dies_at), processes=2)
            for rank in range(2):
                job.wait_exit(f"{uid}.{rank}", 300, code=None if dies_at else 0)
        start = ledger(job)[2][0]["counted"]
        firsts = [(job.folder / f"back.{rank}.items").read_text().splitlines()[0] for rank in range(2)]
        check(start > 100 and firsts == [f"0 {start}", f"1 {start}"], f"{start} steps count, and then came {firsts}")
        reread = set(map(int, (job.folder / "back.read").read_text().split())) & set(range(1, start - 48))
        check(not reread, f"the steps {sorted(reread)} were reread to reach {start}")


def replicas():
    pmapped = jax.pmap(lambda _: {"kernel": jnp.arange(6.0).reshape(2, 3), "bias": jnp.zeros(3)})(np.zeros(2))
    check("jax.pmap" in refusal(diloco.jax.Learner, pmapped), "copies")
    diloco.jax.Learner(jax.pmap(lambda own: jnp.arange(3.0) + own)(np.arange(2.0))).close()  # A real axis.


def initializes():
    with mock.patch("jax.distributed.initialize") as original:
        diloco.jax.initialize(initialization_timeout=5)
        check(not original.called, "a single process has looked for others")
        diloco.jax.initialize(coordinator_address="127.0.0.1:1", num_processes=2, process_id=0)
        with mock.patch.dict(os.environ, SLURM_JOB_ID="1", SLURM_STEP_NODELIST="a", SLURM_NTASKS="2", SLURM_PROCID="0",
                             SLURM_LOCALID="0"):
            diloco.jax.initialize()
            os.environ["DILOCO_JOB"] = "job"
            diloco.jax.initialize()
        check(original.call_count == 2, original.call_args_list)


def test_pmap_is_refused_and_a_script_finds_its_processes_outside_a_job(build):
    with Job(build, learners=1) as job:
        job.start_jax("learner", 0, replicas, devices=2)
        job.result("learner.0", 300)
        job.call(functools.partial(with_devices, initializes, 1))


if __name__ == "__main__":
    main([test_the_scenarios_of_all_frameworks, test_nnx_objects_train_in_place_through_a_preemption,
          test_batch_statistics_are_averaged_however_they_are_passed,
          test_orbax_saves_from_two_processes_and_on_a_notice, test_masks_that_differ_get_a_warning,
          test_grain_data_is_read_once_through_a_kill,
          test_processes_that_lend_batches_continue_from_the_jobs_bookmarks,
          test_pmap_is_refused_and_a_script_finds_its_processes_outside_a_job])
