"""Rows for idioms.py: how public scripts use a loader's length, iterator and dataset, and their schedules.

A row notes a `mean` that must be as under DDP. Unless it sets the rate, a scheduler halves that in each epoch."""
import functools
import itertools

from lib import idioms
from lib.idioms import BATCH, DISTURBANCES, EPOCHS, ITEMS, Idiom, note, plain
from lib.torch_jobs import torch

# isort: split
from torch.optim import lr_scheduler, swa_utils
from tqdm import tqdm


def evaluation_after_training(own):
    for batch in own.loader:
        own.train(batch)
    note(mean=sum(1 for _ in own.loader) / len(own.loader))
    note(mean=round(sum(1 / len(own.loader) for _ in own.loader), 6))


def evaluation_before_training(own):
    note(mean=sum(1 for _ in own.loader) / len(own.loader))
    for batch in own.loader:
        own.train(batch)


def evaluation_that_reads_the_length_first(own):
    for batch in own.loader:
        own.train(batch)
    batches = len(own.loader)
    note(mean=sum(1 for _ in own.loader) / batches)


def accuracy_over_the_dataset(own):
    for batch in own.loader:
        own.train(batch)
    note(mean=sum(map(len, own.loader)) * own.ranks / len(own.loader.dataset))
    note(mean=sum(map(len, own.loader)) / len(own.loader.sampler))


def array_by_batch_index(own):
    losses = torch.zeros(len(own.loader))
    for index, batch in enumerate(own.loader):
        own.train(batch)
        losses[index] = 1
    if not own.learner.ended:
        note(mean=losses.mean().item())


def mean_after_training(own):
    note(mean=len([own.train(batch) for batch in own.loader]) / len(own.loader))


def progress_bar(own):
    for batch in (bar := tqdm(own.loader)):
        own.train(batch)
    note(mean=bar.n / len(own.loader))


