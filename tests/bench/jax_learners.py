"""The learners of bench_jax.py: a small transformer in JAX and in PyTorch, and a large model that pretends to train.

jax_learners.py FUNCTION ARGUMENTS_AS_JSON prints the function's result as JSON. Each imports only its own framework."""
import collections
import functools
import gzip
import json
import os
import pathlib
import sys
import time

import numpy as np

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"))
import diloco

LENGTH, WIDTH, LAYERS, HEADS, BATCH, VALIDATION = 32, 48, 2, 2, 8, 1024
BETAS, DECAY = (0.9, 0.95), 0.01
SHAPES = {"embed.weight": (256, WIDTH), "place.weight": (LENGTH, WIDTH), **{
    f"blocks.{layer}.{name}.weight": shape for layer in range(LAYERS) for name, shape in (
        ("qkv", (3 * WIDTH, WIDTH)), ("out", (WIDTH, WIDTH)), ("up", (4 * WIDTH, WIDTH)),
        ("down", (WIDTH, 4 * WIDTH)))},
    "head.weight": (256, WIDTH)}
EMBEDDINGS = ["embed.weight", "place.weight", "head.weight"]
TABLES = EMBEDDINGS[:2]  # JAX keeps all other matrices transposed.
LARGE = [(1024, 1024)] * 96  # 100.7 million parameters.
STALL_SECONDS, STALL_STEPS = 0.25, (72, 120)  # The length of a step, and the steps that are timed.


def text():
    with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
        rows = np.frombuffer(file.read(200000 * (LENGTH + 1)), np.uint8).reshape(-1, LENGTH + 1).astype(np.int32)
    rows = rows[np.random.default_rng(0).permutation(len(rows))]
    return rows[VALIDATION:], rows[:VALIDATION]


def initial(seed):
    random = np.random.default_rng(seed)
    return {name: random.standard_normal(shape, np.float32) * np.float32(0.5 * shape[1] ** -0.5)
            for name, shape in SHAPES.items()}


def rate_at(progress, rate, xp=np):
    """A warm-up over a twentieth of the run, and a linear decay to zero."""
    return rate * xp.minimum(progress * 20 + 0.02, (1 - progress) / 0.95)


class Pace:
    """Gives steps a fixed length. All learners take their second step together, when they have compiled the first."""

    def __init__(self, learner, seconds):
        self._learner, self._seconds, self._due = learner, seconds, None

    def wait(self):
        if self._due is None:
            pathlib.Path(f"ready-{self._learner.info.learner}").touch()
            with self._learner.paused(600):
                while len(list(pathlib.Path().glob("ready-*"))) < self._learner.info.learners:
                    time.sleep(0.05)
            self._due = time.monotonic()
        self._due = max(self._due + self._seconds, time.monotonic())
        time.sleep(max(self._due - time.monotonic(), 0))


def count_recompiles(jax):
    """Returns a counter of the programs that a task compiles although its fragment has had it in this codec before."""
    from diloco._jax.exchange import Exchange
    counts, begin, seen = collections.Counter(), Exchange._begin, set()
    # A lowering precedes every compilation, even one that the persistent cache spares.
    jax.monitoring.register_event_duration_secs_listener(
        lambda event, *_, **__: counts.update(all=int("jaxpr_to_mlir" in event)))

    def counted(exchange, task, flight):
        key, before = (task.fragment, task.kind, task.codec if task.bytes else None, flight.base is None), counts["all"]
        result = begin(exchange, task, flight)
        counts.update(again=(counts["all"] - before) * (key in seen),
                      first=(counts["all"] - before) * (key not in seen))
        seen.add(key)
        return result

    Exchange._begin = counted
    return counts


def train_jax(seed, rate, steps, batch=BATCH, seconds=0, is_mixed=False):
    import diloco.jax
    import jax
    import jax.numpy as jnp
    import optax

    def norm(x):
        return x * jax.lax.rsqrt((x * x).mean(-1, keepdims=True) + 1e-6)

    def loss_of(params, rows):
        x = params["embed.weight"][rows[:, :-1]] + params["place.weight"]
        for layer in range(LAYERS):
            qkv, out, up, down = (params[f"blocks.{layer}.{name}.weight"] for name in ("qkv", "out", "up", "down"))
            heads = jnp.split((norm(x) @ qkv).reshape(len(x), LENGTH, 3 * HEADS, -1), 3, axis=2)
            x += jax.nn.dot_product_attention(*heads, is_causal=True).reshape(x.shape) @ out
            x += jax.nn.relu(norm(x) @ up) @ down
        return optax.softmax_cross_entropy_with_integer_labels(norm(x) @ params["head.weight"], rows[:, 1:]).mean()

    @functools.partial(jax.jit, donate_argnums=(0, 1))
    def train_step(params, opt_state, rows):
        loss, gradients = jax.value_and_grad(loss_of)(params, rows)
        updates, opt_state = optimizer.update(gradients, opt_state, params)
        return optax.apply_updates(params, updates), opt_state, loss

    optimizer = optax.chain(optax.clip_by_global_norm(1), optax.adamw(
        lambda count: rate_at(count / steps, rate, jnp), *BETAS, weight_decay=DECAY))
    params = {name: jnp.asarray(values if name in TABLES else values.T) for name, values in initial(seed).items()}
    names = {name: (name, (0, 1) if name in TABLES else (1, 0)) for name in SHAPES} if is_mixed else None
    (training, validation), counts = text(), count_recompiles(jax)
    sampler = diloco.jax.Sampler(len(training), batch, seed=seed)
    learner = diloco.jax.Learner(params, optimizer.init(params), data=sampler, schedule_steps=steps,
                                 embeddings=EMBEDDINGS,
                                 names=names)
    (params, opt_state), pace, outside = learner.initial(), Pace(learner, seconds), 0
    for _, indices in zip(learner.range(steps), sampler.batches()):
        params, opt_state, loss = train_step(params, opt_state, training[indices])
        params, opt_state = learner.step(params, opt_state, tokens=batch * LENGTH, loss=loss.block_until_ready())
        if learner.in_job:
            pace.wait()
        if learner.info.step == 8:
            outside = counts["all"] - counts["first"] - counts["again"]
    recompiles = counts["all"] - counts["first"] - outside  # Also those of the training step, after the trees' return.
    return {"loss": float(jax.jit(loss_of)(params, validation)), "steps": learner.info.step, "recompiles": recompiles,
            "compiles": counts["first"]}


