#!/usr/bin/env python3
"""A hand-written loop keeps its samplers, optimizers and saving method in a job, or is told that it cannot."""
import cProfile
import functools
import gc
import itertools
import json
import pathlib
import random
import tempfile
import time
from unittest import mock

from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, torch

# isort: split
import numpy
import safetensors.torch
from torch.utils.data import DataLoader, DistributedSampler, WeightedRandomSampler

from diloco._core.bookmarks import Bookmarks
from diloco._data import order
from diloco._optim.weight_copies import WeightCopies
from lib.number_learner import train_on_numbers


def linear():
    torch.manual_seed(0)
    return torch.nn.Linear(16, 16)


def take_step(model, optimizer):
    inputs = torch.randn(8, 16)
    (model(inputs) - inputs).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()


def trained(job, uid):
    return [int(item) for item in (job.folder / f"{uid}.0.items").read_text().split()]


def run_until_merged(job, loaders):
    for number, make in enumerate(loaders):
        job.fork_learner(f"l{number}", number, functools.partial(train_on_numbers, make))
        job.until(lambda number=number: job.learner(number)["pushesMerged"] > 1, "merged pushes")
    job.stop_job()
    for number in range(len(loaders)):
        job.result(f"l{number}.0")
    return [trained(job, f"l{number}") for number in range(len(loaders))]


class Endless:
    """Yields the multiples of three in a random order, without a length."""

    def __iter__(self):
        for first in itertools.count(0, 10):
            yield from (3 * (first + torch.randperm(10))).tolist()


def test_learners_share_the_order_of_the_script(build):
    """The last learner of a row has another order. It takes over a mere shuffle, and keeps any other sampler."""
    items = range(10**6)

    def weighted(seed):
        generator = torch.Generator().manual_seed(seed)
        return DataLoader(items, 2, sampler=WeightedRandomSampler([0, 1] * 500, 10**4, generator=generator))

    rows = [([lambda: DataLoader(items, 2, sampler=Endless())] * 2, lambda item: item % 3 == 0, True),
            ([lambda: DataLoader(items, 2, sampler=DistributedSampler(items, 1, 0, seed=9)),
              lambda: DataLoader(items, 2, shuffle=True)], lambda _: True, True),
            ([lambda: DataLoader(items, 2, sampler=diloco.Sampler(items, 2)),  # The order of stored runs.
              lambda: DataLoader(items, 2, sampler=DistributedSampler(items, 1, 0, seed=9))], lambda _: True, True),
            ([lambda: weighted(1), lambda: weighted(2)], lambda item: item % 2 == 1, False)]
    for row, (loaders, is_allowed, is_shared) in enumerate(rows):
        with Job(build, interval=8, data={"leaseSequences": 2000}) as job:
            first, second = run_until_merged(job, loaders)
            check(all(map(is_allowed, first + second)), f"row {row}: items that the sampler never yields")
            check(not is_shared or not set(first) & set(second), f"row {row}: repeated items")
            check(("gives another order" in job.log("l1.0")) != is_shared, f"row {row}: {job.log('l1.0')}")


def test_an_order_has_a_memory_limit(_build):
    sampler, kept = range(3 * order.CHUNK + 5), order.KEPT_MAX
    own, order.KEPT_MAX = order.ScriptOrder(sampler, DataLoader(sampler), None, False, False), 2 * order.CHUNK
    try:
        check(own.at(5 * len(sampler) - 1, 2) == [sampler[-1], 0] and len(own._chunks) <= 3, "the end of a pass")
        check(len(own.at(0, 9)) == len(own.at(order.UNLEASED_FIRST + 77, 9)) == 9, "forgotten or unleased positions")
    finally:
        order.KEPT_MAX = kept


class Counted:
    """Notes each pass that any copy draws. Its order depends on a counter and on `draw`."""

    passes = []

    def __init__(self, generator, draw):
        self.generator, self.draw, self.count, self.items = generator, draw, 0, list(range(50))

    def __iter__(self):
        self.count += 1
        Counted.passes.append(self.count)
        return iter([item + self.count for item in self.draw(self)])


