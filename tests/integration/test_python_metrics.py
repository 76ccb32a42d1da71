#!/usr/bin/env python3
"""What a learner reports of the whole job."""
import functools
import pathlib
import time

from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, torch


def train(loss, ranks):
    if ranks > 1:
        torch.distributed.init_process_group("gloo")
    torch.manual_seed(0)
    with diloco.Learner(torch.nn.Linear(2, 2), data=False, data_parallel=1) as learner:
        check("diloco/validation_loss" not in learner.metrics(), f"{learner.metrics()}")
        while learner.step(tokens=1, loss=loss):
            found = [learner.metrics().get(f"diloco/{name}") for name in ("loss", "validation_loss")]
            pathlib.Path(f"saw-{loss}-{learner.ranks.rank}-{found}").touch()
            time.sleep(0.02)


def test_metrics_have_the_losses_of_the_job(build):
    def evaluate():
        with diloco.Evaluator(torch.nn.Linear(2, 2)) as evaluator:
            while evaluator.wait():
                evaluator.report(2.25, 1)

    def all_saw(found):
        paths = [job.folder / f"saw-{who}-{found}" for who in ("2-0", "3-0", "3-1")]
        job.until(lambda: all(path.exists() for path in paths), f"the losses {found} on every rank")

    with Job(build, heartbeatSeconds=0.2) as job:
        job.fork_learner("first", 0, functools.partial(train, 2, 1))
        job.fork_learner("second", 1, functools.partial(train, 3, 2), ranks=2)
        all_saw([2.5, None])
        job.fork_learner("evaluator", 0, evaluate)
        all_saw([2.5, 2.25])


if __name__ == "__main__":
    main([test_metrics_have_the_losses_of_the_job])