def train_torch(seed, rate, seconds, **_):
    import torch
    from torch.nn import functional

    def loss_of(rows):
        rows, norm = torch.from_numpy(rows).long(), functools.partial(functional.rms_norm, normalized_shape=[WIDTH],
                                                                      eps=1e-6)
        x = params["embed.weight"][rows[:, :-1]] + params["place.weight"]
        for layer in range(LAYERS):
            qkv, out, up, down = (params[f"blocks.{layer}.{name}.weight"].T for name in ("qkv", "out", "up", "down"))
            heads = (norm(x) @ qkv).view(len(x), LENGTH, 3 * HEADS, -1).transpose(1, 2).chunk(3, dim=1)
            x = x + functional.scaled_dot_product_attention(*heads, is_causal=True).transpose(1,
                                                                                              2).reshape(x.shape) @ out
            x = x + (norm(x) @ up).relu() @ down
        return functional.cross_entropy((norm(x) @ params["head.weight"].T).flatten(0, 1), rows[:, 1:].flatten())

    model = torch.nn.Module()
    for name, values in initial(seed).items():
        module = model
        for part in name.split(".")[:-1]:
            module = module._modules.setdefault(part, torch.nn.Module())
        module.weight = torch.nn.Parameter(torch.from_numpy(values))
    params, (training, validation) = dict(model.named_parameters()), text()
    optimizer = torch.optim.AdamW(params.values(), rate, BETAS, weight_decay=DECAY, fused=True)
    sampler = diloco.Sampler(range(len(training)), BATCH, seed=seed, ahead=2)
    learner = diloco.Learner(model, data=sampler, optimizer=optimizer, scheduler=False, embeddings=EMBEDDINGS)
    pace = Pace(learner, seconds)
    while not learner.ended:
        for indices in torch.utils.data.BatchSampler(sampler, BATCH, drop_last=True):
            optimizer.param_groups[0]["lr"] = float(rate_at(learner.progress, rate))
            (loss := loss_of(training[indices])).backward()
            torch.nn.utils.clip_grad_norm_(params.values(), 1)
            optimizer.step()
            optimizer.zero_grad()
            if not learner.step(tokens=BATCH * LENGTH, loss=loss):
                break
            pace.wait()
    with torch.no_grad():
        return {"loss": float(loss_of(validation)), "steps": learner.info.step}


def large_values():
    random = np.random.default_rng(0)
    return [random.uniform(-size, size, LARGE[0]).astype(np.float32) for size in (0.03, 1e-3)]


def time_steps(learner, train, step, drain):
    """Returns the milliseconds per exchange. A sleep replaces the accelerator's work, as in bench_large.py."""
    totals = collections.Counter()
    for number in range(STALL_STEPS[1]):
        train(number)
        time.sleep(STALL_SECONDS)
        began, cpu = time.monotonic(), time.process_time()
        step()
        stall = time.monotonic() - began
        drain()
        drained = time.monotonic() - began
        time.sleep(STALL_SECONDS / 2)
        if number >= STALL_STEPS[0]:
            totals.update(stall=stall, drained=drained, cpu=time.process_time() - cpu,
                          exchanges=learner.info.updates_applied)
    print(json.dumps({name: 1000 * totals[name] / totals["exchanges"] for name in ("stall", "drained", "cpu")}),
          flush=True)
    os._exit(0)  # The job has no end, and saving its state would only take time.


def stall_jax():
    import diloco.jax
    import jax

    values, change = large_values()
    learner = diloco.jax.Learner([jax.numpy.array(values) for _ in LARGE])
    params, add = learner.initial()[0], jax.jit(lambda leaf, change: leaf + change, donate_argnums=0)

    def train(number):
        for index in range(number % 24, len(LARGE), 24):
            params[index] = add(params[index], change).block_until_ready()

    def step():
        params[:] = jax.block_until_ready(learner.step(params, tokens=1024)[0])

    def drain():
        jax.block_until_ready([(flight.base, flight.carried) for flight in learner._exchange._flights.values()])

    time_steps(learner, train, step, drain)


def stall_torch():
    import torch

    values, change = map(torch.from_numpy, large_values())
    model = torch.nn.ParameterList(values.clone() for _ in LARGE)
    learner = diloco.Learner(model, experts={})

    def train(number):
        for index in range(number % 24, len(LARGE), 24):
            model[index].detach().add_(change)

    time_steps(learner, train, lambda: learner.step(tokens=1024), learner._exchange.transfers.finish)


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]](**json.loads(sys.argv[2]))))
