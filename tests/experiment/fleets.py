#!/usr/bin/env python3
"""Measures what weak learners add to a strong one, on random fleets with real processes and default settings.

    fleets.py [--draw N] [--fleets 10] [--pytorch 2] [--seeds 3] [--only '8,2/4,1@20-70']

A fleet is a list of learners, the strongest first. `2/4@20-70` has a batch of 2, needs four units of time for a step,
and is present from 20 to 70 % of the run. Each fleet is compared with its strongest learner alone, and with that
learner on a batch that holds all of the fleet's tokens, both for as many steps. Finished runs are kept in --runs and
not repeated, so delete that file after changing the programs.
"""
from __future__ import annotations

import argparse
import concurrent.futures
import importlib
import json
import multiprocessing
import os
import pathlib
import random
import statistics
import subprocess
import sys
from typing import Any

TESTS = pathlib.Path(__file__).resolve().parents[1]
ADDED_LEAST = 0.5  # With fewer added tokens, their gain is within the noise of seeds.
sys.path.insert(0, str(TESTS / "integration"))
from fleet_runs import Learner, parse, sequences_per_step

Row = dict[str, Any]


def draw_fleet(chance: random.Random) -> str:
    while True:
        strongest = Learner(chance.choice([4, 8, 16, 32]), chance.choice([1, 1, 1, 2]))
        fleet = [strongest]
        for _ in range(chance.randint(2, 6)):
            present = chance.choice([(0, 100)] * 3 + [(30, 100), (0, 60), (20, 70)])
            batch = max(strongest.batch >> chance.randint(0, 5), 1)
            fleet.append(Learner(batch, chance.choice([1, 1, 2, 3, 4, 8]), *present))
        is_led = all(one.batch / one.slowness < strongest.batch / strongest.slowness for one in fleet[1:])
        if is_led and sequences_per_step(fleet) >= (1 + ADDED_LEAST) * strongest.batch:
            return ",".join(map(str, fleet))


def spread(fleet: str, name: str) -> float:
    values = [getattr(one, name) for one in parse(fleet)]
    return max(values) / min(values)


def draw(number: int, count: int) -> list[str]:
    """Draw until the fleets include both extremes: speeds of 8:1, and batches of 32:1."""
    chance = random.Random(number)
    while True:
        fleets = [draw_fleet(chance) for _ in range(count)]
        if [max(spread(fleet, name) for fleet in fleets) for name in ("slowness", "batch")] == [8, 32]:
            return fleets


def baselines(fleet: str) -> tuple[str, str]:
    learners = parse(fleet)
    return str(learners[0].batch), str(round(sequences_per_step(learners)))


def train(options: argparse.Namespace, task: str, fleet: str, seed: int) -> Row:
    key = {"task": task, "fleet": fleet, "seed": seed, "steps": options.steps}
    for earlier in map(json.loads, options.runs.read_text().splitlines()):
        if key.items() <= earlier.items():
            return earlier
    trainer = importlib.import_module("fleet_pytorch" if task == "pytorch" else "fleet_runs")
    run = key | trainer.run(options.build, parse(fleet), seed, options.steps, options.pace)
    run["load"] = round(os.getloadavg()[0], 1)
    with options.runs.open("a") as out:
        out.write(json.dumps(run) + "\n")
    return run


def row_of(task: str, fleet: str, runs: dict[tuple[str, str], list[Row]]) -> Row:
    loss, alone, larger = (statistics.fmean(run["loss"] for run in runs[task, one])
                           for one in (fleet, *baselines(fleet)))
    return {"task": task, "fleet": fleet, "loss": loss, "alone": alone, "larger_batch": larger,
            "over_alone": loss / alone - 1, "gain_share": (alone - loss) / (alone - larger),
            "steps": statistics.fmean(run["learner_steps"][0] for run in runs[task, fleet]),
            "over_budget": max(run["over_budget"] for run in runs[task, fleet]), "runs": runs[task, fleet]}


def print_table(rows: list[Row]) -> None:
    print("| Task | Fleet | Steps | Loss | Alone | Larger batch | Over alone | Share of the gain "
          "| Tokens over budget |")
    print("| --- " * 9 + "|")
    for row in rows:
        print(f"| {row['task']} | `{row['fleet']}` | {row['steps']:.0f} | {row['loss']:.3f} | {row['alone']:.3f} "
              f"| {row['larger_batch']:.3f} | {100 * row['over_alone']:+.1f} % | {row['gain_share']:.2f} "
              f"| {row['over_budget']:.3f} |")
    print(f"\nworst loss over alone {100 * max(row['over_alone'] for row in rows):+.1f} %, "
          f"mean share of the gain {statistics.fmean(row['gain_share'] for row in rows):.2f}, "
          f"most tokens over budget {max(row['over_budget'] for row in rows):.3f}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", default="build/release")
    parser.add_argument("--draw", type=int, default=1, help="the seed of the fleets")
    parser.add_argument("--fleets", type=int, default=10)
    parser.add_argument("--only", nargs="+", help="these fleets, in place of drawn ones")
    parser.add_argument("--pytorch", type=int, default=2, help="so many of the fleets also train a PyTorch model")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--steps", type=int, default=600, help="of the strongest learner")
    parser.add_argument("--pace", type=float, default=0.1, help="seconds that the fastest step is padded to")
    parser.add_argument("--jobs", type=int, default=6, help="runs at a time")
    parser.add_argument("--runs", type=pathlib.Path, default="build/results/fleet_runs.jsonl")
    parser.add_argument("--out", type=pathlib.Path, default="build/results/fleets.json")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    fleets = options.only or draw(options.draw, options.fleets)
    cases = [("pytorch", fleet) for fleet in fleets[:options.pytorch]] + [("built-in", fleet) for fleet in fleets]
    if options.pytorch and "EXPERIMENT_PYTHON" not in os.environ:
        python = os.environ.get("PYTORCH") or subprocess.check_output([TESTS / "pytorch.sh"], text=True).strip()
        os.execvpe(python, [python, *sys.argv], os.environ | {"EXPERIMENT_PYTHON": python})
    if options.pytorch:
        importlib.import_module("fleet_pytorch")  # Once, before the runs are forked.
    for path in (options.runs, options.out):
        path.parent.mkdir(parents=True, exist_ok=True)
    options.runs.touch()
    needed = dict.fromkeys((task, one) for task, fleet in cases for one in (fleet, *baselines(fleet)))
    with concurrent.futures.ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        started = {case: [pool.submit(train, options, *case, seed + 1) for seed in range(options.seeds)]
                   for case in needed}
    runs = {case: [future.result() for future in futures] for case, futures in started.items()}
    rows = [row_of(task, fleet, runs) for task, fleet in cases]
    options.out.write_text(json.dumps(rows, indent=1) + "\n")
    print_table(rows)


if __name__ == "__main__":
    main()
