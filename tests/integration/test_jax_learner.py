#!/usr/bin/env python3
"""JAX learners in real jobs: meshes and processes, data, restarts, the evaluator, the export, and what is refused."""
import collections
import functools
import hashlib
import json
import os
import pathlib
import pickle
import signal
import sys
import time
from unittest import mock

from lib.ensemble import check, main
from lib.jax_jobs import Job, Shadow, diloco, jax, refusal, sharded, whole, with_devices

# isort: split
import flax.linen as nn
import grain
import jax.numpy as jnp
import numpy as np
import optax
from flax import nnx
from jax.sharding import Mesh, NamedSharding, PartitionSpec

RECORDS, BATCH, STEPS = 2000, 8, 100
INPUTS = np.random.default_rng(0).standard_normal((RECORDS, 8), np.float32)
DECLARED = {"buffers": ["batch_stats"], "frozen": ["params.fixed"]}


class Model(nn.Module):
    @nn.compact
    def __call__(self, x):
        x = nn.Dense(32, use_bias=False)(nn.Dense(4, use_bias=False, name="fixed")(x))
        return nn.Dense(8, use_bias=False)(nn.relu(nn.BatchNorm(False, use_bias=False, use_scale=False)(x)))


def variables():
    return Model().init(jax.random.key(0), INPUTS[:2])


def loss_of(params, stats, x):
    y, changed = Model().apply({"params": params, "batch_stats": stats}, x, mutable=["batch_stats"])
    return ((y - jnp.tanh(x)) ** 2).mean(), changed["batch_stats"]


def digest(tree):
    return hashlib.sha256(b"".join(leaf.tobytes() for leaf in whole(tree))).hexdigest()


def values(tree):
    """Leaves out the frozen kernel, whose last bits depend on how its initializer was compiled."""
    return np.concatenate([leaf.ravel() for leaf in whole(tree)[:-1]]).tolist()


def meet(name, count):
    """Learners that have compiled their step wait for each other, so that none spends the budget alone."""
    pathlib.Path(f"ready-{name}").touch()
    Job.wait(lambda: len(list(pathlib.Path().glob("ready-*"))) >= count, 300, "the other learners")


