#!/usr/bin/env python3
"""Built-in learners train with the job's current settings, whatever their manifest says."""
import json
import pathlib
import signal
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
from lib.ensemble import TEXT, Ensemble, check, main, manifest, merge  # noqa: E402
from test_replay import replay, rows  # noqa: E402


def edit(e, **training):
    """As on a cluster: only the syncer restarts."""
    e.signal("syncer-0", signal.SIGTERM)
    e.wait_exit("syncer-0", 30, code=None)
    merge(e.job["spec"]["training"], training)
    e.job_file.write_text(json.dumps(e.job))
    e.start_syncer()


def await_merges(e, learner=0):
    before = e.wait(lambda: e.learner(learner), 30, "the learner")["pushesMerged"]
    e.wait(lambda: e.learner(learner)["pushesMerged"] > before + 4, 60, "its merges")


def test_learners_follow_edits_and_are_replayed(build):
    """Replay takes its settings from the syncer's jobs, so it only matches if the learners used those."""
    with Ensemble(build, manifest(TEXT, training={"tokenBudget": 10**9})) as e:
        e.start_syncer()
        stale = e.folder / "stale.json"
        stale.write_text(json.dumps(manifest(TEXT, training={"innerOptimizer": {"learningRate": 0.1, "beta1": 0.5}})))
        paced = ("--job", stale, "--step-seconds", 0.02)
        e.start_learner(0, extra=paced)
        await_merges(e)
        check("taking the job's settings peak_rate=0.004" in e.log("learner-0"), "the manifest's rate was kept")

        edit(e, innerOptimizer={"learningRate": 0.0001, "weightDecay": 0})
        e.wait(lambda: "peak_rate=0.0001" in e.log("learner-0"), 30, "the new rate")
        await_merges(e)
        check(e.log("learner-0").count("joined learner=") == 1, "a new rate restarted the learner")

        edit(e, batchSequences=2)
        e.start_learner(1, extra=paced)
        for learner in range(2):
            e.wait(lambda name=f"learner-{learner}": "batch_tokens=64" in e.log(name), 30, "the new batch size")
            await_merges(e, learner)
        e.stop_job()
        e.wait_exit("syncer-0", 60, code=None)
        check(rows(e, "SELECT count(*) FROM entries WHERE kind = 'settings'") == [(1,)], "one change in place")
        replay(e)


def test_a_learner_can_keep_its_batch_size(build):
    with Ensemble(build, manifest(TEXT, training={"tokenBudget": 10**9})) as e:
        e.start_syncer()
        small = e.folder / "small.json"
        small.write_text(json.dumps(manifest(TEXT, training={"batchSequences": 1})))
        e.start_learner(0, extra=("--job", small, "--settings", "manifest", "--step-seconds", 0.02))
        await_merges(e)
        learner = e.learner(0)
        check(learner["tokens"] == 32 * learner["step"], f"it trains other batches than its manifest's: {learner}")


if __name__ == "__main__":
    main([test_learners_follow_edits_and_are_replayed, test_a_learner_can_keep_its_batch_size])
