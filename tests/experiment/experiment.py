#!/usr/bin/env python3
"""Compares the validation loss of decoupled and data-parallel training at equal tokens, with the real programs.

Data-parallel training gets a search of its learning rate, decay and beta1. Decoupled training keeps its optimizer's
default beta1, with the rate and decay that are best for data-parallel training there. Every run is appended to --runs
when it ends, and --resume skips those. report.py turns --out into the table of README.md.
"""
from __future__ import annotations

import argparse
import dataclasses
import hashlib
import json
import os
import pathlib
import statistics
import subprocess
import sys
from collections.abc import Callable
from typing import Any

TESTS = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(TESTS / "integration"))
import builtin_runs
from lib.ensemble import merge
from modes import BETAS, FLOORS, MODES, PLANS, RATES, TWO_BITS, Point, job_of

Run = dict[str, Any]
KEY = ("mode", "steps", "seed", "rate", "floor", "beta1", "changes")
INT2_BYTES = 2.125 / 8  # Per parameter, with the scales.


def key_of(run: Run) -> str:
    return hashlib.sha256(json.dumps([run[name] for name in KEY], sort_keys=True).encode()).hexdigest()[:16]


def mean(runs: list[Run], name: str) -> float:
    return statistics.fmean(run[name] for run in runs)


def best_of(runs: list[Run]) -> Run:
    return min(runs, key=lambda run: run["loss"])


def point_of(run: Run) -> Point:
    return Point(*(run[name] for name in Point._fields))


def around(values: list[float], value: float) -> list[float]:
    return values[max(values.index(value) - 1, 0):values.index(value) + 2]


def search_settings(train: Callable[[Point], Run], start: Point, betas: list[float]) -> list[Run]:
    """Walk along RATES, FLOORS and `betas` until all neighbors of the best run are worse, and return all runs."""
    tried = {start: train(start)}
    while True:
        best = min(tried, key=lambda point: tried[point]["loss"])
        if best.rate in (RATES[0], RATES[-1]):
            raise SystemExit(f"the best learning rate, {best.rate:g}, is at the edge: extend RATES in modes.py")
        neighbors = [*(best._replace(beta1=beta1) for beta1 in reversed(around(betas, best.beta1))),
                     *(best._replace(rate=rate) for rate in reversed(around(RATES, best.rate))),
                     *(best._replace(floor=floor) for floor in around(FLOORS, best.floor))]
        untried = [point for point in neighbors if point not in tried]
        if not untried:
            return list(tried.values())
        tried[untried[0]] = train(untried[0])


def published_baselines(path: pathlib.Path) -> dict[str, dict[str, Any]]:
    """Return the rows of a results file that use no outer step, and so hold for every merge rule."""
    rows = {row["name"].removeprefix("val_loss_"): row for row in json.loads(path.read_text())}
    return {name: rows[name] for name, mode in MODES.items() if name in rows and mode.together and not mode.outer_step}


