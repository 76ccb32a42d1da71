#!/usr/bin/env python3
"""The rules of Learner.epochs: ranks agree, a steady job is exact, a displayed length binds nobody, and an epoch
comes again only with a warning."""
import concurrent.futures
import functools
import itertools
import math
import os
import pathlib
import random
import threading
import time
from unittest import mock

from lib.ensemble import check, main
from lib.patience import stretched
from lib.torch_jobs import LOSSLESS, Job, diloco, torch

# isort: split
from diloco._core import loader_lengths
from diloco._core.epoch_length import EpochLength
from diloco._core.epochs import Epochs
from diloco._core.learner import _Job
from rich.progress import track
from torch.utils.data import DataLoader, DistributedSampler
from tqdm import tqdm


def aside(draw, iterate, read, kept):
    """Now and then, does something that a script does on one rank only."""
    kind = draw.choice(["look", "keep", "evaluate", "read", "drop", *[None] * 5])
    if kind == "look":
        next(iterate())
    elif kind == "keep":
        kept.append(iterate())
        next(kept[-1])
    elif kind == "evaluate":
        list(itertools.islice(iterate(), 2))
    elif kind == "read":
        read()
    elif kind == "drop":
        kept.clear()


def rank_in_virtual_time(seed, rank, gather):
    shared, own, kept, counts = random.Random(seed), random.Random(f"{seed} {rank}"), [], []
    whole, count, learners, accumulate = (shared.choice(one) for one in ([4, 30], [1, 4], [1, 2], [1, 1, 3]))
    budget, pace, tokens = count * whole * shared.choice([1, 2]), shared.choice([learners, 3]), 0
    epochs = Epochs(count, budget, 0, None, length := EpochLength(whole, learners, count, seed % 4 == 0), gather)
    iterate = functools.partial(epochs.batches, lambda: range(whole))
    do_aside = functools.partial(aside, own, iterate, lambda: length.read(epochs.loop), kept) if rank < 2 else list
    while tokens < budget:
        do_aside()
        for index, _ in enumerate(iterate()):
            do_aside()
            if index % accumulate == 0:
                tokens += pace * accumulate
                epochs.step(tokens, tokens >= budget, accumulate)
                counts.append((epochs.number, index, epochs.has_last_batch))
            do_aside()
        do_aside()
        counts.append((index, epochs.may_wait))
        epochs.advance()
    return counts


def test_ranks_agree_whatever_one_of_them_does_aside(_build):
    def run(seed, rank):
        def gather(number):
            numbers[rank] = number
            barrier.wait()
            told = list(numbers)
            barrier.wait()
            return told

        try:
            return rank_in_virtual_time(seed, rank, gather)
        finally:
            numbers[rank] = None  # A rank that is still in a collective fails on this.
            barrier.wait()

    with concurrent.futures.ThreadPoolExecutor(3) as pool, mock.patch("diloco._core.library.log"):
        for seed in range(300):
            numbers, barrier = [0] * 3, threading.Barrier(3, timeout=stretched(10))
            found = list(pool.map(functools.partial(run, seed), range(3)))
            check(found[0] == found[1] == found[2], f"seed {seed}: {found}")


def test_one_rank_may_look_evaluate_and_read_lengths(build):
    def script(seed):
        torch.distributed.init_process_group("gloo")
        loader_lengths.watch()
        loader = DataLoader(range(42), 4, sampler=DistributedSampler(range(42)), drop_last=seed % 4 >= 2)
        model, kept, seen = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2)), [], []
        do_aside = functools.partial(aside, random.Random(seed), lambda: iter(loader), lambda: len(loader), kept)
        do_aside = do_aside if torch.distributed.get_rank() == seed % 2 else list
        with diloco.Learner(model, data=loader) as learner:
            for _ in learner.epochs(4):
                do_aside()
                for batch in loader:
                    do_aside()
                    seen.append(batch.tolist())
                    learner.step(len(batch))
                    do_aside()
        return seen

    for seed in range(4):
        items = 40 if seed >= 2 else 42
        with Job(build, 4 * items, learners=1, **LOSSLESS) as job:
            ranks = job.train(functools.partial(script, seed), ranks=2), job.result("learner.1")
        seen = [item for step in zip(*ranks, strict=True) for batch in step for item in batch]
        check(len(seen) >= 4 * items and all(len(set(seen[first:first + items])) == items
                                             for first in range(0, 4 * items, items)), f"seed {seed}: {ranks}")


