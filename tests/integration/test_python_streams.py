#!/usr/bin/env python3
"""Streamed datasets on the job's ledger: learners train on different items, and a replacement resumes where merged work
ended without reading the stream from its start."""
import base64
import collections
import contextlib
import itertools
import os
import pathlib
import pickle
import random
import re
import signal
import sqlite3
import subprocess
import sys
import time
import zlib
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.warm import WarmJob

# isort: split
import datasets
import torch
import torch._dynamo  # Every optimizer imports it.
import webdataset as wds
from datasets.distributed import split_dataset_by_node
from torch.utils.data import DataLoader, IterableDataset, get_worker_info
from torchdata.stateful_dataloader import StatefulDataLoader

import diloco
from diloco._core import ledger as ledger_client
from diloco._data import stream_lanes
from diloco._data.stream_reader import SPAN
from diloco.ranks import Ranks
from lib.drawn_loop import Shards
from lib.ensemble import check, main
from lib.ledger import ledger
from lib.number_learner import train_on_numbers

BATCH = 4


def shards(count, scale=1):
    """The numbers in each of `count` shards of unequal length."""
    ends = list(itertools.accumulate((scale * (50 + 13 * (shard % 4)) for shard in range(count)), initial=0))
    return [range(begin, end) for begin, end in zip(ends, ends[1:])]


def write_shards(count, scale=1):
    for shard, numbers in enumerate(shards(count, scale)):
        datasets.Dataset.from_dict({"number": list(numbers)}).to_parquet(f"{shard:02}.parquet")
        with wds.TarWriter(f"{shard:02}.tar") as tar:
            for number in numbers:
                tar.write({"__key__": str(number), "cls": number})


def noted(number):
    """Notes that an item was read from its source."""
    with open(f"{os.environ['DILOCO_UID']}.read", "a") as read:
        read.write(f"{number}\n")
    return {"number": number}


def parquet(count):
    files = [f"{shard:02}.parquet" for shard in range(count)]
    return datasets.IterableDataset.from_parquet(files).map(lambda row: noted(row["number"]))


def tars(count, **options):
    stream = wds.WebDataset([f"{shard:02}.tar" for shard in range(count)], **{"shardshuffle": 10, **options})
    return stream.shuffle(20).decode().map(lambda sample: noted(sample["cls"]))


class Plain(IterableDataset):
    """Shuffles with the global generator, which differs between learners."""

    def __iter__(self):
        worker = get_worker_info()
        numbers = list(range(worker.id, 1200, worker.num_workers) if worker else range(1200))
        random.shuffle(numbers)
        return map(noted, numbers)


class Stateful(IterableDataset):
    def __init__(self, lost=0):
        self.next, self.lost = 0, lost  # `lost` items are missing from the state, like those in a shuffle buffer.

    def __iter__(self):
        while self.next < 1200:
            self.next += 1
            yield noted(self.next - 1)

    def state_dict(self):
        return {"next": self.next and self.next + self.lost}

    def load_state_dict(self, state):
        self.next = state["next"]


class Picky(Stateful):
    def load_state_dict(self, state):
        if state["next"] > 100:
            raise ValueError("the state is from another mount path")
        super().load_state_dict(state)


class Bulky(Stateful):
    """Its state soon becomes too large for the job."""

    def state_dict(self):
        return {"next": self.next, "buffer": os.urandom(520 << 10 if self.next else 0).hex()}


class Sharded(IterableDataset):
    """Splits itself between workers, and its shard() changes it in place."""

    def __init__(self):
        self.ranges, self.num_shards = shards(5), 5

    def shard(self, num_shards, index):
        self.ranges = shards(5)[index::num_shards]
        return self

    def __iter__(self):
        worker = get_worker_info()
        for numbers in self.ranges[worker.id::worker.num_workers] if worker else self.ranges:
            yield from ({"number": number} for number in torch.tensor(numbers))


class OwnLoader(DataLoader):
    """A subclass is counted in batches, as all streams once were."""


