#!/usr/bin/env python3
"""Removes each constant of the default outer step in turn, and prints the change in loss on the simulator's tasks.

Each figure is the mean over --seeds, in percent of that seed's loss with all constants. Needs PyTorch 2 and a build."""
from __future__ import annotations

import argparse
import dataclasses
import functools
import statistics

import torch
from simulator import Run, simulate

TASKS = {
    "text": Run(),
    "MLP": Run(task="bytes", batch=64, rate=0.02),
    "MLP, SGD": Run(task="bytes", opt="sgd", rate=0.6, learners=8, batch=32, clip=0, decay=1e-4),
    "regression": Run(task="regress", batch=32),
    "MiniLM": Run(task="bert", steps=100, batch=8, rate=0.0025),
    "MLP, 3,000 steps": Run(task="bytes", batch=64, steps=3000, decay=0.1),
    "MLP, 3,000 steps, interval 160": Run(task="bytes", batch=64, steps=3000, decay=0.1, interval=160, warm=0),
    "text, no warm-up": Run(warm=0),
    "MLP, 32 learners": Run(task="bytes", batch=16, rate=0.02, learners=32),
}
SHORT = ["text", "MLP", "MLP, SGD", "regression", "MiniLM"]
LONG, SPARSE = "MLP, 3,000 steps", "MLP, 3,000 steps, interval 160"
# The change to syncer/merge/momentum.c, and the tasks that reach the constant.
REMOVALS = {
    "the gain for long intervals": ("GAIN_INTERVAL:1e9", [SPARSE]),
    "the spread's limit": ("LEARNERS_MAX:1e9", ["MLP, 32 learners"]),
    "the boost": ("BOOST_STEPS:1e-9", SHORT),
    "the boost's fall": ("BOOST_STEPS:1e9", [*SHORT, LONG]),
    "the horizon's growth": ("HORIZON_SHARE:0", [*SHORT, LONG]),
    "the longer horizon without `O`": ("SLOW_HORIZON_MORE:0", SHORT),
    "the limit on that horizon": ("SLOW_HORIZON_MORE:1e9", [LONG]),
    "the least decay": ("DECAY_MIN:0", [SPARSE]),
    "the least decay without `O`": ("SLOW_DECAY_MIN:0", [*SHORT, SPARSE]),
    "the ramp": ("RAMP_MERGES:1", [*SHORT, SPARSE, "text, no warm-up"]),
    "the fade": ("FADE_SHARE:1e-9", SHORT),
    "the fade's limit": ("FADE_HORIZONS:1e9", [LONG, SPARSE]),
    "the lower distance of a fast start": ("FAST_DISTANCE:0.3", SHORT),
    "straight steps": ("STRAIGHT_STEPS:0", SHORT),
    "the gain by agreement": ("AGREEMENT_FULL:1e-9", SHORT),
}


@functools.cache
def loss(task: str, seed: int, changes: str) -> float:
    return float(simulate(dataclasses.replace(TASKS[task], seed=seed, changes=changes))["loss"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=2)
    parser.add_argument("constants", nargs="*", default=REMOVALS, help=f"default: all of {', '.join(REMOVALS)}")
    options = parser.parse_args()
    seeds = range(1, options.seeds + 1)
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    for name in options.constants:
        changes, tasks = REMOVALS[name]
        for task in tasks:
            rises = [100 * (loss(task, seed, changes) / loss(task, seed, "") - 1) for seed in seeds]
            print(f"Without {name}: {task}: {statistics.fmean(rises):+.2f} % ({min(rises):+.2f} to {max(rises):+.2f})",
                  flush=True)


if __name__ == "__main__":
    main()