def test_only_rank_0_may_read_the_loader(build):
    """It broadcasts each batch, as under tensor parallelism. The script reads the length earlier, or in each epoch."""
    def broadcast(loader):
        batches = iter(loader if torch.distributed.get_rank() == 0 else ())
        while True:
            torch.distributed.broadcast_object_list(box := [next(batches, None)])
            if box[0] is None:
                return
            yield box[0]

    def script(reads):
        torch.distributed.init_process_group("gloo")
        loader_lengths.watch()
        loader, loops = DataLoader(range(80), 2, sampler=DistributedSampler(range(80), 1, 0)), []
        if reads == "earlier":
            len(loader)
        with diloco.Learner(torch.nn.Linear(2, 2), data=loader, data_parallel=1) as learner:
            for epoch in learner.epochs(4):
                if reads == "before":
                    len(loader)
                loops.append([epoch, len([learner.step(len(batch)) for batch in broadcast(loader)])])
            return loops, learner.has_result

    for reads, passes in itertools.product(("earlier", "before", "never"), (2, 4)):
        with Job(build, passes * 80, learners=1, **LOSSLESS) as job:
            (loops, has_result), other = job.train(functools.partial(script, reads), ranks=2), job.result("learner.1")
        check(has_result and other == [loops, True] and [epoch for epoch, _ in loops] == [0, 1, 2, 3]
              and abs(sum(batches for _, batches in loops) - 40 * passes) <= 2, f"{reads}, {passes}: {loops}, {other}")


def test_a_rank_that_draws_no_batches_decides_as_rank_0_does(_build):
    """Rank 1 gets rank 0's messages, and as many steps in each loop."""
    def decisions(gather, loops, is_fixed, pace):
        epochs, tokens, found = Epochs(3, 300, 0, None, length := EpochLength(100, 2, 3, is_fixed), gather), 0, []
        while tokens < 300:
            length.read(epochs.loop)
            for _ in epochs.batches(lambda: range(100)) if loops is None else loops[len(found)]:
                epochs.step(tokens := tokens + pace, tokens >= 300, 1)
                steps.append((epochs.number, epochs.is_over, epochs.has_last_batch))
            found.append(steps.copy())
            steps.clear()
            epochs.advance()
        return found

    with mock.patch("diloco._core.library.log"):
        for is_fixed, pace in itertools.product((False, True), (0.5, 1.2, 1.99, 2, 3)):
            said, steps = [], []
            leader = decisions(lambda own, said=said: said.append(own) or [own, 0], None, is_fixed, pace)
            follower = decisions(lambda own, said=said: [said.pop(0), own], leader, is_fixed, pace)
            check(follower == leader and not said, f"{is_fixed}, {pace}: {leader}, {follower}")


