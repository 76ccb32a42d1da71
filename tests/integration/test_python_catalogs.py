#!/usr/bin/env python3
"""The package's guesses about roles, schedules, optimizers and data. Rows come from the libraries' own lists."""
import functools
import inspect
import warnings

from lib import optimizer_rows, roles
from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, diloco, refusal, torch

# isort: split
import transformers
from diloco._optim import family
from diloco._state.pace import JobPace, Pace
from torch.optim import lr_scheduler
from torch.optim.optimizer import register_optimizer_step_post_hook
from transformers.optimization import TYPE_TO_SCHEDULER_FUNCTION

LENGTH = 200
ARGUMENTS = {"num_warmup_steps": 10, "num_decay_steps": 50, "min_lr_rate": 0.1, "max_lr": 1.0,
             "start_factor": 1.0, "end_factor": 0.0, "milestones": [20]}
LENGTHS = dict.fromkeys(("num_training_steps", "T_max", "total_steps", "total_iters"), LENGTH)


def subclasses(module, base):
    return [kind for name, kind in vars(module).items()
            if inspect.isclass(kind) and issubclass(kind, base) and kind is not base and not name.startswith("_")]


def rates(make, steps, is_paced):
    """Returns the rates of a learner that takes `steps` steps beside others."""
    optimizer, names = torch.optim.SGD([torch.zeros(1)], lr=1.0), inspect.signature(make).parameters
    options = {name: value for name, value in (ARGUMENTS | LENGTHS).items() if name in names}
    if "schedulers" in names:
        options["schedulers"] = [lr_scheduler.LinearLR(optimizer), lr_scheduler.CosineAnnealingLR(optimizer, LENGTH)]
    scheduler = make(optimizer=optimizer, **options)
    pace, found = Pace(scheduler, True), []
    for step in range(1, steps + 1):
        found.append(optimizer.param_groups[0]["lr"])
        optimizer.step()
        scheduler.step()
        if is_paced:
            pace.step(JobPace(step / steps, steps, is_steady=False))
    return found


