#!/usr/bin/env python3
"""Ordinary mistakes destroy neither checkpoints nor weights, and planned stops lose no training."""
import json
import os
import shutil
import signal
import sys
from pathlib import Path
from unittest import mock

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "integration"), str(TESTS / "compat")]
from lib.ensemble import TEXT, Ensemble, check, main, manifest, wait
from lib.runs import STEP_TOKENS, STOPPED, URL, Runs, check_intact, digests, small_job
from lib.s3 import S3
from stored_run import FIXTURES, SHARDS, call, unpack

TYPO = {"url": URL.replace("team", "taem")}
SHORT = {"tokenBudget": 40 * STEP_TOKENS}
ANOTHER_RUN = "holds the checkpoints of another run"


def label(folder):
    return json.loads((folder / "lineage.json").read_text())


def weights(folder):
    return digests(folder, "model.safetensors")


def check_stray_run_changes_nothing(runs):
    """The bucket's path is mistyped, so the run starts from scratch. Then it is corrected."""
    before = digests(runs.bucket())
    runs.launch("stray", bucket=TYPO)
    runs.train("stray")
    runs.stop("stray")
    runs.launch("stray")
    runs.train("stray")
    check(ANOTHER_RUN in runs.checkpoint("stray")[1], "the stray run was not refused")
    runs.stop("stray")
    check("was not uploaded" in runs.read("stray.out"), "the stop did not say that the bucket lacks the run")
    check(digests(runs.bucket()) == before, "the stray run changed the bucket")


def test_a_corrected_typo_keeps_the_first_runs_checkpoints(build):
    with Runs(build, small_job()) as runs:
        runs.launch("first")
        runs.train("first")
        runs.stop("first")
        check_stray_run_changes_nothing(runs)


def test_a_bucket_that_does_not_exist_is_an_error(build):
    with S3() as s3, Runs(build, small_job()) as runs:
        for name, bucket in (("s3", s3.spec(url="s3://rusn/team")), ("alias", {"url": "rclone://here/rusn/team"})):
            runs.launch(name, bucket=bucket)
            runs.await_exit(name, 2, "does not exist")
            check(not list((runs.folder / name).glob("state/*/tape.db")), "it began to train")
        check(not (s3.files.parent / "rusn").exists() and not (runs.store / "rusn").exists(), "a bucket was created")


def test_a_twin_is_refused_and_a_planned_move_loses_nothing(build):
    with Runs(build, small_job(shards=2), lease_seconds=45) as runs:
        runs.launch("prod")
        runs.train("prod")
        check(runs.checkpoint("prod")[1] == "", "the first upload failed")
        runs.launch("twin")
        runs.await_exit("twin", 2, "another run was writing")
        runs.train("prod")
        number, error = runs.checkpoint("prod")
        check(error == "", "the twin locked the original out")
        check(runs.page("prod", "/checkpoints")["newestUploaded"] == number, "another checkpoint is named as uploaded")
        runs.train("prod", 10)
        runs.stop("prod")
        (last,) = {marker.parent for marker in runs.bucket().glob("checkpoints/*/*.done")}
        kept = digests(last)
        runs.launch("twin")
        runs.await_exit("twin", 2, "another run was writing")

        runs.launch("moved")
        runs.train("moved")
        check(runs.restored_tokens("moved") == runs.tokens("prod"), "the move lost tokens")
        runs.stop("moved")
        check_intact(kept, "the last checkpoint of the stopped run")
        runs.launch("prod")
        runs.train("prod")
        check(ANOTHER_RUN in runs.checkpoint("prod")[1], "the stopped run took the bucket back")


def test_no_export_replaces_another_runs(build):
    with Runs(build, small_job()) as runs:
        claim, final = runs.folder / "claim", runs.bucket() / "final"

        def export_like_a_pod(name):
            with mock.patch.dict(os.environ, DILOCO_EXPORT_FOLDER="shared"):
                call(f"{runs.diloco}-export", "--state-dir", f"{name}/state/shard-0", "--out", claim, "--upload",
                     runs.folder / "job.json", cwd=runs.folder)
            return f"run-{label(runs.folder / name / 'final')['run']}"

        runs.launch("trial", bucket={"url": ""})
        runs.train("trial")
        runs.stop("trial")
        trial = export_like_a_pod("trial")
        unfinished = weights(claim)[claim / "model.safetensors"]
        for name in ("first", "again"):
            runs.launch(name, training=SHORT, bucket={"url": ""})
            runs.await_exit(name, 0)
        export_like_a_pod("first")
        runs.ask("export", "first", "--out", "mine")
        finished = weights(claim) | weights(final) | weights(runs.folder / "mine")
        again = export_like_a_pod("again")
        check("another run" in runs.ask("export", "again", "--out", "mine", code=2), "a local folder was not refused")
        check_intact(finished, "the finished weights")
        for place in (claim, final):
            check(label(place)["finished"] and label(place / again)["finished"] and weights(place / again), place)
            check_intact({place / trial / "model.safetensors": unfinished}, "the stopped run's weights")

        runs.launch("first", training={"tokenBudget": 2 * SHORT["tokenBudget"]}, bucket={"url": ""})
        runs.await_exit("first", 0)
        export_like_a_pod("first")
        runs.ask("export", "first", "--out", "mine")
        tokens = {label(place)["tokens"] for place in (claim, final, runs.folder / "mine")}
        check(tokens == {runs.tokens("first")}, f"a run did not replace its own exports: {tokens}")

        theirs = runs.folder / "downloaded"
        theirs.mkdir()
        (theirs / "model.safetensors").write_text("a model from elsewhere")
        check("another run" in runs.ask("export", "first", "--out", theirs, code=2), "unknown weights were replaced")