def test_a_steady_job_is_exact_although_reports_are_late(_build):
    """The budget is up to 0.9 % off, and the others are a few steps ahead or behind."""
    for seed, reads in itertools.product(range(60), ("before", "inside")):
        draw = random.Random(seed)
        share, count, learners = draw.choice([100, 700]), draw.choice([1, 3, 5]), draw.randint(1, 8)
        budget, steps = round(count * share * learners * 10 * draw.uniform(0.991, 1.009)), 0
        lead, first_report = draw.randint(-1, 1), draw.randrange(share // 3)
        epochs = Epochs(count, budget, 0, None, length := EpochLength(share * learners, learners, count, False))
        has_ended = False
        for number in range(count):
            told, is_last = reads == "before" and length.read(epochs.loop), False
            for drawn, _ in enumerate(epochs.batches(functools.partial(range, share * learners)), 1):
                check(not is_last, f"seed {seed}, {reads}: epoch {number} goes on after its last batch")
                is_last, steps = drawn == (told or length.read(epochs.loop)), steps + 1
                tokens = 10 * (steps + (learners - 1) * (steps + lead) * (steps > first_report))
                ends = not has_ended and tokens >= budget
                epochs.step(tokens, ends, 10 * (not has_ended), may_finish=ends)
                if not (has_ended or ends) and epochs.has_last_batch:
                    epochs.step(tokens, ends := True)
                has_ended |= ends
            check(is_last and epochs.number == number, f"seed {seed}, {reads}: epoch {number} had {drawn} batches")
            epochs.advance()
        check(has_ended and abs(10 * steps * learners / budget - 1) <= 0.01, f"seed {seed}, {reads}: {steps} steps")


def test_a_job_that_ends_early_ends_the_loop_at_once(_build):
    """As after a request to finish, a vote, a deadline or a round budget, whatever the size of the token budget."""
    for reads, count, passes, learners, last in itertools.product(("earlier", "before", "inside"), (1, 3),
                                                                  (1, 300, 10**7), (1, 2), (1, 60, 190)):
        whole, steps = 200 * learners, 0
        length = EpochLength(whole, learners, count, reads == "earlier", passes)
        begin = (count - 1) * passes * whole
        epochs = Epochs(count, count * passes * whole, begin, None, length)
        if reads == "before":
            length.read(epochs.loop)
        for steps, _ in enumerate(epochs.batches(functools.partial(range, whole)), 1):
            if reads == "inside":
                length.read(epochs.loop)
            epochs.step(begin + learners * min(steps, last), steps == last, int(steps <= last), may_finish=True)
        check(steps == last, f"{reads}, {count} epochs of {passes} passes, {learners} learners: {steps} for {last}")


def test_a_slow_start_does_not_shorten_the_last_length(_build):
    """One of two equal learners joins in the epoch before the last, and the job goes on during its first step."""
    for joins, delay in itertools.product(range(410, 580, 20), range(0, 50, 10)):
        epochs = Epochs(4, 800, joins, None, length := EpochLength(200, 2, 4, False))
        tokens = joins + delay
        length.read(epochs.loop)
        for _ in epochs.batches(lambda: range(200)):
            epochs.step(tokens := tokens + 2, False, 1)
        epochs.advance()
        told = length.read(epochs.loop)
        check(epochs.is_last and tokens + 2 * told >= 800, f"{joins}, {delay}: {told} batches from token {tokens} on")


def test_a_job_ends_at_the_last_batch_on_either_side_of_its_budget(build):
    def script():
        loader_lengths.watch()
        model, loader, counts = torch.nn.Linear(2, 2), DataLoader(range(600), 2), []
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, 301)
        with diloco.Learner(model, data=loader, optimizer=optimizer) as learner:
            for _ in learner.epochs(1):
                batches, length = iter(loader), len(loader)
                for _ in range(length):
                    optimizer.step()
                    counts.append(learner.step(len(next(batches))))
                    scheduler.step()
            return length, counts, learner.has_result

    for budget in (595, 605):
        with Job(build, budget, learners=1, **LOSSLESS) as job:
            length, counts, has_result = job.train(script)
            check(length == 300 and counts == [True] * 299 + [False] and has_result, f"{budget}: {length}, {counts}")
            check("comes again" not in (log := job.log("learner.0")) and "trains on" not in log, log)


def test_the_main_learner_gets_its_promised_batches_as_far_as_time_allows(build):
    """The budget ends the job after 60 % of the loop, as faster learners would."""
    def script(late_seconds, ranks):
        os.environ["DILOCO_JOB_FILE"] = "limited.json"
        pathlib.Path("limited.json").write_text('{"spec": {"learners": {"afterTrainingSeconds": 100}}}')
        if ranks > 1:
            torch.distributed.init_process_group("gloo")
        loader_lengths.watch()
        model, loader = torch.nn.Linear(2, 2), DataLoader(range(600), 2, sampler=DistributedSampler(range(600), 1, 0))
        with diloco.Learner(model, data=loader, data_parallel=1) as learner:
            for _ in learner.epochs(1):
                length, count = len(loader), 0
                for batch in loader:
                    count += 1
                    model.weight.data += 1
                    # Empty steps beyond the budget would outrun the syncer's STOP.
                    time.sleep(late_seconds if count > 180 and learner.is_main else 0)
                    learner.step(len(batch))
            return length, count, model.weight.tolist()

    for late_seconds, ranks in ((0, 1), (0, 2), (1, 1), (1, 2)):
        with Job(build, 360, learners=1, **LOSSLESS) as job:
            length, count, weight = job.train(functools.partial(script, late_seconds, ranks), ranks=ranks)
            check(length == 300 and (count < 190 if late_seconds else count == 300), f"{late_seconds}: {count}")
            check(weight == job.export()["weight"].tolist(), "steps after the end were not undone")
            log = job.log("learner.0")
            check(("afterTrainingSeconds" in log) == bool(late_seconds) and "trains on" not in log, log)


