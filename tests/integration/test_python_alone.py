#!/usr/bin/env python3
"""A script gets from a job what it gets alone, or is refused before any harm: its last lines, and its trained state."""
import collections
import copy
import functools
import json
import os
import signal
import time
import types

from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, torch

# isort: split
import numpy


def linear():
    torch.manual_seed(0)
    return torch.nn.Linear(8, 8)


def take_step(model, optimizer):
    inputs = torch.randn(8, 8)
    (model(inputs) - inputs).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()


def saving_script(notice_at=None):
    """Saves without any condition, and notes in a `finally` block what it knows."""
    if "RANK" in os.environ:
        torch.distributed.init_process_group("gloo")
    model = linear()
    optimizer, learner = torch.optim.AdamW(model.parameters()), None
    try:
        learner = diloco.Learner(model, data=False, optimizer=optimizer, data_parallel=1)
        while not learner.ended:
            take_step(model, optimizer)
            time.sleep(0.01)
            if learner.steps == notice_at:
                signal.raise_signal(signal.SIGTERM)
            learner.step(1)
        torch.save(model.state_dict(), "model.pt")
        return learner.is_main
    finally:
        print("in the end:", learner and (learner.has_result, learner.is_main_learner), flush=True)
        torch.save(model.state_dict(), "last.pt")


def test_a_stop_ends_the_script_before_it_saves(build):
    for cause, ranks in (("stop", 1), ("stop", 2), ("notice", 1), ("notice", 2), ("deadline", 1)):
        job = Job(build, learners=1, **LOSSLESS)
        job.ends_scripts = True
        job.job["spec"]["activeDeadlineSeconds"] = 5 * (cause == "deadline")
        job.job_file.write_text(json.dumps(job.job))
        with job:
            (saved := job.folder / "model.pt").write_text("earlier")
            job.fork_learner("one", 0, functools.partial(saving_script, 5 if cause == "notice" else None), ranks)
            if cause == "stop":
                job.until(lambda job=job: job.learner(0)["pushesMerged"] > 1, "merged pushes")
                job.stop_job()
            for rank in range(ranks):
                job.wait_exit(f"one.{rank}", 60)
                check("in the end: (False, False)" in (log := job.log(f"one.{rank}")), f"{cause}: {log}")
            check(saved.read_bytes() == b"earlier", f"{cause}: the script has saved")
            check(any(job.folder.glob("state/training-*/*")), f"{cause}: the training state is not saved")
            if (cause, ranks) == ("stop", 1):
                check_close(job.export(as_local_run=True), job.load("last.pt"), "the export of the stopped weights")


def test_a_lower_budget_finishes_a_stopped_job(build):
    with Job(build, learners=1, **LOSSLESS) as job:
        job.ends_scripts = True
        job.fork_learner("one", 0, saving_script)
        job.until(lambda: job.learner(0)["pushesMerged"] > 3, "merged pushes")
        job.stop_job()
        job.wait_exit("one.0", 60)
        job.wait_exit("syncer-0", 60)
        job.job["spec"]["training"]["tokenBudget"] = 2
        job.job_file.write_text(json.dumps(job.job))
        job.start_syncers()
        check(job.train(saving_script, "two"), job.log("two.0"))
        check_close(job.export(), job.load("model.pt"), "the script's file", 1e-6)


def test_a_second_learner_after_the_end_is_refused_at_once(build):
    def script():
        saving_script()
        return refusal(lambda: diloco.Learner(linear()))

    with Job(build, 5, learners=1, **LOSSLESS) as job:
        check("a job of its own" in (text := job.train(script)), text)


def test_weights_outside_the_model_are_refused(build):
    def script(is_passed):
        model, head = linear(), torch.nn.Linear(8, 8)
        optimizer = torch.optim.SGD([*model.parameters(), *head.parameters()], 0.1)
        with diloco.Learner(model, data=False, optimizer=optimizer if is_passed else None) as learner:
            take_step(torch.nn.Sequential(model, head), optimizer)
            learner.step(1)

    with Job(build, learners=1) as job:
        for is_passed in (True, False):
            text = job.train(lambda is_passed=is_passed: refusal(lambda: script(is_passed)), f"l{is_passed}")
            check("2 tensors outside the model" in text and "extra=" in text, text)


