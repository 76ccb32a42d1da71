"""Describes the fleets of fleets.py, and trains the built-in model with one."""
from __future__ import annotations

import contextlib
import copy
import gzip
import json
import re
import signal
import sqlite3
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from lib.ensemble import TEXT, Ensemble, check
from modes import DICTIONARY

LENGTH = 16  # Tokens in a sequence.
RATE = 0.004


class Learner(NamedTuple):
    batch: int
    slowness: int = 1
    joins: int = 0  # In percent of the run.
    leaves: int = 100

    def __str__(self) -> str:
        present = f"@{self.joins}-{self.leaves}" if self.leaves - self.joins < 100 else ""
        return f"{self.batch}{f'/{self.slowness}' if self.slowness > 1 else ''}{present}"


def parse(fleet: str) -> list[Learner]:
    matches = [re.fullmatch(r"(\d+)(?:/(\d+))?(?:@(\d+)-(\d+))?", word) for word in fleet.split(",")]
    check(all(matches), f"{fleet} is no list of BATCH[/SLOWNESS][@JOINS-LEAVES]")
    return [Learner(*(int(value or default) for value, default in zip(match.groups(), Learner(0))))
            for match in matches]


def sequences_per_step(fleet: list[Learner]) -> float:
    """What all learners train during a step of the first, in the mean over the run."""
    return sum(one.batch * fleet[0].slowness / one.slowness * (one.leaves - one.joins) / 100 for one in fleet)


def job_of(fleet: list[Learner], seed: int, steps: int) -> dict[str, Any]:
    """The manifest has the fleet's mean batch, so that its schedules have the length of the strongest learner's."""
    replicas, sequences = sum(one.joins == 0 for one in fleet), sequences_per_step(fleet)
    training = {"tokenBudget": round(steps * sequences * LENGTH), "seed": seed, "threads": 1, "evaluationSeconds": 0,
                "batchSequences": max(round(sequences / replicas), 1),
                "model": {"width": 32, "layers": 1, "heads": 2, "sequenceLength": LENGTH},
                "data": {"paths": [TEXT], "validationFraction": 0.02, "validationSequences": 2048},
                "innerOptimizer": {"learningRate": RATE, "warmupSteps": 30}}
    return {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "fleet"},
            "spec": {"training": training, "syncer": {"shards": 1},
                     "learners": {"replicas": replicas, "max": len(fleet)}}}


def text() -> bytes:
    with gzip.open(DICTIONARY) as dictionary:
        return dictionary.read(4_500_000)[500_000:]


def drive(e: Ensemble, fleet: list[Learner], steps: int, start: Callable[[int], str]) -> dict[str, Any]:
    """Start and preempt learners by the first one's steps, until the job ends. `start` returns the process's name."""
    names, left, warnings, percent = {}, set(), set(), 0.0
    deadline = time.monotonic() + 1800
    while e.processes["syncer-0"].poll() is None:
        check(time.monotonic() < deadline, "the job has not ended after half an hour")
        check(not any(process.poll() for process in e.processes.values()), "a process has failed")
        for number, one in enumerate(fleet):
            if number not in names and percent >= one.joins:
                names[number] = start(number)
            if number not in left and one.leaves < 100 and percent >= one.leaves:
                left.add(number)
                e.signal(names[number], signal.SIGTERM)
        time.sleep(0.5)
        with contextlib.suppress(OSError):  # The syncer stops listening before it exits.
            status = e.status()
            warnings |= {status.get("warning") or ""}
            percent = 100 * sum(one["step"] for one in status["learners"] if one["learner"] == 0) / steps
    status = json.loads((e.folder / "state-0/status.json").read_text())
    with contextlib.closing(sqlite3.connect(e.folder / "state-0/tape.db")) as tape:
        weight, clipped = tape.execute("""SELECT sum(weight / total), avg(trimmed) FROM participants
            JOIN (SELECT fragment, version, sum(weight) AS total FROM participants GROUP BY 1, 2)
            USING(fragment, version) WHERE learner = 0 AND steps > 0""").fetchone()
    taken = [sum(one["step"] for one in status["learners"] if one["learner"] == number)
             for number in range(len(fleet))]
    return {"over_budget": sum(count * one.batch for count, one in zip(taken, fleet)) * LENGTH / status["tokenBudget"],
            "learner_steps": taken, "syncs": status["round"] / len(status["fragments"]),
            "first_weight": weight / status["round"], "first_clipped": clipped,
            "rejected": sum(one["pushesRefused"] for one in status["learners"]), "warnings": sorted(warnings - {""})}


def run(build: str, fleet: list[Learner], seed: int, steps: int, pace: float) -> dict[str, Any]:
    job = job_of(fleet, seed, steps)
    with Ensemble(build, job, text=False) as e:
        (e.folder / TEXT).write_bytes(text())

        def start(number: int) -> str:
            own, shared = copy.deepcopy(job), e.job_file
            own["spec"]["training"]["batchSequences"] = fleet[number].batch
            e.job_file = e.folder / f"learner-{number}.json"
            e.job_file.write_text(json.dumps(own))
            e.start_learner(number, extra=["--settings", "manifest", "--step-seconds", pace * fleet[number].slowness])
            e.job_file = shared
            return f"learner-{number}"

        e.start_syncers()
        figures = drive(e, fleet, steps, start)
        e.start_syncers()  # The evaluator reads the stored result.
        e.start_evaluator()
        e.wait_exit("evaluator", 120)
        evaluations = (e.folder / "final/evaluations.jsonl").read_text().splitlines()
        return figures | {"loss": json.loads(evaluations[-1])["loss"]}
