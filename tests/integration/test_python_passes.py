#!/usr/bin/env python3
"""A job whose budget is one pass over the data trains on every item, with unequal learners and any kind of loader."""
import collections
import functools
import itertools
import json
import pathlib
import time

from lib.ensemble import check, main, stretched
from lib.torch_jobs import LOSSLESS, Job, diloco, torch

# isort: split
import datasets
from diloco._core import loader_lengths
from lib.drawn_loop import Shards
from torch.utils.data import DataLoader

SPARE_STEPS = 4  # That each learner may take in the next pass.
STEP_SECONDS = 0.06
SPARE_STEP_SECONDS = 0.5  # Like real steps, these outlast the job's last rounds, also on a busy machine.
ENDING_SECONDS = 2  # Short steps go on until the last rounds are over, so their bound is a time.


class Prefetcher:
    """Wraps a loader and reads one batch ahead, like timm's PrefetchLoader."""

    def __init__(self, loader):
        self.loader, self.dataset = loader, loader.dataset

    def __iter__(self):
        for batch, _ in itertools.pairwise(itertools.chain(self.loader, [None])):
            yield batch


class OwnLoader(DataLoader):
    """A subclass is counted in batches, not in blocks."""


def count_trained(items):
    """Adds to the items that all learners have trained on, and returns the sum."""
    with open("trained", "ab", buffering=0) as counter:
        counter.write(bytes(items))
        return counter.tell()


def train(make, number, count, budget):
    """Learner n takes n + 1 times as long for a step as learner 0, which joins first."""
    while number > 0 and not pathlib.Path("ready-0").exists():
        time.sleep(0.01)
    model, loader, seen = torch.nn.Linear(4, 4), make(number), []
    with diloco.Learner(model, data=loader) as learner:
        pathlib.Path(f"ready-{number}").touch()
        while len(list(pathlib.Path().glob("ready-*"))) < count:
            time.sleep(0.01)
        while not learner.ended:
            for batch in loader:
                items = (batch["item"] if isinstance(batch, dict) else batch).tolist()
                seen += items
                model.weight.data.mul_(0.99)
                time.sleep(STEP_SECONDS * (number + 1) if count_trained(len(items)) <= budget else SPARE_STEP_SECONDS)
                if not learner.step(tokens=len(items)):
                    break
    return seen


