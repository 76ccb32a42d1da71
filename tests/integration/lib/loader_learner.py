"""A script whose loaders have workers: loader_learner.py METHOD stream|sampler. It gets a notice as under
torchrun, reads on for a while, and prints its items with the workers that read them."""
import contextlib
import json
import multiprocessing
import os
import subprocess
import sys

import diloco
import torch
from torch.utils.data import DataLoader, IterableDataset

STEPS, BATCHES = 3, 6


class Numbers(IterableDataset):
    """Reading changes it, which must not carry over from one part to the next."""

    num_shards = 16

    def __init__(self, index=0, reads=None):
        self.index, self.reads = index, [] if reads is None else reads

    def shard(self, _count, index):
        return Numbers(index, self.reads)

    def __iter__(self):
        self.reads.append(self.index)
        return iter(1000 * len(self.reads) + 10 * self.index + item for item in range(4))


def with_worker(items):
    return items, os.getpid()


def train(method, kind):
    os.setpgid(0, 0)
    multiprocessing.set_start_method(method)
    earlier = multiprocessing.Process(target=int)  # The script's fork server is already running.
    earlier.start()
    torch.manual_seed(0)
    data = Numbers() if kind == "stream" else range(1000)
    loader, seen = DataLoader(data, 2, shuffle=kind != "stream", num_workers=1, collate_fn=with_worker), []
    with contextlib.suppress(diloco.Interrupted), diloco.Learner(torch.nn.Linear(2, 2), data=loader) as learner:
        for batch in loader:
            seen.append(batch)
            if len(seen) == (STEPS - 1) * BATCHES + 1:
                validation = iter(DataLoader(range(8), num_workers=1))  # Its worker is still starting.
                subprocess.run(["sh", "-c", "kill -TERM 0"], check=False)
                assert sum(validation) == 28
            if len(seen) % BATCHES == 0 and not learner.step(tokens=1):
                break
    print("seen", json.dumps(seen))


if __name__ == "__main__":
    train(*sys.argv[1:])
