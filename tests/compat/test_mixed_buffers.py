#!/usr/bin/env python3
"""Learners, relays and syncers of $OLD_TREE mix with current ones in a job with buffers. upgrade.sh runs it."""
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import main, wait
from lib.sites import Home
from test_buffers import LEARNER, check_results, steady_job


def train(build, old):
    """`old` names the parts that are of the earlier version."""
    syncer, relay, learners = (Path(f"{os.environ['OLD_TREE']}/build/release" if part in old else build).resolve()
                               for part in ("syncer", "relay", "learners"))
    with Home(syncer, steady_job()) as home:
        home.listen("--", *LEARNER, "c")
        home.await_merge(0)
        home.invite("lab", "--learners", 2)
        home.start("lab", [relay / "bin/diloco", "join", "lab.invitation", "--dir", "lab", "--learners", "2", "--",
                           "env", f"DILOCO_LIBRARY={learners}/lib/libdiloco.so.0", *LEARNER, "c"])
        wait(lambda: all(home.learner(number)["pushesMerged"] >= 16 for number in (500, 501)), 90, "the site's pushes")
        home.finish("lab")
        check_results(home, 3)


def test_old_learners(build):
    train(build, {"learners"})


def test_an_old_relay(build):
    train(build, {"relay"})


def test_an_old_syncer(build):
    train(build, {"syncer"})


if __name__ == "__main__":
    main([test_old_learners, test_an_old_relay, test_an_old_syncer])
