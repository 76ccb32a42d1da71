#!/usr/bin/env python3
"""Runs the real syncers and learner library as a scale model of jobs with 8 B and 70 B parameters.

The model is smaller, and scale_costs.c makes each byte as much more expensive, so times are those of the full size.
Merging and the learners' own arithmetic are free. Figures go to build/results/scale.json."""
import argparse
import dataclasses
import json
import pathlib
import re
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from figures import note
from sleeping import Ensemble, manifest, start_tool

LEARNERS, REPEATS, SMALL_PARAMETERS = 8, 3, 2**24
TLS_SECONDS_PER_GB, SCATTER_SECONDS_PER_GB, DISK_GB_PER_SECOND = 2.0, 0.43, 0.125
LEARNER_CORES, SYNCER_CORES = 8, 2
STEPS, STEP_TOKENS = 560, 65536  # Each learner takes so many. The warm-up is a share of them.
SETTLING_INTERVALS, WATCHED_INTERVALS = 2, 3  # The latter before the join, and again after it.


@dataclasses.dataclass(frozen=True)
class Model:
    name: str
    parameters: float
    step_seconds: float  # A run takes 1 s for it, and everything else is shortened alike.
    runs_at_once: int  # The processes mostly sleep, but must never wait for one of two real cores.


@dataclasses.dataclass(frozen=True)
class Advice:
    job: dict[str, Any]
    interval: int
    memory_bytes: float


@dataclasses.dataclass(frozen=True)
class Run:
    join_seconds: float
    longest_interval: int
    codecs: set[str]


MODELS = Model("8b", 8e9, 1, runs_at_once=3), Model("70b", 70e9, 5, runs_at_once=1)


def check(build: pathlib.Path, job: dict[str, Any], model: Model) -> str:
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        json.dump(job, file)
        file.flush()
        command = [str(build / "bin/diloco"), "check", file.name, "--parameters", f"{model.parameters:.0f}",
                   "--step", f"{model.step_seconds}s"]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=600).stdout


def advise(build: pathlib.Path, model: Model) -> Advice:
    """Return the job with the sizes that `diloco check` recommends. Noise is no model, so the stage is declared."""
    job = manifest("unused")
    job["spec"] = {"training": {"tokenBudget": LEARNERS * STEPS * STEP_TOKENS, "stage": "pretraining"},
                   "learners": {"replicas": LEARNERS}}
    text = check(build, job, model)
    job["spec"]["syncer"] = {"shards": int(re.findall(r"syncer.shards: (\d+)", text)[0])}
    if fragments := re.findall(r"sync.fragments: (\d+)", text):
        job["spec"]["sync"] = {"fragments": int(fragments[0])}
    return Advice(job, int(re.findall(r"^budget .*every (\d+) steps", text, re.MULTILINE)[0]),
                  float(re.findall(r"each syncer then +([\d.]+) GiB", text)[0]) * 2**30)


