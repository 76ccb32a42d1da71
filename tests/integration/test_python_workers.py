#!/usr/bin/env python3
"""Loader workers give the same items and survive a preemption notice, with every start method."""
import functools
import json
import multiprocessing
import os
import pathlib
import re
import sys

from lib.ensemble import check, main
from lib.warm import WarmJob

HERE = pathlib.Path(__file__).resolve().parent


def run_script(*arguments):
    os.environ.update(PYTHONPATH=str(HERE.parents[1] / "worker" / "python"), DILOCO_GRACE_SECONDS="180")
    pathlib.Path("train.py").write_bytes((HERE / "lib" / "loader_learner.py").read_bytes())
    os.execv(sys.executable, [sys.executable, "train.py", *arguments])


def check_methods(build, kind):
    items = {}
    for method in multiprocessing.get_all_start_methods():
        with WarmJob(build, learners=1, interval=1000, warmup={"steps": 0}) as job:
            job.fork_learner("learner", 0, functools.partial(run_script, method, kind))
            job.wait_exit("learner.0", 180)
            job.until(lambda: job.status()["tokensMerged"] == 3, f"the merge of all steps under {method}")
            items[method], workers = zip(*json.loads(re.search("^seen (.*)", job.log("learner.0"), re.M)[1]))
            check(method == "fork" or len(set(workers)) == 1, f"steps have waited for new workers under {method}")
    check(len(items) == 3 and all(own == items["fork"] for own in items.values()), f"{items}")


def test_a_stream(build):
    check_methods(build, "stream")


def test_a_sampler(build):
    check_methods(build, "sampler")


if __name__ == "__main__":
    main([test_a_stream, test_a_sampler])
