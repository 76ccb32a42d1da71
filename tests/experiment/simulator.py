#!/usr/bin/env python3
"""A lock-step model of a job (docs/algorithm.md), for comparing outer steps over tasks and inner optimizers.

    simulator.py 'task=bytes batch=64 rate=0.02 rule=dp' 'task=bytes batch=64 rate=0.02'

Each argument is one run: the fields of Run that differ from their defaults. It prints the validation loss halfway and
at the end. The momentum and the codecs are the product's. Every learner is in every round, and there is no guard. Needs
PyTorch 2 and a build. The tasks `tune` and `lora` need one run of
'rule=dp steps=2500 rate=0.006 beta2=0.95 decay=0.1 save=1' first."""

import collections
import dataclasses
import json
import math
import sys

import product
import torch
from simulator_tasks import CACHE, TASKS


@dataclasses.dataclass
class Run:
    task: str = "text"
    # Or dp, plain (outerOptimizer.type: sgd), nesterov, or mean (SparseLoCo: no momentum).
    rule: str = "default"
    stage: str = "auto"  # As training.stage.
    changes: str = ""  # Other constants for the default step, as in FADE_SHARE:1e-9,RAMP_MERGES:1.
    outer_rate: float = 0.2  # For nesterov, whose momentum is 0.9.
    seed: int = 1
    learners: int = 4
    batch: int = 8  # Per learner.
    steps: int = 400
    budget: int = 0  # The steps that the job's budget allows; 0: `steps`.
    opt: str = "adamw"  # Or sgd, lion, adafactor, muon.
    rate: float = 0.01
    beta1: float = 0.9
    beta2: float = 0.999
    decay: float = 0.01
    clip: float = 1.0
    schedule: str = "cosine"  # Or linear, constant, wsd.
    interval: int = 24
    warm: int = 4  # The interval of the sync warm-up; 0: none.
    delay: int = 2  # Steps between a push and its update.
    fragments: int = 4
    codec: str = "none"  # In both directions.
    keep: float = 1.0  # Top-k: the share of a tensor that is sent, with error feedback.
    remember: float = 1.0  # Top-k: the share of the error feedback that is kept per round.
    save: int = 0


def norm(x):
    return torch.linalg.vector_norm(x, dim=(-2, -1), keepdim=True).clamp_min(1e-30)