def train_linen(axis):
    mesh, shadow, seen = Mesh(np.array(jax.devices()), ("fsdp",)), Shadow(), []
    schedule = optax.linear_schedule(0.03, 0, STEPS)
    optimizer = optax.selective_transform(optax.adam(schedule),
                                          freeze_mask={"fixed": True, "Dense_0": False, "Dense_1": False})
    model, opt_state = sharded(lambda: (variables(), optimizer.init(variables()["params"])), mesh, axis)
    shardings = jax.tree.map(lambda leaf: leaf.sharding, (model, opt_state))

    @functools.partial(jax.jit, donate_argnums=(0, 1), out_shardings=(*shardings, NamedSharding(mesh, PartitionSpec())))
    def train_step(model, opt_state, x):
        (loss, stats), gradients = jax.value_and_grad(loss_of, has_aux=True)(model["params"], model["batch_stats"], x)
        updates, opt_state = optimizer.update(gradients, opt_state)
        return {"params": optax.apply_updates(model["params"], updates), "batch_stats": stats}, opt_state, loss

    sampler = diloco.jax.Sampler(RECORDS, BATCH)
    with diloco.jax.Learner(model, opt_state, data=sampler, schedule_steps=STEPS, **DECLARED) as learner:
        model, opt_state = learner.initial()
        batches = iter(grain.DataLoader(data_source=range(RECORDS), sampler=sampler,
                                        operations=[grain.transforms.Batch(BATCH // jax.process_count())]))
        for _ in learner.range(STEPS):
            seen += (indices := next(batches)).tolist()
            x = jax.make_array_from_process_local_data(NamedSharding(mesh, PartitionSpec("fsdp")), INPUTS[indices])
            model, opt_state, loss = train_step(model, opt_state, x)
            model, opt_state = learner.step(model, opt_state, tokens=BATCH, loss=loss)
            if learner.info.step == 1:
                with learner.paused():
                    meet(learner.info.learner, 2)
            time.sleep(0.03)
        check(jax.tree.map(lambda leaf: leaf.sharding, (model, opt_state)) == shardings, "the shardings have changed")
        check(learner.has_result and whole(opt_state)[-1] >= 0.98 * STEPS,
              f"the schedule ends at {whole(opt_state)[-1]}")
    return {"values": values(model), "seen": seen, **vars(shadow), "_bases": None}


def evaluate():
    evaluator = diloco.jax.Evaluator(variables(), **DECLARED)
    pathlib.Path("evaluates").touch()
    while evaluator.wait():
        evaluator.report(1.25, sequences=3)
    return values(evaluator.params)


def load_export(folder):
    loaded = diloco.jax.load(folder, variables(), **DECLARED)
    check((loaded["batch_stats"]["BatchNorm_0"]["var"] != 1).all(), "the statistics were not merged")
    check("params.fixed.kernel has the shape (8, 4) here" in refusal(diloco.jax.load, folder, variables()),
          "no frozen=")
    check("cannot read" in refusal(diloco.jax.load, "job.json", variables()), "not an export")
    before, after = (jax.jit(loss_of)(own["params"], own["batch_stats"], INPUTS)[0] for own in (variables(), loaded))
    check(after < 0.6 * before, f"the loss went from {before} to {after}")
    return values(loaded)


def test_different_meshes_and_processes_train_one_model(build):
    with Job(build, 2 * STEPS * BATCH, fragments=2, timeoutSeconds=120, finishSeconds=120) as job:
        job.start_jax("one", 0, functools.partial(train_linen, -1), devices=4)
        job.start_jax("two", 1, functools.partial(train_linen, 0), processes=2)
        job.start_jax("evaluator", -1, evaluate)
        job.until((job.folder / "evaluates").exists, "the evaluator", 300)
        one, two, follower = (job.result(name, 600) for name in ("one.0", "two.0", "two.1"))
        exported = job.call(functools.partial(load_export, job.export()))
        for found in (one["values"], two["values"], follower["values"], job.result("evaluator.0")):
            check(found == exported, f"the final weights differ at {np.flatnonzero(np.subtract(found, exported))}")
        for result in (one, two):
            check(result["differences"] > 1 and result["orthogonal"] > 0, {**result, "seen": 0, "values": 0})
        counts = collections.Counter(one["seen"] + two["seen"] + follower["seen"])
        check(len(two["seen"]) == len(follower["seen"]) > 0 and len(counts) >= 2 * STEPS * BATCH * 0.9,
              f"{len(counts)} records of {counts.total()} differ")


def nnx_learner(until, axis=-1, fetches=True):
    """Trains until a file exists or the learner has ended. Returns what it began and ended with."""
    def model():
        return nnx.Linear(8, 8, rngs=nnx.Rngs(int(os.environ["DILOCO_INCARNATION"])))

    def initial():
        params = nnx.state(model(), nnx.Param)
        return params, optimizer.init(params)

    @functools.partial(jax.jit, donate_argnums=(0, 1))
    def train_step(params, opt_state):
        gradients = jax.grad(lambda own: (nnx.merge(graph, own)(INPUTS[:8]) ** 2).mean())(params)
        updates, opt_state = optimizer.update(gradients, opt_state)
        return optax.apply_updates(params, updates), opt_state

    def facts():
        return {"adam": int(opt_state[0].count), "schedule": int(opt_state[1].count), "steps": learner.steps,
                "state": digest(opt_state), "bias": whole(params)[0].tolist()}

    graph, optimizer = nnx.graphdef(nnx.eval_shape(model)), optax.adam(lambda _: 0.001, mu_dtype=jnp.bfloat16)
    params, opt_state = sharded(initial, Mesh(np.array(jax.devices()), ("fsdp",)), axis)
    with diloco.jax.Learner(params, opt_state) as learner:
        params, opt_state = learner.initial() if fetches else learner.step(*train_step(params, opt_state), tokens=1)
        first = {**facts(), "from": learner.info.recovered_from}
        pathlib.Path(os.environ["DILOCO_UID"] + ".first").write_text(json.dumps(first))
        while learner.ended is None and learner.info.step < until:
            params, opt_state = learner.step(*train_step(params, opt_state), tokens=1)
            time.sleep(0.02)
        return first, facts()


def test_restarts_continue_on_another_mesh(build):
    with Job(build, learners=1, trust="full", timeoutSeconds=120, compression="int8",
             broadcastCompression="none") as job:
        def trained(steps):
            job.until(lambda: job.learner(0)["step"] > steps and job.status()["round"] > 2, f"step {steps}", 300)

        job.start_jax("first", 0, functools.partial(nnx_learner, 10**9), processes=2)
        trained(20)
        for rank in range(2):
            job.signal(f"first.{rank}", signal.SIGTERM)
        left = job.result("first.0")[1]
        check(job.result("first.1")[1] == left, "the processes of a learner have left with different states")
        job.start_jax("second", 0, functools.partial(nnx_learner, 10**9, axis=0), devices=4)
        job.until(lambda: job.learner(0)["uid"] == "second", "the second start", 300)
        trained(20)
        # Only the joiner gets this variable. With it, a later learner would wait 240 s for a peer that has left.
        with mock.patch.dict(os.environ, DILOCO_WAIT_FOR_STATE="1"):
            job.start_jax("joiner", 1, functools.partial(nnx_learner, 10, fetches=False), processes=2)
        first, last = job.result("joiner.0", 300)
        check(last["adam"] > left["adam"] + 15 and first["schedule"] > left["schedule"] + 15,
              f"joiner: {first}, {last}")
        check(np.abs(first["bias"]).max() > 0.01, f"the joiner has kept its own parameters: {first}")
        job.signal("second.0", signal.SIGKILL)
        job.wait_exit("second.0", 60, code=None)
        job.start_jax("third", 0, functools.partial(nnx_learner, 0))
        first = job.result("third.0", 300)[0]
        check(first["schedule"] > left["schedule"] + 15, f"the schedule after a kill: {first}")
        resumed = json.loads((job.folder / "second.first").read_text())
        check(all(resumed[key] == left[key] for key in ("adam", "schedule", "steps", "state")),
              f"{resumed}, not {left}")


def refusals():
    params = {"w": jnp.asarray(INPUTS[:8]), "f": jnp.ones(3)}
    rows = [({"w": jnp.ones(3, jnp.bfloat16)}, None, {}, "w is bfloat16"),
            ({"w": np.ones(3, np.float32)}, None, {}, "w must be a jax.Array"),
            (params, None, {"embeddings": ["head"]}, "the parameters have no head"),
            (params, None, {"frozen": ["*"]}, "no leaf that is trained"),
            (params, None, {"names": {"a": "f"}}, "w has no name"),
            (params, None, {"data": [1]}, "pass the diloco.jax.Sampler"),
            (params, optax.adam(1).init(params), {"schedule_steps": 5}, "an Optax schedule"),
            (params, optax.contrib.schedule_free_sgd(1).init(params), {}, "a copy of the weights in z.w")]
    for tree, opt_state, options, text in rows:
        check(text in (message := refusal(diloco.jax.Learner, tree, opt_state, **options)), message)
    sampler = diloco.jax.Sampler(100, 4)
    with diloco.jax.Learner(params, data=sampler, frozen=["f"]) as learner:
        params, batches = learner.initial()[0], sampler.batches()
        check("worker_count=0" in refusal(pickle.dumps, sampler), "worker processes")
        check("structure" in refusal(learner.step, [params], tokens=1), "another tree")
        check("inside jax.jit" in refusal(jax.jit(functools.partial(learner.step, tokens=1)), params), "traced")
        check("did not come from the sampler" in refusal(learner.step, params, tokens=1), "other data")
        check("batches ahead" in refusal(list, batches), "reading ahead")
        message = refusal(lambda: [learner.step({**params, "f": jnp.zeros(3)}, tokens=1) for _ in sampler.batches()])
        check("f is listed in frozen=, but has changed" in message, message)
        os.environ.update(DILOCO_LEARNER="1", DILOCO_UID="other")
        check("tensor w: dimension 0" in refusal(diloco.jax.Learner, {**params, "w": jnp.ones((9, 8))}, frozen=["f"]),
              "shape")
        check("frozen" in refusal(diloco.jax.Learner, {**params, "f": jnp.zeros(3)}, frozen=["f"]),
              "other frozen weights")


def waits_for_the_step_before():
    """Arrays pretend that the device is busy. Afterwards the script stops early."""
    learner = diloco.jax.Learner({"w": jnp.ones(4)}, optax.scale_by_schedule(float).init(None), schedule_steps=10)
    (params, opt_state), losses, awaited = learner.initial(), [jnp.float32(step) for step in range(5)], []
    reads = mock.Mock(side_effect=AssertionError("a step reads from the device"))
    with mock.patch.multiple(type(losses[0]), is_ready=lambda _: False, _value=property(reads), __array__=reads,
                             block_until_ready=lambda array: awaited.append(id(array))):
        for step, loss in enumerate(losses):
            time.sleep(0.1)  # Saving the position becomes due.
            params, opt_state = learner.step(params, opt_state, tokens=1, loss=loss, learning_rate=loss)
            check(awaited == [*map(id, losses[:step])], f"step {step} has waited for {len(awaited)} arrays")
        for _ in range(3):
            params, opt_state = learner.step(params, opt_state, tokens=1)
        check(len(awaited) == 7, "steps without a loss run ahead")
    learner.finish()  # The vote leaves with the next push, after over 10 s of idle steps.
    with mock.patch("diloco._core.learner.IDLE_SECONDS_MAX", 9):
        params, opt_state = learner.step({"w": params["w"] + 0.01}, opt_state, tokens=1)
    check(learner.has_result and (params["w"] > 1.005).all(), f"{learner.ended}: {params}")


def hangs():
    os.environ["DILOCO_HANG_SECONDS"] = "2"
    learner = diloco.jax.Learner({"w": jnp.ones(4)})
    params = learner.initial()[0]
    for _ in range(3):
        learner.step(params, tokens=1)
    time.sleep(3600)


def test_the_watchdog_ends_a_hung_learner(build):
    with Job(build, learners=1, warmup={"steps": 0}) as job:
        job.start_jax("learner", 0, hangs)
        job.wait_exit("learner.0", 300, code=4)
        check("in hangs" in job.log("learner.0"), "no stack")


def saves_after_its_loop():
    learner = diloco.jax.Learner({"w": jnp.ones(4)})
    params = learner.initial()[0]
    for _ in learner.range(10):
        params = learner.step({"w": 0.99 * params["w"]}, tokens=1)[0]
        time.sleep(0.01)
    pathlib.Path("model").touch()


def test_a_stop_ends_the_script_before_it_saves(build):
    for cause in ("stop", "notice"):
        with Job(build, learners=1, interval=4, warmup={"steps": 0}) as job:
            job.ends_scripts = True
            job.start_jax("learner", 0, saves_after_its_loop)
            job.until(lambda job=job: job.learner(0)["pushesMerged"] > 0, "a merged push", 300)
            job.stop_job() if cause == "stop" else job.signal("learner.0", signal.SIGTERM)
            job.wait_exit("learner.0", 120)
            check(not (job.folder / "model").exists(), f"{cause}: the script has saved")


def alone():
    check("torch" not in sys.modules, "diloco.jax has imported PyTorch")
    params, sampler = {"w": jnp.ones(3, jnp.bfloat16)}, diloco.jax.Sampler(12, 4)
    learner, evaluator = diloco.jax.Learner(params, data=sampler), diloco.jax.Evaluator(params)
    check(learner.initial()[0] is params and learner.step(params, tokens=1)[0] is params, "other trees")
    check(list(learner.range(3)) == [0, 1, 2] and learner.is_main and learner.has_result and not learner.ended,
          "the loop")
    check(sorted(sampler[index].record_key for index in range(12)) == list(range(12)), "a pass")
    check([evaluator.wait(), evaluator.wait()] == [True, False] and evaluator.params is params, "the evaluator")


def test_mistakes_are_refused_and_the_loop_stays_one_step_ahead(build):
    for function in (refusals, waits_for_the_step_before):
        with Job(build, learners=1, interval=1000, warmup={"steps": 0}, timeoutSeconds=120) as job:
            job.start_jax("learner", 0, function)
            job.result("learner.0", 300)
    with Job(build) as job:
        job.call(functools.partial(with_devices, alone, 1))


if __name__ == "__main__":
    main([test_different_meshes_and_processes_train_one_model, test_restarts_continue_on_another_mesh,
          test_the_watchdog_ends_a_hung_learner, test_mistakes_are_refused_and_the_loop_stays_one_step_ahead,
          test_a_stop_ends_the_script_before_it_saves])
