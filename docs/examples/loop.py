"""The training loop and the options that moe.py, vision.py and lora.py share. It runs alone or as a learner."""
from __future__ import annotations

import argparse
import itertools
import math
from collections.abc import Callable
from typing import Any

import torch
from torch.utils.data import DataLoader, Dataset

import diloco

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
WARMUP = 0.1  # Share of the run.


def options_parser(batch: int, rate: float) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser()
    parser.add_argument("--batch", type=int, default=batch, help="items per step")
    parser.add_argument("--rate", type=float, default=rate, help="peak learning rate")
    parser.add_argument("--floor", type=float, default=0.1, help="final learning rate, as a share of the peak")
    parser.add_argument("--beta1", type=float, default=0.9)
    parser.add_argument("--steps", type=int, default=300, help="length of a run without a job")
    parser.add_argument("--seed", type=int, default=1)
    return parser


def schedule(progress: float, floor: float) -> float:
    """Return the share of the peak learning rate: linear warm-up, then cosine decay to `floor`."""
    if progress < WARMUP:
        return max(progress / WARMUP, 0.03)
    return floor + (1 - floor) * (1 + math.cos(math.pi * (progress - WARMUP) / (1 - WARMUP))) / 2


def train(model: torch.nn.Module, data: Dataset, options: argparse.Namespace,
          forward: Callable[[Any], tuple[torch.Tensor, int]]) -> bool:
    """Train to the end of the job. `forward` returns a batch's loss, and its size in the job's `training.unit`.

    Returns whether this process should report the result. Every learner ends with the same model, so one does."""
    model.to(DEVICE).train()
    loader = DataLoader(data, batch_size=options.batch, shuffle=True, drop_last=True)
    if len(loader) == 0:
        raise SystemExit(f"the training data have fewer than {options.batch} items: lower --batch")
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(trained, lr=options.rate, betas=(options.beta1, 0.95))
    learner = diloco.Learner(model, data=loader, optimizer=optimizer, scheduler=False)
    for batch in itertools.chain.from_iterable(itertools.repeat(loader)):
        progress = learner.progress if learner.in_job else learner.steps / options.steps
        optimizer.param_groups[0]["lr"] = options.rate * schedule(progress, options.floor)
        loss, size = forward(batch)
        loss.backward()
        torch.nn.utils.clip_grad_norm_(trained, 1.0)
        optimizer.step()
        optimizer.zero_grad()
        if not learner.step(size, loss) or (not learner.in_job and learner.steps >= options.steps):
            break
    learner.close()
    model.eval()
    return learner.has_result and learner.is_main
