"""The self-test's second job: the README's loop at default settings, on a task that is learned in a few dozen steps.

Learner 0 trains on the device until it sends itself a notice. Learner 1 joins it on the CPU, and gets the result."""
from __future__ import annotations

import contextlib
import gc
import os
import signal
from multiprocessing.connection import Connection
from typing import Any

import torch
from torch import nn

from .._core.library import Interrupted
from ..learner import Learner
from .learners import Load, Report, Setup

WORDS, WIDTH, LENGTH, BATCH = 64, 128, 16, 8
ALONE_STEPS, SHARED_STEPS = 12, 40
LOSS_MAX = 0.5  # It begins above 4.


def _loss(model: nn.Module, words: torch.Tensor) -> torch.Tensor:
    with torch.autocast(words.device.type, torch.bfloat16, enabled=words.device.type != "cpu"):
        return nn.functional.cross_entropy(model(words.flatten()).float(), (words.flatten() * 5 + 1) % WORDS)


def _watch_waits(learner: Any) -> list[bool]:
    """Return a list that tells, for each wait for a merge, whether the device was still computing the step."""
    found: list[bool] = []
    call, is_busy = learner._link.call, learner._exchange.device.busy_check() or bool

    def watch(name: str, *arguments: Any) -> Any:
        was_busy, result = is_busy(), call(name, *arguments)
        found.extend([was_busy] if name == "step" and learner.info.waited_seconds > 0 else [])
        return result

    learner._link.call = watch
    return found


def _collect_garbage(_worker: int) -> None:
    """Garbage of the parent that holds device memory would call the driver in a fork."""
    gc.collect()


def run(setup: Setup, outbox: Connection, number: int) -> None:
    os.environ["DILOCO_LEARNER"] = str(number)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # A fork inherits the command's handler.
    torch.set_num_threads(1)
    torch.manual_seed(0)
    device = torch.device("cpu" if number else setup.device)
    model = nn.Sequential(nn.Embedding(WORDS, WIDTH), nn.Linear(WIDTH, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WORDS))
    data: Any = torch.randint(WORDS, (20000, LENGTH))
    loader = torch.utils.data.DataLoader(data, BATCH, num_workers=2, pin_memory=device.type == "cuda",
                                         multiprocessing_context="fork", worker_init_fn=_collect_garbage)
    optimizer, load = torch.optim.AdamW(model.to(device).parameters(), lr=0.003, fused=True), Load(device)
    learner: Any = Learner(model, data=loader, optimizer=optimizer)
    waits, shared = _watch_waits(learner), 0
    with contextlib.suppress(Interrupted):
        for _ in learner.epochs(1):
            for batch in loader:
                loss = _loss(model, batch.to(device, non_blocking=True))
                loss.backward()
                optimizer.step()
                optimizer.zero_grad()
                load.enqueue()
                learner.step(tokens=batch.numel(), loss=loss)
                shared += shared > 0 or learner.info.learners_training > 1
                if number == 0 and learner.steps == ALONE_STEPS:
                    outbox.send(Report.of("warm-up", 2 * sum(waits) < len(waits),
                                          f"{sum(waits)} of {len(waits)} waits for a merge included the "
                                          "device's work"))
                if number == 0 and shared == SHARED_STEPS:
                    os.kill(os.getpid(), signal.SIGTERM)
    final = _loss(model, data[:BATCH].to(device)).item()
    has_passed = final < LOSS_MAX and not learner.info.refused and learner.has_result == bool(number)
    outbox.send(Report.of(("notice", "training")[number], has_passed, f"the loss is {final:.3f} when {learner.ended}"))
    learner.close()
