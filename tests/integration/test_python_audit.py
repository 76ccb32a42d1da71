#!/usr/bin/env python3
"""What PyTorch learners report to the audit: nothing to warn of in a clean run, and each fault in a faulty one."""
import atexit
import functools
import itertools
import json
import logging
import math
import os
import pathlib
import random
import time
import urllib.request

from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, diloco, torch

# isort: split
from safetensors.torch import save_file

from diloco._model import pretrained

STEPS, BATCH, ITEMS = 240, 4, 64
ZERO_STEPS = 15  # Each learner takes so many steps at a rate of zero.


def learn(rate_at, save, average=False):
    torch.manual_seed(0)
    model = torch.nn.Linear(4, 4)
    copy = torch.optim.swa_utils.AveragedModel(model) if average else None
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    loader = torch.utils.data.DataLoader(torch.randn(ITEMS, 4), batch_size=BATCH, shuffle=True)
    with diloco.Learner(model, data=loader, optimizer=optimizer) as learner:
        while not learner.ended:
            for batch in loader:
                optimizer.param_groups[0]["lr"] = 0.01 * rate_at(learner)
                model(batch).square().mean().backward()
                optimizer.step()
                optimizer.zero_grad()
                if copy is not None:
                    copy.update_parameters(model)
                save(learner, model)
                time.sleep(0.02 if learner.info.learners > 1 else 0.2)  # The budget must outlast the other's start.
                if not learner.step(tokens=BATCH):
                    break


def audit_of(build, function, joins_at=0):
    with Job(build, tokens=STEPS * BATCH, quorum=1, interval=4, warmup={"steps": 0}) as job:
        job.fork_learner("first", 0, function)
        job.until(lambda: job.status()["tokens"] >= joins_at * STEPS * BATCH, "the second learner's turn")
        job.fork_learner("second", 1, function)
        for name in ("first.0", "second.0", "syncer-0"):
            job.wait_exit(name, 120)
        return json.loads((job.folder / "state-0" / "status.json").read_text())["audit"]


def test_faults_are_warned_of(build):
    later_steps = itertools.count()

    def rate_at(learner):
        # This passes for a rate from learner.steps. Unlike `info.tokens_all`, it does not lag with a slow syncer.
        check(learner.steps >= 0, "the steps")
        progress = min(learner._progress.tokens / learner.info.token_budget, 1)
        time.sleep(0.1 * (progress > 0.85))  # The verdict comes in the last 5 %, which must outlast a push.
        return 0 if progress > 0.2 and next(later_steps) < ZERO_STEPS else (1 + math.cos(math.pi * progress / 2)) / 2

    def save(learner, model):  # The learners reach the file by different paths.
        if not os.path.exists(folder := f"link-{learner.info.learner}"):
            os.makedirs("out", exist_ok=True)
            os.symlink("out", folder)
        torch.save(model.state_dict(), f"{folder}/last.pt")
        save_file(model.state_dict(), f"{folder}/last.safetensors")

    audit = audit_of(build, functools.partial(learn, rate_at, save, average=True), joins_at=0.05)
    warnings = audit["warnings"]
    check(0.45 < audit["finalRate"] < 0.6 and "does not follow the job" in warnings["rate"], audit)
    check(audit["zeroRateSteps"] == 2 * ZERO_STEPS and "rate of zero" in warnings["zeroRate"], audit)
    check("learner 1" in warnings["state"] and "a copy of the weights" in warnings["state"], audit)
    check(audit["sharedFiles"] == 2 and "out/last.pt" in warnings["files"], audit)


def test_clean_run_has_no_warning(build):
    def save(learner, model):
        os.makedirs(folder := f"out-{learner.info.learner}", exist_ok=True)
        torch.save(model.state_dict(), f"{folder}/last.pt")
        with open("shared.log", "a") as log:
            print(learner.steps, file=log)
        if learner.is_main:
            pathlib.Path("best.txt").write_text("0")

    audit = audit_of(build, functools.partial(learn, lambda learner: 1 - learner.progress, save))
    check("warnings" not in audit and audit["finalRate"] < 0.1 and audit["restarts"] == 0, audit)
    check(audit["items"] == ITEMS and audit["passes"] > 0.9 * STEPS * BATCH / ITEMS, audit)


class Augmented:
    """Has a random input and these other fields."""

    def __init__(self, fields):
        self.fields = fields

    def __len__(self):
        return ITEMS

    def __getitem__(self, index):
        return {"input": torch.randn(4), **self.fields(index, int(os.environ["DILOCO_LEARNER"]))}