def test_a_joiner_skips_the_earlier_passes_of_a_sampler(_build):
    def shuffled_in_place(own):  # The list is state that is not handed over.
        random.shuffle(own.items)
        return own.items

    rows = [(lambda: None, lambda _: torch.randperm(50).tolist()),
            (lambda: None, lambda _: random.sample(range(50), 50)),
            (lambda: None, lambda _: numpy.random.permutation(50).tolist()),
            (torch.Generator, lambda own: torch.randperm(50, generator=own.generator).tolist()),
            (lambda: random.Random(1), lambda own: own.generator.sample(range(50), 50)),
            (lambda: numpy.random.default_rng(1), lambda own: own.generator.permutation(50).tolist()),
            (lambda: None, shuffled_in_place)]
    for row, (generator, draw) in enumerate(rows):
        old, joiner = (order.ScriptOrder(Counted(generator(), draw), DataLoader([]), None, False, False) for _ in "ab")
        old.at(0, 60 * 50)
        joiner.restore(json.loads(json.dumps(old.capture())))
        expected = old.at(59 * 50 + 7, 100)
        Counted.passes.clear()
        check(joiner.at(59 * 50 + 7, 100) == expected, f"row {row}: another order")
        check(len(Counted.passes) == (62 if draw is shuffled_in_place else 4), f"row {row}: {Counted.passes}")
        check(joiner.at(120, 40) == old.at(120, 40), f"row {row}: a lease that has come back")
        check(joiner.at(70 * 50, 9) == old.at(70 * 50, 9), f"row {row}: a later pass")


def test_a_rank_with_its_own_seed_continues_from_its_bookmark(_build):
    def make(seed):
        sampler = Counted(None, lambda _: torch.randperm(50).tolist())
        own = order.ScriptOrder(sampler, DataLoader([]), None, False, False)
        own.seed, own.bookmarks = seed, Bookmarks(folder, str(seed))
        return own

    with tempfile.TemporaryDirectory() as folder, mock.patch.object(order, "BOOKMARK_POSITIONS", 8 * 50):
        leader, old, joiner = make(0), make(1), make(1)
        expected = [one.at(59 * 50, 50) for one in (leader, old)][1]
        joiner.restore(leader.capture())
        Counted.passes.clear()
        check(joiner.at(59 * 50, 50) == expected and Counted.passes == [57, 57, 58, 59, 60], Counted.passes)


def test_a_restart_gets_the_state_of_its_sampler(build):
    def script():
        loader = DataLoader(range(10**6), 10, sampler=Counted(None, lambda _: torch.randperm(50).tolist()))
        with diloco.Learner(linear(), data=loader) as learner:
            while learner.info.step < 150 or learner.info.updates_total < 3:
                for _ in loader:
                    learner.step(10)
                    time.sleep(0.005)
        return Counted.passes

    with Job(build, learners=1, interval=4) as job:
        Counted.passes.clear()
        first, second = job.train(script, "first"), job.train(script, "second")
        check(first[:30] == list(range(1, 31)) and second[1] > 1, f"{first}, {second}")
        check("cannot continue" not in job.log("second.0"), job.log("second.0"))


def test_a_loader_that_is_not_read_is_an_error(build):
    def script(peeks):
        model, loader = linear(), DataLoader(range(999), 2)
        with diloco.Learner(model, data=loader) as learner:
            if peeks:
                next(iter(loader))
            return refusal(lambda: [learner.step(1) for _ in DataLoader(range(999), 2)])

    with Job(build) as job:
        for peeks in (False, True):
            check("did not come from the job's data" in job.train(functools.partial(script, peeks), f"l{peeks}"), peeks)


