#!/usr/bin/env python3
"""A job warns at its start if replacements will reread a stream for long, and its remedies work. Rereading shows its
progress, and is no hang."""
import contextlib
import functools
import itertools
import os
import re
import threading
import time
from unittest import mock

from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, torch

# isort: split
import datasets
from diloco._core import rereading
from diloco._data import stream_parts
from lib.drawn_loop import Shards
from torch.utils.data import DataLoader

BATCH, SHARDS, ROWS, ROW_SECONDS = 16, 32, 1200, 0.1
BUDGET = SHARDS * ROWS  # Reading it takes an hour on the tests' clock, and one shard two minutes.
EARLY_STEPS, LATE_STEPS = rereading.JUDGE_STEPS + 1, 600
PREDICTION = "a replacement will reread"
rows_read = 0


def tokenize(row):
    global rows_read
    rows_read += 1
    return row


def source(shards=range(SHARDS), rows=ROWS):
    def generate(shards):
        return ({"id": shard * ROWS + row} for shard in shards for row in range(rows))

    return datasets.IterableDataset.from_generator(generate, gen_kwargs={"shards": list(shards)})


def shuffled(stream):
    return stream.shuffle(seed=0, buffer_size=50).map(tokenize)


def mix(**options):
    return datasets.interleave_datasets([source(), source(range(SHARDS, 2 * SHARDS))], [0.7, 0.3], seed=0, **options)


class OwnLoader(DataLoader):
    """A subclass is counted in batches, not in blocks."""


def learn(make, steps, row_seconds=ROW_SECONDS, **options):
    """Returns the rows that this process has read before its first batch, and the items of that batch."""
    if row_seconds is not None:
        rereading.monotonic = lambda: rows_read * row_seconds
    loader, first = make(), None
    with diloco.Learner(torch.nn.Linear(2, 2), data=diloco.Stream(loader, **options)) as learner:
        for batch in itertools.islice(itertools.chain.from_iterable(itertools.repeat(loader)), steps):
            first = first or (rows_read, (batch["id"] if isinstance(batch, dict) else batch).tolist())
            learner.step(BATCH)
    return first


def first_log_and_rows_reread(build, stream, **options):
    def make():
        return DataLoader(stream(), BATCH)

    with Job(build, BUDGET, learners=1, interval=8) as job:
        job.train(functools.partial(learn, make, LATE_STEPS, **options), "first")
        rows, _ = job.train(functools.partial(learn, make, 1, **options), "second")
        return job.log("first.0"), rows, job.log("second.0")


def test_the_remedy_for_a_mix_works(build):
    log, rows, later_log = first_log_and_rows_reread(build, lambda: shuffled(mix()))
    check(f"{PREDICTION} this stream for up to 1.1 hours" in log and rows > 0.9 * LATE_STEPS * BATCH, f"{rows}, {log}")
    check("rereading the stream up to" in later_log and "has been rereading" in later_log, later_log)
    strategy = re.search(r"stopping_strategy '(\w+)'", log)[1]
    log, rows, later_log = first_log_and_rows_reread(build, lambda: shuffled(mix(stopping_strategy=strategy)))
    check(PREDICTION not in log + later_log and rows < 2 * ROWS, f"{rows}, {log}")


def test_a_mix_of_unequal_files_loses_no_rows_to_parts(build):
    def rows(files):
        return ({"id": first + row} for first, count in files for row in range(count))

    def script(kind, parts):
        sources = [datasets.IterableDataset.from_generator(rows, gen_kwargs={"files": [
            (offset + 100 * number, size) for number, size in enumerate(sizes * 2)]})
            for offset, sizes in ((0, (4, 16)), (1000, (16, 4)))]
        loader = kind(datasets.interleave_datasets(sources), 2)
        with diloco.Learner(torch.nn.Linear(2, 2), data=diloco.Stream(loader, parts=parts)) as learner:
            return sorted(item for batch in loader if learner.step(2) for item in batch["id"].tolist())

    for kind, parts in itertools.product((DataLoader, OwnLoader), (None, 4)):
        with Job(build, learners=1) as job:
            alone, found = (run(functools.partial(script, kind, parts)) for run in (job.call, job.train))
            check(found == alone and len(alone) >= 78, f"{kind.__name__}, parts={parts}: {len(found)} of {len(alone)}")


def test_a_mix_keeps_the_parts_that_its_job_began_with(build):
    def script(kind, is_split):
        with mock.patch.object(stream_parts._HuggingFace, "is_mixed", lambda _: not is_split):
            return learn(lambda: kind(mix(), BATCH), 20, None, parts=4)

    for kind in (DataLoader, OwnLoader):
        with Job(build, learners=1, interval=4) as job:
            first, later = (job.train(functools.partial(script, kind, one), f"l{one}")[1] for one in (True, False))
            check(not set(first) & set(later), f"{kind.__name__}: {first}, {later}")


