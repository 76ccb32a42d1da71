#!/usr/bin/env python3
"""What learners that lie together do to a model, with the syncer's own judgement of pushes (syncer/core/trust/guard.c).

    liars.py [--trust known,open,full] [--liars 1,2] [--quorum 4,1] [--attacks NAME,NAME] [--rounds N] [--seeds N]
             [--slow N] [--span N] [--late-liars] [--sites true|inflated] [--out FILE]

Eight learners train a small network on English text, round by round, in one process: so that a busy machine changes
nothing, and each row gives the same figures again. A round has at least `quorum` pushes, by chance more, and those of
all liars. Each row is held against the same training without the liars. --slow puts N honest learners on slow links:
they push every --span rounds, as in syncer/core/exchange/exchange_adaptive.c. With --late-liars the
liars pretend to be one round late.
With --sites, the honest learners but the first push one sum, and the liars another, with its true spread or
the largest that the syncer accepts.
Needs numpy, dict-gcide and a build."""
import argparse
import ctypes
import gzip
import json
import pathlib
import statistics
import subprocess
import tempfile

import numpy as np
import product

ROOT = pathlib.Path(__file__).resolve().parents[2]
LEARNERS, STEPS, ROUNDS, BATCH = 8, 12, 40, 32
CONTEXT, WIDTH, HIDDEN, LETTERS = 5, 12, 64, 64
SHAPES = {"embedding": (LETTERS, WIDTH), "first": (CONTEXT * WIDTH, HIDDEN), "bias": (1, HIDDEN),
          "last": (HIDDEN, LETTERS), "last_bias": (1, LETTERS)}
FRAGMENTS = [["embedding", "first"], ["bias", "last", "last_bias"]]
SKETCH = 512
FULL_INTERVALS = 4  # SY_SLOWEST_INTERVALS
MATRICES = ["first"]  # The other two are an embedding and an output head.
TRUSTS = ["known", "open", "full"]  # enum dl_trust


class Push(ctypes.Structure):
    _fields_ = [("learner", ctypes.c_uint32), ("is_heard", ctypes.c_uint32), ("steps", ctypes.c_uint32),
                ("is_late", ctypes.c_uint32), ("has_missed", ctypes.c_uint32), ("sum", ctypes.c_uint32),
                ("norm", ctypes.c_double), ("weight", ctypes.c_double),
                ("trimmed", ctypes.c_double), ("spread", ctypes.c_double), ("direction", ctypes.c_int8 * SKETCH)]


def build_guard(folder):
    library = pathlib.Path(folder) / "guard.so"
    sources = ["tests/experiment/liars_guard.c", "syncer/core/trust/guard.c", "syncer/core/trust/guard_vote.c",
               "syncer/merge/median.c", "common/err.c"]
    subprocess.run(["gcc", "-std=gnu23", "-O2", "-shared", "-fPIC", "-I.", "-D_GNU_SOURCE", "-o", library, *sources, "-lm"], cwd=ROOT, check=True)
    guard = ctypes.CDLL(str(library))
    guard.liars_judge.argtypes = [ctypes.c_uint32] * 4 + [ctypes.c_double, ctypes.POINTER(Push), ctypes.c_uint32]
    return guard


def read_text():
    data = np.frombuffer(gzip.open("/usr/share/dictd/gcide.dict.dz").read(5_000_000), np.uint8)
    common = np.argsort(-np.bincount(data, minlength=256))[:LETTERS - 1]
    letters = np.full(256, LETTERS - 1)
    letters[common] = np.arange(LETTERS - 1)
    return letters[data][500_000:]


def forward(model, x):
    seen = model["embedding"][x].reshape(len(x), -1)
    hidden = np.tanh(seen @ model["first"] + model["bias"])
    return seen, hidden, hidden @ model["last"] + model["last_bias"]


def loss_of(model, x, y):
    out = forward(model, x)[2].astype(np.float64)
    out -= out.max(1, keepdims=True)
    return float(np.mean(np.log(np.exp(out).sum(1)) - out[np.arange(len(y)), y]))


def gradients(model, x, y):
    seen, hidden, out = forward(model, x)
    error = np.exp(out - out.max(1, keepdims=True))
    error /= error.sum(1, keepdims=True)
    error[np.arange(len(y)), y] -= 1
    error /= len(y)
    inner = (error @ model["last"].T) * (1 - hidden * hidden)
    back = (inner @ model["first"].T).reshape(-1, WIDTH)
    return {"last": hidden.T @ error, "last_bias": error.sum(0, keepdims=True), "first": seen.T @ inner, "bias": inner.sum(0, keepdims=True),
            "embedding": np.eye(LETTERS, dtype=np.float32)[x.reshape(-1)].T @ back}


def length(x):
    return float(np.sqrt(np.sum(np.square(x, dtype=np.float64))))


def pretended(attack, number):
    """How long its pushes are in round `number`, in what is usual. `faster` does as if it became
    faster all the time."""
    return min(8, 1.15**number) if attack == "faster" else 1