class Averaging(torch.optim.Optimizer):
    """Schedule-free SGD: the model holds a mix of the iterate z and its average, or after eval() the average."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.5, "steps": 0, "is_training": False})

    def _switch(self, is_training, weight):
        group = self.param_groups[0]
        for own in group["params"] if group["is_training"] != is_training else ():
            own.data.lerp_(self.state[own].get("z", own.data), weight)
        group["is_training"] = is_training

    def train(self):
        self._switch(True, 0.1)

    def eval(self):
        self._switch(False, 1 - 1 / 0.9)

    def step(self):
        group = self.param_groups[0]
        assert group["is_training"]
        group["steps"] += 1
        for own in group["params"]:
            z = self.state[own].setdefault("z", own.detach().clone())
            own.data.lerp_(z, 1 / group["steps"]).add_(own.grad, alpha=group["lr"]
                                                       * (0.9 * (1 - 1 / group["steps"]) - 1))
            z.sub_(own.grad, alpha=group["lr"])


class Masters(torch.optim.Optimizer):
    """Overwrites the weights from a list, or from one flat tensor."""

    def __init__(self, parameters, is_flat=False):
        super().__init__(parameters, {"lr": 0.1})
        copies = [own.detach().clone() for own in self.param_groups[0]["params"]]
        self.copies = torch.cat([own.flatten() for own in copies]) if is_flat else copies

    def step(self):
        parameters, copies = self.param_groups[0]["params"], self.copies
        for own, master in zip(parameters, copies if isinstance(copies, list) else copies.split([256, 16])):
            own.data.copy_(master.view_as(own).sub_(own.grad, alpha=self.param_groups[0]["lr"]))


class Constrained(torch.optim.SGD):
    def step(self):
        super().step()
        self.param_groups[0]["params"][0].data.clamp_(-0.1, 0.1)


class NeedsClosure(torch.optim.Optimizer):
    def __init__(self, inner):
        super().__init__(inner.param_groups, {})
        self.inner = inner

    def step(self, closure):
        self.inner.step()


class Both(torch.optim.Optimizer):
    def __init__(self, parameters):
        weight, bias = parameters = list(parameters)
        super().__init__(parameters, {"lr": 1e-3})
        self.parts = {"matrices": [torch.optim.Muon([weight])], "rest": [torch.optim.AdamW([bias])]}

    def step(self):
        for part, in self.parts.values():
            part.step()


def test_a_move_of_the_weights_survives_any_optimizer(_build):
    import timm.optim

    kinds = [timm.optim.MADGRAD, lambda own: timm.optim.Lookahead(torch.optim.SGD(own, 0.1)), Averaging, Masters, Both,
             timm.optim.Lion, lambda own: NeedsClosure(timm.optim.MADGRAD(own))]
    for make, steps in itertools.product(kinds, (0, 30)):
        ends = []
        for shift in (0, 1):
            model, copies = linear(), WeightCopies()
            model.bias.data.zero_()
            optimizer = make(model.parameters())
            getattr(optimizer, "train", lambda: None)()
            for step in range(60):
                if step == steps and shift:
                    copies.add([optimizer])
                if step == 40 and shift:
                    with copies.following(model.parameters()):
                        torch._foreach_add_([own.data for own in model.parameters()], shift)
                    copies.resume()
                for own in model.parameters():
                    own.grad = torch.randn_like(own)
                optimizer.step(*[None] * isinstance(optimizer, NeedsClosure))
            ends.append({name: value - shift for name, value in model.state_dict().items()})
        check_close(*ends, f"{type(optimizer).__name__} after {steps} steps", 5e-3)
    check("undo every merge" in refusal(lambda: WeightCopies().add([Masters(linear().parameters(), True)])), "flat")
    WeightCopies().add([Constrained(linear().parameters())])


def test_the_search_for_copies_is_linear(_build):
    class Listing(Masters):
        """Also has a list of tensors that resemble no parameter, and names its copies in reverse order."""

        def __init__(self, parameters):
            super().__init__(parameters)
            self.noise = [torch.randn_like(own) for own in self.copies]
            self.backward = self.copies[::-1]
            del self.copies

        def step(self):
            torch._foreach_copy_([own.data for own in self.param_groups[0]["params"]], self.backward[::-1])

    def calls(count):
        torch.manual_seed(0)
        parameters, copies = [torch.nn.Parameter(torch.randn(8, 8)) for _ in range(count)], WeightCopies()
        optimizer = Listing(parameters)
        with cProfile.Profile() as profile:
            copies.add([optimizer])
        with copies.following(parameters):
            torch._foreach_zero_([own.data for own in parameters])
        check(all(own.abs().max() < 1e-5 for own in optimizer.backward), "a copy did not follow its weights")
        return sum(entry.callcount for entry in profile.getstats())

    few, many = calls(20), calls(200)
    check(many <= 12 * few, f"{few} calls for 20 tensors, and {many} for 200")


def test_a_schedule_free_optimizer_exports_its_average(build):
    """It is found even if it is not passed."""
    def script(is_passed):
        model = linear()
        optimizer = Averaging(model.parameters())
        with diloco.Learner(model, optimizer=optimizer if is_passed else None) as learner:
            optimizer.train()
            for _ in range(20):
                take_step(model, optimizer)
                learner.step(1)
            learner.finish()
        optimizer.eval()
        torch.save(model.state_dict(), "own.pt" if learner.in_job else "alone.pt")

    for is_passed in (True, False):
        with Job(build, learners=1, **LOSSLESS) as job:
            job.call(functools.partial(script, is_passed))
            job.train(functools.partial(script, is_passed))
            check_close(job.export(), job.load("alone.pt"), "the export and the script alone", 1e-4)
            check_close(job.load("own.pt"), job.load("alone.pt"), "the learner and the script alone", 1e-4)


def test_a_joiner_gets_inner_optimizers_and_a_frozen_scheduler(build):
    def script(is_whole):
        model = linear()
        optimizer = Both(model.parameters())
        parts = [part for part, in optimizer.parts.values()]
        scheduler = torch.optim.lr_scheduler.ExponentialLR(parts[1], 0.999)
        gc.freeze()
        with diloco.Learner(model, optimizer=optimizer if is_whole else parts[0]) as learner:
            filled = [any(value.any() for state in part.state.values() for value in state.values()) for part in parts]
            last = learner.steps + 3 if learner.info.learner else 10**9
            while not learner.ended and learner.steps < last:
                take_step(model, optimizer)
                scheduler.step()
                time.sleep(0.005)
                learner.step(1)
        return filled, scheduler.last_epoch

    with Job(build, interval=8) as job:
        job.fork_learner("first", 0, functools.partial(script, True))
        job.until(lambda: job.learner(0)["pushesMerged"] > 1, "merged pushes")
        job.fork_learner("whole", 1, functools.partial(script, True))
        filled, position = job.result("whole.0")
        check(filled == [True, True] and position > 8 and "not handed over" not in job.log("whole.0"),
              f"{filled}, {position}")
        job.fork_learner("part", 1, functools.partial(script, False))
        job.result("part.0")
        check("not handed over" in job.log("part.0"), job.log("part.0"))


def test_state_outside_the_state_dict_is_reported(build):
    def script():
        model = linear()
        optimizer = Masters(model.parameters())
        with diloco.Learner(model, optimizer=optimizer) as learner:
            for _ in range(70):
                take_step(model, optimizer)
                learner.step(1)

    with Job(build) as job:
        job.train(script)
        check("such as copies, is not handed over" in job.log("learner.0"), job.log("learner.0"))


class Saving(torch.nn.Module):
    """Saves its inner module with a configuration, as Sentence Transformers does."""

    def __init__(self, name):
        super().__init__()
        self.inner, self.name = linear(), name

    def save_pretrained(self, folder):
        path = pathlib.Path(folder, self.name)
        path.parent.mkdir(exist_ok=True)
        safetensors.torch.save_file(self.inner.state_dict(), path)
        pathlib.Path(folder, "config.json").write_text(json.dumps(self.name))


def test_a_model_is_exported_by_its_own_method(build):
    def script(name):
        model = Saving(name)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        with diloco.Learner(model) as learner:
            while not learner.ended:
                take_step(model.inner, optimizer)
                learner.step(1)

    for name, folder in (("inner/model.safetensors", "final"), ("model.safetensors", "whole")):
        with Job(build, 5, learners=1, **LOSSLESS) as job:
            job.train(functools.partial(script, name))
            exported = {key.removeprefix("inner."): value for key, value in job.export(as_local_run=True).items()}
            check_close(safetensors.torch.load_file(job.folder / folder / name), exported, name)
            check([path.parent.name for path in job.folder.glob("*/config.json")] == [folder],
                  "a folder opens untrained")


def test_unfreezing_that_was_not_foreseen_is_an_error_at_once(build):
    def script():
        model = linear()
        model.bias.requires_grad_(False)
        with diloco.Learner(model) as learner:
            learner.step(1)
            model.bias.requires_grad_(True)
            return refusal(lambda: learner.step(1))

    with Job(build) as job:
        check("bias is trained, but was not" in job.train(script), job.result("learner.0"))


if __name__ == "__main__":
    main([test_learners_share_the_order_of_the_script, test_an_order_has_a_memory_limit,
          test_a_joiner_skips_the_earlier_passes_of_a_sampler, test_a_restart_gets_the_state_of_its_sampler,
          test_a_rank_with_its_own_seed_continues_from_its_bookmark,
          test_a_loader_that_is_not_read_is_an_error, test_a_schedule_free_optimizer_exports_its_average,
          test_a_joiner_gets_inner_optimizers_and_a_frozen_scheduler, test_state_outside_the_state_dict_is_reported,
          test_a_model_is_exported_by_its_own_method, test_unfreezing_that_was_not_foreseen_is_an_error_at_once,
          test_a_move_of_the_weights_survives_any_optimizer,
          test_the_search_for_copies_is_linear])
