#!/usr/bin/env python3
"""Orbax resumes from the results of a pod that is lost during an upload (lib/checkpoint_writers.py)."""
from lib.checkpoint_writers import check_resumes
from lib.ensemble import main

ORBAX = """
import numpy, orbax.checkpoint as ocp
def state(step):
    return {"weights": numpy.random.default_rng(step).random(1 << 21)}
def train(folder, pause):
    with ocp.CheckpointManager(folder, options=ocp.CheckpointManagerOptions(max_to_keep=1)) as manager:
        manager.save(1, args=ocp.args.StandardSave(state(1)))
        manager.wait_until_finished()
        pause()
        manager.save(2, args=ocp.args.StandardSave(state(2)))
def resume(folder):
    with ocp.CheckpointManager(folder) as manager:
        loaded = manager.restore(step := manager.latest_step(), args=ocp.args.StandardRestore(state(0)))
    assert (loaded["weights"] == state(step)["weights"]).all()
    return step
"""


def test_orbax_resumes(build):
    check_resumes(build, ORBAX)


if __name__ == "__main__":
    main([test_orbax_resumes])
