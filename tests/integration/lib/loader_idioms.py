"""Rows for idioms.py: how public scripts use a loader's length, iterator and dataset, and their schedules.

A row notes a `mean` that must be as under DDP. Unless it sets the rate, a scheduler halves that in each epoch."""
import functools
import itertools

from lib import idioms
from lib.idioms import BATCH, DISTURBANCES, DOUBLED_AND_UNEQUAL, EPOCHS, ITEMS, STEADY, Idiom, note, plain
from lib.torch_jobs import torch

# isort: split
from rich.progress import track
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
    if not own.is_cut:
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
        if not own.train(next(batches)) and own.is_cut:
            break


def iterator_for_all_epochs(own):
    batches = vars(own).setdefault("batches", itertools.chain.from_iterable(itertools.repeat(own.loader)))
    for _ in range(len(own.loader)):
        if not own.train(next(batches)) and own.is_cut:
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
    if not own.is_cut:
        note(mean=count / length)


def slice_of_the_length(own):
    for batch in itertools.islice(own.loader, len(own.loader)):
        own.train(batch)


def look_on_one_rank(own):
    for index, batch in enumerate(own.loader):
        if index % 7 == 0 and torch.distributed.get_rank() == 0:
            print(next(iter(own.loader)))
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


def rate_by_epoch(bar, own):
    for epoch in own.epochs():
        for batch in bar(own.loader):
            own.train(batch, 0.5 ** epoch)


def rate_that_each_epoch_divides(own):
    for epoch in own.epochs():
        own.optimizer.param_groups[0]["lr"] /= 2 if epoch >= 2 else 1
        for batch in own.loader:
            own.train(batch)


def printed_length(own):
    print(len(own.loader), "batches per epoch")
    rate_that_each_epoch_divides(own)


def stored_length(own):
    own.batches = len(own.loader)
    rate_that_each_epoch_divides(own)


def save_at_the_last_batch(is_read_before, own):
    for epoch in own.epochs():
        length = is_read_before and len(own.loader)
        for count, batch in enumerate(own.loader, 1):
            own.train(batch)
            if count == (length or len(own.loader)):
                own.save(f"last-{epoch}")
        note(mean=count / (length or len(own.loader)))


def step_limit(own):
    """The examples of transformers and diffusers."""
    steps = itertools.count(1)
    for _ in own.epochs():
        for batch in own.loader:
            own.train(batch)
            if next(steps) >= EPOCHS * ITEMS // BATCH // 2:
                break


LOADERS = {body.__name__: Idiom(plain(functools.partial(in_each_epoch, body)), DISTURBANCES) for body in (
    evaluation_after_training, evaluation_before_training, evaluation_that_reads_the_length_first,
    accuracy_over_the_dataset, array_by_batch_index, mean_after_training, progress_bar, log_at_each_fifth,
    next_in_a_range, iterator_for_all_epochs, look_at_the_first_batch, zip_with_a_cycle, prefetcher,
    slice_of_the_length)}
LOADERS["evaluation_that_reads_the_length_first"] = Idiom(LOADERS["evaluation_that_reads_the_length_first"].run,
                                                          conflict="mean_after_training")
LOADERS["ramp_beside_a_scheduler"] = Idiom(plain(ramp_beside_a_scheduler), DISTURBANCES)
LOADERS["look_on_one_rank"] = Idiom(plain(functools.partial(in_each_epoch, look_on_one_rank)), DISTURBANCES, ranks=2)
BARS = {"tqdm": tqdm, "rich": track, "tqdm_with_a_total": lambda loader: tqdm(iter(loader), total=len(loader))}
LOADERS |= {f"rate_by_epoch_under_{name}": Idiom(plain(functools.partial(rate_by_epoch, bar)), DISTURBANCES)
            for name, bar in BARS.items()}
# The next rows keep a variable that a restart loses, or need exact lengths, which only a steady job has.
WHOLE_RUNS = (*STEADY, "unequal speeds", DOUBLED_AND_UNEQUAL)
LOADERS["printed_length"] = Idiom(plain(printed_length), WHOLE_RUNS, disturbances=WHOLE_RUNS)
LOADERS["stored_length"] = Idiom(plain(stored_length), WHOLE_RUNS[:3], "table_from_an_earlier_length", WHOLE_RUNS)
LOADERS["step_limit"] = Idiom(plain(step_limit), STEADY[:1], disturbances=("undisturbed", "unequal speeds"))
LOADERS |= {f"save_at_the_last_batch_of_a_length_read_{where}": Idiom(
    plain(functools.partial(save_at_the_last_batch, where == "before")), STEADY, disturbances=STEADY)
    for where in ("before", "inside")}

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
