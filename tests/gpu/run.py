#!/usr/bin/env python3
"""Runs ordinary GPU training scripts as jobs of two learners that share one GPU, and judges each from outside.

    ok       everything held
    FAIL     the job went wrong, and the script alone did not
    TIMEOUT  the job ran out of time; the log has the learners' stacks
    SCRIPT   the script fails without a job too, so this says nothing about the product
    CUT      the deadline came first

Every verdict but the first makes the command fail."""
import argparse
import concurrent.futures
import fnmatch
import json
import os
import pathlib
import shutil
import sys
import tempfile
import time

import jobs
import processes
from scenarios import SCENARIOS
from trial import Trial, shape_of

START_SECONDS_MIN = 25  # No scenario starts this close to the deadline.
HEADER = (f"{'scenario':19} {'verdict':7} exit secs  start  alone export gain device/base  "
          "join_s step_ms in_learner.step pushes")


def line_of(result):
    def number(value, width=6, digits=3):
        return f"{'-':>{width}}" if value is None else f"{value:{width}.{digits}f}"

    def most(key):
        return max((one[key] for one in lives if key in one), default=None)

    lives, judge = result.get("lives", []), result.get("judge", {})
    place = f"{most('device') or '-'}/{most('base') or '-'}"
    line = (
        f"{result['name']:19} {result['verdict']:7} {number(result.get('exit'), 4, 0)} "
        f"{number(result.get('seconds'), 4, 0)} {number(judge.get('start'))} "
        f"{number(result.get('alone', {}).get('loss'))} {number(judge.get('loss'))} {number(result.get('gain'), 4, 2)} "
        f"{place:12} {number(most('join_seconds'), 6, 1)} {number(most('step_ms'), 7, 1)} "
        f"{number(most('inside_ms'), 15, 1)} {number(most('pushes'), 6, 0)}"
    )
    notes = (
        result.get("problems", []) + [f"waits for the device: {one['waits']}" for one in lives if one.get("waits")][:1]
    )
    return line + ("\n    " + "; ".join(notes)[:480] if notes else "")


def environment(has_gpu):
    env = {"CUDA_VISIBLE_DEVICES": "0", **os.environ, "SUITE_SIZE": "full" if has_gpu else "tiny",
           "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1", "TORCHINDUCTOR_COMPILE_THREADS": "1",
           "PYTHONUNBUFFERED": "1", "XLA_PYTHON_CLIENT_PREALLOCATE": "false", "HF_HUB_OFFLINE": "1",
           "HF_HUB_DISABLE_PROGRESS_BARS": "1", "GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"}
    return env if has_gpu else {**env, "CUDA_VISIBLE_DEVICES": "-1", "JAX_PLATFORMS": "cpu"}


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", default=["*"], help="scenarios of scenarios.py; wildcards work")
    parser.add_argument("--jobs", type=int, default=max(len(os.sched_getaffinity(0)) // 2, 1),
                        help="scenarios that run at once")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path("results"), help="gets test.log and test.json")
    parser.add_argument("--deadline", type=float, default=560, help="seconds after which everything has ended")
    parser.add_argument("--patience", type=float, default=1, help="a factor for the scenarios' timeouts")
    parser.add_argument("--cpu", action="store_true", help="run tiny models on the CPU")
    options = parser.parse_args()
    for name in options.names:
        if not fnmatch.filter((one.name for one in SCENARIOS), name):
            parser.error(f"{name} is not one of: {' '.join(one.name for one in SCENARIOS)}")
    if not options.cpu and not jobs.has_gpu():
        parser.error("this machine has no NVIDIA GPU; --cpu runs tiny models without one")
    options.has_gpu = not options.cpu
    options.env = environment(options.has_gpu)
    return options


def run(scenario, options, deadline):
    """Return a scenario's result, and the ends of its logs."""
    if time.time() > deadline - START_SECONDS_MIN:
        return {"name": scenario.name, "verdict": "CUT", "warnings": []}, []
    trial = Trial(scenario, options, deadline)
    result = trial.run()
    details = list(trial.details(24 if result["verdict"] == "ok" else 240))
    shutil.rmtree(trial.folder)
    return result, details


def summarize(results):
    warned, failed = {}, [one for one in results if one["verdict"] != "ok"]
    for result in results:
        for line in result["warnings"]:
            warned.setdefault(shape_of(line), (line, {}))[1][result["name"]] = None
    for line, names in warned.values():
        print(f"only in the job of {', '.join(names)}: {line[:230]}")
    for result in failed:
        print(f"{result['verdict']} {result['name']}")
    print(f"gpu: {len(results) - len(failed)} passed, {len(failed)} failed")
    return int(bool(failed))


def main():
    options, began, results = parse(), time.time(), []
    chosen = [one for one in SCENARIOS if any(fnmatch.fnmatch(one.name, name) for name in options.names)]
    processes.kill_all_on_signals()
    options.out.mkdir(parents=True, exist_ok=True)
    print(f"{len(chosen)} scenarios on {'the GPU' if options.has_gpu else 'the CPU'}\n{HEADER}", flush=True)
    with (tempfile.TemporaryDirectory(prefix="diloco-gpu-") as work, open(options.out / "test.log", "w") as log,
          concurrent.futures.ThreadPoolExecutor(options.jobs) as pool):
        options.work = pathlib.Path(work)
        trials = [pool.submit(run, one, options, began + options.deadline) for one in chosen]
        for trial in concurrent.futures.as_completed(trials):
            result, details = trial.result()
            results.append(result)
            print(line_of(result), flush=True)
            print(line_of(result), *result["warnings"], *details, sep="\n", file=log, flush=True)
            (options.out / "test.json").write_text(json.dumps(results, indent=1))
    print(f"after {time.time() - began:.0f} s; the logs are in {options.out / 'test.log'}")
    return summarize(results)


if __name__ == "__main__":
    sys.exit(main())
