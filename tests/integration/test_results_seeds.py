#!/usr/bin/env python3
"""Seeded histories of a results folder, on a cluster and in a local run (lib/results_world.py, results_order.py).

RESULTS_SEEDS=2000 runs more of them, and RESULTS_SEEDS=17:18 only seed 17."""
import contextlib
import os
import pathlib
import tempfile
from unittest import mock

from lib import results_order, results_world
from lib.ensemble import check, main
from lib.results_world import results_folder

Plan = results_folder.Plan
FILES = results_world.ClusterWorld, results_world.LocalWorld
FOLDERS = results_order.PodScript, results_order.LocalScript


def run(build, seeds, kinds=FILES):
    """The files are in memory if possible, since the store flushes each of them."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with (tempfile.TemporaryDirectory(dir=memory) as folder, contextlib.closing(results_world.Tool(build)) as tool,
          results_world.scaled_down()):
        return [sum(counts) for counts in zip(*(
            results_world.simulate(kinds[seed % 5 == 0], tool, pathlib.Path(folder, "world"), seed)
            for seed in seeds))]


def test_every_file_is_right_or_named(build):
    seeds = range(*map(int, os.environ.get("RESULTS_SEEDS", "30").split(":")))
    right, named = run(build, seeds)
    print(f"{len(seeds)} seeds: {right} files were right, and {named} only named")
    check(right > 2 * named, "too few files are right for the comparison to mean much")


def test_every_folder_is_one_that_the_script_had(build):
    seeds = range(*map(int, os.environ.get("RESULTS_SEEDS", "10").split(":")))
    right, _ = run(build, seeds, FOLDERS)
    print(f"{len(seeds)} seeds: {right} files were in order")
    check(right > len(seeds), "too few files were stored for the comparison to mean much")


def test_files_beside_a_checkpoint_that_was_never_stored_wait_for_its_successor(build):
    check(run(build, [1386], FOLDERS)[0], "no file was stored")


def test_planted_faults_are_found(build):
    lost_version, downloads, is_due = Plan.lost_version, Plan.downloads, Plan.is_due
    faults = {
        "a torn upload": (results_folder, "_is_unchanged", lambda *_: True, "never held"),
        "storing again by name": (Plan, "lost_version", lambda plan, name: 0 if plan.entry("F", name)
                                  else lost_version(plan, name), "although a running pod has it"),
        "downloading by name": (Plan, "downloads", lambda plan: [one for one in downloads(plan)
                                                                 if one.name not in plan.found], "new main learner"),
        "no report of refusals": (Plan, "reports", lambda *_: [], " and not "),
    }
    observe, uploads, store_changes = Plan.observe, Plan.uploads, results_folder.Results._store_changes

    def delete_at_once(results, urgency):
        results._store_snapshot({}, results.plan.gone(), results_folder._new_batch(), urgency)
        store_changes(results, urgency)

    folder_faults = {
        "deleting at once": (results_folder.Results, "_store_changes", delete_at_once, "out of order"),
        "waiting for rest": (Plan, "uploads", lambda plan, now, urgency: [
            name for name in uploads(plan, now, urgency)
            if urgency or all(now - one.stamp_since >= 1 for one in plan.changes.values())], "starves"),
        "every large file is a save": (Plan, "is_due", lambda plan, now: is_due(plan, now) and all(
            one.stamp.size <= results_world.LARGE_BYTES or not one.is_ongoing for one in plan.changes.values()),
            "starves"),
        "freezing open files": (Plan, "may_replace", lambda *_: False, "table starves"),
        "every end is orderly": (Plan, "observe", lambda *all_: observe(*all_[:-1], False), "passes for whole"),
        "storing a save in progress": (Plan, "may_replace", lambda *_: True, "a part has replaced"),
        "reporting every link": (results_folder, "_is_harmless_link", lambda *_: False, "a link counts as a loss"),
    }
    for fault, (owner, name, planted, sign) in {**faults, **folder_faults}.items():
        found = "nothing"
        with mock.patch.object(owner, name, planted):
            try:
                run(build, range(300), FILES if fault in faults else FOLDERS)
            except Exception as error:
                found = str(error)
        check(sign in found, f"{fault}: found {found}")
        print(f"{fault}: {found[:found.index(':')]}")


if __name__ == "__main__":
    main([test_every_file_is_right_or_named, test_every_folder_is_one_that_the_script_had,
          test_files_beside_a_checkpoint_that_was_never_stored_wait_for_its_successor, test_planted_faults_are_found])