class Positions:
    """Stands in for a learner's leases: the positions from `first` on, with an outage at those in `away`."""

    learner, learners, are_granted = 0, 2, True
    stored = {}  # The job's bookmarks, by key and position.

    def __init__(self, first=0, away=()):
        self.next, self.away = first, list(away)

    def next_position(self, wait):
        if self.next in self.away:
            self.away.remove(self.next)
            return None, 1
        self.next += 1
        return self.next - 1, 1

    def show_life(self):
        return True

    def set_pass(self, positions):
        self.pass_length = positions

    def skip(self, count):
        self.next += count
        return count

    def history(self):
        return os.environ["KIND"]

    def keep_bookmarks(self, unsent):
        for key, (position, text) in unsent.items():
            self.stored.setdefault(key, {})[position] = text

    def find_bookmarks(self, keys, position):
        return [max(((at, text) for at, text in self.stored.get(key, {}).items() if at <= position), default=(0, ""))[1]
                for key in keys]


def join(loader, uid, positions, first=None, folder=None):
    """`first` is the stream of the job's first learner, if that has other settings. By default it shares no folder."""
    os.environ["DILOCO_UID"] = uid
    random.seed(uid)
    stream = diloco.Stream(loader, bookmarks=folder)
    stream.prepare(Ranks(), 1)
    if first is not None:
        stream.adopt(dict([first.identity().split()[0].split("=")]))
        check(stream.identity() == first.identity(), f"{stream.identity()} and {first.identity()}")
    stream.begin(positions)
    return stream


def read_by(uid, folder=pathlib.Path()):
    return [int(line) for line in (folder / f"{uid}.read").read_text().split()]


def check_kind(kind, make, items, resumes_quickly, folder=None):
    """A pass holds every item once, and a replacement continues with exactly the batches that did not count."""
    os.environ["KIND"] = kind
    loader, batches, counted = make(), [], [0]
    stream = join(loader, f"{kind}-first", Positions(), folder=folder)
    next(iter(loader))  # Scripts like to look at a batch.
    for batch in loader:
        batches.append([int(number) for number in batch["number"]])
        counted.append(counted[-1] + stream.trained())
        if sum(map(len, batches)) >= len(items) and stream.epoch_batches:
            break
    check(sorted(itertools.chain(*batches)) == list(items), f"{kind}: a pass does not hold each item once")
    stream.end()
    step, loader = len(batches) - 8, make()
    successor = join(loader, f"{kind}-next", Positions(counted[step]), folder=folder)
    check(successor.identity() == stream.identity(), f"{kind}: {successor.identity()} and {stream.identity()}")
    resumed = [[int(number) for number in batch["number"]] for batch in itertools.islice(loader, 8)]
    successor.end()
    check(resumed == batches[step:], f"{kind}: resumed with {resumed}, not {batches[step:]}")
    reread = len(read_by(f"{kind}-next"))
    check((reread < len(items) / 2) == resumes_quickly, f"{kind}: {reread} of {len(items)} items were read again")