def check_one_pass(build, make, items, learners, batch, **sync):
    with Job(build, items, learners=learners, **sync) as job:
        for number in range(learners):
            job.fork_learner(f"l{number}", number, functools.partial(train, make, number, learners, items))
        seen = [job.result(f"l{number}.0") for number in range(learners)]
        job.wait_exit("syncer-0", 60)
        audit = json.loads((job.folder / "state-0" / "status.json").read_text())["audit"]
    times = collections.Counter(itertools.chain(*seen))
    missed, repeated = items - len(times), sum(times.values()) - len(times)
    print(f"{items} items, {learners} learners: {missed} missed, {repeated} repeated; {audit['summary']}", flush=True)
    check(missed <= items // 100 and repeated <= SPARE_STEPS * batch * learners, "too many")
    check(all(seen), "a learner has not trained")
    check("warnings" not in audit and items <= audit["items"] < 1.5 * items, audit)


def test_unequal_learners_with_prefetching_wrapped_loaders(build):
    def make(number):
        return Prefetcher(DataLoader(range(1000), 8 - 2 * number, shuffle=True, num_workers=1))

    check_one_pass(build, make, 1000, learners=3, batch=8)


def train_with_short_steps(budget):
    """Returns the items that it trained on, and the times of its steps beyond the budget."""
    model, loader, seen, spare = torch.nn.Linear(4, 4), DataLoader(range(budget), 4, shuffle=True), [], []
    with diloco.Learner(model, data=loader) as learner:
        while not learner.ended:
            for batch in loader:
                seen += batch.tolist()
                spare += [time.monotonic()] if count_trained(len(batch)) > budget else []
                model.weight.data.mul_(0.99)
                time.sleep(0.02)
                if not learner.step(tokens=len(batch)):
                    break
    return seen, spare


def test_short_steps_repeat_data_only_while_the_job_ends(build):
    items, learners = 1000, range(2)
    with Job(build, items, learners=len(learners)) as job:
        for number in learners:
            job.fork_learner(f"l{number}", number, functools.partial(train_with_short_steps, items))
        seen, spare = (sum(lists, []) for lists in zip(*(job.result(f"l{n}.0") for n in learners), strict=True))
    check(len(set(seen)) >= 0.99 * items, f"{len(set(seen))} of {items} items")
    seconds = max(spare, default=0) - min(spare, default=0)
    check(seconds <= stretched(ENDING_SECONDS), f"{len(spare)} steps in the next pass took {seconds:.1f} s")


def train_one_epoch(number):
    """Learner 1 joins only once learner 0 has had its last batch."""
    while number > 0 and not pathlib.Path("last-batch").exists():
        time.sleep(0.01)
    loader_lengths.watch()
    model, loader, seen = torch.nn.Linear(4, 4), DataLoader(range(800), 4, shuffle=True, num_workers=2), []
    optimizer = torch.optim.AdamW(model.parameters())
    with diloco.Learner(model, data=loader, optimizer=optimizer) as learner:
        peer, epochs = learner.info.recovered_from, 0
        for _ in learner.epochs(1):
            epochs, length = epochs + 1, len(loader)
            for index, batch in enumerate(loader, 1):
                model(torch.ones(4)).sum().backward()
                optimizer.step()
                seen += batch.tolist()
                time.sleep(0.02)
                if index == length:
                    pathlib.Path("last-batch").touch()
                learner.step(tokens=len(batch))
    return seen, epochs, peer


def test_a_learner_that_waits_passes_on_its_items_and_its_state(build):
    with Job(build, 800, learners=2) as job:
        for number in range(2):
            job.fork_learner(f"l{number}", number, functools.partial(train_one_epoch, number))
        (first, epochs, _), (second, late_epochs, peer) = job.result("l0.0"), job.result("l1.0")
    check(len(first) == 400 and epochs == late_epochs == 1, f"{len(first)} items; {epochs} and {late_epochs} epochs")
    check(set(first + second) == set(range(800)), f"{800 - len(set(first + second))} items were missed")
    check(peer == 0, "the late learner has not got the state of the waiting one")


def test_a_tiny_dataset(build):
    check_one_pass(build, lambda _: DataLoader(range(200), 4, shuffle=True), 200, learners=4, batch=4)


def test_a_stream_read_with_a_smaller_batch(build):
    check_one_pass(build, lambda number: DataLoader(Shards([range(960)]), 16 >> number), 960, learners=2, batch=16)


def test_a_stream_that_nobody_reads_beyond(build):
    """The job ends in the step that trains on the last batch, so the audit needs the length of the pass by then."""
    for loader in (DataLoader, OwnLoader):
        check_one_pass(build, lambda _, loader=loader: loader(Shards([range(40)]), 8), 40, learners=1, batch=8,
                       **LOSSLESS)


def test_uneven_shards_with_drop_last(build):
    ends = list(itertools.accumulate(30 + 7 * (index % 5) for index in range(20)))
    shards = [range(*pair) for pair in itertools.pairwise([0, *ends])]
    check_one_pass(build, lambda _: DataLoader(Shards(shards), 8, drop_last=True), ends[-1], learners=2, batch=8)


def test_mixed_streams_end_where_they_do_alone(build):
    """Each source has long and short shards, so parts of the mix would end early."""
    def rows(shards):
        return ({"item": item} for shard in shards for item in shard)

    def mixed():
        sources = [[range(first + 100 * index, first + 100 * index + (40, 10)[(index + first) % 2])
                    for index in range(16)] for first in (0, 2001)]
        streams = [datasets.IterableDataset.from_generator(rows, gen_kwargs={"shards": shards}) for shards in sources]
        return datasets.interleave_datasets(streams).shuffle(seed=0, buffer_size=50)

    with Job(build) as job:
        alone = job.call(lambda: len({row["item"] for row in mixed()}))
    check_one_pass(build, lambda _: DataLoader(mixed(), 8), alone, learners=2, batch=8)


if __name__ == "__main__":
    main([test_unequal_learners_with_prefetching_wrapped_loaders, test_a_tiny_dataset,
          test_a_stream_read_with_a_smaller_batch, test_a_stream_that_nobody_reads_beyond,
          test_uneven_shards_with_drop_last, test_mixed_streams_end_where_they_do_alone,
          test_short_steps_repeat_data_only_while_the_job_ends,
          test_a_learner_that_waits_passes_on_its_items_and_its_state])