def log_at_each_fifth(own):
    for index, batch in enumerate(own.loader):
        own.train(batch)
        if index % (len(own.loader) // 5) == 0:
            print(f"{index * len(batch)} of {len(own.loader.dataset)}")


def next_in_a_range(own):
    batches = iter(own.loader)
    for _ in range(len(own.loader)):
        if not own.train(next(batches)):
            break


def iterator_for_all_epochs(own):
    batches = vars(own).setdefault("batches", itertools.chain.from_iterable(itertools.repeat(own.loader)))
    for _ in range(len(own.loader)):
        if not own.train(next(batches)):
            break


def look_at_the_first_batch(own):
    print(next(iter(own.loader)), next(kept := iter(own.loader)), kept)
    array_by_batch_index(own)


def zip_with_a_cycle(own):
    for batch, _ in tqdm(zip(own.loader, itertools.cycle(range(7))), total=len(own.loader)):
        own.train(batch)


def prefetcher(own):
    length, pairs = len(own.loader), itertools.pairwise(itertools.chain(own.loader, [None]))
    count = len([own.train(batch) for batch, _ in pairs])
    if not own.learner.ended:
        note(mean=count / length)


def slice_of_the_length(own):
    for batch in itertools.islice(own.loader, len(own.loader)):
        own.train(batch)


def in_each_epoch(body, own):
    scheduler = lr_scheduler.ExponentialLR(own.optimizer, 0.5)
    for _ in own.epochs():
        body(own)
        scheduler.step()


def ramp_beside_a_scheduler(own):
    """A KL weight. It has to be within its epoch's part of the ramp."""
    total = EPOCHS * len(own.loader)
    scheduler = lr_scheduler.CosineAnnealingLR(own.optimizer, total)
    for epoch in own.epochs():
        for index, batch in enumerate(tqdm(own.loader)):
            note(mean=EPOCHS * (epoch * len(own.loader) + index) // total - epoch)
            own.train(batch)
            scheduler.step()


LOADERS = {body.__name__: Idiom(plain(functools.partial(in_each_epoch, body)), DISTURBANCES) for body in (
    evaluation_after_training, evaluation_before_training, evaluation_that_reads_the_length_first,
    accuracy_over_the_dataset, array_by_batch_index, mean_after_training, progress_bar, log_at_each_fifth,
    next_in_a_range, iterator_for_all_epochs, look_at_the_first_batch, zip_with_a_cycle, prefetcher,
    slice_of_the_length)}
LOADERS["evaluation_that_reads_the_length_first"] = Idiom(LOADERS["evaluation_that_reads_the_length_first"].run,
                                                          conflict="mean_after_training")
LOADERS["ramp_beside_a_scheduler"] = Idiom(plain(ramp_beside_a_scheduler), DISTURBANCES)

STEPS = EPOCHS * ITEMS // BATCH // 2
# The arguments of each scheduler, for a run of n of its steps.
ARGUMENTS = {
    "LambdaLR": lambda _, n: [lambda step: max(1 - step / n, 0)],
    "MultiplicativeLR": lambda _, n: [lambda _: 1 - 1 / n],
    "StepLR": lambda _, n: [n // 4, 0.8], "MultiStepLR": lambda _, n: [[n // 2, 3 * n // 4]],
    "ConstantLR": lambda _, n: [0.5, n // 4], "LinearLR": lambda _, n: [0.1, 1, n // 4],
    "ExponentialLR": lambda _, n: [1 - 1 / n], "PolynomialLR": lambda _, n: [n], "CosineAnnealingLR": lambda _, n: [n],
    "CyclicLR": lambda _, n: [0.001, 0.01, n // 4], "CosineAnnealingWarmRestarts": lambda _, n: [n // 2],
    "OneCycleLR": lambda _, n: [0.01, n + 1], "ReduceLROnPlateau": lambda _, n: ["min", 0.5, n // 4],
    "SequentialLR": lambda one, n: [[made("LinearLR", one, n), made("PolynomialLR", one, n - n // 4)], [n // 4]],
    "ChainedScheduler": lambda one, n: [[made("ConstantLR", one, n), made("ExponentialLR", one, n)]]}


def made(name, optimizer, length):
    return getattr(lr_scheduler, name)(*[optimizer] * (name != "ChainedScheduler"), *ARGUMENTS[name](optimizer, length))


def scheduled(name, per_step, own):
    scheduler, score = made(name, own.optimizer, STEPS if per_step else EPOCHS), [1.0] * ("Plateau" in name)
    for _ in own.epochs():
        for batch in tqdm(own.loader):
            own.train(batch)
            if per_step:
                scheduler.step(*score)
        if not per_step:
            scheduler.step(*score)


def warm_up(factor, own):
    length, steps = len(own.loader), itertools.count(1)
    for epoch in own.epochs():
        for index, batch in enumerate(own.loader):
            own.train(batch, factor(own.learner, next(steps), epoch + (index + 1) / length))


def weight_averaging(own):
    schedulers = lr_scheduler.CosineAnnealingLR(own.optimizer, EPOCHS), swa_utils.SWALR(own.optimizer, 0.005)
    for epoch in own.epochs():
        progress_bar(own)
        schedulers[epoch >= 2].step()


WARM_UPS = {"counter": lambda _, step, __: min(step / 20, 1), "first_epoch": lambda _, __, epoch: min(epoch, 1),
            "steps": lambda learner, *_: min((learner.steps + 1) / 20, 1),
            "counter_and_progress": lambda learner, step, _: min(step / 20, 1 - learner.progress / 2),
            "staircase": lambda _, __, epoch: min(epoch, 0.8 ** int(epoch - 1e-6))}
# Correct scripts whose rates need not be those of DDP.
SCHEDULES = {name: idioms.Idiom(plain(loop)) for name, loop in (
    *((f"{name}_per_{unit}", functools.partial(scheduled, name, unit == "step"))
      for name in sorted(set(lr_scheduler.__all__) - {"LRScheduler"}) for unit in ("step", "epoch")),
    *((f"warm_up_by_{name}", functools.partial(warm_up, factor)) for name, factor in WARM_UPS.items()),
    ("weight_averaging", weight_averaging))}