def test_only_the_main_learner_takes_many_steps_after_the_end(_build):
    for is_main, reads in itertools.product((False, True), ("earlier", "before", "never")):
        epochs = Epochs(1, 400, 0, None, length := EpochLength(400, 2, 1, reads == "earlier"))
        if reads == "before":
            length.read(epochs.loop)
        for steps, _ in enumerate(epochs.batches(lambda: range(400)), 1):
            epochs.step(4 * min(steps, 100), steps == 100, int(steps <= 100), may_finish=True, is_main=is_main)
        check(steps == (200 if is_main and reads == "before" else 100), f"{is_main}, {reads}: {steps} steps")


def test_any_learner_gets_the_margin_of_its_last_length(_build):
    """It joins in the last epoch, so its length overstates its share."""
    for count, position in itertools.product((1, 4, 30), (0.1, 0.5)):
        budget, begin = 400 * count, 400 * (count - 1 + position)
        epochs = Epochs(count, budget, begin, None, length := EpochLength(400, 2, count, False))
        told, needed = length.read(epochs.loop), round((budget - begin) / 2)
        for steps, _ in enumerate(epochs.batches(lambda: range(400)), 1):
            epochs.step(begin + 2 * min(steps, needed), steps == needed, int(steps <= needed), may_finish=True)
        check(steps == told > needed, f"{count} epochs, from {position}: {steps} of {told} batches")


def test_a_learner_waits_once_for_others_that_have_stalled(build):
    """The last batch and the end of the loop are two occasions to wait, with no step between them."""
    def script():
        loader_lengths.watch()
        loader, steps, waits = DataLoader(range(600), 2), 0, []
        with (diloco.Learner(torch.nn.Linear(2, 2), data=loader) as learner,
              mock.patch.object(learner, "_watch_job", lambda: waits.append(steps) or _Job.STALLS)):
            for _ in learner.epochs(1):
                for _, batch in zip(range(len(loader)), loader, strict=False):
                    steps += 1
                    learner.step(len(batch))
            return waits, steps

    with Job(build, 605, learners=1, **LOSSLESS) as job:
        check((found := job.train(script))[0] == [300] and found[1] >= 303, f"{found}")