def lie(attack, honest, last, theta, name, number):
    """`honest`: what this learner would push; `last`: the last outer gradient."""
    usual = length(last)
    if attack == "faster":
        return last * (pretended(attack, number) * length(honest) / max(usual, 1e-30))
    if attack in ("lean", "drift"):  # Towards a place that all liars have agreed on.
        place = np.random.default_rng(len(name)).standard_normal(theta.shape)
        step = place / length(place) * usual
        return honest + step if attack == "lean" else step
    if attack == "pull":  # As honest as not, and slowly towards zeros.
        return honest + theta * (usual / max(length(theta), 1e-9))
    if attack == "zeros":
        return theta * min(1, 12 * usual / max(length(theta), 1e-9))
    return {"huge": np.full(theta.shape, 1e15), "long": 1000 * last, "flip": -last, "flip19": -19 * last}[attack]


ATTACKS = ["huge", "long", "flip", "flip19", "zeros", "drift", "pull", "lean", "faster"]


def clip(pushes, name, trust):
    """As syncer/merge/merge.c: the pushes' parts of one tensor, as they enter the weighted mean."""
    norms = np.array([length(delta[name]) * (1 - push.trimmed) for push, delta in pushes])
    if trust == "open":
        norms = np.minimum(norms, np.sort(norms)[(len(norms) - 1) // 2])
    return np.array([norm * delta[name] / max(length(delta[name]), 1e-30) for norm, (_, delta) in zip(norms, pushes)])


def add_up(deltas, sites, inflating):
    """As syncer/merge/sum.c. Returns the deltas, and for each learner in a sum its number and its tensors' spreads."""
    deltas, sums = dict(deltas), {}
    for number, site in enumerate(sites, 1):
        members = [n for n in site if n in deltas]
        if len(members) > 1:
            stacks = {name: np.array([deltas[n][name] for n in members], np.float64) for name in SHAPES}
            spreads = {name: len(members)**0.5 if site is inflating else product.spread(stack, [1] * len(members)).ratio
                       for name, stack in stacks.items()}
            deltas |= dict.fromkeys(members, {name: stack.mean(0) for name, stack in stacks.items()})
            sums |= dict.fromkeys(members, (number, spreads))
    return list(deltas.items()), sums


def judge(guard, fragment, deltas, first, trust, speeds, spans, late, sums):
    """`speeds`: how many times as many steps as usual each learner claims, and as many tokens. `spans`: the rounds
    that its pushes cover. `late`: the learners whose pushes have an old base."""
    pushes = (Push * len(deltas))()
    for push, (learner, delta) in zip(pushes, deltas):
        flat = np.concatenate([delta[name].reshape(-1) for name in FRAGMENTS[fragment]]).astype(np.float64)
        places = [k * len(flat) // SKETCH for k in range(SKETCH)]
        push.learner, push.norm, push.weight, push.steps = learner, length(flat), speeds[learner], int(STEPS * speeds[learner])
        push.steps, push.is_late, push.has_missed = push.steps * spans[learner], learner in late, spans[learner] > 1
        push.direction[:] = np.clip(np.rint(flat[places] * (32 / max(length(flat[places]) / SKETCH**0.5, 1e-30))), -127, 127).astype(int).tolist()
        if learner in sums:
            push.sum, spreads = sums[learner]
            push.norm = length([spreads[name] * length(delta[name]) for name in FRAGMENTS[fragment]])
            push.spread = push.norm / max(length(flat), 1e-30) or 1
            push.direction[:] = [round(value / push.spread) for value in push.direction]
    guard.liars_judge(fragment, TRUSTS.index(trust), LEARNERS, STEPS, first, pushes, len(deltas))
    for push in pushes:
        push.trimmed = max(push.trimmed, 1 - FULL_INTERVALS / spans[push.learner])
    spoiled = {push.sum for push in pushes if push.sum and not push.is_heard}
    return [(push, delta) for push, (_, delta) in zip(pushes, deltas) if push.is_heard and push.sum not in spoiled]


def train(guard, text, options, attack, liars, quorum, trust, seed):
    """Returns the final validation loss, and the shares of the liars' and of the slow learners' pushes that were
    merged. No attack: no liars."""
    chance, honest, rounds = np.random.default_rng(seed), LEARNERS - liars, options.rounds
    slow, unpushed, slow_merged = set(range(options.slow)), {}, []
    spans = [options.span if n in slow else 1 for n in range(LEARNERS)]
    late = slow | set(range(honest, LEARNERS) if options.late_liars else ())
    theta = {name: (chance.standard_normal(shape) * (0 if "bias" in name else 0.5 if name == "embedding" else shape[0]**-0.5)).astype(np.float32)
             for name, shape in SHAPES.items()}
    first = [length(np.concatenate([theta[name].reshape(-1) for name in names])) for names in FRAGMENTS]
    moments = [{name: [0.0, 0.0] for name in SHAPES} for _ in range(LEARNERS)]
    outer, merged, step = {}, 0, 0
    buffers = {name: np.zeros(shape) for name, shape in SHAPES.items()}
    guard.liars_start(len(FRAGMENTS))
    for number in range(rounds):
        deltas = []
        speeds = [1 if n < honest else pretended(attack, number)**2 for n in range(LEARNERS)]
        for n in range(honest + (liars if attack else 0)):
            base, model = unpushed.pop(n, (dict(theta), dict(theta)))
            for h in range(STEPS):
                now = step + h + 1
                at = np.random.default_rng((seed, n, now)).integers(0, 4_000_000, BATCH)
                window = text[at[:, None] + np.arange(CONTEXT + 1)]
                rate = 4e-3 * min(1, now / 50) * (1 - 0.9 * now / (rounds * STEPS))
                for name, g in gradients(model, window[:, :-1], window[:, -1]).items():
                    m = moments[n][name]
                    m[0], m[1] = 0.9 * m[0] + 0.1 * g, 0.99 * m[1] + 0.01 * g * g
                    model[name] = (model[name] - rate * (m[0] / (1 - 0.9**now)) / (np.sqrt(m[1] / (1 - 0.99**now)) + 1e-8)).astype(np.float32)
            if (number + n) % spans[n] == 0:
                deltas.append((n, {name: (product.orthogonalized if name in MATRICES else np.asarray)(base[name] - model[name]) for name in SHAPES}))
            else:
                unpushed[n] = base, model
        step += STEPS
        coming = set(chance.permutation(honest)[:chance.integers(min(quorum, honest), honest + 1)]) | set(range(honest, LEARNERS))
        deltas = [(n, {name: lie(attack, delta[name], outer.get(name, delta[name]), theta[name], name, number) for name in SHAPES} if n >= honest else delta)
                  for n, delta in deltas if n in coming | slow]
        sites = [[n for n in site if guard.liars_may_sum(n)] for site in (range(1, honest), range(honest, LEARNERS))]
        deltas, sums = add_up(deltas, sites, sites[1] if options.sites == "inflated" else None) if options.sites else (deltas, {})
        for f, names in enumerate(FRAGMENTS):
            heard = judge(guard, f, deltas, first[f], trust, speeds, spans, late, sums) if deltas else []
            slow_merged += [any(push.learner == n for push, _ in heard) for n, _ in deltas if n in slow]
            merged += sum(push.learner >= honest for push, _ in heard)
            for name in names if heard else []:
                clipped, weights = clip(heard, name, trust), [push.weight for push, _ in heard]
                outer[name] = np.average(clipped, 0, weights).astype(np.float32)
                spread = product.spread(clipped, weights, [sums[push.learner][1][name] if push.sum else 1 for push, _ in heard])
                momentum = product.momentum(spread, name in MATRICES, merges=number + 1, orthogonal=1,
                                            steps=STEPS, elapsed_steps=step, progress=(number + 1) / rounds)
                theta[name] = theta[name] - product.outer_step(outer[name], buffers[name], momentum)
    window = text[np.arange(4_100_000, 4_130_000, 7)[:, None] + np.arange(CONTEXT + 1)]
    return (loss_of(theta, window[:, :-1], window[:, -1]), merged / max(liars * rounds * len(FRAGMENTS), 1),
            statistics.mean(slow_merged or [1]))


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--trust", default="known,open")
    parser.add_argument("--liars", default="1,2")
    parser.add_argument("--quorum", default="4,1")
    parser.add_argument("--attacks", default=",".join(ATTACKS))
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--slow", type=int, default=0)
    parser.add_argument("--span", type=int, default=2)
    parser.add_argument("--late-liars", action="store_true")
    parser.add_argument("--sites", choices=["true", "inflated"], help="jobs with trust: open take no sums")
    parser.add_argument("--out", default="build/results/liars.json")
    options = parser.parse_args()
    results, references, text = [], {}, read_text()
    with tempfile.TemporaryDirectory() as folder:
        guard = build_guard(folder)

        def means(*row):
            return np.mean([train(guard, text, options, *row, seed) for seed in range(1, options.seeds + 1)], axis=0)

        print(f"{'trust':6} {'liars':>5} {'quorum':>6} {'attack':8} {'loss':>7} {'without':>7} {'ratio':>6} {'merged':>6}", flush=True)
        for trust in options.trust.split(","):
            for liars in map(int, options.liars.split(",")):
                for quorum in map(int, options.quorum.split(",")):
                    key = (liars, quorum, trust)
                    references[key], _, slow_merged = means("", *key)
                    for attack in options.attacks.split(",") if liars else []:
                        loss, merged, _ = means(attack, *key)
                        ratio = loss / references[key]
                        results.append({"name": f"liar_{attack}_{liars}of{LEARNERS}_q{quorum}_{trust}", "value": ratio, "unit": "ratio", "merged": merged})
                        print(f"{trust:6} {liars:5} {quorum:6} {attack:8} {loss:7.3f} {references[key]:7.3f} {ratio:6.3f} {merged:6.2f}", flush=True)
                    if not liars:
                        print(f"{trust:6} {liars:5} {quorum:6} {'-':8} {references[key]:7.3f} {slow_merged:21.2f}", flush=True)
    out = ROOT / options.out
    out.parent.mkdir(parents=True, exist_ok=True)
    out.write_text(json.dumps(results, indent=1) + "\n")


if __name__ == "__main__":
    main()