def audit_of_two_datasets(build, fields, is_lost=False):
    """The second learner replaces the first."""
    def run(steps):
        loader = torch.utils.data.DataLoader(Augmented(fields), BATCH, shuffle=True, collate_fn=len)
        with diloco.Learner(torch.nn.Linear(4, 4), data=loader) as learner:
            if is_lost:  # Each step draws one batch, which the ledger never hears of.
                learner._link.call = functools.partial(without_counts, learner._link.call)
            for _ in itertools.islice(itertools.chain.from_iterable(itertools.repeat(loader)), steps):
                if not learner.step(BATCH):
                    break

    def without_counts(call, name, *arguments):
        return call(name, *([0] if name == "trained" else arguments))

    with Job(build, 40 * BATCH, learners=1, **LOSSLESS) as job:
        for number, steps in enumerate((10, None)):
            job.fork_learner(f"l{number}", number, functools.partial(run, steps))
            job.result(f"l{number}.0")
        job.wait_exit("syncer-0", 60)
        return json.loads((job.folder / "state-0" / "status.json").read_text())["audit"].get("warnings", {})


def test_fields_that_augmentation_leaves_alone_are_compared(build):
    for name, value in {"label": lambda index, learner: (index + learner) % 10,
                        "name": lambda index, learner: "cat" if index % 3 == learner else "dog",
                        "one_hot": lambda index, learner: torch.eye(10)[(index + learner) % 10],
                        "target": lambda index, learner: float(index * (1 + learner))}.items():
        warnings = audit_of_two_datasets(build, lambda *where, name=name, value=value: {"y": {name: value(*where)}})
        check(f"learner 1 differs from an earlier learner's in field y.{name}:" in warnings.get("data", ""), warnings)
    warnings = audit_of_two_datasets(build, lambda index, learner: {
        "label": index % 10, "path": f"/mnt/{learner}/{index}.jpg?signature={learner}", "object": object(),
        "teacher": torch.arange(5.0).bfloat16() * (1 + learner / 128), "boxes": [[1.5, index]] * (index % 3),
        "is_flipped": random.SystemRandom().random() < 0.5})
    check(not warnings, warnings)


def test_data_that_is_trained_on_and_not_counted_is_warned_of(build):
    warnings = audit_of_two_datasets(build, lambda *_: {}, is_lost=True)
    check("the job has counted only 0 %" in warnings.get("data", ""), warnings)


class Tokenizer:
    def save_pretrained(self, folder):
        pathlib.Path(folder, "tokenizer.json").write_text("{}")


def test_saves_after_the_end_are_compared(build):
    def finish():
        atexit._clear()  # Those of the test process.
        (pathlib.Path(os.environ["DILOCO_RUN"]) / "logs").mkdir(exist_ok=True)
        learn(lambda _: 1, lambda *_: None)
        pretrained.save_part(Tokenizer(), pathlib.Path(os.environ["DILOCO_RUN"], "final"))  # As all learners do.
        torch.save({}, "final.pt")
        atexit._run_exitfuncs()  # A fork would skip them.

    with Job(build, tokens=STEPS * BATCH, quorum=1, interval=4, warmup={"steps": 0}) as job:
        for learner, uid in enumerate(("first", "second")):
            job.fork_learner(uid, learner, finish)
        for name in ("first.0", "second.0"):
            job.wait_exit(name, 120)
        said = (job.folder / "logs" / "warnings.txt").read_text()
        check("wrote the same file" in said and "final.pt" in said, said)


def test_the_syncer_gets_early_warnings_and_the_rate(build):
    def warn_and_learn():
        logging.getLogger("diloco").warning("before the join")
        learn(lambda _: 0.5, lambda *_: None)

    with Job(build, tokens=100 * STEPS * BATCH, quorum=1, interval=4, warmup={"steps": 0}) as job:
        job.fork_learner("first", 0, warn_and_learn)
        job.until(lambda: "before the join" in json.dumps(job.status()["learnerWarnings"]), "the warning")
        request = urllib.request.Request(f"http://{job.addresses[0]}/history")
        request.add_header("Authorization", f"Bearer {job.token}")
        job.until(lambda: 0.005 in json.load(urllib.request.urlopen(request))["intervals"]["learningRate"], "the rate")


if __name__ == "__main__":
    main([test_faults_are_warned_of, test_the_syncer_gets_early_warnings_and_the_rate,
          test_clean_run_has_no_warning, test_saves_after_the_end_are_compared,
          test_fields_that_augmentation_leaves_alone_are_compared,
          test_data_that_is_trained_on_and_not_counted_is_warned_of])