def test_every_kind_of_stream_resumes(build):
    def scenarios():
        datasets.config.SLEEP_TIME_ON_THREADS_SHUTDOWN = -1  # Raises if datasets sleeps at the end of a part.
        write_shards(16)
        few, many, own = range(shards(6)[-1].stop), range(shards(16)[-1].stop), range(1200)
        check_kind("parquet", lambda: DataLoader(parquet(16).shuffle(seed=1, buffer_size=20), BATCH), many, True)
        check_kind("few", lambda: DataLoader(parquet(6).shuffle(seed=1), BATCH, num_workers=2), few, True)
        check_kind("held out", lambda: DataLoader(parquet(16).skip(100), BATCH), many[100:], True)
        check_kind("tars", lambda: DataLoader(tars(16), BATCH), many, True)
        check_kind("resampled", lambda: wds.WebLoader(tars(6, resampled=True, shardshuffle=False), batch_size=None,
                                                      num_workers=2).shuffle(10).batched(BATCH), few, True)
        check_kind("plain", lambda: DataLoader(Plain(), BATCH), own, False)
        check_kind("workers", lambda: DataLoader(Plain(), 40, num_workers=2, persistent_workers=True), own, False)
        check_kind("state", lambda: DataLoader(Stateful(), BATCH), own, True)
        check_kind("picky", lambda: DataLoader(Picky(), BATCH), own, False)
        check_kind("bulky", lambda: DataLoader(Bulky(), BATCH), own, True, folder="shared")
        check_kind("torchdata", lambda: StatefulDataLoader(Stateful(), BATCH, num_workers=1), own, True)
        check_kind("lossy", lambda: StatefulDataLoader(Stateful(lost=5), BATCH), own, False)
        unseeded = {join(DataLoader(parquet(6).shuffle()), "any", Positions()).identity() for _ in range(2)}
        check(len(unseeded) == 2, "learners with different shard orders would be admitted")

    with WarmJob(build) as job:
        job.call(scenarios)
        check(job.log("call").count("does not reproduce its next batch") == 2, "only the lossy and picky states fail")
        check(job.log("call").count("another mount path") == 1, "the loader's error is not shown")
        check("the job stores at most 512 KiB" in job.log("call"), "the bulky state is not reported")


def test_readers_with_other_settings_see_the_same_order(build):
    """A successor with any batch size and workers continues with the items that did not count."""
    def numbers(loader, count):
        batches = (batch["number"].tolist() for _ in itertools.count() for batch in loader)
        return list(itertools.islice(itertools.chain.from_iterable(batches), count))

    def check_order(kind, dataset, items):
        os.environ["KIND"] = kind
        loader = DataLoader(dataset(), BATCH, num_workers=2)
        first = join(loader, "any", Positions())
        order = numbers(loader, len(items) + 20)
        first.end()
        check(sorted(order[:len(items)]) == list(items), f"{kind}: a pass does not hold each item once")
        loader = DataLoader(dataset(), 7)
        second, trained, counted = join(loader, "any", Positions(), first), [], 0
        for batch in itertools.islice(loader, 31):
            trained += batch["number"].tolist()
            counted += second.trained()
        second.end()
        loader = StatefulDataLoader(dataset(), 3, num_workers=1)
        third = join(loader, "any", Positions(counted), first)
        rest = numbers(loader, len(order) - len(trained))
        third.end()
        repeated = len(set(trained[-20:]) & set(rest[:20]))
        check(repeated < BATCH and trained + rest[repeated:] == order[:len(order) - repeated], f"{kind}: another order")

    def scenarios():
        write_shards(32)
        few, many = range(shards(5)[-1].stop), range(shards(32)[-1].stop)
        check_order("many", lambda: parquet(32).shuffle(seed=1, buffer_size=20), many)
        check_order("few", lambda: parquet(5).shuffle(seed=1, buffer_size=20), few)
        check_order("tars", lambda: tars(5), few)
        check_order("own", Sharded, few)
        hidden = {join(DataLoader(parquet(5).batch(size), None), "any", Positions()).identity() for size in (2, 3)}
        check(len(hidden) == 2, "learners whose datasets make batches of different sizes would be admitted")

        os.environ["KIND"] = "again"
        loader = DataLoader(Sharded(), 3)
        join(loader, "any", Positions(), join(DataLoader(Sharded(), BATCH, num_workers=2), "any", Positions()))
        check(numbers(loader, 90) == numbers(loader, 90), "batches that no step has trained on were lost")

    with WarmJob(build) as job:
        job.call(scenarios)


