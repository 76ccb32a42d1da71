#!/usr/bin/env python3
"""Each item is trained once, however far a loader reads ahead and however many ranks a learner has."""
import functools
import json
import os
import pathlib
import time

from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, torch

# isort: split
from torch.utils.data import DataLoader, DistributedSampler

ITEMS, BATCH, DEPTH = 1600, 4, 256


class Packer:
    """A batch sampler that takes this rank's share of fixed packs."""

    def __init__(self, rank, ranks):
        self.packs = [list(range(first, first + BATCH)) for first in range(0, ITEMS, BATCH)][rank::ranks]

    def __len__(self):
        return len(self.packs)

    def __iter__(self):
        return iter(self.packs)


def plain(rank, ranks, **options):
    sampler = DistributedSampler(range(ITEMS), ranks, rank)
    return DataLoader(range(ITEMS), BATCH, sampler=sampler, num_workers=1, prefetch_factor=DEPTH, **options), None


def looked_at(rank, ranks):
    loader, _ = plain(rank, ranks, persistent_workers=True)
    next(iter(loader))
    return loader, None


def packed(rank, ranks):
    return DataLoader(range(ITEMS), batch_sampler=Packer(rank, ranks), num_workers=1, prefetch_factor=DEPTH), None


def hidden(rank, ranks):
    """The job gets only the sampler, so it cannot limit how far that takes positions ahead."""
    sampler = diloco.Sampler(range(ITEMS), BATCH, ranks=ranks, rank=rank, ahead=64)
    return DataLoader(range(ITEMS), BATCH, sampler=sampler), sampler


def train(make, ranks):
    if ranks > 1:
        torch.distributed.init_process_group("gloo")
    loader, sampler = make(int(os.environ.get("RANK", 0)), ranks)
    pathlib.Path(f"ready-{os.getpid()}").touch()
    while len(list(pathlib.Path().glob("ready-*"))) < 2 * ranks:
        time.sleep(0.01)
    model, seen = torch.nn.Linear(2, 2), []
    with diloco.Learner(model, data=sampler or loader, data_parallel=ranks) as learner:
        while not learner.ended:
            for batch in loader:
                seen += batch.tolist()
                model.weight.data.mul_(0.99)
                time.sleep(0.04 if learner.progress < 1 else 0.5)  # Like real steps, the last ones outlast the rounds.
                if not learner.step(len(batch)):
                    break
    return seen


def check_one_pass(build, make, ranks):
    with Job(build, ITEMS) as job:
        for number in range(2):
            job.fork_learner(f"l{number}", number, functools.partial(train, make, ranks), ranks)
        seen = [item for number in range(2) for rank in range(ranks) for item in job.result(f"l{number}.{rank}")]
        job.wait_exit("syncer-0", 60)
        audit = json.loads((job.folder / "state-0/status.json").read_text())["audit"]
    found = f"{make.__name__}, {ranks} ranks: {len(seen)} items, {len(set(seen))} different; {audit['summary']}"
    print(found, flush=True)
    check(len(set(seen)) >= 0.99 * ITEMS and len(seen) <= 1.1 * ITEMS and "warnings" not in audit, found)
    return audit


def test_several_ranks_with_deep_prefetch(build):
    check_one_pass(build, plain, 2)


def test_other_loaders_with_deep_prefetch(build):
    for make, ranks in ((plain, 1), (looked_at, 2), (hidden, 2)):
        check_one_pass(build, make, ranks)
    check("% of the trained data counted" in (summary := check_one_pass(build, packed, 2)["summary"]), summary)


def test_a_loader_keeps_a_prefetch_that_is_small_beside_its_data(build):
    def factor_in_job(items, workers, factor):
        loader = DataLoader(range(items), BATCH, num_workers=workers, prefetch_factor=factor)
        with diloco.Learner(torch.nn.Linear(2, 2), data=loader):
            return loader.prefetch_factor

    for *options, expected in ((10**7, 2, 256, 256), (10**7, 8, 256, 64), (4000, 2, 256, 100), (100, 8, 256, 4),
                               (100, 8, 3, 3)):
        with Job(build, learners=1) as job:
            script = functools.partial(factor_in_job, *options)
            check((found := (job.call(script), job.train(script))) == (options[2], expected), f"{options}: {found}")
            check(("prefetch_factor is" in job.log("learner.0")) == (expected < options[2]), job.log("learner.0"))


if __name__ == "__main__":
    main([test_several_ranks_with_deep_prefetch, test_other_loaders_with_deep_prefetch,
          test_a_loader_keeps_a_prefetch_that_is_small_beside_its_data])
