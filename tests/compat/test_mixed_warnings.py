#!/usr/bin/env python3
"""A current learner that warns keeps training through a syncer or a relay of $RELEASE_TREE. upgrade.sh runs it."""
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main, wait
from lib.sites import Home
from stored_run import query, state
from test_trainer_warnings import ENDLESS, WARNER, own_job

RELEASE = Path(os.environ["RELEASE_TREE"]) / "build/release"


def train(build, syncer, relay):
    warner = ["env", f"DILOCO_LIBRARY={Path(build).resolve()}/lib/libdiloco.so.0", *WARNER]
    with Home(syncer, own_job(learners={"replicas": 1, "max": 2}, **ENDLESS)) as home:
        home.listen("--", *warner, "from the home")
        home.await_merge(0)
        home.invite("lab")
        home.start("lab", [Path(relay).resolve() / "bin/diloco", "join", "lab.invitation", "--dir", "lab", "--",
                           *warner, "from the site"])
        wait(lambda: all(home.learner(number)["pushesMerged"] >= 8 for number in (0, 500)), 90, "merged pushes")
        status = home.status()
        home.finish("lab")
        joins = query(state(home.folder / "run"),
                      "SELECT learner FROM events WHERE kind = 'join' AND learner IN (0, 500)")
        check(joins == [(0,), (500,)], f"a learner had to reconnect: {joins}")
        return [warning["text"] for warning in status.get("learnerWarnings", [])]


def test_an_old_syncer(build):
    check(train(build, RELEASE, build) == [], "an old syncer has warnings")


def test_an_old_relay(build):
    check("from the home" in train(build, build, RELEASE), "the home learner's warning is missing")


if __name__ == "__main__":
    main([test_an_old_syncer, test_an_old_relay])