def test_the_remedies_for_a_held_out_set_work(build):
    log, rows, _ = first_log_and_rows_reread(build, lambda: shuffled(source().skip(100)))
    check("hold out whole files or use filter()" in log and rows > 0.9 * LATE_STEPS * BATCH, f"{rows}, {log}")
    for rest in (lambda: source(range(1, SHARDS)), lambda: source().filter(lambda row: row["id"] % 100)):
        log, rows, _ = first_log_and_rows_reread(build, lambda rest=rest: shuffled(rest()))
        check(PREDICTION not in log and rows < 2 * ROWS, f"{rows}, {log}")


class Plain(torch.utils.data.IterableDataset):
    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return map(tokenize, range(self.rows))


class Sized(Plain):
    def __len__(self):
        return self.rows


def test_only_a_stream_that_resumes_slowly_is_warned_of(build):
    def whole(index, count):
        return shuffled(source([index], BUDGET))

    rows = {"workers": (True, lambda: DataLoader(shuffled(mix()), BATCH, num_workers=2), ROW_SECONDS),
            "batches": (True, lambda: OwnLoader(Plain(BUDGET), BATCH), ROW_SECONDS),
            "a useless state in Shards": (True, lambda: DataLoader(diloco.Shards(whole, 1), BATCH), ROW_SECONDS),
            "fast reading": (False, lambda: DataLoader(shuffled(mix()), BATCH), ROW_SECONDS / 10),
            "a state": (False, lambda: DataLoader(mix().map(tokenize), BATCH), ROW_SECONDS),
            "a short stream": (False, lambda: DataLoader(Plain(500), BATCH), ROW_SECONDS),
            "a known length": (False, lambda: DataLoader(Sized(2000), BATCH), ROW_SECONDS)}
    for name, (is_slow, make, row_seconds) in rows.items():
        with Job(build, BUDGET, learners=1) as job:
            job.train(functools.partial(learn, make, EARLY_STEPS, row_seconds))
            check((PREDICTION in job.log("learner.0")) == is_slow, f"{name}: {job.log('learner.0')}")
            if is_slow:
                job.until(lambda: PREDICTION in str(job.status()["learnerWarnings"]), "the owner's warning")


class Slow(Shards):
    def __iter__(self):
        for item in super().__iter__():
            if item > 1000 and os.environ.get("READING") == "stuck":
                threading.Event().wait()
            time.sleep(0.006 * ("READING" in os.environ))
            yield item

    def shard(self, num_shards, index):
        return Slow(self.ranges[index::num_shards])


def test_rereading_is_no_hang_unless_it_stands_still(build):
    """A busy learner is suspected of hanging after 30 s here, and rereading takes longer."""
    def replace(make, reading):
        os.environ.update(READING=reading, DILOCO_HANG_SECONDS="1")
        return learn(make, 1, None)

    steps, jobs = 400, []
    with contextlib.ExitStack() as stack:
        for kind, workers, reading in ((DataLoader, 0, "slow"), (DataLoader, 1, "slow"), (OwnLoader, 0, "slow"),
                                       (DataLoader, 0, "stuck")):
            make = functools.partial(kind, Slow([range(10**6)]), BATCH, num_workers=workers)
            jobs.append(job := stack.enter_context(Job(build, BUDGET, learners=1, interval=8)))
            job.train(functools.partial(learn, make, steps, None), "first")
            job.fork_learner("second", 0, functools.partial(replace, make, reading))
        for job in jobs[:-1]:
            _, items = job.result("second.0")
            check(0.9 * steps * BATCH < items[0] <= steps * BATCH, f"{items}")
            check(re.search(r"rereading the stream .*: \d+ % after", log := job.log("second.0")), log)
            check("hung" not in log, log)
        jobs[-1].wait(lambda: jobs[-1].processes["second.0"].poll() is not None, 120, "the end of the hung learner")
        check(jobs[-1].processes.pop("second.0").poll() == 4, jobs[-1].log("second.0"))


def test_shards_get_the_epoch_only_if_they_require_it(build):
    def run(open_shard, workers):
        loader, seen = DataLoader(diloco.Shards(open_shard, 1), None, num_workers=workers), []
        with diloco.Learner(torch.nn.Linear(2, 2), data=loader) as learner:
            for epoch in range(3):
                if workers:
                    loader.dataset.set_epoch(epoch)
                for item in loader:
                    seen.append(item)
                    learner.step(1)
        return seen

    for (open_shard, expected), workers in itertools.product((
            (lambda index, count, epoch: [epoch] * 2, [0, 0, 1, 1, 2, 2]),
            (lambda index, count, epoch=7: [epoch] * 2, [7] * 6)), (0, 1)):
        with Job(build, learners=1) as job:
            script = functools.partial(run, open_shard, workers)
            check((found := [job.call(script), job.train(script)]) == [expected] * 2, f"{workers} workers: {found}")


if __name__ == "__main__":
    main([test_the_remedy_for_a_mix_works, test_a_mix_of_unequal_files_loses_no_rows_to_parts,
          test_a_mix_keeps_the_parts_that_its_job_began_with, test_the_remedies_for_a_held_out_set_work,
          test_only_a_stream_that_resumes_slowly_is_warned_of, test_rereading_is_no_hang_unless_it_stands_still,
          test_shards_get_the_epoch_only_if_they_require_it])