def tensors_of(model):
    return [getattr(one, "_local_tensor", one) for one in model.state_dict().values()]


# Each returns a copy of the model in the script's own form, and a function that lists its tensors and the model's.
AVERAGES = {
    "module": lambda model: (own := copy.deepcopy(model), lambda: zip(tensors_of(own), tensors_of(model))),
    "list": lambda model: (own := [one.detach().clone() for one in model.parameters()],
                           lambda: zip(own, (one.data for one in model.parameters()))),
    "dict": lambda model: (own := copy.deepcopy(model.state_dict()), lambda: zip(own.values(), tensors_of(model))),
    "sorted": lambda model: (own := dict(sorted(copy.deepcopy(model.state_dict()).items())),
                             lambda: ((own[name], one) for name, one in model.state_dict().items())),
    "flat": lambda model: (own := torch.nn.utils.parameters_to_vector(model.parameters()).detach(),
                           lambda: ((part.view_as(one), one.data) for part, one in zip(
                               own.split([one.numel() for one in model.parameters()]), model.parameters()))),
    "scattered": lambda model: (own := [types.SimpleNamespace(value=one.data.clone()) for one in model.parameters()],
                                lambda: zip((one.value for one in own), (one.data for one in model.parameters())))}


def averaging_script(kind, has_reference, dies_at=None):
    """Returns how far the average and a frozen copy have come from the initial weights to the last ones."""
    def make():
        model = torch.nn.Sequential(linear(), torch.nn.BatchNorm1d(8))
        return torch.distributed.fsdp.fully_shard(model, mesh=mesh) if mesh else model

    def share(pairs):
        return min(1 - float((one - own).norm() / (first - own).norm())
                   for (one, own), first in zip(pairs, initial) if own.is_floating_point() and own.ndim)

    mesh = None
    if "RANK" in os.environ:
        torch.distributed.init_process_group("gloo")
        mesh = torch.distributed.init_device_mesh("cpu", (2,))
    model = make()
    _, pairs = AVERAGES[kind](model) if not mesh else (
        sharded := make(), lambda: zip(tensors_of(sharded), tensors_of(model)))
    initial, reference = [one.numpy().tolist() for one, _ in pairs()], make() if has_reference else None
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    with diloco.Learner(model, data=False, optimizer=optimizer) as learner:
        while not learner.ended and dies_at != 0:
            (model(torch.randn(8, 8) + 1) - torch.linspace(1, 2, 8)[:, None]).square().mean().backward()
            model[0].weight.grad += 1
            model[0].bias.grad += 1
            optimizer.step()
            optimizer.zero_grad()
            learner.step(1)
            for one, own in pairs():
                one.lerp_(own, 0.001) if one.is_floating_point() else one.copy_(own)
            if learner.steps == dies_at:
                signal.raise_signal(signal.SIGTERM)
    initial = list(map(torch.tensor, initial))
    return share(pairs()), share(zip(tensors_of(reference), tensors_of(model))) if has_reference else 0


def test_a_moving_average_does_not_start_over(build):
    """The learner restarts at 90 % of the budget. A frozen copy beside the average must stay as it is."""
    for kind, has_reference, ranks in (("module", False, 1), ("module", True, 1), ("list", True, 1), ("dict", False, 1),
                                       ("sorted", True, 1), ("flat", False, 1), ("flat", True, 1), ("module", True, 2),
                                       ("scattered", False, 1)):
        script = functools.partial(averaging_script, kind, has_reference)
        with Job(build, 100 * ranks, learners=1, **LOSSLESS) as job:
            check(job.train(functools.partial(script, 90), "first", ranks)[0] < 0.2, "the first average was changed")
            if kind == "scattered":
                check("state=" in (text := job.train(functools.partial(refusal, script))), text)
                continue
            if not has_reference:  # The script may save its average before it takes a step.
                check(job.train(functools.partial(script, 0), "idle")[0] == 1, f"{kind}: no reset without a step")
            average, reference = job.train(script, "second", ranks)
            check(average > 0.5 and abs(reference) < 1e-6, f"{kind}, {ranks} ranks: {average}, {reference}")


