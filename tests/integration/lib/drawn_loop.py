"""Plain training loops drawn from a seed, with their data, schedule, learners and a kill."""
import itertools
import json
import math
import os
import pathlib
import random
import signal
import time

import torch
from torch.optim import lr_scheduler

from diloco import Learner

EPOCHS, BATCH, STEP_SECONDS = 4, 4, 0.02
SCHEDULES = ("cosine per step", "cosine per epoch", "milestones per epoch", "own function per step", "progress")


class Shards(torch.utils.data.IterableDataset):
    def __init__(self, ranges):
        self.ranges, self.num_shards = ranges, len(ranges)

    def shard(self, num_shards, index):
        return Shards(self.ranges[index::num_shards])

    def __iter__(self):
        return itertools.chain(*self.ranges)


class Loop:
    """`run` writes the time, the rate and the items of each step to UID.steps, or outside a job to alone.steps."""

    def __init__(self, seed):
        draw = random.Random(seed)
        self.learners, self.schedule = 1 + seed % 3, SCHEDULES[seed % len(SCHEDULES)]
        self.has_job_epochs = draw.random() < 0.5
        self.items = 80 * draw.randint(3, 5)
        self.shards = draw.choice([0, 0, 0, 1, 4, 20])  # 0: a dataset with a length.
        self.workers = 0 if self.shards else draw.randint(0, 1)
        self.slowness = [draw.choice([1, 1, 2, 3]) for _ in range(self.learners)]
        self.killed_at = round(draw.uniform(0.1, 0.7), 2) if draw.random() < 0.5 else None  # The job's progress.

    def __str__(self):
        return str(vars(self))

    @property
    def follows_job(self):
        """Whether the guide promises the script's own course of the rate."""
        is_undisturbed = self.learners == 1 and self.killed_at is None
        return is_undisturbed or self.has_job_epochs or not self.schedule.endswith("epoch")

    @property
    def margin_steps(self):
        """The steps that may go beyond the budget: a few for each learner, and after a kill what loaders hold."""
        return self.learners * (5 + (self.killed_at is not None) * (1 + 2 * self.workers))

    def batches_in(self, leases):
        """The batches that the counted positions of these leases hold. Most of a part's positions are empty."""
        most = self.items // BATCH // self.shards if self.shards >= 16 else math.inf
        return sum(min(lease["counted"], most) for lease in leases) // (1 if self.shards else BATCH)

    def loader(self):
        if not self.shards:
            return torch.utils.data.DataLoader(range(self.items), BATCH, shuffle=True, num_workers=self.workers)
        size = self.items // self.shards
        return torch.utils.data.DataLoader(Shards([range(at, at + size) for at in range(0, self.items, size)]), BATCH)

    def scheduler(self, optimizer, progress):
        steps = EPOCHS * self.items // BATCH
        return {
            "cosine per step": lambda: lr_scheduler.CosineAnnealingLR(optimizer, steps),
            "cosine per epoch": lambda: lr_scheduler.CosineAnnealingLR(optimizer, EPOCHS),
            "milestones per epoch": lambda: lr_scheduler.MultiStepLR(optimizer, [2, 3]),
            "own function per step": lambda: lr_scheduler.LambdaLR(optimizer, lambda step: max(1 - step / steps, 0)),
            "progress": lambda: lr_scheduler.LambdaLR(optimizer, lambda step: 1 - progress(step / steps)),
        }[self.schedule]()

    def step_seconds(self, learner):
        """Learners crawl while one is still starting, so that the budget outlasts its start on a busy machine. They
        also crawl at the end, since they train until they hear of it and a busy machine delays that message."""
        records = [path for path in pathlib.Path().glob("*.steps") if path.stem != "alone"]
        if len(records) < self.learners + pathlib.Path("killed").exists():
            return 0.3
        if sum(path.read_text().count("\n") for path in records) * BATCH > EPOCHS * self.items:
            return 0.5 * self.slowness[learner.info.learner]  # `learner.progress` lags while the syncer stalls.
        if learner.progress >= 0.96:
            return 0.15 * self.slowness[learner.info.learner]
        return STEP_SECONDS * self.slowness[learner.info.learner] if self.learners > 1 else STEP_SECONDS / 4

    def run(self, may_die=False):
        torch.manual_seed(0)
        model, loader = torch.nn.Linear(4, 4), self.loader()
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
        learner = Learner(model, data=loader, optimizer=optimizer)
        scheduler = self.scheduler(optimizer, lambda own: learner.progress if learner.in_job else own)
        epochs = (learner.epochs(EPOCHS) if self.has_job_epochs else itertools.count() if learner.in_job
                  else range(EPOCHS))
        with learner, open(os.environ.get("DILOCO_UID", "alone") + ".steps", "w", buffering=1) as record:
            for _ in epochs:
                for items in loader:
                    model(torch.randn(4, 4)).square().mean().backward()
                    optimizer.step()
                    optimizer.zero_grad()
                    print(json.dumps([time.monotonic(), optimizer.param_groups[0]["lr"], items.tolist()]), file=record)
                    if not self.schedule.endswith("epoch"):
                        scheduler.step()
                    time.sleep(self.step_seconds(learner) if learner.in_job else 0)
                    if not learner.step(tokens=len(items)):
                        break
                    if may_die and learner.progress >= (self.killed_at or math.inf):
                        pathlib.Path("killed").touch()
                        os.kill(os.getpid(), signal.SIGKILL)
                if learner.ended:
                    break
                if self.schedule.endswith("epoch"):
                    scheduler.step()
