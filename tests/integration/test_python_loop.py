#!/usr/bin/env python3
"""A plain loop gets the job's epochs, one main learner, its own rate and its declared state, also after a kill."""
import functools
import math
import os
import pathlib
import signal
import time

from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, refusal, shard, torch

# isort: split
from torch.optim.lr_scheduler import CosineAnnealingLR, StepLR
from torch.utils.data import DataLoader, DistributedSampler

from diloco._core import loader_lengths
from diloco._core.epochs import Epochs
from diloco._optim.adapter import Adapter
from diloco._optim.family import Family
from diloco._state.pace import JobPace
from diloco._state.schedule import Schedule

EPOCHS, ITEMS, BATCH = 6, 320, 4


class Prefetching:
    """Wraps a loader as timm does."""

    def __init__(self, loader):
        self.loader = loader

    def __iter__(self):
        batches = iter(self.loader)
        ahead = next(batches)
        for batch in batches:
            yield ahead
            ahead = batch
        yield ahead


class Counter:
    def __init__(self):
        self.state = {"steps": 0, "sum": torch.zeros(3000), "large": torch.tensor(2**40 + 1), 7: (None, "text")}

    def state_dict(self):
        return {key: value.clone() if torch.is_tensor(value) else value for key, value in self.state.items()}

    def load_state_dict(self, state):
        self.state = state


def script(dies_in=None, partners=0, wrap=lambda loader: loader, data=lambda loader: loader):
    loader_lengths.watch()  # As the import of the package does in a job.
    torch.manual_seed(0)
    model, counter = torch.nn.Linear(4, 4), Counter()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.5)
    scheduler = CosineAnnealingLR(optimizer, EPOCHS)
    loader = wrap(DataLoader(torch.randn(ITEMS, 4), batch_size=BATCH, shuffle=True))
    learner, epochs = diloco.Learner(model, data=data(loader), optimizer=optimizer, state={"counter": counter}), []
    first = {**counter.state, "sum": counter.state["sum"][-1].item(), "large": counter.state["large"].item()}
    pathlib.Path(f"joined-{os.getpid()}").write_text(str(learner.is_main))
    for epoch in learner.epochs(EPOCHS):
        steps = 0
        for batch in loader:
            model(batch).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            counter.state["steps"] += 1
            counter.state["sum"] += 1
            counter.state["large"] += 1
            steps += 1
            learner.step(len(batch))
            if epoch == dies_in:
                os.kill(os.getpid(), signal.SIGKILL)
            is_waiting = epoch >= 2 and len(list(pathlib.Path().glob("joined-*"))) < partners
            time.sleep(0.3 if is_waiting else 0.01 * learner.in_job)
        epochs.append((epoch, steps, optimizer.param_groups[0]["lr"]))
        scheduler.step()
    return {"epochs": epochs, "is_main": learner.is_main, "first": first, "has_result": learner.has_result}


def check_rates(result):
    numbers = [epoch for epoch, _, _ in result["epochs"]]
    check(numbers == list(range(numbers[0], EPOCHS)) and result["has_result"], f"{result}")
    check(all(abs(rate - 0.05 * (1 + math.cos(math.pi * epoch / EPOCHS))) < 1e-9
              for epoch, _, rate in result["epochs"]), f"{result}")


def takeovers(job, *names):
    return [job.log(name).count("became the main one in epoch") for name in names]


def accelerated(loader):
    import accelerate

    return accelerate.Accelerator(cpu=True).prepare(loader)


def test_a_lone_learner_has_the_epochs_of_the_script(build):
    for options in ({"wrap": Prefetching}, {"wrap": accelerated, "data": diloco.Sampler.of}):
        with Job(build, tokens=EPOCHS * ITEMS, learners=1) as job:
            alone, inside = job.call(script), job.train(functools.partial(script, **options))
            check_rates(inside)
            check(alone["epochs"][:-1] == inside["epochs"][:-1] and alone["is_main"] and inside["is_main"], f"{inside}")