def test_a_flat_vector_does_not_hide_an_average_of_another_form(build):
    """The learner restarts, and the script may save its average before it takes a step."""
    def script(dies_at):
        _initial = torch.nn.utils.parameters_to_vector(
            torch.nn.Sequential(linear(), torch.nn.BatchNorm1d(8)).parameters()).detach()
        return averaging_script("module", False, dies_at)

    with Job(build, 100, learners=1, **LOSSLESS) as job:
        job.train(functools.partial(script, 90), "first")
        check(job.train(functools.partial(script, 0), "idle")[0] == 1, "no reset without a step")


def test_vectors_that_are_no_average_are_left_alone(build):
    """The script logs its distance from the initial weights and from the last step's, and mirrors its weights."""
    def script(dies_at=None):
        def vector():
            return torch.nn.utils.parameters_to_vector(model.parameters()).detach()

        model = linear()
        initial, last, mirror, optimizer = vector(), vector(), vector(), torch.optim.SGD(model.parameters(), 0.01)
        values = initial.tolist()
        with diloco.Learner(model, data=False, optimizer=optimizer) as learner:
            while not learner.ended:
                take_step(model, optimizer)
                mirror.copy_(vector())
                learner.step(1)
                last = vector() if learner.steps % 20 == 0 else last
                if learner.steps == dies_at:
                    signal.raise_signal(signal.SIGTERM)
        return initial.tolist() == values, learner._state.registry.lost

    with Job(build, 100, learners=1, **LOSSLESS) as job:
        for uid, dies_at in (("first", 50), ("second", None)):
            is_unchanged, lost = job.train(functools.partial(script, dies_at), uid)
            check(is_unchanged and not lost, f"{uid}: unchanged: {is_unchanged}; reported as lost: {lost}")


class Counting(torch.optim.Optimizer):
    """Keeps values of many types in its group. Some exist from the start, and some change their type."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.1, "early": torch.zeros(2), "unset": None, "ratio": 1, "seen": []})

    def step(self):
        group = self.param_groups[0]
        count = int(group.setdefault("step", torch.tensor(0, dtype=torch.int32)).add_(1))
        group["early"] += 1
        group["seen"].append(torch.tensor(count))
        group.setdefault("recent", collections.deque(maxlen=2)).append(count / 2)
        group.update(unset=torch.full((1,), count, dtype=torch.bfloat16), ratio=1.0, pair=(count, {count: {count}}),
                     scalar=numpy.float32(count), array=numpy.arange(count), dtype=torch.float16)
        for parameter in group["params"]:
            self.state[parameter].setdefault("mean", torch.zeros_like(parameter)).lerp_(parameter.grad, 0.1)


def test_any_value_in_a_group_reaches_a_joiner_with_its_type(build):
    def script(steps):
        model = linear()
        optimizer = Counting(model.parameters())
        with diloco.Learner(model, data=False, optimizer=optimizer) as learner:
            for _ in range(steps):
                take_step(model, optimizer)
                learner.step(1)
        return {key: repr(value) for key, value in optimizer.param_groups[0].items() if key != "params"}

    with Job(build, learners=1, **LOSSLESS) as job:
        for uid, steps, total in (("first", 3, 3), ("second", 0, 3), ("third", 2, 5)):
            found = job.train(functools.partial(script, steps), uid)
            check(found == (alone := job.call(functools.partial(script, total))), f"{uid}: {found}, not {alone}")


if __name__ == "__main__":
    main([test_a_stop_ends_the_script_before_it_saves, test_a_lower_budget_finishes_a_stopped_job,
          test_a_second_learner_after_the_end_is_refused_at_once, test_weights_outside_the_model_are_refused,
          test_a_moving_average_does_not_start_over, test_vectors_that_are_no_average_are_left_alone,
          test_a_flat_vector_does_not_hide_an_average_of_another_form,
          test_any_value_in_a_group_reaches_a_joiner_with_its_type])