def orthogonalized(delta, side=128, base=None):
    if delta.shape[1] > side < delta.shape[2]:
        count = -(-delta.shape[1] // side)
        bases = [None] * count if base is None else base.tensor_split(count)
        return torch.cat([orthogonalized(part, side, own) for part, own in zip(delta.tensor_split(count, 1), bases)], 1)
    if base is not None:
        decay = ((delta * base).sum((1, 2), True) / norm(base) / norm(base)).clamp_min(0) * base
        return orthogonalized(delta - decay, side) + decay
    if delta.shape[1] > delta.shape[2]:
        return orthogonalized(delta.mT).mT
    x = delta / norm(delta)
    for _ in range(5):
        gram = x @ x.mT
        x = torch.baddbmm(x, torch.baddbmm(gram, gram, gram, beta=-4.775, alpha=2.0315), x, beta=3.4445)
    return x * (norm(delta) / norm(x))


def rate_at(run, step):
    warm = min(50, run.steps // 10)
    left = (run.steps - step + 1) / (run.steps - warm)
    shape = {"cosine": math.sin(math.pi / 2 * left) ** 2, "linear": left, "constant": 1, "wsd": min(1, 5 * left)}
    return run.rate * (step / warm if step <= warm else shape[run.schedule])


def interval_at(run, step):
    length = min(1000, (run.budget or run.steps) * 3 // 8)
    doublings = max(math.ceil((step - length) / (length * 2 / 9)), 0)
    return min(run.interval, run.warm << doublings) if run.warm and doublings <= 3 else run.interval


def inner_step(run, step, name, theta, grad, first, second):
    rate = rate_at(run, step)
    if theta.dim() == 3:
        grad.add_(theta, alpha=run.decay) if run.opt == "sgd" else theta.mul_(1 - rate * run.decay)
    if run.opt == "sgd":
        theta.sub_(first.mul_(run.beta1).add_(grad), alpha=rate)
    elif run.opt == "lion":
        theta.sub_(first.lerp(grad, 0.1).sign_(), alpha=rate)
        first.lerp_(grad, 0.01)
    elif run.opt == "muon" and theta.dim() == 3 and not name.startswith("emb"):
        update = orthogonalized(grad.lerp(first.lerp_(grad, 0.05), 0.95), 1024)
        theta.sub_(update / norm(update), alpha=0.2 * rate * theta[0].numel() ** 0.5)
    elif run.opt == "adafactor":
        v = second.lerp_(grad.square() + 1e-30, step**-0.8)
        update = grad / (v.mean(1, True) / v.mean((1, 2), True) * v.mean(2, True) if v.dim() == 3 else v).sqrt()
        theta.sub_(update / update.square().mean(tuple(range(1, v.dim())), True).sqrt().clamp_min(1), alpha=rate)
    else:
        torch._fused_adamw_(
            [theta],
            [grad],
            [first],
            [second],
            [],
            [torch.tensor(float(step))],
            lr=rate,
            beta1=run.beta1,
            beta2=run.beta2,
            weight_decay=0,
            eps=1e-8,
            amsgrad=False,
            maximize=False,
        )


def compressed(run, values):
    """Return what arrives of one learner's push, or of an update."""
    flat, result = values.flatten(), torch.zeros(values.numel())
    kept = flat.abs().topk(math.ceil(run.keep * len(flat))).indices.sort().values if run.keep < 1 else slice(None)
    result[kept] = torch.from_numpy(product.quantized(flat[kept].numpy(), run.codec))
    return result.view_as(values)


class Job:
    """Decides for all tensors when learners begin to orthogonalize."""

    def __init__(self, run):
        self.run, self.squares, self.orthogonalizes = run, {}, run.stage == "pretraining"
        self.is_decided = run.stage != "auto"

    def measure(self, name, version, pushes, step, interval):
        if self.is_decided:
            return
        self.squares[name] = (version.square().sum().item(), pushes.flatten(1).norm(dim=1).mean().item() ** 2,
                              product.trained_elements(version.numpy()))
        if None not in self.squares.values():
            sums = map(sum, zip(*self.squares.values()))
            self.is_decided = self.orthogonalizes = product.is_pretraining(*sums, step, interval, self.run.changes)


class Merged:
    """One tensor's version and outer momentum."""

    def __init__(self, run, job, name, initial):
        self.run, self.job, self.name, self.version = run, job, name, initial.clone()
        self.momentum, self.unsent, self.unpushed = torch.zeros_like(initial), 0, 0
        self.is_embedding, self.merges, self.is_waiting = name.startswith("emb"), 0, False
        self.is_matrix, self.measured_step = initial.dim() == 2 and not self.is_embedding, 0
        if self.is_matrix:
            job.squares[name] = None

    def exchange(self, theta, step):
        """Run a round, and return what each learner's rebase adds to its parameters."""
        delta, run = self.version - theta, self.run
        is_orthogonal = self.is_matrix and self.job.orthogonalizes
        base = self.version if run.rule == "default" else None
        wanted = (orthogonalized(delta, base=base) if is_orthogonal else delta) + run.remember * self.unpushed
        pushes = torch.stack([compressed(run, push) for push in wanted])
        self.unpushed = wanted - pushes if run.keep < 1 or not is_orthogonal else 0
        is_measured = run.rule == "default"
        self.unsent = self.unsent + (self.measured(pushes, step) if is_measured else self.other(pushes))
        move = compressed(run, self.unsent)
        self.unsent -= move
        self.version -= move
        return delta - move

    def other(self, pushes):
        merged = self.plain(pushes)
        if self.run.rule != "nesterov":
            return merged
        return self.run.outer_rate * (merged + 0.9 * self.momentum.mul_(0.9).add_(merged))

    def plain(self, pushes):
        if self.is_embedding or self.run.rule == "mean":
            return pushes.mean(0)
        norms = pushes.flatten(1).norm(dim=1).clamp_min(1e-30)
        direction = (pushes.flatten(1) / norms[:, None]).mean(0)
        return (direction * norms.mean() / direction.norm().clamp_min(1e-30)).view_as(self.version)

    def measured(self, pushes, step):
        run, interval = self.run, interval_at(self.run, step)
        self.merges += 1
        momentum = product.momentum(
            product.spread(pushes.numpy(), [1] * len(pushes)),
            self.is_matrix,
            run.changes,
            merges=self.merges,
            orthogonal=self.job.orthogonalizes,
            steps=interval,
            elapsed_steps=step,
            progress=step / (run.budget or run.steps),
        )
        if self.is_matrix:
            self.job.measure(self.name, self.version, pushes, step, max(step - self.measured_step, interval))
            self.measured_step = step
        mean = pushes.mean(0).numpy()
        if run.rule == "default":
            mean = product.with_decay_once(mean, self.version.numpy(), self.momentum.numpy(), momentum)
        return torch.from_numpy(product.outer_step(mean, self.momentum.numpy(), momentum))


def simulate(run):
    torch.manual_seed(run.seed)
    task, count = TASKS[run.task](run.task), 1 if run.rule == "dp" else run.learners
    theta = {name: value.expand(count, *value.shape).clone().requires_grad_() for name, value in task.weights.items()}
    moments = {name: torch.zeros(2, *value.shape) for name, value in theta.items()}
    job = Job(run)
    merged = {name: Merged(run, job, name, value) for name, value in task.weights.items()}
    order = torch.cat([torch.randperm(task.size) for _ in range(-(-run.steps * run.learners * run.batch // task.size))])
    with torch.random.fork_rng():
        torch.manual_seed(0)
        held_out = [task.batch(rows[None]) for rows in (task.size + torch.arange(task.held_out)).chunk(4)]

    @torch.no_grad()
    def validate(weights):
        return round(sum(task.loss({n: v[None] for n, v in weights.items()}, part).item() for part in held_out) / 4, 5)

    phases, due = [i / run.fragments for i in range(run.fragments)], collections.defaultdict(list)
    for step, rows in zip(range(1, run.steps + 1), order.split(run.learners * run.batch)):
        grads = torch.autograd.grad(task.loss(theta, task.batch(rows.view(count, -1))).sum(), list(theta.values()))
        with torch.no_grad():
            total = torch.stack([torch.linalg.vector_norm(g.flatten(1), dim=1) for g in grads]).norm(dim=0)
            shrink = (run.clip / total).clamp_max(1) if run.clip else torch.ones(count)
            for (name, value), grad in zip(theta.items(), grads):
                inner_step(
                    run,
                    step,
                    name,
                    value,
                    (grad * shrink.view(-1, *[1] * (grad.dim() - 1))).contiguous(),
                    *moments[name],
                )
            for i in range(run.fragments) if run.rule != "dp" and step + run.delay < run.steps else ():
                phases[i] += 1 / interval_at(run, step)
                if phases[i] >= 1 - 1e-9:
                    phases[i] -= 1
                    for name in (name for name in list(theta)[i :: run.fragments] if not merged[name].is_waiting):
                        merged[name].is_waiting = True
                        due[step + run.delay].append((name, merged[name].exchange(theta[name], step)))
            for name, correction in due.pop(step, ()):
                theta[name] += correction
                merged[name].is_waiting = False
        if step == run.steps // 2:
            half = validate({name: theta[name][0] if run.rule == "dp" else merged[name].version for name in theta})
    # The last round is the plain mean, and nearly exact.
    final = {
        name: (value.detach() - merged[name].unpushed).mean(0) - merged[name].unsent for name, value in theta.items()
    }
    if run.save:
        torch.save(final, CACHE / "pretrained")
    return {"half": half, "loss": validate(final)}


if __name__ == "__main__":
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    for line in sys.argv[1:]:
        given = {key: type(getattr(Run, key))(value) for key, value in (word.split("=") for word in line.split())}
        print(json.dumps({"run": line, **simulate(Run(**given))}), flush=True)
