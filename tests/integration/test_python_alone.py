#!/usr/bin/env python3
"""A script gets from a job what it gets alone, or is refused before any harm: its last lines, and its trained state."""
import functools
import json
import os
import signal
import time

from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, torch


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
                job.until(lambda: job.learner(0)["pushesMerged"] > 1, "merged pushes")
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


if __name__ == "__main__":
    main([test_a_stop_ends_the_script_before_it_saves, test_a_lower_budget_finishes_a_stopped_job,
          test_a_second_learner_after_the_end_is_refused_at_once])