def test_schedules_with_a_length_end_with_the_budget(_build):
    warnings.simplefilter("ignore")
    every = [*TYPE_TO_SCHEDULER_FUNCTION.values(), *subclasses(lr_scheduler, lr_scheduler.LRScheduler)]
    rows = [make for make in every if {*LENGTHS, "schedulers"} & inspect.signature(make).parameters.keys()
            and make is not lr_scheduler.ConstantLR]  # Its length is that of a warm-up.
    for make in rows:
        length = LENGTH + 20 * (make is lr_scheduler.SequentialLR)
        alone = rates(make, length, False)
        for steps in (length // 2, 2 * length):
            paced = rates(make, steps, True)
            for share in (0.5, 0.85, 0.99):
                expected, found = alone[round(share * length)], paced[round(share * steps)]
                check(abs(found - expected) < 0.05, f"{make.__name__} at {share} of {steps}: {found}, not {expected}")
    check(len(rows) >= 13, f"only {len(rows)} of {len(every)} schedules have a length")


def joining_costs(parent):
    """Returns the trial steps and the parts that a joiner may skip, for a class and for a plain subclass."""
    steps, costs = [], []
    register_optimizer_step_post_hook(lambda *_: steps.append(model.weight.equal(initial)))
    for kind in (type("Own", (parent,), {}), parent):
        model = torch.nn.Linear(4, 4, bias=False)
        initial = model.weight.detach().clone()
        steps.clear()
        with diloco.Learner(model, data=False, optimizer=kind(model.parameters())) as learner:
            check(all(steps), "a trial step has moved the weights")
            costs.append([len(steps), learner._state._expendable])

    class Wrapped(parent):
        @functools.wraps(parent.step)
        def step(self, closure=None):
            return super().step(closure)

    check(family.builtin_class(Wrapped(model.parameters())) is None, "a step of its own went unnoticed")
    return costs


def test_a_plain_subclass_costs_no_more_than_its_optimizer(build):
    rows = subclasses(torch.optim, torch.optim.Optimizer)
    with Job(build, learners=1) as job:
        for parent in rows:
            own, builtin = job.train(functools.partial(joining_costs, parent), parent.__name__)
            check(own == builtin and own[0] <= 1, f"{parent.__name__}: {own} and {builtin}")
    check(len(rows) >= 13, f"{rows}")


def test_an_optimizer_keeps_its_state_through_a_join_and_a_stop(build):
    """tests/compat/test_optimizers.py has the whole catalogs."""
    row = functools.partial(optimizer_rows.plain_loop, lambda model: torch.optim.NAdam(model.parameters()))
    check(optimizer_rows.outcome(build, row) == ("passed", ""), "NAdam")


def test_some_models_get_the_roles_of_their_configuration(build):
    """tests/compat/test_roles.py has the whole catalogs."""
    with Job(build) as job:
        make = functools.partial(roles.causal_model, transformers)
        check(job.call(lambda: roles.check_rows(["gpt2", "mixtral", "moshi"], make, 1)) == [], "a model was not built")


class Padded(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.table, self.head = torch.nn.Embedding(9, 4), torch.nn.Linear(4, 8)
        self.experts = torch.nn.Parameter(torch.ones(2, 2, 4, 4))
        self.register_buffer("mean", torch.zeros(4))

    def get_output_embeddings(self):
        return self.head


def test_a_stored_job_keeps_its_roles(build):
    def train(all_buffers=True, **options):
        if not all_buffers:
            diloco.parameters.exchanged = functools.partial(diloco.parameters.exchanged, all_buffers=False)
        with diloco.Learner(Padded(), data=False, **options) as learner:
            while learner.info.updates_total < 4:
                learner.step(tokens=1)

    as_version_0_3 = {"embeddings": ["table.weight"], "experts": {}}
    as_version_0_1 = {**as_version_0_3, "all_buffers": False}
    for options, heads in (({}, "2 (table.weight, head.weight)"), (as_version_0_3, "1 (table.weight)"),
                           (as_version_0_1, "1 (table.weight)")):
        with Job(build, learners=1, **LOSSLESS) as job:
            job.train(functools.partial(train, **options), "first")
            job.train(train, "second")
            log = job.log("second.0")
            check(f"embeddings and heads: {heads}" in log and "stacks of experts: 1 (experts)" in log, log)
            check(("buffers: 1 (mean)" in log) == (options is not as_version_0_1), log)


def join_with(scale=1.0, text="a", kind=float):
    rows = [{"text": f"{text}{index}", "logp": kind(-30.0 * scale - index)} for index in range(8)]
    loader = torch.utils.data.DataLoader(rows, 2)
    with diloco.Learner(torch.nn.Linear(2, 2), data=loader) as learner:
        return [learner.step(tokens=2) for _ in loader]


def test_floats_that_differ_by_rounding_are_the_same_data(build):
    def as_version_0_3():
        diloco._data.fingerprint.approximate = lambda *_: ""
        return join_with()

    with Job(build, learners=1, **LOSSLESS) as job:
        for name, script in {"first": join_with, "rounded": lambda: join_with(1.004), "older": as_version_0_3,
                             "tensors": lambda: join_with(0.999, kind=torch.tensor)}.items():
            check(job.train(script, name) == [True] * 4, name)
        for name, options in {"values": {"scale": 1.1}, "text": {"text": "b"}}.items():
            text = job.train(lambda options=options: refusal(lambda: join_with(**options)), name)
            check("other content" in text and "near" not in text, text)
    with Job(build, learners=1, **LOSSLESS) as job:
        check(job.train(as_version_0_3, "older") == job.train(join_with, "newer"), "a stored job")


if __name__ == "__main__":
    main([test_schedules_with_a_length_end_with_the_budget, test_a_plain_subclass_costs_no_more_than_its_optimizer,
          test_an_optimizer_keeps_its_state_through_a_join_and_a_stop,
          test_some_models_get_the_roles_of_their_configuration, test_a_stored_job_keeps_its_roles,
          test_floats_that_differ_by_rounding_are_the_same_data])