class Experiment:
    """Runs what a row needs, each run only once."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.rows: dict[str, dict[str, Any]] = {}
        self.published = published_baselines(options.baselines) if options.baselines else {}
        options.runs.parent.mkdir(parents=True, exist_ok=True)
        options.runs.open("a" if options.resume else "w").close()

    def weights(self, run: Run) -> pathlib.Path:
        return self.options.runs.resolve().with_suffix(".weights") / key_of(run)

    def train(self, name: str, seed: int, point: Point) -> Run:
        mode, options = MODES[name], self.options
        mode = dataclasses.replace(mode, pace=mode.pace * options.pace)
        changes = json.loads(options.set)
        if mode.together and not mode.outer_step:
            changes.pop("sync", None)
        run = {"mode": name, "steps": options.steps or mode.steps, "seed": seed, **point._asdict(), "changes": changes}
        job = job_of(mode, run["steps"], seed, point)
        merge(job["spec"], changes)
        published = [{"beta1": mode.beta1} | one for one in self.published.get(name, {}).get("runs", [])]
        for earlier in [*published, *map(json.loads, options.runs.read_text().splitlines())]:
            if key_of(earlier) == key_of(run):
                return earlier
        cpu_before = sum(os.times()[:4])
        if mode.example:
            import pytorch_runs
            run |= pytorch_runs.run(options.build, mode, job, changes, options.limit)
        else:
            run |= builtin_runs.run(options.build, mode, job, options.limit, self.weights(run))
        run |= {"cpu_seconds": sum(os.times()[:4]) - cpu_before, "load": os.getloadavg()[0]}
        with options.runs.open("a") as out:
            out.write(json.dumps(run) + "\n")
        print(f"  {name} seed {seed} {point}: {run['loss']:.4f}, halfway {run['halfway']:.4f}, "
              f"{run['cpu_seconds']:.0f} CPU s", flush=True)
        return run

    def search(self, name: str, beta1: float | None = None) -> list[Run]:
        """Return the settings that were tried, with their losses. With `beta1`, that stays fixed."""
        mode = MODES[name]

        def train(point: Point) -> Run:
            runs = [self.train(name, seed + 1, point) for seed in range(mode.search_seeds if mode.together else 1)]
            return point._asdict() | {"loss": mean(runs, "loss")}

        if name in self.published:
            tried = [run | {"beta1": run.get("beta1", mode.beta1)} for run in self.published[name]["tried"]]
            return [run for run in tried if beta1 in (None, run["beta1"])]
        if self.options.rates:
            return [train(Point(rate, mode.floor, mode.beta1)) for rate in self.options.rates]
        if mode.rate_of:
            return [train(point_of(best_of(self.search(mode.rate_of, None if mode.together else mode.beta1))))]
        runs = search_settings(train, Point(mode.rate, mode.floor, beta1 or mode.beta1), [beta1 or mode.beta1])
        return runs if beta1 or not mode.searches_beta1 else search_settings(train, point_of(best_of(runs)), BETAS)

    def runs(self, name: str, seeds: int) -> list[Run]:
        best = best_of(self.search(name))
        return [self.train(name, seed, point_of(best)) for seed in range(1, seeds + 1)]

    def row(self, name: str, seeds: int) -> dict[str, Any]:
        """Return a figure of experiment.json. Its ratio compares equal seeds."""
        mode = MODES[name]
        baseline = self.row(mode.against, seeds) if mode.against else None
        runs = self.runs(name, seeds)
        losses = [run["loss"] for run in runs]
        phases = mode.phases(runs[0]["steps"])
        # Data-parallel training is charged a bf16 ring all-reduce in every step.
        all_reduce = 4 * runs[0]["parameters"] * sum((learners - 1) * steps for learners, steps in phases)
        row = {"name": f"val_loss_{name}", "value": mean(runs, "loss"), "unit": "nats", "method": mode.text,
               "spread": max(losses) - min(losses), **point_of(runs[0])._asdict(), "runs": runs,
               "traffic_saving": 1 if mode.together else all_reduce / mean(runs, "bytes"),
               "bytes_per_token": (all_reduce if mode.together else mean(runs, "bytes")) / mean(runs, "tokens"),
               "syncs": round(sum(steps for _, steps in phases)) if mode.together else mean(runs, "syncs"),
               "tried": [{key: run[key] for key in (*Point._fields, "loss")} for run in self.search(name)]}
        row |= {key: mean(runs, key) for key in ("halfway", "accuracy", "expert_load_min", "expert_load_max")
                if all(key in run for run in runs)}
        # Each sync is a push and an update for every learner. The modes that set `warmup` turn the sync warm-up off.
        if TWO_BITS.items() <= mode.sync.items() and "warmup" in mode.sync:
            row["payload_saving"] = all_reduce / (2 * mode.learners * row["syncs"] * runs[0]["parameters"] * INT2_BYTES)
        if baseline:
            row |= {"ratio_to": baseline["name"], "ratio": row["value"] / baseline["value"]}
            if "halfway" in row and "halfway" in baseline:
                row["halfway_ratio"] = row["halfway"] / baseline["halfway"]
        if mode.fixed_fleet:
            fixed = self.row(mode.fixed_fleet, seeds)
            row |= {"time_ratio": mean(runs, "seconds") / mean(fixed["runs"], "seconds"),
                    "fixed_fleet_ratio": row["value"] / fixed["value"]}
        if name not in self.rows or seeds > len(self.rows[name]["runs"]):
            self.rows[name] = row
        return row


def worst_over_plain(rows: dict[str, dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the figure for the task on which the default outer step compares worst with the plain one, if any ran."""
    ratios = {mode.plain_of: rows[mode.plain_of]["value"] / rows[name]["value"] for name, mode in MODES.items()
              if name in rows and mode.plain_of in rows}
    return [{"name": "val_loss_worst_over_plain", "value": max(ratios.values()), "unit": "ratio", "ratios": ratios}
            ] if ratios else []


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", default="build/release")
    parser.add_argument("--plan", choices=PLANS, default="quick")
    parser.add_argument("--only", type=lambda text: text.split(","), help="these modes and their baselines")
    parser.add_argument("--seeds", type=int)
    parser.add_argument("--steps", type=int)
    parser.add_argument("--rates", type=lambda text: [float(rate) for rate in text.split(",")],
                        help="learning rates to try, in place of the search")
    parser.add_argument("--set", default="{}", help="JSON that is merged into every job's spec")
    parser.add_argument("--pace", type=float, default=1, help="lengthen steps by this factor, if CPUs cannot keep up")
    parser.add_argument("--limit", type=float, default=3600, help="seconds that a run may take")
    parser.add_argument("--runs", type=pathlib.Path, default="build/results/experiment_runs.jsonl")
    parser.add_argument("--resume", action="store_true")
    parser.add_argument("--baselines", type=pathlib.Path, help="take data-parallel searches and runs from this file")
    parser.add_argument("--out", type=pathlib.Path, default="build/results/experiment.json")
    options = parser.parse_args()
    if unknown := set(options.only or ()) - set(MODES):
        parser.error(f"no such mode: {', '.join(unknown)}; there are {', '.join(MODES)}")
    return options


