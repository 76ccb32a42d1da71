#!/usr/bin/env python3
"""Optimizers and learning-rate schedules continue after a stop or a kill, and unsupported setups are refused."""
import ctypes
import fcntl
import functools
import json
import math
import os
import pathlib
import shutil
import signal
import tempfile
import time
import types
import unittest.mock

from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, shard, torch

# isort: split
from torch.optim import lr_scheduler

from diloco._model import unexchanged
from diloco._runtime import network
from diloco._core import handover, state_files
from diloco._optim import objects


class Counting(torch.optim.Optimizer):
    """Keeps counters wherever custom optimizers do, replaces its tensors, and divides by the gradient's norm."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.01})
        self.count = 0

    def step(self):
        self.count += 1
        for group in self.param_groups:
            group["step"] = group.get("step", 0) + 1
            for own in group["params"]:
                state = self.state[own]
                state.update(step=state.get("step", 0) + 1, mean=0.9 * state.get("mean", 0) + own.grad)
                own.data -= group["lr"] * state["mean"] / state["mean"].norm()


def linear():
    torch.manual_seed(0)
    return torch.nn.Linear(8, 8)


def take_step(model, *optimizers):
    (model(torch.randn(4, 8)) - 1).square().mean().backward()
    for optimizer in optimizers:
        optimizer.step()
        optimizer.zero_grad()


def until_stopped(make):
    """Saves the optimizers' state as it is after joining and at the end."""
    model, optimizers = make()

    def save(when):
        state = {}
        for i, optimizer in enumerate(optimizers):
            state[f"{i}"] = torch.tensor([getattr(optimizer, "count", 0), optimizer.param_groups[0].get("step", 0)])
            for index, values in optimizer.state_dict()["state"].items():
                state.update({f"{i}/{index}/{key}": unexchanged.whole(torch.as_tensor(values[key])) for key in values})
        torch.save(state, f"{os.environ['DILOCO_UID']}.{os.environ.get('RANK', 0)}.{when}")

    with diloco.Learner(model, optimizer=types.SimpleNamespace(optimizers=optimizers)) as learner:
        save("first")
        while not learner.ended:
            take_step(model, *optimizers)
            time.sleep(0.005)
            learner.step(tokens=4)
        save("last")


def train_and_stop(job, uid, make, count=1):
    if job.processes["syncer-0"].poll() is not None:
        job.start_syncers()
    job.fork_learner(uid, 0, functools.partial(until_stopped, make), count)
    job.until(lambda: job.learner(0)["uid"] == uid and job.learner(0)["step"] > 20, "twenty steps")
    job.stop_job()
    job.result(f"{uid}.0")
    job.wait_exit("syncer-0", 60)


def test_optimizers_survive_a_stop(build):
    def make():
        model = linear()
        return model, [torch.optim.Muon([model.weight]), Counting([model.bias])]

    with Job(build, learners=1) as job:
        train_and_stop(job, "first", make)
        train_and_stop(job, "resumed", make)
        check(job.load("first.0.last")["1/0/step"] > 20, "the optimizers have state")
        check_close(job.load("resumed.0.first"), job.load("first.0.last"), "after the resume")
        saved = next(job.folder.glob("state/*/optimizers-*.bin"))
        saved.write_bytes(saved.read_bytes()[:-1])
        train_and_stop(job, "damaged", make)
        check("is damaged" in job.log("damaged.0"), job.log("damaged.0"))
        check(not any(value.any() for value in job.load("damaged.0.first").values()), "nothing of the file is used")


def test_saved_state_fits_another_sharding(build):
    def make():
        model = shard(linear()) if "RANK" in os.environ else linear()
        return model, [torch.optim.AdamW(model.parameters())]

    with Job(build, learners=1) as job:
        for uid, count in (("two", 2), ("one", 1), ("three", 3)):
            train_and_stop(job, uid, make, count)
        check_close(job.load("one.0.first"), job.load("two.0.last"), "from two ranks to one")
        check_close(job.load("three.0.first"), job.load("one.0.last"), "from one rank to three")


def test_a_script_that_ends_early_keeps_its_state(build):
    """Unless the state is NaN, which would spoil every restart."""
    def five_steps(spoils):
        model = linear()
        optimizer = torch.optim.RMSprop(model.parameters())
        with diloco.Learner(model, optimizer=optimizer) as learner:
            for _ in range(5):
                take_step(model, optimizer)
                learner.step(tokens=4)
            if spoils:
                optimizer.state[model.bias]["square_avg"][0] = math.nan
        return optimizer.state[model.bias]["step"].item()

    with Job(build, learners=1, **LOSSLESS) as job:
        steps = [job.train(functools.partial(five_steps, start == 1), f"start{start}") for start in range(3)]
        check(steps == [5, 10, 5], f"{steps}")


