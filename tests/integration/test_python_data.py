#!/usr/bin/env python3
"""Datasets of PyTorch on the job's ledger: the ensemble trains on each item once before any comes again, also with
loaders that read ahead, with learners of several processes, and when one is killed."""
import itertools
import os
import pathlib
import random
import re
import signal
import sqlite3
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.warm import WarmJob  # noqa: E402
from lib.ensemble import check, main  # noqa: E402
from lib.ledger import check_balance  # noqa: E402

import PIL.Image  # noqa: E402
import torch  # noqa: E402
import torch._dynamo  # noqa: E402  (Every optimizer imports it.)
from torch.utils.data import DataLoader, DistributedSampler, RandomSampler  # noqa: E402
from torchdata.stateful_dataloader import StatefulDataLoader  # noqa: E402

import diloco  # noqa: E402
from diloco._core import library  # noqa: E402
from diloco._core.progress import Progress  # noqa: E402
from lib.number_learner import train_on_numbers  # noqa: E402

ITEMS = 600
STALL_SECONDS = 180  # Without a step. Not stretched by the load: a step takes milliseconds.


def job(build):
    """Leases are short, so that there are many."""
    return WarmJob(build, data={"leaseSequences": 40})


def start(e, name, learner, processes=1, items=ITEMS):
    """Starts a learner whose uid is its name, and whose loader reads ahead."""
    def loader():
        os.environ["DILOCO_JOB_FILE"] = str(e.job_file)
        order = {"sampler": DistributedSampler(range(items))} if processes > 1 else {"shuffle": True}
        return DataLoader(range(items), 2, num_workers=2, **order)

    e.fork_learner(name, learner, lambda: train_on_numbers(loader), processes)


def trained(e, name, processes=1):
    """The items that a learner has trained on, in the order of positions."""
    lines = [[line.split() for line in (e.folder / f"{name}.{rank}.items").read_text().splitlines()] for rank in range(processes)]
    return [int(item) for step in zip(*lines) for row in zip(*step) for item in row]


def check_items(e, learners):
    """What counts was trained on by the learner that it was leased to, in the order of its leases. Returns how often
    each item counts. `learners`: {name: processes}."""
    _, leases, _ = check_balance(e)
    counts = [0] * ITEMS
    for name, processes in learners.items():
        seen, at = trained(e, name, processes), 0
        for lease in [row for row in leases if row["uid"] == name]:
            items = library.shuffled(0, ITEMS, lease["first"], lease["counted"])
            if not items:
                continue
            # Nothing else but what it trained on without a lease stands between them.
            while seen[at:at + len(items)] != items:
                at += 1
                check(at < len(seen), f"{name} did not train on {lease} ({items[:8]} ...): {seen[:8]} ...")
            at += len(items)
            for item in items:
                counts[item] += 1
    check(sum(counts) == sum(row["counted"] for row in leases), f"{learners} do not hold all leases: {leases}")
    return counts


def counted_by(e, name):
    return sum(row["counted"] for row in check_balance(e)[1] if row["uid"] == name)


def counted_from_the_first(e):
    """How many positions from 0 on count without a gap."""
    ranges = sorted((row["first"], row["counted"]) for row in check_balance(e)[1] if row["counted"] > 0)
    end = 0
    for first, count in ranges:
        if first > end:
            break
        end = max(end, first + count)
    return end


def wait_while_training(e, names, condition, what):
    """Waits for a condition, and fails once one of these learners has stopped taking steps."""
    began = time.time()

    def holds():
        for name in names:
            items = e.folder / f"{name}.0.items"
            idle = time.time() - max(began, items.stat().st_mtime if items.exists() else 0)
            check(idle < STALL_SECONDS, f"{name} is hung before {what}: {e.log(f'{name}.0')}")
        return condition()

    e.until(holds, what)