def test_prefetching_outages_and_mistakes(build):
    def fails(function, text):
        try:
            function()
        except diloco.Error as error:
            return text in str(error)
        return False

    def scenarios():
        os.environ["KIND"] = "any"
        loader = DataLoader(Stateful(), 1)
        stream = join(loader, "any", Positions(away=[12, 12]))
        check(fails(stream.trained, "create the loader's iterator after"), "a step without a batch was accepted")
        batches, counted = iter(loader), 0
        next(batches)  # The loop stays one batch ahead, and accumulates three without saying so.
        for _ in range(3):
            list(itertools.islice(batches, 3))
            counted += stream.trained()
        numbers = [int(batch["number"]) for batch in itertools.islice(loader, 7)]
        check(counted == 9 and numbers == [9, 10, 11, 12, 14, 12, 13], f"{counted} counted, then {numbers}")
        empty = DataLoader(Plain(), 2000, drop_last=True)
        join(empty, "any", Positions())
        check(fails(lambda: list(empty), "yields no batches"), "an empty stream was accepted")
        bulky = diloco.Shards(lambda _index, _count: Bulky(), 1)
        join(bulky, "any", Positions())
        check(fails(lambda: list(bulky), "the job stores at most 512 KiB"), "a state beyond the limit was accepted")
        crowd = Positions()
        crowd.learners = 17
        check(fails(lambda: join(DataLoader(tars(16)), "any", crowd), "too few for 17"), "parts would be repeated")

    with WarmJob(build) as job:
        job.call(scenarios)


def trained_by(job, uid):
    """The items of each step, over all ranks."""
    ranks = [path.read_text().splitlines() for path in sorted(job.folder.glob(f"{uid}.*.items"))]
    return [[int(item) for line in step for item in line.split()] for step in zip(*ranks)]


def kill_and_replace(job, make, ranks):
    """Returns the items that count, once the job has spent its budget. The victim stops after a few steps."""
    def counted_of_lost():
        return sum(row["counted"] for row in ledger(job)[2] if row["uid"] == "lost")

    def die_once_counted(learner):
        if learner.ranks.is_leader and counted_of_lost() >= 5:
            os.kill(os.getpid(), signal.SIGKILL)

    def kept_steps(uid):
        """The step in which a learner hears of the end is discarded, unless a merged push covers it."""
        steps = trained_by(job, uid)
        return steps if any((row["uid"], row["step"]) == (uid, len(steps)) for row in ledger(job)[3]) else steps[:-1]

    job.fork_learner("lost", 0, lambda: train_on_numbers(make, after_step=die_once_counted), ranks)
    job.wait_exit("lost.0", 120, code=-signal.SIGKILL)
    job.fork_learner("back", 0, lambda: train_on_numbers(make), ranks)
    job.fork_learner("other", 1, lambda: train_on_numbers(make), ranks)
    for uid, rank in itertools.product(("back", "other"), range(ranks)):
        job.result(f"{uid}.{rank}")
    lost = trained_by(job, "lost")
    later = [*kept_steps("back"), *kept_steps("other")]
    check(all(trained_by(job, uid) for uid in ("back", "other")) and not ledger(job)[1], "idle, or ledger faults")
    counted = counted_of_lost()
    check(all(step in later for step in lost[counted:]), "unmerged work was not trained again")
    counts = collections.Counter(itertools.chain(*lost[:counted], *later))
    check(max(counts.values()) == 1, f"items count twice: {counts.most_common(5)}")
    return set(counts)