def cosine(step):
    return 0.05 * (1 + math.cos(math.pi * step / 100))


def scheduled(style, steps, peak=0.1):
    """Returns the rate that each step has applied, or is killed after `steps` if its name is "killed"."""
    model, rates, scheduler = torch.nn.Linear(1, 1, bias=False), [], None
    state_files.INTERVAL_MIN, state_files.TIME_SHARE = 0, math.inf  # These steps take no time.
    optimizer = torch.optim.SGD(model.parameters(), lr=peak)
    if style in ("ordinary", "not passed", "hands off"):
        scheduler = lr_scheduler.CosineAnnealingLR(optimizer, 100)
    elif style == "epochs":
        scheduler = lr_scheduler.StepLR(optimizer, 1, 0.5)
    elif style == "plateau":
        scheduler = lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=29)
    elif style == "too short":
        scheduler = lr_scheduler.OneCycleLR(optimizer, peak, 50, cycle_momentum=False, final_div_factor=1)
    learner = diloco.Learner(model, optimizer=None if style == "not passed" else optimizer,
                             scheduler=False if style == "hands off" else None)
    if style == "created later":
        scheduler = lr_scheduler.CosineAnnealingLR(optimizer, 100)
    for step in range(steps):
        if scheduler is None:
            optimizer.param_groups[0]["lr"] = cosine(learner.steps if style == "learner.steps" else step)
        model.weight.grad, before = torch.ones(1, 1), model.weight.item()
        optimizer.step()
        rates.append(before - model.weight.item())
        if scheduler is not None and (style != "epochs" or step % 30 == 29):
            scheduler.step(*[1.0] * (style == "plateau"))
        try:
            learner.step(tokens=10)
        except diloco.Refused as refused:
            print("refused:", refused, flush=True)
    if os.environ["DILOCO_UID"] == "killed":
        signal.raise_signal(signal.SIGKILL)
    return rates


def test_the_schedule_continues_after_a_kill(build):
    """The only learner is killed after step 80 of 100."""
    continued = [cosine(step) for step in (80, 81, 82)]
    rows = [  # Style, what happens before the restart, the next three rates, the warning.
        ("ordinary", "", continued, ""),
        ("created later", "", continued, ""),
        ("not passed", "", continued, ""),
        ("learner.steps", "", continued, ""),
        ("epochs", "", [0.025] * 3, ""),
        ("plateau", "", [0.025] * 3, ""),
        ("too short", "", [0.004] * 3, ""),
        ("hands off", "", [cosine(step) for step in range(3)], ""),
        ("loop counter", "", [cosine(79), cosine(1), cosine(2)], "use learner.steps or learner.progress. If"),
        ("ordinary", "lower peak", [rate / 2 for rate in continued], ""),
        ("ordinary", "files lost", [0, *continued[1:]], ""),
        ("ordinary", "rollback", [0, *continued[1:]], ""),
        ("epochs", "files lost", [0, 0, 0.1], "StepLR starts over at about step"),
    ]
    for style, event, expected, warning in rows:
        with Job(build, learners=1, **LOSSLESS) as job:
            job.fork_learner("killed", 0, functools.partial(scheduled, style, 80))
            job.wait_exit("killed.0", 120, code=-signal.SIGKILL)
            position = next(job.folder.glob("state/*/learner-0.json"))
            if event == "files lost":
                shutil.rmtree(position.parent)
            elif event == "rollback":
                position.write_text(json.dumps({**json.loads(position.read_text()), "tokens": 900, "steps": 90}))
            rates = job.train(functools.partial(scheduled, style, 3, 0.05 if event == "lower peak" else 0.1))
            check(all(abs(one - other) < 1e-5 for one, other in zip(rates, expected)), f"{style}, {event}: {rates}")
            log = job.log("learner.0")
            check(warning in log and ("learning rate" in log) == bool(warning), f"{style}, {event}: {log}")