def test_an_evaluator_keeps_the_weights_of_another_run(build):
    job = manifest(TEXT, training={"tokenBudget": 2000})
    with Ensemble(build, job) as first, Ensemble(build, manifest(TEXT, training={"tokenBudget": 10**9})) as second:
        out = first.folder / "final"
        first.start_syncers()
        first.start_evaluator()
        first.start_learner(0, extra=["--step-seconds", "0.02"])
        first.wait_exit("evaluator", 60)
        before = digests(out)
        second.start_syncers()
        second.start_learner(0, extra=["--step-seconds", "0.02"])
        second.start_evaluator(out)
        second.wait_exit("evaluator", 60, code=2)
        with mock.patch.dict(os.environ, DILOCO_EXPORT_FOLDER="shared"):
            second.start_evaluator(out)
        wait(lambda: list(out.glob("run-*/evaluations.jsonl")), 60, "an evaluation")
        second.signal("evaluator", signal.SIGTERM)
        second.wait_exit("evaluator", 60)
        check(list(out.glob("run-*/model.safetensors")), "the second run exported nothing")
        check_intact(before, "the first run's export")


def test_a_site_that_outlives_a_rollback_counts_only_new_work(build):
    with Runs(build, small_job(shards=2)) as runs:
        local = {"bucket": {"url": ""}}
        runs.launch("run", "--listen", "127.0.0.1:0", **local)
        runs.train("run")
        runs.invite("lab")
        runs.join("lab")
        runs.await_merge(500)
        runs.ask("checkpoint", "run", "--name", "early")
        wait(lambda: runs.learner(500)["step"] > 300, 60, "the site's work that is to be undone")
        runs.kill("run")
        runs.launch("run", "--checkpoint", "early", **local)
        runs.await_merge(500)
        runs.train("run", 20)
        check(runs.learner(500)["step"] > 300, "the site's learner did not outlive the rollback")
        check("faster link" not in runs.status().get("warning", ""), runs.status())
        runs.finish("lab")
        check(runs.surplus_steps("run") < 100, f"{runs.surplus_steps('run')} undone steps were counted")


# --- what earlier versions wrote ---


def stored(build):
    fixtures = sorted(FIXTURES.glob("bucket-*.tar.xz"))
    check(fixtures, "there is no fixture")
    for fixture in fixtures:
        with Runs(build, small_job(SHARDS), lease_seconds=45) as runs:
            unpack(fixture, runs.folder)
            yield runs


def test_an_earlier_run_keeps_its_bucket_and_its_invitation(build):
    for runs in stored(build):
        tokens, old = runs.tokens("run"), set(runs.bucket().glob("checkpoints/*"))
        final = runs.folder / "run/final"
        # The oldest exports have no label that would say that they are finished.
        stopped = final / "run-unfinished" if (final / "lineage.json").exists() else final
        runs.launch("run", "--listen", "127.0.0.1:0")
        runs.train("run")
        runs.join("lab", "--url", f"https://{runs.read('run/ports/gateway')}", "--data", TEXT, "--wait", "0s")
        runs.await_merge(500)
        runs.stop("run")
        runs.await_exit("lab", STOPPED)
        uploaded = {marker.parent for marker in runs.bucket().glob("checkpoints/*/*.done")}
        check(len(uploaded) == 1 and not uploaded & old, f"its old checkpoints were not pruned: {uploaded}")
        check(label(stopped)["tokens"] > tokens, f"{stopped} lacks the stopped weights")
        check(not list(runs.folder.glob("run/final/run-[0-9]*")), "it took its own export for another run's")


def test_an_earlier_bucket_restores_and_is_protected(build):
    for runs in stored(build):
        tokens = runs.query("run", "SELECT max(tokens) FROM checkpoints")
        shutil.rmtree(runs.folder / "run")
        check_stray_run_changes_nothing(runs)
        newest = max(runs.bucket().glob("checkpoints/*"))
        kept = weights(runs.bucket() / "final") | digests(newest)
        runs.launch("new", training={"tokenBudget": tokens + SHORT["tokenBudget"]})
        runs.await_exit("new", 0, "finished weights were kept")
        check(runs.restored_tokens("new") == tokens, "it did not restore the newest checkpoint")
        check_intact(kept, "the earlier version's weights and newest checkpoint")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