def test_a_stateless_joiner_finds_the_rate_of_its_epoch(build):
    def without_files():
        del os.environ["DILOCO_RUN"]
        return script()

    with Job(build, tokens=EPOCHS * ITEMS, learners=1) as job:
        job.fork_learner("first", 0, functools.partial(script, dies_in=3))
        job.processes["first.0"].wait(120)
        result = job.train(without_files, "second")
        check_rates(result)
        job.wait_exit("syncer-0", 60)
        status = (job.folder / "state-0/status.json").read_text()
        check(result["epochs"][0][0] >= 2 and "joined the running job without: counter." in status, f"{result}")
        check(f"became the main one in epoch {result['epochs'][0][0]}:" in job.log("second.0"), job.log("second.0"))


def test_a_joiner_continues_the_epoch_and_the_state_and_succeeds_the_main_learner(build):
    with Job(build, tokens=EPOCHS * ITEMS, quorum=1, heartbeatSeconds=0.2) as job:
        job.fork_learner("first", 0, functools.partial(script, dies_in=4, partners=2))
        job.until(lambda: any('"epoch": 2' in path.read_text() for path in job.folder.glob("state/*/learner-0.json")),
                  "the third epoch")
        job.fork_learner("second", 1, script)
        result = job.result("second.0")
        check_rates(result)
        first = result["first"]
        check(result["epochs"][0][0] >= 2 and first["steps"] >= 2 * ITEMS // BATCH - 1, f"{result}")
        check(abs(first["sum"] - first["steps"]) < 8 and first["large"] == 2**40 + 1 + first["steps"], f"{first}")
        at_start = [(job.folder / f"joined-{job.processes[name].pid}").read_text() for name in ("first.0", "second.0")]
        check(at_start == ["True", "False"] and result["is_main"] and first["7"] == [None, "text"], f"{at_start}")
        check(takeovers(job, "first.0", "second.0") == [0, 1], job.log("second.0"))


def on_two_ranks(is_sharded, leaves_in=None):
    """`tally` is laid out like the model. Each of its elements begins at its index, and counts the steps."""
    def layer():
        module = torch.nn.Linear(4, 6)
        module.weight.data = torch.arange(24.0).view(6, 4)
        return module

    loader_lengths.watch()
    torch.manual_seed(0)
    if is_sharded:
        model = shard(layer())
        tally = torch.distributed.fsdp.fully_shard(layer(), mesh=model.weight.device_mesh)
    else:
        torch.distributed.init_process_group("gloo")
        model, tally = torch.nn.parallel.DistributedDataParallel(layer()), layer()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    scheduler, data = CosineAnnealingLR(optimizer, EPOCHS), torch.randn(ITEMS, 4)
    loader = DataLoader(data, BATCH, sampler=DistributedSampler(data))
    learner, epochs = diloco.Learner(model, data=loader, optimizer=optimizer, state={"tally": tally}), []
    pathlib.Path(f"joined-{os.getpid()}").touch()
    whole = tally.weight.full_tensor() if is_sharded else tally.weight
    first = {"is_main": learner.is_main, "counts": (whole - layer().weight).unique().tolist()}
    for epoch in learner.epochs(EPOCHS):
        steps = 0
        for batch in loader:
            model(batch).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            with torch.no_grad():
                tally.weight += 1
            if epoch == leaves_in and torch.distributed.get_rank() == 0 and steps == 0:
                signal.raise_signal(signal.SIGTERM)
            steps += 1
            learner.step(len(batch))
            is_waiting = epoch >= 1 and len(list(pathlib.Path().glob("joined-*"))) < 4
            time.sleep(0.5 if is_waiting else 0.02)
        epochs.append((epoch, steps, optimizer.param_groups[0]["lr"]))
        scheduler.step()
    return {"epochs": epochs, "is_main": learner.is_main, "first": first, "has_result": learner.has_result}


def test_ranks_share_epochs_and_state_and_only_one_is_main(build):
    """A learner with DDP takes over from a sharded one."""
    with Job(build, tokens=EPOCHS * ITEMS, quorum=1, heartbeatSeconds=0.2) as job:
        job.fork_learner("first", 0, functools.partial(on_two_ranks, True, leaves_in=4), ranks=2)
        job.until(lambda: job.status()["tokens"] > ITEMS, "the second epoch")
        job.fork_learner("second", 1, functools.partial(on_two_ranks, False), ranks=2)
        results = [job.result(f"{uid}.{rank}") for uid in ("first", "second") for rank in range(2)]
        check(takeovers(job, "first.0", "first.1", "second.0", "second.1") == [0, 0, 1, 0], job.log("second.0"))
    check([one["first"]["is_main"] for one in results] == [True, False, False, False], f"{results}")
    check([one["is_main"] for one in results] == [False, False, True, False], f"{results}")
    check(results[0]["epochs"] == results[1]["epochs"] and results[2]["epochs"] == results[3]["epochs"], f"{results}")
    for result in results[2:]:
        check_rates(result)
        counts = result["first"]["counts"]
        check(counts == results[2]["first"]["counts"][:1] and counts[0] >= ITEMS // (2 * BATCH), f"{results}")


def test_an_epoch_that_is_left_early_is_repeated_and_none_is_skipped(_build):
    epochs, seen = Epochs(4, 400, 0, None), []
    for tokens in (49, 50, 390, 395, 396, 399, 500):
        seen.append(epochs.number)
        epochs.step(tokens, False)
        epochs.advance()
    check(seen == [0, 0, 1, 2, 3, 3, 3], f"{seen}")
    check(list(epochs.batches(lambda: "ab")) == ["a", "b"], "a loop without steps does not get one pass")


def test_a_late_joiner_keeps_its_rate_after_it_was_held(_build):
    weight = torch.nn.Parameter(torch.zeros(1))
    optimizer, adapter, weight.grad = torch.optim.SGD([weight], lr=1.0), Adapter(), torch.ones(1)
    schedule = Schedule([optimizer], StepLR(optimizer, 10), set(), adapter)
    schedule.begin(None, True, JobPace(0.5, 0, False))
    adapter.begin(Family(optimizer), [weight])
    for step in range(3):
        optimizer.step()
        schedule.stepped(1000 + step)
    adapter.close()
    rate = optimizer.param_groups[0]["lr"]
    check(rate == 1 and abs(weight.item() + 1) < 1e-6, f"rate {rate}, weight {weight.item()}")


def test_refusals_have_a_reason_and_fields(build):
    def join(width, items):
        return diloco.Learner(torch.nn.Linear(width, 4), data=diloco.Sampler(range(items), 2))

    def train():
        learner = diloco.Learner(torch.nn.Linear(4, 4), data=(sampler := diloco.Sampler(range(10), 2)))
        while learner.info.updates_total < 3:
            next(iter(sampler))
            learner.step(2)
            time.sleep(0.01)

    def attempts():
        found = []
        for arguments in ((5, 10), (4, 11)):
            try:
                join(*arguments)
            except diloco.Refused as refused:
                found.append((refused.reason, refused.fields.get("items")))
        return found

    with Job(build, learners=1) as job:
        job.train(train)
        found = job.train(attempts, "second")
        check(found == [["tensors", None], ["data", "10"]], f"{found}")


def test_bad_state_is_an_error_and_finishing_alone_no_warning(build):
    def run():
        model, counter = torch.nn.Linear(4, 4), Counter()
        counter.state["set"] = {1}
        errors = [refusal(lambda one=one: diloco.Learner(model, state={"a": one})) for one in (1, counter)]
        learner = diloco.Learner(model)
        while learner.step(1):
            learner.finish()
        return errors

    with Job(build, learners=1) as job:
        errors = job.train(run)
        check("needs state_dict" in errors[0] and "state/a/set" in errors[1], f"{errors}")
        check("trains on" not in job.log("learner.0"), job.log("learner.0"))


if __name__ == "__main__":
    main([test_a_lone_learner_has_the_epochs_of_the_script, test_a_stateless_joiner_finds_the_rate_of_its_epoch,
          test_a_joiner_continues_the_epoch_and_the_state_and_succeeds_the_main_learner,
          test_ranks_share_epochs_and_state_and_only_one_is_main,
          test_an_epoch_that_is_left_early_is_repeated_and_none_is_skipped,
          test_a_late_joiner_keeps_its_rate_after_it_was_held, test_refusals_have_a_reason_and_fields,
          test_bad_state_is_an_error_and_finishing_alone_no_warning])