def test_containers_and_limits(_build):
    one, other = (torch.optim.SGD([own], lr=1) for own in linear().parameters())
    wrap = types.SimpleNamespace
    for container in ((one, [other, one]), {"a": one, "b": wrap(optimizer=other)}, iter([one, other]),
                      wrap(muon=one, adam=other)):
        check(objects.flatten(container, "optimizer") == [one, other], f"{container}")
    check("optimizer= got a str" in refusal(lambda: objects.flatten(["adam"], "optimizer")), "no optimizer")
    longest = "x" * handover.NAME_MAX
    names = handover._part_names([longest, longest, longest + "x"])
    check(names[0] == longest and len(set(names)) == 3 and max(map(len, names)) == len(longest), f"{names}")
    for size, expected in ((objects.ELEMENTS_MAX, 1), (objects.ELEMENTS_MAX + 1, 0)):
        check(objects.merged(torch.zeros(size), objects.plain(torch.ones(size)))[0] == expected, f"{size} elements")
    for setting, expected in (("", None), ("ib,eth", "eth10"), ("=eth1", "eth1"), ("^lo", None)):
        check(network.nccl_interface(setting, ["lo", "eth10", "eth1"]) == expected, setting)


def test_a_rollback_ignores_the_position_of_a_learner_that_left_early(_build):
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        for learner, tokens in enumerate((100, 900)):
            files = state_files.StateFiles(folder, learner, [])
            files.save_position(dict, tokens, is_final=True)
            os.utime(folder / f"learner-{learner}.json", (tokens, tokens))
        check(files.load_position(900) == {"tokens": 900, "final": True}, "a resume continues from the newest")
        check(files.load_position(800) is None, "the schedule went back to where learner 0 left")
        check(files.load_position(100) == {"tokens": 100, "final": False}, "optimizer state of the abandoned steps")


def test_a_kill_loses_at_most_the_default_save_interval(_build):
    """In virtual time, with steps of 1/32 s. `lags` yields the steps that a kill after each step would lose."""
    def lags(save_seconds):
        now = [0.0]

        def capture():
            now[0] += save_seconds.pop(0) if len(save_seconds) > 1 else save_seconds[0]
            return {}

        with tempfile.TemporaryDirectory() as folder, \
                unittest.mock.patch.object(state_files, "time", types.SimpleNamespace(monotonic=lambda: now[0])):
            files = state_files.StateFiles(pathlib.Path(folder), 0, [])
            for step in range(1, 200):
                now[0] += 1 / 32
                files.save_position(capture, step)
                yield step - files.load_position(step)["tokens"]

    check(max(lags([0.0])) == 3, "a fast disk saves every 0.1 s")
    check(max(lags([0.0, 5.0, 0.0])) == 3, "one slow write lengthens the interval")
    check(max(lags([0.01])) == 63, "saving on a slow disk takes 0.5 % of the time")


