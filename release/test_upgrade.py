#!/usr/bin/env python3
"""Test that new programs resume a killed run of old ones, and that old and new learners train together."""
import argparse
import json
import sqlite3
import subprocess
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1] / "tests"
sys.path[:0] = [str(TESTS / "integration" / "lib"), str(TESTS / "compat")]
from ensemble import TEXT, Ensemble, check, manifest, wait
from stored_run import call, commits, query, state

PACE = ("--step-seconds", "0.02")
LOSS_MAX = 1.5  # An untrained model has 5.5.


def ensemble_of(programs):
    """A job with the default sync settings."""
    job = manifest(TEXT, training={"tokenBudget": 200000})
    del job["spec"]["sync"]
    ensemble = Ensemble(programs.parent, job)
    ensemble.bin = programs
    return ensemble


def check_result(new, folder):
    """The model has learned, each piece of data counts once, and the new version reproduces every bit."""
    (loss,), = query(folder, "SELECT loss FROM evaluations WHERE which = 'last'")
    check(loss < LOSS_MAX, f"validation loss {loss}")
    check(not query(folder, "SELECT * FROM coverage_faults"), "data was lost or counted twice")
    replay = json.loads(call(new / "diloco", "replay", folder, "--json", "--quiet", "--threads", "1"))
    check(replay["replayedRounds"] > 0 and replay["replayMismatches"] == 0, replay)
    return f"loss {loss:.2f}, {replay['replayedRounds']} rounds replayed"


def resume_killed_run(old, new):
    with ensemble_of(old) as ensemble:
        run = ensemble.folder / "run"
        process = ensemble.start("run", [old / "diloco", "run", "--no-tty", ensemble.job_file, "--dir", run,
                                         "--learner-arg", PACE[0], "--learner-arg", PACE[1]])
        wait(lambda: len(commits(state(run))) >= 200, 120, "200 versions", also=(sqlite3.Error,))
        process.kill()
        process.wait()
        wait(lambda: not subprocess.run(["pgrep", "-f", run], capture_output=True, check=False).stdout, 30,
             "the end of the run's processes")
        before = commits(state(run))
        call(new / "diloco", "run", "--no-tty", "--resume", run, ensemble.job_file)
        check(before < commits(state(run)), "a committed version is missing, or none was added")
        return f"{len(before)} versions kept, {check_result(new, state(run))}"


def train_mixed(syncer, first, second, new):
    """The second learner joins late and takes over the first one's optimizer state."""
    with ensemble_of(syncer) as ensemble:
        ensemble.start_syncers()
        ensemble.bin = first
        ensemble.start_evaluator()
        ensemble.start_learner(0, extra=PACE)
        wait(lambda: ensemble.status()["step"] > 30, 60, "the first learner's steps")
        ensemble.bin = second
        ensemble.start_learner(1, extra=PACE)
        for name in ("learner-0", "learner-1", "evaluator", "syncer-0"):
            ensemble.wait_exit(name, 120)
        folder = ensemble.folder / "state-0"
        merged = [row[0] for row in query(folder, "SELECT sum(tokens) FROM participants GROUP BY learner")]
        check(len(merged) == 2 and min(merged) > max(merged) / 2, f"merged tokens by learner: {merged}")
        check(query(folder, "SELECT 1 FROM entries WHERE kind = 'state'"), "no state was taken over from the peer")
        return check_result(new, folder)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="folder with the old programs, such as bin/ of a release")
    parser.add_argument("new", type=Path, help="folder with the new programs")
    arguments = parser.parse_args()
    old, new = arguments.old.resolve(), arguments.new.resolve()
    print(f"upgrade from {old}")
    print(f"  killed run: {resume_killed_run(old, new)}", flush=True)
    print(f"  new syncer, a new learner joins an old one: {train_mixed(new, old, new, new)}", flush=True)
    print(f"  new syncer, an old learner joins a new one: {train_mixed(new, new, old, new)}", flush=True)
    print(f"  old syncer, a new learner joins an old one: {train_mixed(old, old, new, new)}")


if __name__ == "__main__":
    main()