class Job:
    def __init__(self, e: Ensemble, model: Model, advice: Advice, library: pathlib.Path) -> None:
        self.e = e
        scale = model.parameters / SMALL_PARAMETERS
        self.per_byte = 1e-9 * scale / model.step_seconds  # Converts seconds per GB of the real model.
        self.costs = ("env", f"LD_PRELOAD={library}", f"TLS_SECONDS={TLS_SECONDS_PER_GB * self.per_byte}")
        for shard in range(e.shards):
            e.start_syncer(shard, timeout=120, prefix=(
                *self.costs, f"DISK_SECONDS={self.per_byte / DISK_GB_PER_SECOND}", f"PROCESSORS={SYNCER_CORES}",
                f"MEMORY_BYTES={advice.memory_bytes / scale}"))
        for learner in range(LEARNERS):
            self.start_learner(learner)

    def start_learner(self, learner: int) -> None:
        start_tool(self.e, f"learner-{learner}", "weightless", learner, SMALL_PARAMETERS, 1,
                   SCATTER_SECONDS_PER_GB * self.per_byte, prefix=(*self.costs, f"PROCESSORS={LEARNER_CORES}"))

    def plans(self, shard: int) -> list[tuple[str, str, str, str]]:
        """Return every change of a learner's interval and codecs so far."""
        return re.findall(r"tuned learner=(\d+) interval=(\d+) \S+ up=(\w+) down=(\w+)", self.e.log(f"syncer-{shard}"))

    def plans_since(self, shard: int, start: int) -> list[tuple[str, str, str, str]]:
        plans = self.plans(shard)
        return [*{plan[0]: plan for plan in plans[:start]}.values(), *plans[start:]]

    def replace_learner(self) -> float:
        """Return the seconds from the new process's start to its first merged push."""
        e, learner = self.e, LEARNERS - 1
        e.processes[f"learner-{learner}"].kill()
        e.wait_exit(f"learner-{learner}", 60, code=None)
        old = [e.learner(learner, shard)["admission"] for shard in range(e.shards)]
        began = time.monotonic()
        self.start_learner(learner)

        def has_merged(shard: int) -> bool:
            row = e.learner(learner, shard)
            return bool(row["admission"] > old[shard] and row["pushesMerged"] > 0)

        e.wait(lambda: (row := e.learner(learner))["admission"] > old[0] and row["step"] > 0, 200, "its first step",
               every=0.25)
        e.wait(lambda: any(map(has_merged, range(e.shards))), 60, "its first merged push", every=0.25)
        return time.monotonic() - began


def measure(build: pathlib.Path, model: Model, advice: Advice, library: pathlib.Path) -> Run:
    with Ensemble(build, advice.job, text=False, tls=True) as e:
        job = Job(e, model, advice, library)
        e.wait(lambda: all(e.status(shard)["phase"] == "Training" for shard in range(e.shards)), 1200, "the warm-up",
               every=5)
        time.sleep(SETTLING_INTERVALS * advice.interval)
        starts = [len(job.plans(shard)) for shard in range(e.shards)]
        time.sleep(WATCHED_INTERVALS * advice.interval)
        seconds = model.step_seconds * job.replace_learner()
        time.sleep(WATCHED_INTERVALS * advice.interval)
        plans = [plan for shard, start in enumerate(starts) for plan in job.plans_since(shard, start)]
    intervals, codecs = [int(plan[1]) for plan in plans], {codec for plan in plans for codec in plan[2:]}
    print(f"{model.name}: {e.shards} shards, join in {seconds:.1f} s, intervals {min(intervals)} to {max(intervals)} "
          f"of {advice.interval} announced, codecs {' '.join(sorted(codecs))}", flush=True)
    return Run(seconds, max(intervals), codecs)


def figure(name: str, values: list[float], unit: str) -> dict[str, Any]:
    mean = statistics.mean(values)
    return {"name": name, "value": mean, "min": min(values), "max": max(values), "unit": unit, "ratio": mean,
            "ratio_to": "1"}


def build_costs(build: pathlib.Path) -> pathlib.Path:
    library = (build / "bench/scale_costs.so").resolve()
    library.parent.mkdir(exist_ok=True)
    subprocess.run(["cc", "-D_GNU_SOURCE", "-shared", "-fPIC", "-O1", "-o", library,
                    pathlib.Path(__file__).with_name("scale_costs.c")], check=True)
    return library


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    build = parser.parse_args().build
    library = build_costs(build)
    for model in MODELS:
        advice = advise(build, model)
        with ThreadPoolExecutor(model.runs_at_once) as pool:
            started = [pool.submit(measure, build, model, advice, library) for _ in range(REPEATS)]
        runs = [run.result() for run in started]
        figures = [figure(f"join_{model.name}", [run.join_seconds for run in runs], "s"),
                   figure(f"interval_{model.name}", [run.longest_interval / advice.interval for run in runs], "times"),
                   figure(f"bits_{model.name}", [2 if "int2" in run.codecs else 4 for run in runs], "bits")]
        note(build, "scale", figures)


if __name__ == "__main__":
    main()