def test_the_optimizer_file_of_an_earlier_stop_is_not_loaded(_build):
    def train(learner, tokens, stops=False):
        files = state_files.StateFiles(folder, learner, [("optional/rest", 8)])
        files.save_position(dict, tokens)
        if stops and files.save_optimizers(lambda chunks: ctypes.memmove(chunks[0].bytes, b"%8d" % tokens, 8)):
            files.save_position(dict, tokens, is_final=True)
        os.utime(folder / f"learner-{learner}.json", (tokens, tokens))
        return files

    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        absent = train(1, 1000, stops=True)
        check(absent.load_position(1000)["final"], "the state of the last stop")
        train(0, 1010)
        check(not absent.load_position(1010)["final"], "learner 0 has trained since, and was killed")
        with open(next(folder.glob("*.lock")), "wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            waiting = train(0, 1020, stops=True)
        check(not waiting.load_position(1020)["final"], "the learner that was writing the file was killed")
        train(1, 1019, stops=True)
        check(waiting.load_position(1020)["final"], "the learner that was writing the file has finished")


def test_a_second_stop_at_the_same_step_keeps_the_optimizer(_build):
    """After a rollback, the last part of the file repeats, and in a deterministic run all of it does."""
    def start(learner):
        files = state_files.StateFiles(folder, learner, [("exp_avg", 8), ("empty", 0), ("optional/rest", 8)])
        files.save_position(dict, 1000)
        return files

    def stop(files, moments):
        files.save(lambda chunks: ctypes.memset(chunks[0].bytes, moments, 8), dict, 1000, True)
        return files

    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        for moments in (1, 2, 2):
            check(stop(start(0), moments).load_position(1000)["final"], f"the file with moments {moments} is ignored")
        waiting = start(0)
        stop(start(1), 3)
        (folder / "learner-1.json").unlink()
        waiting.save_position(dict, 1000, is_final=True)
        check(waiting.load_position(1000)["final"], "the file of another learner is ignored")
        last_checksum = next(folder.glob("*.bin")).read_bytes()[-4:].hex()
        for outdated, is_loaded in ((last_checksum, False), ("01234567", True)):  # As 0.3.0 wrote them.
            (folder / "learner-0.json").write_text(json.dumps({"tokens": 1000, "final": True, "outdated": outdated}))
            check(waiting.load_position(1000)["final"] == is_loaded, f"a position of 0.3.0 with {outdated}")


def test_unsupported_setups_are_named(build):
    def attempts():
        torch.distributed.init_process_group("gloo")
        marked = linear()
        marked.weight._hp_mapping = None  # As ZeRO stages 1 and 2 do.
        engine = type("DeepSpeedEngine", (torch.nn.Linear,), {"__module__": "deepspeed.runtime.engine"})(2, 2)
        rows = [("DeepSpeed", engine, None), ("DeepSpeed", marked, None), ("bfloat16", linear().bfloat16(), None),
                ("none of the model's parameters", linear(), torch.optim.AdamW(linear().parameters()))]
        return [(word, refusal(functools.partial(diloco.Learner, model, optimizer=own))) for word, model, own in rows]

    with Job(build) as job:
        for word, message in job.train(attempts, ranks=2):
            check(word in message, f"{word}: {message}")
        check(job.status()["learners"] == [], "nobody has joined")


def test_the_join_timeout_is_the_jobs(build):
    """The syncer tells it, and the manifest stands in while no syncer answers."""
    def evaluate(**environment):
        os.environ.update(DILOCO_LEARNER="", **environment)
        return refusal(lambda: diloco.Evaluator(linear()))

    with Job(build, joinTimeoutSeconds=1) as job:
        message = job.train(evaluate)
        check("within 1 s, 1 of 1 shards" in message, message)
        job.signal("syncer-0", signal.SIGSTOP)
        message = job.train(functools.partial(evaluate, DILOCO_JOB_FILE="job.json"), "unanswered")
        check("within 1 s, 0 of 1 shards" in message, message)


def test_settings_come_from_the_syncer(build):
    """No learner has a manifest. The job's trust changes while the first one trains."""
    def until_open():
        model = shard(linear())
        optimizer = torch.optim.AdamW(model.parameters(), lr=0.5)
        with diloco.Learner(model, optimizer=optimizer) as learner:
            seen = [learner.settings["sync.trust"], learner.settings["training.innerOptimizer.learningRate"]]
            while learner.step(tokens=4):
                take_step(model, optimizer)
                time.sleep(0.01)
            return [*seen, learner.settings["sync.trust"]]

    def joiner():
        del os.environ["DILOCO_RUN"]  # The run's folder has the position too.
        model = linear()
        with diloco.Learner(model, optimizer=torch.optim.AdamW(model.parameters(), lr=0.001)) as learner:
            return learner.info.recovered_from, learner.steps

    with Job(build, learners=2) as job:
        job.fork_learner("first", 0, until_open, 2)
        job.until(lambda: job.learner(0)["pushesMerged"] > 1, "merges")
        job.fork_learner("known", 1, joiner)
        peer, steps = job.result("known.0")
        check(peer == 0 and steps > 0, f"a trusted peer's position is taken over: {peer}, {steps}")
        job.signal("syncer-0", signal.SIGTERM)
        job.wait_exit("syncer-0", 60, code=None)
        job.job["spec"]["sync"]["trust"] = "open"
        job.job_file.write_text(json.dumps(job.job))
        job.start_syncers()
        job.until(lambda: job.learner(0)["state"] == "connected", "the learner after the edit")
        job.fork_learner("open", 1, joiner)
        check(list(job.result("open.0")) == [0, 0], f"an untrusted peer's position is ignored: {job.result('open.0')}")
        job.stop_job()
        for rank in range(2):
            seen = job.result(f"first.{rank}")
            check(seen == ["known", 0.001, "open"], f"rank {rank}: {seen}")


if __name__ == "__main__":
    main([test_optimizers_survive_a_stop, test_saved_state_fits_another_sharding,
          test_the_schedule_continues_after_a_kill, test_containers_and_limits, test_unsupported_setups_are_named,
          test_the_join_timeout_is_the_jobs, test_a_script_that_ends_early_keeps_its_state,
          test_settings_come_from_the_syncer, test_the_optimizer_file_of_an_earlier_stop_is_not_loaded,
          test_a_rollback_ignores_the_position_of_a_learner_that_left_early,
          test_a_kill_loses_at_most_the_default_save_interval, test_a_second_stop_at_the_same_step_keeps_the_optimizer])