def test_each_item_counts_once(build):
    """Three learners, one of two processes. One is killed, and comes back."""
    learners = {"one": 1, "pair": 2, "lost": 1, "back": 1}
    with job(build) as e:
        start(e, "one", 0)
        start(e, "pair", 1, processes=2)
        start(e, "lost", 2)
        wait_while_training(e, ["one", "pair", "lost"], lambda: counted_by(e, "lost") > 10, "its data to count")
        e.signal("lost.0", signal.SIGKILL)
        e.wait_exit("lost.0", 10, code=-signal.SIGKILL)
        start(e, "back", 2)
        alive = ["one", "pair", "back"]
        wait_while_training(e, alive, lambda: counted_by(e, "back") > 10, "the data of its successor to count")
        wait_while_training(e, alive, lambda: counted_from_the_first(e) >= 2 * ITEMS, "two passes over the data")
        e.stop_job()
        for name in ("one.0", "pair.0", "pair.1", "back.0"):
            e.wait_exit(name, 30)
        e.wait_exit("syncer-0", 30)
        counts = check_items(e, learners)
        returned = [row for row in check_balance(e)[1] if row["state"] == "returned" and row["uid"] == "lost"]
        check(returned and returned[0]["counted"] < returned[0]["count"], f"nothing came back of the lost one: {returned}")
        check(min(counts) >= 2, f"items {[i for i, n in enumerate(counts) if n < 2]} do not count twice after two passes")


def on_ledger(build, data, is_shared=False):
    """Returns the sampler of `data`, which gets the positions 0, 1, 2, ..."""
    os.environ["DILOCO_LIBRARY"] = str(pathlib.Path(build).resolve() / "lib" / "libdiloco.so")
    sampler, positions = diloco.Sampler.of(data), itertools.count()
    sampler.begin(lambda count: [(next(positions), 1) for _ in range(count)], is_shared)
    return sampler


def two_passes(loader, sampler, accumulate=1):
    """Checks that each item comes twice. Returns the largest difference between the items trained and counted."""
    seen, counted, error = [], 0, 0
    for number, batch in enumerate(itertools.chain(loader, loader), 1):
        seen += torch.as_tensor(batch).flatten().tolist()
        if number % accumulate == 0:
            counted += sampler.trained()
            sampler.fill()
            error = max(error, abs(counted - len(seen)))
    check(len(seen) > 1.95 * ITEMS and seen == library.shuffled(0, ITEMS, 0, len(seen)), "items were repeated or lost")
    return error


def raises(function, text):
    try:
        function()
    except (RuntimeError, TypeError) as error:
        check(text in str(error), f"{error}")
    else:
        raise AssertionError(f"no error about {text}")


def test_accumulated_gradients_are_counted(build):
    """One process measures them; several have to be told. Who only looks at the data is let read on."""
    def error(accumulate, told, is_shared):
        sampler = on_ledger(build, diloco.Sampler(range(ITEMS), 2, accumulate=told, ahead=2), is_shared)
        check(is_shared or len(list(sampler)) == ITEMS, "a look at all data")
        return two_passes(DataLoader(range(ITEMS), 2, sampler=sampler), sampler, accumulate)

    check([error(1, 1, False), error(3, 3, False), error(3, 3, True)] == [0, 0, 0], "declared steps are not exact")
    check(error(3, 1, False) < 6, "the count is off by a step or more")
    raises(lambda: error(3, 1, True), "accumulate=N")
    raises(lambda: error(1, 3, True), "once per optimizer step")


class ByTokens:
    """Batches of about 10 items. It sees that one is full when it has drawn the first item of the next."""

    def __init__(self, sampler):
        self.sampler = sampler

    def __iter__(self):
        batch = []
        for index in self.sampler:
            if sum(10 + item * 37 % 90 for item in [*batch, index]) > 600:
                yield batch
                batch = []
            batch.append(index)
        yield batch


def test_batches_of_any_size_are_counted(build):
    items = range(ITEMS)
    for told, workers, is_shared in ((8, 0, False), (15, 0, False), (8, 1, False), (None, 0, False), (None, 1, True)):
        order = diloco.Sampler(items, told) if told else RandomSampler(items)
        loader = DataLoader(items, batch_sampler=ByTokens(order), num_workers=workers)
        error = two_passes(loader, on_ledger(build, order if told else loader, is_shared))
        check(error <= 16, f"batch_size={told}, {workers} workers: the count is off by {error} items")
    for loader in (StatefulDataLoader(items, 4, shuffle=True, num_workers=1), DataLoader(items, None, shuffle=True)):
        check(two_passes(loader, on_ledger(build, loader)) == 0, f"{type(loader).__name__} is not counted exactly")


class Augmented(list):
    def __getitem__(self, index):
        return -index - 1 if random.random() < 0.5 else index


def test_identity_ignores_augmentation(_build):
    for seed in range(32):
        random.seed(seed)
        check(diloco.Sampler(Augmented(range(9)), 1).identity() == "items=9 seed=0", f"seed {seed}")
        check(random.random() == random.Random(seed).random(), "probing has used up the script's random numbers")
    images = {diloco.Sampler([PIL.Image.new("L", (2, 2), color)], 1).identity() for color in (1, 1, 2)}
    check(len(images) == 2, f"{images}")
    stored = diloco.Sampler([{"x": torch.arange(n), "y": (n, "a", torch.ones(2).numpy())} for n in range(1, 6)], 1)
    check(stored.identity() == "items=5 seed=0 content=779fcc228697eed4", f"stored runs would refuse {stored.identity()}")


