#!/usr/bin/env python3
"""Seeded histories of a results folder, on a cluster and in a local run (lib/results_world.py).

RESULTS_SEEDS=2000 runs more of them, and RESULTS_SEEDS=17:18 only seed 17."""
import contextlib
import os
import pathlib
import tempfile
from unittest import mock

from lib import results_world
from lib.ensemble import check, main
from lib.results_world import results_folder

Plan = results_folder.Plan


def run(build, seeds):
    """The files are in memory if possible, since the store flushes each of them."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with (tempfile.TemporaryDirectory(dir=memory) as folder, contextlib.closing(results_world.Tool(build)) as tool,
          mock.patch.multiple(results_folder, CHUNK_BYTES=results_world.CHUNK_BYTES, CLOCK_TICK_SECONDS=0)):
        return [sum(counts) for counts in zip(*(
            results_world.simulate(tool, pathlib.Path(folder, "world"), seed) for seed in seeds))]


def test_every_file_is_right_or_named(build):
    seeds = range(*map(int, os.environ.get("RESULTS_SEEDS", "30").split(":")))
    right, named = run(build, seeds)
    print(f"{len(seeds)} seeds: {right} files were right, and {named} only named")
    check(right > 2 * named, "too few files are right for the comparison to mean much")


def test_planted_faults_are_found(build):
    lost_version, downloads = Plan.lost_version, Plan.downloads
    faults = {
        "a torn upload": (results_folder, "_is_unchanged", lambda *_: True, "never held"),
        "storing again by name": (Plan, "lost_version", lambda plan, name: 0 if plan.entry("F", name)
                                  else lost_version(plan, name), "although a running pod has it"),
        "downloading by name": (Plan, "downloads", lambda plan: [one for one in downloads(plan)
                                                                 if one.name not in plan.found], "new main learner"),
        "no report of refusals": (Plan, "reports", lambda *_: [], " and not "),
    }
    for fault, (owner, name, planted, sign) in faults.items():
        found = "nothing"
        with mock.patch.object(owner, name, planted):
            try:
                run(build, range(300))
            except Exception as error:
                found = str(error)
        check(sign in found, f"{fault}: found {found}")
        print(f"{fault}: {found[:found.index(':')]}")


if __name__ == "__main__":
    main([test_every_file_is_right_or_named, test_planted_faults_are_found])
