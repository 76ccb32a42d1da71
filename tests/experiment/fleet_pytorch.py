"""The PyTorch task of fleets.py: an MLP that predicts a byte from the eight before it, trained with AdamW."""
from __future__ import annotations

import json
import math
import multiprocessing
import time
from typing import Any

from lib.warm import WarmJob  # Before torch.

import torch
import torch._dynamo  # noqa: F401  Optimizers import it, which each forked learner would otherwise repeat.
from safetensors.torch import load_file
from torch import nn

import diloco
from builtin_runs import export
from fleet_runs import LENGTH, RATE, Learner, drive, job_of, text

CONTEXT, HELD_OUT = 8, 65536


def new_model(seed: int) -> nn.Module:
    torch.manual_seed(seed)
    return nn.Sequential(nn.Embedding(128, 12), nn.Flatten(), nn.Linear(12 * CONTEXT, 96), nn.GELU(), nn.Linear(96, 96),
                         nn.GELU(), nn.Linear(96, 128))


def loss_of(model: nn.Module, items: torch.Tensor) -> torch.Tensor:
    return nn.functional.cross_entropy(model(items[:, :-1].long() & 127), items[:, -1].long() & 127)


def rate_at(progress: float) -> float:
    return RATE * min(progress / 0.05 + 0.03, 0.1 + 0.9 * math.cos(math.pi / 2 * min(progress, 1)) ** 2)


def run(build: str, fleet: list[Learner], seed: int, steps: int, pace: float) -> dict[str, Any]:
    items = torch.frombuffer(bytearray(text()), dtype=torch.uint8).unfold(0, CONTEXT + 1, 1)
    spec = job_of(fleet, seed, steps)["spec"]
    ready = multiprocessing.get_context("fork").Barrier(spec["learners"]["replicas"])

    def train(number: int) -> None:
        own, model = fleet[number], new_model(seed)
        torch.manual_seed(1000 * seed + number)
        optimizer = torch.optim.AdamW(model.parameters(), RATE, (0.9, 0.95), weight_decay=0.1, fused=True)
        if own.joins == 0:
            ready.wait(120)
        learner, goes_on = diloco.Learner(model, data=False, optimizer=optimizer, scheduler=False), True
        while goes_on:
            began = time.monotonic()
            optimizer.param_groups[0]["lr"] = rate_at(learner.progress)
            loss = loss_of(model, items[torch.randint(len(items) - HELD_OUT - CONTEXT, (own.batch * LENGTH,))])
            loss.backward()
            optimizer.step()
            optimizer.zero_grad()
            time.sleep(max(began + pace * own.slowness - time.monotonic(), 0))
            goes_on = learner.step(own.batch * LENGTH, loss)
        learner.close()

    def start(number: int) -> str:
        job.fork_learner(f"learner-{number}", number, lambda: train(number))
        return f"learner-{number}.0"

    def evaluate() -> float:
        model = new_model(seed)
        model.load_state_dict(load_file("exported/model.safetensors"))
        with torch.no_grad():
            return loss_of(model, items[-HELD_OUT:]).item()

    job = WarmJob(build, spec["training"]["tokenBudget"])
    job.job["spec"] |= {"sync": {}, "learners": spec["learners"]}  # Without the settings that tests get.
    job.job_file.write_text(json.dumps(job.job))
    with job:
        figures = drive(job, fleet, steps, start)
        export(job, "exported")
        return figures | {"loss": job.call(evaluate)}