def test_progress_moves_at_every_step(_build):
    """Two other learners train at this one's speed, and the syncer reports every 50 steps."""
    progress, total, reported = Progress(1000), 1000, 1000
    for step in range(1, 500):
        total += 30 + (100000 if step == 300 else 0)  # This learner pauses once.
        reported, before = total if step % 50 == 0 else reported, progress.tokens
        progress.step(10, reported)
        check(before < progress.tokens <= total and (step < 100 or progress.tokens == total), f"step {step}")


def test_progress_follows_a_larger_batch_and_falls_with_lost_work(_build):
    progress = Progress(0)
    for step in range(1, 201):
        progress.step(10 if step <= 100 else 2000, 0)
    check(progress.tokens == progress.certain == 201000, progress.tokens)
    progress.step(2000, 203000)
    progress.step(2000, 5000)
    progress.step(2000, 5000)
    check(progress.tokens == progress.certain == 7000, progress.tokens)


def test_progress_is_reported_between_heartbeats(build):
    """The learner ends once it has heard more token counts than the periodic heartbeats can have brought."""
    heard, began, heartbeat_seconds = set(), time.monotonic(), 20

    def until_heard(learner):
        heard.add(learner.info.tokens_all)
        if len(heard) > 3 + (time.monotonic() - began) / heartbeat_seconds:
            sys.exit(0)
        time.sleep(learner.steps / 1000)  # Half the budget lasts 500 s, however late a busy syncer is.

    with WarmJob(build, tokens=4000, heartbeatSeconds=heartbeat_seconds, timeoutSeconds=300) as e:
        e.fork_learner("one", 0, lambda: train_on_numbers(lambda: DataLoader(range(ITEMS), 2), after_step=until_heard))
        e.wait_exit("one.0", 120)
        check(e.status()["tokens"] < 2000, "the learner heard nothing in the first half of the job")


def test_other_data_are_refused(build):
    with job(build) as e:
        start(e, "first", 0)
        e.wait(lambda: e.status()["connected"] == 1, 60, "the first learner")
        start(e, "other", 1, items=ITEMS + 1)
        e.wait_exit("other.0", 60, code=1)
        check(f"items {ITEMS}, here {ITEMS + 1}" in e.log("other.0") and "random_split" in e.log("other.0"), e.log("other.0"))


def test_warmup_length_follows_the_real_steps(build):
    """3/8 of 2400 steps of 2 tokens. The built-in model's step, which the manifest implies, would give 1."""
    def measure(e, uid):
        step = e.status()["step"]
        e.fork_learner(uid, 0, lambda: train_on_numbers(lambda: DataLoader(range(ITEMS), 2)))
        e.until(lambda: e.status()["step"] > step + 10, "ten steps")
        check(e.status()["phase"].lower() == "warmup", f"{e.status()}")
        for name in (f"{uid}.0", "syncer-0"):
            e.signal(name, signal.SIGKILL)
            e.wait_exit(name, 10, code=None)
        return re.findall(r"warm-up length measured steps=(\d+)", e.log("syncer-0"))

    with WarmJob(build, tokens=4800, learners=1, warmup={"steps": -1, "waitShare": 1}) as e:
        check(measure(e, "first") == ["900"], "the length")
        e.start_syncers()
        check(measure(e, "restarted") == ["900"], "a restart has measured again")
        with sqlite3.connect(e.folder / "state-0" / "tape.db") as tape:  # As stored before lengths were measured.
            tape.execute("DELETE FROM counters WHERE name = 'warmup_steps'")
            tape.execute("UPDATE meta SET value = '800' WHERE key = 'warmup_steps'")
        tape.close()
        e.start_syncers()
        check(measure(e, "older") == ["900"], "an older run has not kept its length")


if __name__ == "__main__":
    main([test_each_item_counts_once, test_accumulated_gradients_are_counted, test_batches_of_any_size_are_counted,
          test_identity_ignores_augmentation, test_progress_moves_at_every_step, test_other_data_are_refused,
          test_warmup_length_follows_the_real_steps, test_progress_is_reported_between_heartbeats,
          test_progress_follows_a_larger_batch_and_falls_with_lost_work])
