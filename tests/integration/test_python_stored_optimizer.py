#!/usr/bin/env python3
"""A job that an earlier version stopped resumes with its optimizer's moments, its schedule and `state=`."""
import json
import shutil
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "compat"))
from lib.ensemble import check, main
from stored_optimizer import PLACES, Pods, export, train_and_stop
from stored_run import FIXTURES, call, check_kept, commits, tensors


def test_the_stored_training_state_of_earlier_versions_loads(build):
    fixtures = sorted(FIXTURES.glob("optimizer-*.tar.xz"))
    check(fixtures, "there is no fixture")
    for fixture in fixtures:
        for place in PLACES:
            with Pods(build) as job:
                job.stop_syncers()
                for folder in job.folder.glob("state-*"):
                    shutil.rmtree(folder)
                call("tar", "-xf", fixture, "-C", job.folder, "--strip-components=1", place)
                export(job, "exported")
                check_kept(tensors(job.folder / "expected"), tensors(job.folder / "exported"))
                before = commits(job.folder / "state-0")
                job.start_syncers()
                joined, _ = train_and_stop(job, place)
                stored = json.loads((job.folder / "expected" / "state.json").read_text())
                check(joined == stored and stored["adam"] >= 20, f"{fixture.name}, {place}: {joined} is not {stored}")
                check(before < commits(job.folder / "state-0"), "a version is lost, or none was added")


if __name__ == "__main__":
    main([test_the_stored_training_state_of_earlier_versions_loads])