def main() -> None:
    options = parse_options()
    plan = {name: PLANS["long"][name] for name in options.only} if options.only else PLANS[options.plan]
    if any(MODES[name].example or MODES[name].in_pytorch for name in plan) and "PYTORCH" not in os.environ:
        os.environ["PYTORCH"] = subprocess.check_output([TESTS / "pytorch.sh"], text=True).strip()
    if (python := os.environ.get("PYTORCH")) and "EXPERIMENT_PYTHON" not in os.environ:
        os.execvpe(python, [python, *sys.argv], os.environ | {"EXPERIMENT_PYTHON": python})
    experiment = Experiment(options)
    if options.resume and options.out.exists():
        kept = {row["name"].removeprefix("val_loss_"): row for row in json.loads(options.out.read_text())}
    else:
        kept = {}
    options.out.parent.mkdir(parents=True, exist_ok=True)
    for name, seeds in plan.items():
        row = experiment.row(name, options.seeds or seeds)
        ratio = f", {row['ratio']:.3f} of {row['ratio_to']}" if "ratio" in row else ""
        print(f"{row['name']}: {row['value']:.4f}{ratio}, {row['bytes_per_token']:.0f} bytes per token", flush=True)
        rows = kept | experiment.rows
        figures = [rows[mode] for mode in MODES if mode in rows] + worst_over_plain(rows)
        options.out.write_text(json.dumps(figures, indent=1) + "\n")


if __name__ == "__main__":
    main()
