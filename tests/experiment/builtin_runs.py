"""Trains one job of the built-in trainer with real syncer and worker processes, and measures it."""
from __future__ import annotations

import contextlib
import json
import pathlib
import re
import shutil
import signal
import sys
import time
from collections.abc import Callable
from typing import Any

from lib.ensemble import Ensemble, check
from modes import Mode

# Scavengers are present for half of the tokens, which gives the paper's ideal times of 0.75 and 0.625.
SCAVENGING = ((0.2, 0.45), (0.6, 0.85))


def watch(ensemble: Ensemble, limit: float, on_progress: Callable[[float], None] = lambda _: None,
          share: float = 1) -> dict[str, Any]:
    """Wait until the job has ended with at least `share` of its budget, and return what its syncer counted."""
    first_step = ended = time.monotonic()
    deadline = first_step + limit
    status = ensemble.status()
    while ensemble.processes["syncer-0"].poll() is None:
        with contextlib.suppress(OSError):  # It stops listening before it exits.
            status = ensemble.status()
        ended = ended if status["phase"] == "Ended" else time.monotonic()
        check(time.monotonic() < deadline, f"not finished after {limit} s: {status['phase']} {status['tokens']}")
        failed = [name for name, process in ensemble.processes.items() if process.poll()]
        check(not failed, f"{failed} failed")
        first_step = first_step if status["tokens"] else time.monotonic()
        on_progress(status["tokens"] / status["tokenBudget"])
        time.sleep(0.5)
    check(status["tokens"] >= share * status["tokenBudget"], f"the job ended early: {status['message']}")
    return {"seconds": ended - first_step, "tokens": status["tokens"], "furthest_step": status["step"],
            "syncs": status["round"] / len(status["fragments"]), "parameters": status["parameters"],
            "bytes": status["bytesIn"] + status["bytesOut"], "merged": status["tokensMerged"] / status["tokens"],
            "verdicts": {name: count for name, count in status["verdicts"].items() if count},
            "tuning": re.findall(r"tuned learner=0 (.*) up_mbit", ensemble.log("syncer-0"))}


class Learners:
    """Starts a mode's learners, and kills, adds and removes some as the job progresses."""

    def __init__(self, ensemble: Ensemble, mode: Mode) -> None:
        self.ensemble, self.mode = ensemble, mode
        self.count = ensemble.job["spec"]["learners"]["replicas"]
        self.kills, self.is_scavenging = 0, False
        for learner in range(mode.in_pytorch):
            self.start_in_pytorch(learner)
        ensemble.wait(lambda: len(list(ensemble.folder.glob("ready-*"))) == mode.in_pytorch, 120, "PyTorch learners")
        (ensemble.folder / "go").touch()
        for learner in range(mode.in_pytorch, self.count):
            self.start(learner)

    def start(self, learner: int) -> None:
        pace = self.mode.pace * (self.mode.slowdown if learner == self.count - 1 else 1)
        self.ensemble.start_learner(learner, extra=["--step-seconds", 0 if self.mode.together else pace])

    def start_in_pytorch(self, learner: int) -> None:
        e = self.ensemble
        environment = {"JOB": e.job["metadata"]["name"], "ENDPOINTS": e.endpoints(), "TOKEN_FILE": e.token_file,
                       "LEARNER": learner, "UID": f"pytorch-{learner}", "LIBRARY": e.bin.parent / "lib/libdiloco.so"}
        e.start(f"learner-{learner}", ["env", *(f"DILOCO_{key}={value}" for key, value in environment.items()),
                                       sys.executable, pathlib.Path(__file__).with_name("llama.py"), e.job_file,
                                       self.mode.pace])

    def on_progress(self, progress: float) -> None:
        if self.kills < min(self.mode.kills, int(progress * (self.mode.kills + 1))):
            learner = self.kills % self.count
            self.kills += 1
            self.ensemble.signal(f"learner-{learner}", signal.SIGKILL)
            self.ensemble.wait_exit(f"learner-{learner}", 10, code=None)
            self.start(learner)
        if self.is_scavenging != any(begin <= progress < end for begin, end in SCAVENGING):
            self.is_scavenging = not self.is_scavenging
            for learner in range(self.count, self.count + self.mode.scavengers):
                if self.is_scavenging:
                    self.start(learner)
                else:
                    self.ensemble.signal(f"learner-{learner}", signal.SIGTERM)


def run(build: str, mode: Mode, job: dict[str, Any], limit: float, weights: pathlib.Path) -> dict[str, Any]:
    """Train, export the final model to `weights`, and return its validation loss with the syncer's counts."""
    with Ensemble(build, job, text=False) as ensemble:
        ensemble.start_syncers()
        result = watch(ensemble, limit, Learners(ensemble, mode).on_progress)
        ensemble.start_syncers()  # The evaluator reads the stored result, so that its traffic is not counted.
        ensemble.start_evaluator()
        ensemble.wait_exit("evaluator", 120)
        shutil.copytree(ensemble.folder / "final", weights, dirs_exist_ok=True)
    return result | {"loss": json.loads((weights / "evaluations.jsonl").read_text().splitlines()[-1])["loss"]}
