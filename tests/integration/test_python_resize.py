#!/usr/bin/env python3
"""A learner that restarts with another number of ranks keeps its optimizer state and its place in the data, and
learning-rate schedules end with the job's budget."""
import functools
import logging.handlers
import math
import os
import signal
import warnings

from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, shard, torch

# isort: split
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, DistributedSampler

from diloco._model import unexchanged
from diloco._core.checks import decay_end
from diloco._core.rate_judge import RateJudge
from diloco._optim import objects
from diloco._state.pace import JobPace
from diloco._state.schedule import Schedule

BUDGET, BATCH, LENGTH = 600, 2, 200


def replicate(model):
    torch.distributed.init_process_group("gloo")
    return torch.nn.parallel.DistributedDataParallel(model)


def train(wrap, stops_after=None):
    """Returns the items and the rate of each step. It stops as under torchrun, which signals the process group."""
    os.setpgid(0, 0)
    model, ranks, items, steps = wrap(torch.nn.Linear(8, 8)), int(os.environ["WORLD_SIZE"]), range(999), []
    loader = DataLoader(items, BATCH, sampler=DistributedSampler(items), num_workers=1)
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
    scheduler = lr_scheduler.CosineAnnealingLR(optimizer, BUDGET // (BATCH * ranks))

    def save(when):
        state = {f"{index}/{key}": unexchanged.whole(value) for index, values in optimizer.state_dict()["state"].items()
                 for key, value in values.items()}
        torch.save(state, f"{os.environ['DILOCO_UID']}.{os.environ['RANK']}.{when}")

    with diloco.Learner(model, data=loader, optimizer=optimizer) as learner:
        save("first")
        for batch in loader:
            model(torch.randn(BATCH, 8)).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            steps.append((batch.tolist(), optimizer.param_groups[0]["lr"]))
            scheduler.step()
            if not learner.step(tokens=BATCH):
                break
            if len(steps) == stops_after:
                torch.distributed.barrier()
                os.killpg(0, signal.SIGTERM)
        save("last")
    return steps


def test_a_resized_learner_continues(build):
    """The job's only learner, so that its state can only come from its own files."""
    for wrap, before, after in ((shard, 2, 3), (replicate, 3, 2)):
        with Job(build, BUDGET, learners=1, **LOSSLESS) as job:
            first = job.train(functools.partial(train, wrap, 30), "before", before)
            then = job.train(functools.partial(train, wrap), "after", after)
            check_close(job.load("after.0.first"), job.load("before.0.last"), f"from {before} ranks to {after}")
            trained = [item for uid, ranks, end in (("before", before, len(first) - 1), ("after", after, None))
                       for rank in range(ranks) for items, _ in job.result(f"{uid}.{rank}")[:end] for item in items]
            check(len(set(trained)) == len(trained) >= BUDGET - BATCH * before, f"{sorted(trained)}")
            check(abs(then[0][1] - first[-1][1]) < 5e-4, f"the rate jumps from {first[-1][1]} to {then[0][1]}")
            check(then[-1][1] < 1e-5 < then[-10][1], f"the last rates are {[rate for _, rate in then[-10:]]}")


def half_cosine(step, num_training_steps):
    return 0.5 + 0.5 * math.cos(math.pi * step / num_training_steps)


SCHEDULERS = {
    "late decay": lambda optimizer: lr_scheduler.LambdaLR(
        optimizer, lambda step: max(0, min((step + 1) / 10, 1, (LENGTH - step) / 40))),
    "cosine": lambda optimizer: lr_scheduler.CosineAnnealingLR(optimizer, LENGTH),
    "one cycle": lambda optimizer: lr_scheduler.OneCycleLR(optimizer, 1.0, LENGTH + 1, cycle_momentum=False),
    "warm-up and decay": lambda optimizer: lr_scheduler.SequentialLR(optimizer, [
        lr_scheduler.LinearLR(optimizer, 0.1, 1, 40), lr_scheduler.LinearLR(optimizer, 1, 0, LENGTH - 40)], [40]),
    "transformers": lambda optimizer: lr_scheduler.LambdaLR(
        optimizer, functools.partial(half_cosine, num_training_steps=LENGTH)),
}


class ByCounter(lr_scheduler.CosineAnnealingLR):
    """As if the script passed its own counter to step()."""

    def step(self):
        self.last_epoch = getattr(self.optimizer, "count", -1)
        self.optimizer.count = self.last_epoch + 1
        super().step()


def run(make, progresses, steps=LENGTH, is_steady=False, steps_late=False, learners=1, every=1):
    """Returns the rate after each step, and the warnings or the refusal. Without `steps` there is no job. The script
    steps its schedulers at `every` step."""
    optimizer, rates = torch.optim.SGD([torch.zeros(1, requires_grad=True)], lr=1.0), []
    scheduler, heard = make(optimizer), logging.handlers.BufferingHandler(100)
    schedule, judge = Schedule([optimizer], scheduler, set()), RateJudge(False)
    judge.pass_steps = every
    schedule.begin(None, False, JobPace(0, 0, is_steady))
    logging.getLogger("diloco").addHandler(heard)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        for step, progress in enumerate(progresses, 1):
            optimizer.step()
            for one in objects.flatten(scheduler, "scheduler") if not steps_late and step % every == 0 else ():
                one.step()
            schedule.stepped(step)
            if steps:
                schedule.follow(JobPace(progress, steps, is_steady, learners=learners))
                schedule.report(judge, None)
            if steps_late:
                scheduler.step()
            rates.append(optimizer.param_groups[0]["lr"])
    logging.getLogger("diloco").removeHandler(heard)
    try:
        judge.raise_if_refused()
    except diloco.Refused as refusal:
        return rates, [f"refused: {refusal}"]
    return rates, [text for record in heard.buffer if "scheduler follows the job" not in (text := record.getMessage())]


def even(steps):
    return [step / steps for step in range(1, round(steps) + 1)]


EVEN = even(LENGTH)
# Learners leave, then more come than there were, and the last one trains past the budget.
UNEVEN = [min(place / LENGTH, 1) for place in (*range(1, 50), *(50 + i / 4 for i in range(200)), *range(100, 230, 3))]


def test_schedules_of_known_length_follow_the_job(_build):
    for name, make in SCHEDULERS.items():
        plain = run(make, EVEN, steps=None)[0]
        check(run(make, EVEN) == (plain, []), f"{name}: an undisturbed job has another schedule")
        check(run(make, UNEVEN[:LENGTH], is_steady=True)[0] == plain, f"{name}: a job's only learner has another one")
        rates, heard = run(make, even(LENGTH / 2), LENGTH / 2, is_steady=True)
        check(rates == plain[:LENGTH // 2] and "lasts 200 steps" in heard[0], f"{name} in a short job: {heard}")
        for steps in (1.2 * LENGTH, 3 * LENGTH):
            rates, heard = run(make, even(steps), steps, is_steady=True)
            rest = rates[rates.index(max(rates)):]
            check(rest == sorted(rest, reverse=True) and rest[-1] < 1e-3 and not heard, f"{name} climbs in {steps}")
        for steps_late in (False, True):
            rates, heard = run(make, UNEVEN, steps_late=steps_late)
            for progress, rate in zip(UNEVEN, rates):
                place = round(progress * LENGTH) - 1
                check(any(math.isclose(rate, near, abs_tol=1e-3) for near in plain[max(place - 3, 0):place + 5]),
                      f"{name}: {rate} at {progress}")
            check(rates[-1] < 1e-3 and not heard, f"{name} ends with {rates[-1]}: {heard}")


def test_a_late_decay_is_reached_with_a_share_of_the_steps(_build):
    rates, heard = run(SCHEDULERS["late decay"], EVEN[3::4], steps=LENGTH / 4)
    check(rates[len(rates) // 2] == 1 and rates[-1] == 0 and not heard, f"{rates}: {heard}")


def test_the_end_of_a_decay_is_found_from_its_values(_build):
    def strict(step):
        assert step <= 400
        return min(1, (400 - step) / 80)

    rows = [(strict, 400), (lambda step: 1 - step / 400, 400), (lambda step: 1 + math.cos(math.pi * step / 400), 400),
            (lambda step: max(0.1, min(step / 50, 1, (10**6 - step) / 10**5)), 990_000),
            (lambda _: 1, 0), (lambda step: min(step / 10, 1), 0), (lambda step: 0.9 ** step, 0),
            (lambda step: (1 + step) ** -0.5, 0), (lambda step: 0.1 ** min(step // 100, 2), 0),
            (lambda step: 1 + math.cos(math.pi * (step % 100) / 100), 0),
            (lambda step: min(1, max(0.5, 2 - step / 100), 5 - step / 200), 0)]
    for row, (schedule, end) in enumerate(rows):
        check((found := decay_end(schedule, 10**7)) == end, f"row {row}: {found}")


def drops(rates):
    return [round(step / len(rates), 2) for step in range(1, len(rates)) if rates[step] < rates[step - 1]]


def constant(optimizer, factor):
    return lr_scheduler.ConstantLR(optimizer, factor, 10**9)


def test_milestones_are_reached_once_with_any_batch(_build):
    """They are at 60 % and 85 % of 1,000 steps. A learner has these steps only if the script has divided its batch."""
    for make, every in (
            (lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [600, 850]), 1),
            (lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [600, 850, 10**5]), 1),
            (lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [60, 85]), 10),
            (lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda at: 0.1 ** ((at >= 600) + (at >= 850))), 1),
            (lambda own: lr_scheduler.ChainedScheduler([constant(own, 1), lr_scheduler.MultiStepLR(own, [600, 850])]),
             1),
            (lambda own: lr_scheduler.SequentialLR(own, [constant(own, 0.1 ** i) for i in range(3)], [600, 850]), 1)):
        for learners, steps in ((2, 500), (4, 250), (2, 1000), (4, 1000), (1, 1000)):
            rates, heard = run(make, even(steps), steps, learners == 1, learners=learners, every=every)
            check(len(found := drops(rates)) == 2 and math.dist(found, (0.6, 0.85)) < 0.03 and not heard
                  and rates == sorted(rates, reverse=True), f"{learners} learners of {steps} steps: {found}, {heard}")
    at_the_end = run(lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [500, 1000]), even(980), 980, learners=2)
    check(drops(at_the_end[0]) == [0.51], f"{drops(at_the_end[0])}")


def test_a_schedule_per_epoch_runs_its_course_once_in_any_loop(_build):
    for make in (lambda optimizer: lr_scheduler.CosineAnnealingLR(optimizer, 8),
                 lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda at: (1 + math.cos(math.pi * at / 8)) / 2)):
        alone = run(make, even(160), steps=None, every=20)[0]
        check(run(make, even(160), 160, learners=2, every=20) == (alone, []), "a job that fits has other rates")
        for steps in (80, 180, 300):
            rates, heard = run(make, even(steps), steps, steps > 160, learners=1 + (steps < 160), every=20)
            check(rates == sorted(rates, reverse=True) and math.isclose(rates[-2], alone[-2]) and not heard
                  and abs(rates[steps * 9 // 16] - 0.5) < 0.2, f"{steps} steps: {rates}, {heard}")


def test_other_schedules_keep_their_course_or_are_refused(_build):
    def pair(optimizer):
        return [lr_scheduler.LinearLR(optimizer, 0.1, 1, 10), lr_scheduler.MultiStepLR(optimizer, [150])]

    early, progress = UNEVEN[:90], [0.5]
    for make in (lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda step: (1 + step) ** -0.5),
                 lambda optimizer: lr_scheduler.ExponentialLR(optimizer, 0.99)):
        plain, (rates, heard) = run(make, EVEN, steps=None)[0], run(make, UNEVEN)
        check(run(make, EVEN, learners=2) == (plain, []), "an undisturbed job has another schedule")
        check(math.isclose(rates[-1], plain[-1]) and rates == sorted(rates, reverse=True) and not heard, f"{rates}")
    for make, steps, text in (
            (SCHEDULERS["cosine"], 100 * LENGTH, "CosineAnnealingLR lasts 200 steps, but the job's budget lasts about"),
            (pair, LENGTH, "refused: MultiStepLR counts this learner's steps, which have drifted"),
            (lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda _: 1 - progress[0]), LENGTH, None),
            (lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda step: min(step / 10, 1)), LENGTH, None),
            (lambda optimizer: lr_scheduler.LinearLR(optimizer, 0.1, 1, 40), LENGTH, None)):
        rates, heard = run(make, early, steps)
        check(rates == run(make, early, steps=None)[0], f"the schedule was changed: {heard}")
        check([line.startswith(text) and "learner.progress" in line for line in heard] == [True] * bool(text), heard)
        check(steps != LENGTH or not run(make, EVEN)[1], "a warning in an undisturbed job")
    check("refused" in run(lambda optimizer: ByCounter(optimizer, LENGTH), early)[1][0], "step(n) undoes the pacing")
    check("refused" in run(pair, even(100)[:20], 100, learners=2)[1][0], "a milestone that is never reached")
    for learners in (1, 2):
        heard = run(lambda own: lr_scheduler.StepLR(own, 2), EVEN, LENGTH, learners == 1, False, learners, every=20)[1]
        check(["refused" in line and "learner.epochs" in line for line in heard] == [True] * (learners - 1), heard)


if __name__ == "__main__":
    main([test_a_resized_learner_continues, test_schedules_of_known_length_follow_the_job,
          test_a_late_decay_is_reached_with_a_share_of_the_steps, test_the_end_of_a_decay_is_found_from_its_values,
          test_milestones_are_reached_once_with_any_batch, test_a_schedule_per_epoch_runs_its_course_once_in_any_loop,
          test_other_schedules_keep_their_course_or_are_refused])