def of_rank(dataset):
    return split_dataset_by_node(dataset, int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1")))


def test_unequal_learners_train_each_item_once_through_resizes(build):
    """Learners of three, one and two ranks. The first is killed and returns with two, and then leaves and grows again.
    Long files at the end keep everybody in the first pass."""
    block, short = 3, range(shards(36)[-1].stop)
    settings = {"three": (0, 3, block, 0), "one": (1, 1, 5, 2), "two": (2, 2, block, 1), "shrunk": (0, 2, 4, 0),
                "grown": (0, 3, 7, 0)}  # Learner, ranks, batch size and workers.

    def write():
        write_shards(36)
        for shard in range(36, 60):
            datasets.Dataset.from_dict({"number": range(shard * 9000, shard * 9000 + 3000)}).to_parquet(
                f"{shard}.parquet")

    def start(uid):
        def make():
            ledger_client._WAIT_SECONDS = 600  # A busy machine must not make a learner train without a lease.
            files = datasets.IterableDataset.from_parquet([f"{shard:02}.parquet" for shard in range(60)])
            return DataLoader(of_rank(files), size, num_workers=workers)

        def pace(_learner):
            time.sleep(0 if (job.folder / "resized").exists() else 0.1)

        learner, ranks, size, workers = settings[uid]
        job.fork_learner(uid, learner, lambda: train_on_numbers(make, after_step=pace), ranks)

    def merged_steps(uid):
        return max((row["step"] for row in ledger(job)[3] if row["uid"] == uid), default=0)

    def end(uid, number):
        job.until(lambda: merged_steps(uid) > 0, f"a merged push of {uid}")
        ranks = [job.processes.pop(f"{uid}.{rank}") for rank in range(settings[uid][1])]
        for process in ranks:
            process.send_signal(number)
        job.until(lambda: all(process.poll() is not None for process in ranks), f"the end of {uid}")

    with WarmJob(build, learners=3) as job:
        job.call(write)
        start("three")
        job.until(lambda: ledger(job)[2], "the first lease")
        start("one")
        start("two")
        end("three", signal.SIGKILL)
        start("shrunk")
        end("shrunk", signal.SIGTERM)
        start("grown")
        job.until(lambda: all(map(merged_steps, settings)), "merged pushes of all")
        check("was refused" not in job.get("/status"), "adopting the layout shows as a problem")
        (job.folder / "resized").touch()
        end_of_short = 12 * stream_lanes.SPAN
        job.until(lambda: sum(row["counted"] for row in ledger(job)[2] if row["first"] < end_of_short) == end_of_short,
                  "the short files to count")
        job.stop_job()
        for name in list(job.processes):
            job.wait_exit(name, 60)
        steps = {uid: trained_by(job, uid) for uid in settings}
        merged = [step for uid in settings for step in steps[uid][:merged_steps(uid)]]
        counts = collections.Counter(itertools.chain(*merged))
        margin = set(steps["shrunk"][merged_steps("shrunk") - 1])
        repeated = {item for item, count in counts.items() if count > 1}
        check(len(repeated) < block and repeated <= margin, f"{sorted(repeated)} were merged twice")
        check(set(short) <= set(counts), f"{sorted(set(short) - set(counts))} were left out")
        check(not ledger(job)[1], "ledger faults")
        for uid in ("one", "shrunk", "grown"):
            check({len(step) for step in steps[uid]} == {settings[uid][1] * settings[uid][2]}, f"{uid}: short batches")


def test_ranks_get_the_batches_that_the_script_gives_them(build):
    """Two pairs of ranks need equal batches, as in tensor parallelism. A split of the script's own stays in place."""
    def script():
        torch.distributed.init_process_group("gloo")
        ranks, seen = Ranks(), {}
        pairs = DataLoader(split_dataset_by_node(parquet(3), ranks.rank // 2, 2), BATCH)
        own = DataLoader(parquet(3).filter(lambda row: row["number"] % 4 == ranks.rank), BATCH)
        for name, loader, shares in (("pairs", pairs, 2), ("own", own, 4)):
            os.environ["KIND"] = name
            stream = diloco.Stream(loader)
            stream.prepare(ranks, shares)
            stream.begin(Positions())
            seen[name] = [batch["number"].tolist() for batch in itertools.islice(loader, 21 if shares == 2 else 3)]
        return {**seen, "advice": stream.advice}

    with WarmJob(build) as job:
        job.call(lambda: write_shards(3))
        job.fork_learner("four", 0, script, ranks=4)
        seen = [job.result(f"four.{rank}") for rank in range(4)]
        check(seen[0]["pairs"] == seen[1]["pairs"] and seen[2]["pairs"] == seen[3]["pairs"], "a pair's batches differ")
        items = sorted(itertools.chain(*seen[0]["pairs"], *seen[2]["pairs"]))
        check(len(set(items)) == len(items) > 160, f"the pairs have trained on {items}")
        check(sorted(item for rank in seen for batch in rank["own"] for item in batch) == list(range(48)), f"{seen}")
        check("its ranks read different items" in seen[0]["advice"], seen[0]["advice"])


def test_a_job_that_counts_batches_keeps_its_ledger(build):
    """Each learner has two ranks, whose files differ in length. The later ones could count items."""
    def make():
        return (OwnLoader if os.environ["DILOCO_UID"] == "lost" else DataLoader)(of_rank(parquet(32)), BATCH)

    with WarmJob(build, tokens=4000, mode="synchronous", overlap=0) as job:
        job.call(lambda: write_shards(32, scale=4))
        counted = kill_and_replace(job, make, ranks=2)
        check(not set(read_by("back", job.folder)) & set(read_by("other", job.folder)), "a file was read by both")
        missing = set(range(shards(2, scale=4)[-1].stop)) - counted
        check(len(missing) <= BATCH, f"the killed learner's files were not finished: {sorted(missing)}")
        stored = r"data parts=16 batch_size=4 num_workers=1 ranks=2 seed=0 content=\w{16} span=16777216"
        check(re.search(stored, job.log("syncer-0")), "stored runs would refuse these learners")
        check(all((row["first"] + row["count"]) % SPAN == 0 for row in ledger(job)[2]), "a lease ends inside a part")


def test_a_part_that_ends_in_the_last_round_is_followed_by_a_leased_one(build):
    """The syncer still merges that work, so it must not be a part chosen by chance."""
    def read_on():
        loader = DataLoader(tars(16), BATCH)
        with diloco.Learner(torch.nn.Linear(1, 1), data=loader) as learner:
            batches = iter(loader)
            next(batches)
            learner.step(tokens=1)
            job.post("/finish")
            list(itertools.islice(batches, 24))  # A shard has 13 to 23 batches.
            while learner.step(tokens=1):
                time.sleep(0.01)
        return [row["first"] for row in ledger(job)[2]]

    with WarmJob(build, learners=1, finishSeconds=120) as job:
        job.call(lambda: write_shards(16))
        job.fork_learner("last", 0, read_on)
        leased = job.result("last.0")
        check(leased == [0, stream_lanes.SPAN] and "no data lease" not in job.log("last.0"), f"leases at {leased}")


def test_learners_share_a_plain_stream(build):
    with WarmJob(build, tokens=500, mode="synchronous", overlap=0) as job:
        check(len(kill_and_replace(job, lambda: DataLoader(Plain(), 1), ranks=1)) > 450, "too few items count")


class Packer:
    """No dataset, but an iterator with a state. It packs numbers in pairs."""

    def __init__(self, numbers):
        self.numbers, self.at = numbers, 0

    def __iter__(self):
        return self

    def __next__(self):
        if self.at >= len(self.numbers):
            raise StopIteration
        self.at += 2
        return list(self.numbers[self.at - 2:self.at])

    def state_dict(self):
        return {"at": self.at}

    def load_state_dict(self, state):
        self.at = state["at"]


def test_any_resumable_iterator_is_data(build):
    def sharded():
        return diloco.Shards(lambda index, count: Packer(range(index, 6400, count)), 32)

    check(next(iter(sharded())) == [0, 1], "outside a job, one rank reads everything")
    for make, ranks in ((lambda: Packer(range(6400)), 1), (sharded, 2)):
        with WarmJob(build, tokens=600, mode="synchronous", overlap=0) as job:
            check(len(kill_and_replace(job, make, ranks)) > 540, f"{ranks} ranks: too few items count")


class NotedPacker(Packer):
    def __next__(self):
        noted(self.at)
        return super().__next__()

    def state_dict(self):
        return {"at": self.at, "buffer": random.Random(self.at).randbytes(20_000).hex()}  # It takes several messages.


def test_the_job_stores_the_state_of_an_iterator(build):
    """Learners of two ranks share no folder. Each continues the first shard without rereading more than 48 steps."""
    def make():
        del os.environ["DILOCO_RUN"]
        return diloco.Shards(lambda index, count: NotedPacker(range(index, 10**8, count)), 32)

    def counted():
        return sum(row["counted"] for row in ledger(job)[2]) // 2  # In steps.

    def has_checkpoint():
        with contextlib.closing(sqlite3.connect(f"file:{job.folder}/state-0/tape.db?mode=ro", uri=True)) as tape:
            return tape.execute("SELECT count(*) FROM checkpoints WHERE name = 'sound' AND complete").fetchone()[0]

    def train(uid, steps):
        start = counted()
        job.fork_learner(uid, 0, lambda: train_on_numbers(make), ranks=2)
        job.until(lambda: counted() >= start + steps, f"merged steps of {uid}")
        check(min(trained_by(job, uid)[0]) == 64 * start, f"{uid} has not continued at step {start}")
        reread = {at // 2 for at in read_by(uid, job.folder)} & set(range(4, start - 48))  # Joining probes four.
        check(not reread, f"{uid} has reread the steps {sorted(reread)} to reach {start}")

    def stop(uid):
        job.stop_job()
        for name in (f"{uid}.0", f"{uid}.1", "syncer-0"):
            job.wait_exit(name, 60)

    with WarmJob(build, learners=1, mode="synchronous", overlap=0, interval=16) as job:
        train("first", 96)
        job.post("/checkpoint?name=sound")
        job.until(has_checkpoint, "the checkpoint")
        newest = counted()
        job.until(lambda: counted() >= newest + 6 * 32, "so many steps that only the checkpoint needs its bookmarks")
        for name in ("first.0", "first.1", "syncer-0"):
            process = job.processes.pop(name)
            process.kill()
            process.wait(60)
        job.start_syncer()
        train("restarted", 16)
        stop("restarted")
        job.start_syncer()
        train("resumed", 16)
        stop("resumed")
        subprocess.run([job.bin / "diloco-export", "--state-dir", job.folder / "state-0", "--shard", "0/1",
                        "--roll-back", "sound"], check=True, capture_output=True)
        check(96 <= counted() <= newest, f"the rollback has kept {counted()} steps")
        job.start_syncer()
        train("rolled-back", 16)


def test_ranks_whose_shares_end_at_different_steps(build):
    def make():
        return OwnLoader(Shards([range(8) if os.environ["RANK"] == "0" else range(8, 20)]), 2)

    with WarmJob(build, tokens=64, learners=1, mode="synchronous", overlap=0) as job:
        job.fork_learner("two", 0, lambda: train_on_numbers(make), ranks=2)
        for rank in range(2):
            job.result(f"two.{rank}")
        check(set(itertools.chain(*trained_by(job, "two"))) == set(range(20)), f"{trained_by(job, 'two')}")


class PicklingPacker(NotedPacker):
    def state_dict(self):
        return {"pickle": pickle.dumps(self.at)}

    def load_state_dict(self, state):
        self.at = pickle.loads(state["pickle"])


def test_a_site_loads_only_plain_states_from_the_job(build):
    """A loader may unpickle its state, and a job's owner must not run code at a site."""
    check(set(range(0, 128, 2)) <= read_by_a_late_site(build, PicklingPacker), "the site has loaded a pickle")
    check(not set(range(32, 64, 2)) & read_by_a_late_site(build, NotedPacker), "the site has reread the stream")


def test_plain_states_reach_a_site_unchanged(_):
    from diloco._data.bookmarks import Bookmarks, Place

    def at_site(text):
        with mock.patch.dict(os.environ, DILOCO_RESULT_FILE="result"):
            (site := Bookmarks(None, "key")).receive(text)
            return site.load(place)

    def published(state):
        (home := Bookmarks(None, "key")).publish(place, state)
        return home.take_unsent()[1]

    place = Place(1, 0, 1)
    for state in (2**80, "é", {1: (2.5, [None, True]), (3, 4): {"dict": []}}, random.getstate(), torch.get_rng_state(),
                  torch.zeros(0, 3), torch.tensor(7)):
        check(repr(at_site(published(state))) == repr(state), f"{state!r} has changed")
    for state in (b"x", {"deep": [(b"x",)]}, {b"key": 1}, bytearray(1), range(3)):
        check(at_site(published(state)) is None, f"{state!r} counts as plain")
    for forged in (b"[" * 10**5, b'{"eval": 1}', b'{"dict": 1}', b"{}", b'{"tensor": ["torch.load", [], []]}', b"\xff"):
        text = base64.b64encode(base64.b64decode(published(b"x")) + zlib.compress(forged)).decode()
        check(at_site(text) is None, f"{forged[:40]} was loaded")


def read_by_a_late_site(build, packer):
    def make(**variables):
        del os.environ["DILOCO_RUN"]
        os.environ.update(variables)
        return diloco.Shards(lambda index, count: packer(range(index, 10**8, count)), 32)

    def counted():
        return sum(row["counted"] for row in ledger(job)[2])

    with WarmJob(build, learners=1, mode="synchronous", overlap=0, interval=16) as job:
        job.fork_learner("home", 0, lambda: train_on_numbers(make))
        job.until(lambda: counted() >= 96, "merged steps at home")
        job.signal("home.0", signal.SIGKILL)
        job.until(lambda: job.status()["connected"] == 0, "the loss of the learner")
        start = counted()
        job.fork_learner("site", 0, lambda: train_on_numbers(lambda: make(DILOCO_RESULT_FILE="result")))
        job.until(lambda: counted() >= start + 32, "merged steps of the site")
        return set(read_by("site", job.folder))


def test_identical_batches_are_reported(build):
    """Without data=, a shuffled loader differs between learners, and a loader with its own generator does not."""
    def start(number, seed, name="learner"):
        def make():
            return DataLoader(range(999), BATCH, shuffle=True, generator=seed and torch.Generator().manual_seed(seed))

        job.fork_learner(f"{name}-{number}", number, lambda: train_on_numbers(make, on_ledger=False))
        job.until(lambda: job.learner(number)["step"] > 40, "its first steps")

    with WarmJob(build, learners=4) as job:
        for number, seed in enumerate((None, None, 7)):
            start(number, seed)
        check("identical" not in job.get("/status"), "a false alarm")
        start(3, 7)
        job.until(lambda: "learners 2 and 3 train on identical batches" in job.get("/status"), "the warning")
    with WarmJob(build, learners=1) as job:
        start(0, 7)
        job.signal("learner-0.0", signal.SIGKILL)
        job.until(lambda: job.status()["connected"] == 0, "the loss of the learner")
        start(0, 7, "again")
        job.until(lambda: "learner 0 trains on the same batches again" in job.get("/status"), "the second warning")


if __name__ == "__main__":
    main([test_every_kind_of_stream_resumes, test_prefetching_outages_and_mistakes,
          test_readers_with_other_settings_see_the_same_order, test_ranks_get_the_batches_that_the_script_gives_them,
          test_unequal_learners_train_each_item_once_through_resizes,
          test_a_job_that_counts_batches_keeps_its_ledger, test_learners_share_a_plain_stream,
          test_any_resumable_iterator_is_data, test_ranks_whose_shares_end_at_different_steps,
          test_the_job_stores_the_state_of_an_iterator, test_a_site_loads_only_plain_states_from_the_job,
          test_plain_states_reach_a_site_unchanged,
          test_identical_batches_are_reported, test_a_part_that_ends_in_the_last_round_is_followed_by_a_leased_one])