def test_a_faster_learner_waits_in_its_last_step(_build):
    """Its loop may accumulate batches with a rest, and draw some ahead. The others have done a half or a tenth."""
    for accumulate, ahead, (learners, pace) in itertools.product((1, 3, 4), (0, 1, 2, 5), ((2, 1.5), (8, 1.7))):
        epochs = Epochs(1, 100 * learners, 0, None, length := EpochLength(100 * learners, learners, 1, False))
        length.read(epochs.loop)
        batches, waits = epochs.batches(lambda: range(10**6)), []
        queue, count = list(itertools.islice(batches, ahead)), 0
        while queue := [*queue, *itertools.islice(batches, 1)]:
            queue, count = queue[1:], count + 1
            if count % accumulate == 0:
                epochs.step(pace * count, False, accumulate)
                waits.append(epochs.has_last_batch)
        check(count == 100 and waits == [False] * (100 // accumulate - 1) + [True],
              f"{accumulate} batches a step, {ahead} ahead, {learners} learners: {count} batches, {waits}")


def test_a_second_loop_in_an_epoch_that_is_over_makes_one_pass(_build):
    """As for a GAN's other half, over a stream without a length."""
    epochs, tokens, loops = Epochs(3, 300, 0, None), 0, []
    for _ in range(2):
        first = tokens
        for _ in epochs.batches(lambda: range(7)):
            epochs.step(tokens := tokens + 1, tokens >= 300, 1)
        loops.append(tokens - first)
    check(loops == [100, 7], f"{loops}")


class Wrapper:
    def __init__(self, loader):
        self.loader = loader

    def __len__(self):
        return len(self.loader)


def print_length(loader):
    print(len(loader), f"of {len(loader)}")


def print_and_keep_length(loader):
    print(length := len(loader))
    return length


def test_a_length_that_is_only_displayed_is_not_read(build):
    displays = [tqdm, lambda loader: next(iter(track(loader))), lambda loader: tqdm(Wrapper(loader)), print_length,
                lambda loader: tqdm(enumerate(loader), total=len(loader))]
    reads = [len, lambda loader: len(Wrapper(loader)), lambda loader: len(tqdm(loader)), print_and_keep_length,
             lambda loader: tqdm(range(len(loader))),
             lambda loader: (tqdm(total=len(loader)), len(loader))]

    def is_read(ask):
        ask(loader := DataLoader(range(8), 2))
        return loader_lengths.measure(loader)[1]

    def run():
        loader_lengths.watch()
        return [is_read(ask) for ask in displays + reads]

    with Job(build) as job:
        check((found := job.call(run)) == [False] * len(displays) + [True] * len(reads), f"{found}")


def epochs_and_warnings(pace, is_fixed=False, reads=False, limit=math.inf):
    """One of two learners, in three epochs of 100 batches. The job trains `pace` batches in each of its steps."""
    epochs = Epochs(3, 300, 0, None, length := EpochLength(40 if is_fixed else 100, 2, 3, is_fixed))
    numbers, steps, tokens = [], 0, 0
    with mock.patch("diloco._core.epochs.warn_once") as warn:
        while tokens < 300:
            numbers.append(epochs.number)
            if reads:
                length.read(epochs.loop)
            for _ in epochs.batches(lambda: range(length.whole)):
                steps, tokens = steps + 1, tokens + pace(tokens)
                epochs.step(tokens, tokens >= 300, 1)
                if steps >= limit:
                    break
            if epochs.may_wait and pace(tokens) > 1:  # The other learner trains the rest.
                break
            epochs.advance()
    return numbers, {call.args[1] for call in warn.call_args_list}


def test_a_learner_runs_ahead_or_says_why_an_epoch_comes_again(_build):
    for options in ({"is_fixed": True, "pace": lambda _: 2.1}, {"limit": 140, "pace": lambda _: 2},
                    {"limit": 150, "pace": lambda _: 1.3},
                    {"reads": True, "pace": lambda tokens: 2 if tokens < 200 else 1.2}):
        check((found := epochs_and_warnings(**options)) == ([0, 1, 2], set()), f"{options}: {found}")
    for cause, options in (("before learner.epochs", {"is_fixed": True, "pace": lambda _: 1.9}),
                           ("step limit", {"limit": 140, "pace": lambda _: 1.3}),
                           ("the last loop", {"reads": True, "pace": lambda tokens: 2 if tokens < 220 else 1})):
        numbers, causes = epochs_and_warnings(**options)
        check(len(numbers) > 3 and len(causes) == 1 and cause in causes.pop(), f"{cause}: {numbers}, {causes}")


if __name__ == "__main__":
    main([test_ranks_agree_whatever_one_of_them_does_aside, test_one_rank_may_look_evaluate_and_read_lengths,
          test_only_rank_0_may_read_the_loader, test_a_rank_that_draws_no_batches_decides_as_rank_0_does,
          test_a_steady_job_is_exact_although_reports_are_late, test_a_slow_start_does_not_shorten_the_last_length,
          test_a_job_ends_at_the_last_batch_on_either_side_of_its_budget,
          test_the_main_learner_gets_its_promised_batches_as_far_as_time_allows,
          test_only_the_main_learner_takes_many_steps_after_the_end,
          test_any_learner_gets_the_margin_of_its_last_length,
          test_a_job_that_ends_early_ends_the_loop_at_once, test_a_learner_waits_once_for_others_that_have_stalled,
          test_a_faster_learner_waits_in_its_last_step, test_a_second_loop_in_an_epoch_that_is_over_makes_one_pass,
          test_a_length_that_is_only_displayed_is_not_read, test_a_learner_runs_ahead_or_says_why_an_epoch_comes_again])
