"""Trains one job of the built-in trainer with real syncer and worker processes, and measures it."""
from __future__ import annotations

import contextlib
import copy
import json
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

from lib.ensemble import Ensemble, check, merge
from modes import SYNCHRONOUS, Mode

HALFWAY = "halfway"  # The name of a checkpoint, and of its export.


def export(ensemble: Ensemble, folder: str, *options: str) -> None:
    subprocess.run([ensemble.bin / "diloco-export", "--state-dir", ensemble.folder / "state-0", *options,
                    "--out", ensemble.folder / folder], check=True, stdout=subprocess.DEVNULL)


def watch(ensemble: Ensemble, limit: float, on_progress: Callable[[float], None] = lambda _: None,
          share: float = 1) -> dict[str, Any]:
    """Wait until the job ends with `share` of its budget, export its halfway model, and return the syncer's counts."""
    first_step = ended = time.monotonic()
    deadline = first_step + limit
    status, halfway_tokens = ensemble.status(), None
    while ensemble.processes["syncer-0"].poll() is None:
        with contextlib.suppress(OSError):  # It stops listening before it exits.
            status = ensemble.status()
        ended = ended if status["phase"] == "Ended" else time.monotonic()
        check(time.monotonic() < deadline, f"not finished after {limit} s: {status['phase']} {status['tokens']}")
        failed = [name for name, process in ensemble.processes.items() if process.poll()]
        check(not failed, f"{failed} failed")
        first_step = first_step if status["tokens"] else time.monotonic()
        progress = status["tokens"] / status["tokenBudget"] / share
        on_progress(progress)
        if progress >= 0.5 and halfway_tokens is None:
            halfway_tokens = status["tokens"]
            ensemble.post(f"/checkpoint?name={HALFWAY}")
        time.sleep(0.05 if 0.3 < progress < 0.5 else 0.5)
    check(status["tokens"] >= (1 if share == 1 else 0.9 * share) * status["tokenBudget"],
          f"the job ended early: {status['message']}")
    export(ensemble, HALFWAY, "--checkpoint", HALFWAY)
    return {"seconds": ended - first_step, "tokens": status["tokens"], "furthest_step": status["step"],
            "halfway_tokens": halfway_tokens, "stage": status.get("stage"),
            "syncs": status["round"] / len(status["fragments"]), "parameters": status["parameters"],
            "bytes": status["bytesIn"] + status["bytesOut"],
            "merged": status["tokensMerged"] / status["tokensTrained"],
            "verdicts": {name: count for name, count in status["verdicts"].items() if count},
            "moments": {kind: status["audit"].get(f"moments{kind.title()}", 0) for kind in ("copied", "fresh")},
            "tuning": re.findall(r"tuned learner=0 (.*) up_mbit", ensemble.log("syncer-0"))}


class Learners:
    """Starts a mode's learners, and kills some as the job progresses."""

    def __init__(self, ensemble: Ensemble, mode: Mode) -> None:
        self.ensemble, self.mode = ensemble, mode
        self.count = ensemble.job["spec"]["learners"]["replicas"]
        self.kills = 0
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


def final_loss(ensemble: Ensemble) -> float:
    ensemble.start_syncers()  # The evaluator reads the stored result, so that its traffic is not counted.
    ensemble.start_evaluator()
    ensemble.wait_exit("evaluator", 120)
    return float(json.loads((ensemble.folder / "final" / "evaluations.jsonl").read_text().splitlines()[-1])["loss"])


def loss_of_export(build: str, job: dict[str, Any], export: pathlib.Path) -> float:
    """Evaluate with a job that starts from the export, and whose learning rate is too low to change it."""
    job = copy.deepcopy(job)
    job["spec"]["sync"] = SYNCHRONOUS | {"interval": 1, "fragments": 1, "overlap": 0, "compression": "none"}
    merge(job["spec"], {"learners": {"replicas": 1}, "training": {
        "initialWeights": str(export), "tokenBudget": 1000, "innerOptimizer": {"learningRate": 1e-9}}})
    with Ensemble(build, job, text=False) as ensemble:
        ensemble.start_syncers()
        ensemble.start_learner(0)
        ensemble.wait_exit("syncer-0", 120)
        return final_loss(ensemble)


def run(build: str, mode: Mode, job: dict[str, Any], limit: float, weights: pathlib.Path) -> dict[str, Any]:
    """Train, export the final model to `weights`, and return its validation loss with the syncer's counts."""
    with Ensemble(build, job, text=False) as ensemble:
        ensemble.start_syncers()
        result = watch(ensemble, limit, Learners(ensemble, mode).on_progress)
        result |= {"loss": final_loss(ensemble), "halfway": loss_of_export(build, job, ensemble.folder / HALFWAY)}
        shutil.copytree(ensemble.folder / "final", weights, dirs_exist_ok=True)
    return result
