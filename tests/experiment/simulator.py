#!/usr/bin/env python3
"""A lock-step model of a job, for trying changes to the outer step without processes, links or timing.

    simulator.py 'parallel=1' '' 'gain=1.5' 'steps=10000 floor=0 step_scale=1'

Each argument is one run: the fields of Run that differ from their defaults. It prints the validation loss. Model,
orthogonalization, codecs and the momentum's schedule are the product's. Each tensor is a fragment, every learner is in
every round, and there is no guard. Needs numpy, dict-gcide and a build."""
from __future__ import annotations

import collections
import ctypes
import dataclasses
import gzip
import json
import math
import sys

import numpy as np
import product
from product import address

DELAY = 2  # Steps between a push and its update.
BETA1, BETA2, WEIGHT_DECAY = 0.8, 0.95, 0.1


@dataclasses.dataclass
class Run:
    steps: int = 400
    learners: int = 4
    seed: int = 1
    parallel: int = 0  # 1: data-parallel training on the batches of all learners.
    rate: float = 0.01
    floor: float = 0.1
    interval: int = 24
    warm_interval: int = 4  # 0: no sync warm-up.
    up: str = "none"
    down: str = "none"
    orthogonal: int = 1
    step_scale: float = 0.0  # 0: the product's.
    boost: float = 1.0  # These three multiply what the product's schedule gives.
    gain: float = 1.0
    horizon: float = 1.0


class Text:
    """The built-in transformer on the dictionary, with all parameters in one flat array."""

    def __init__(self, seed: int) -> None:
        with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
            self.text = np.frombuffer(file.read(), np.uint8)
        self.shim, self.cut, self.random = product.library(), len(self.text) * 99 // 100, np.random.default_rng(seed)
        self.model, shape, self.shapes = ctypes.c_void_p(self.shim.shim_model(seed)), np.zeros(2, np.uint64), []
        while self.shim.shim_tensor(self.model, len(self.shapes), address(shape)):
            self.shapes.append(tuple(shape.tolist()))
        self.initial = np.zeros(sum(map(math.prod, self.shapes)), np.float32)
        self.shim.shim_initial(self.model, address(self.initial))

    def gradient(self, theta: np.ndarray, batches: int) -> np.ndarray:
        parts = np.empty((batches, len(theta)), np.float32)
        for part, starts in zip(parts, self.random.integers(0, self.cut - 65, (batches, 8))):
            self.shim.shim_loss(self.model, address(theta), address(self.text), address(starts), address(part))
        return parts.mean(0)

    def loss(self, theta: np.ndarray) -> float:
        batches = np.random.default_rng(0).integers(self.cut, len(self.text) - 65, (128, 8))
        return float(np.mean([self.shim.shim_loss(self.model, address(theta), address(self.text), address(starts), None)
                              for starts in batches]))


def rate_at(run: Run, step: int) -> float:
    warm = min(50, run.steps // 8)
    cosine = (1 + math.cos(math.pi * (step - warm) / (run.steps - warm))) / 2
    return run.rate * (step / warm if step <= warm else run.floor + (1 - run.floor) * cosine)


def interval_at(run: Run, step: int) -> int:
    """The product's sync warm-up, as it runs when learners do not wait."""
    length = min(1000, run.steps * 3 // 8)
    doublings = max(math.ceil((step - length) / (length * 2 / 9)), 0)
    return min(run.interval, run.warm_interval << doublings) if run.warm_interval else run.interval


class Fragment:
    """One tensor's version, momentum and base copy. All learners get the same updates."""

    def __init__(self, part: slice, initial: np.ndarray, is_matrix: bool) -> None:
        self.part, self.is_matrix, self.merges = part, is_matrix, 0
        self.version, self.base, self.momentum = initial.copy(), initial.copy(), np.zeros_like(initial)

    def exchange(self, run: Run, step: int, scale: float, theta: np.ndarray) -> np.ndarray:
        """Run a round, and return what each learner's rebase adds to its parameters."""
        deltas = self.base - theta[:, self.part].reshape(-1, *self.base.shape)
        is_orthogonal = self.is_matrix and run.orthogonal
        pushes = np.array([product.quantized(product.orthogonalized(delta) if is_orthogonal else delta, run.up)
                           for delta in deltas])
        self.merges += 1
        momentum = product.schedule(merges=self.merges, learners=run.learners, orthogonal=1, step_scale=scale,
                                    steps=interval_at(run, step) / run.horizon, elapsed_steps=step,
                                    progress=step / run.steps)
        momentum.boost, momentum.gain = run.boost * momentum.boost, run.gain * momentum.gain
        self.version -= product.outer_step(pushes.mean(0), self.momentum, momentum)
        update = product.quantized(self.version - self.base, run.down)
        self.base += update
        return (update + (deltas if is_orthogonal else pushes)).reshape(len(theta), -1)


def simulate(run: Run) -> float:
    task = Text(run.seed)
    count, scale = (1, 1.0) if run.parallel else (run.learners, run.step_scale or product.step_scale(run.steps))
    fragments, end = [], 0
    for index, shape in enumerate(task.shapes):
        part = slice(end, end := end + math.prod(shape))
        fragments.append(Fragment(part, task.initial[part].reshape(shape), is_matrix=index > 0 and shape[0] > 1))
    decay = np.concatenate([np.full(math.prod(shape), WEIGHT_DECAY * (shape[0] > 1)) for shape in task.shapes])
    theta = np.tile(task.initial, (count, 1))
    first, second = np.zeros((2, *theta.shape), np.float32)
    phases, due = np.random.default_rng(0).permutation(len(fragments)) / len(fragments), collections.defaultdict(list)
    for step in range(1, run.steps + 1):
        gradient = np.array([task.gradient(own, run.learners // count) for own in theta])
        gradient /= np.maximum(np.linalg.norm(gradient, axis=1, keepdims=True), 1)
        first += (1 - BETA1) * (gradient - first)
        second += (1 - BETA2) * (gradient * gradient - second)
        adam = first / (1 - BETA1**step) / (np.sqrt(second / (1 - BETA2**step)) + 1e-8)
        theta -= scale * rate_at(run, step) * (adam + decay * theta)
        phases += 1 / interval_at(run, step)
        for index in np.flatnonzero(phases >= 1) if not run.parallel and step + DELAY <= run.steps else ():
            due[step + DELAY].append((fragments[index].part, fragments[index].exchange(run, step, scale, theta)))
        phases %= 1
        for part, correction in due.pop(step, ()):
            theta[:, part] += correction
    unsent = np.concatenate([(one.version - one.base).ravel() for one in fragments])
    return task.loss(theta.mean(0) + unsent)  # The last round takes the plain mean.


def main() -> None:
    for line in sys.argv[1:] or [""]:
        given = {key: type(getattr(Run, key))(value) for key, value in (word.split("=") for word in line.split())}
        print(json.dumps({"run": line, "loss": round(simulate(Run(**given)), 4)}), flush=True)


if __name__ == "__main__":
    main()
