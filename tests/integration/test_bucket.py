#!/usr/bin/env python3
"""Weights survive their volume: uploads to a real S3 server, restores, lost state, and exports over the network."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, Ensemble, Failure, check, main, manifest, stretched, wait
from lib.s3 import S3
from test_run import PACED, Run

SLOWLY = ["--step-seconds", "0.02"]


def endless(shards, **spec):
    """A job without automatic checkpoints, whose outer optimizer has state."""
    syncer, sync = {"shards": shards, "checkpointSeconds": 0}, {"outerOptimizer": {"type": "nesterov"}}
    return manifest(TEXT, training={"tokenBudget": 10**9}, syncer=syncer, sync=sync, **spec)


def train(e, rounds=4):
    for shard in range(e.shards):
        goal = e.status(shard)["round"] + rounds
        e.wait(lambda shard=shard, goal=goal: e.status(shard)["round"] >= goal, 60, f"round {goal} of shard {shard}")


def checkpoint(e, name=""):
    """Train a little, make a checkpoint, and return its entry in /checkpoints."""
    train(e)
    number = e.post(f"/checkpoint?name={name}").strip()

    def saved(shard):
        listed = json.loads(e.get("/checkpoints", shard))["checkpoints"]
        return next((one for one in listed if one["id"] == number and one["state"] != "saving"), None)

    e.wait(lambda: all(map(saved, range(e.shards))), 30, f"checkpoint {number}")
    return saved(0)


def tensor_data(folder):
    data = (folder / "model.safetensors").read_bytes()
    return data[8 + int.from_bytes(data[:8], "little") :]


def export(e, *options, code=0):
    """Return the exported tensor data, or the error message if `code` is not 0."""
    out = e.folder / "exported"
    shutil.rmtree(out, ignore_errors=True)
    local = [] if "--token-file" in options else [f"--state-dir={e.folder}/state-{shard}" for shard in range(e.shards)]
    command = [e.bin / "diloco-export", *local, *options, "--out", out]
    done = subprocess.run(command, capture_output=True, text=True, timeout=stretched(60), check=False)
    check(done.returncode == code, f"exit code {done.returncode}: {done.stderr}")
    if code != 0:
        return done.stderr
    check(local or "(100%)" in done.stderr, f"no progress: {done.stderr}")
    check(sorted(os.listdir(out)) == ["config.json", "lineage.json", "model.safetensors"], os.listdir(out))
    return tensor_data(out)


def lose_volumes(e):
    for shard in range(e.shards):
        e.signal(f"syncer-{shard}", signal.SIGKILL)
        e.wait_exit(f"syncer-{shard}", 10, code=None)
    for shard in range(e.shards):
        state = e.folder / f"state-{shard}"
        shutil.rmtree(state)


def check_refusal(build, job, words):
    with Run(build, job) as run:
        run.exit(60, code=2)
        check(words in run.text(), f"the output lacks '{words}'")
        check(not list(run.dir.glob("state/*/tape.db")), "the refused run has state")


def test_two_shards_survive_an_outage_and_the_loss_of_their_volumes(build):
    with S3() as s3, Ensemble(build, endless(2, bucket=s3.spec(keep=1))) as e:

        def holds_only(made):
            folders = {path.parent.name for path in s3.files.rglob("*.started")}
            return folders == {made["id"]} and s3.complete(2) and len(list(s3.files.rglob("tape.db"))) == 2

        e.start_syncers()
        e.start_learner(0, extra=SLOWLY)
        s3.process.send_signal(signal.SIGSTOP)
        train(e, 20)
        made = checkpoint(e)
        e.wait(lambda: e.metrics()["diloco_bucket_lag_seconds"] > 0, 30, "an upload that hangs")
        train(e)
        s3.stop()
        e.wait(lambda: "checkpoint upload failed" in e.status()["warning"], 60, "the warning")
        check(e.status()["warningCode"] == e.status()["storageWarningCode"] == "upload", e.status())
        train(e)
        s3.start()
        e.wait(lambda: holds_only(made) and "warning" not in e.status(), 60, "the upload after the outage")
        weights = export(e, "--checkpoint", made["id"])
        check(weights != export(e), "nothing was trained after the checkpoint")

        e.signal("learner-0", signal.SIGSTOP)
        lose_volumes(e)
        e.start_syncers()
        check(export(e) == weights, "the restored weights are not the checkpoint's")
        status = e.status()
        check((status["tokens"], status["round"]) == (made["tokens"], made["round"]), f"{status} is not {made}")
        check(f"resumed from checkpoints/{made['id']}" in status["warning"], status["warning"])

        e.signal("learner-0", signal.SIGCONT)
        later = checkpoint(e)
        status = e.status()
        trained = status["learners"][0]["step"] * 4 * 32
        check(made["tokens"] < status["tokens"] < trained, f"lost work is counted: {status['tokens']} of {trained}")
        e.wait(lambda: holds_only(later), 60, "the next upload, and the deletion of the previous one")
        with contextlib.closing(sqlite3.connect(e.folder / "state-0" / "tape.db")) as tape:
            check(not tape.execute("SELECT * FROM coverage_faults").fetchall(), "the data ledger does not balance")


def test_interrupted_damaged_and_foreign_checkpoints_are_not_restored(build):
    with S3() as s3, Ensemble(build, endless(1, bucket=s3.spec())) as e:
        e.start_syncers()
        e.start_learner(0, extra=SLOWLY)
        first = checkpoint(e)
        weights = export(e, "--checkpoint", first["id"])
        (folder,) = e.wait(lambda: s3.complete(1), 60, "the first upload")
        e.signal("syncer-0", signal.SIGTERM)
        e.wait_exit("syncer-0", 30, code=5)
        with mock.patch.dict(os.environ, RCLONE_BWLIMIT="1k"):
            e.start_syncer()
        second = folder.with_name(checkpoint(e)["id"])
        e.wait((second / "shard-0-of-1").exists, 60, "the start of the second upload")
        e.signal("learner-0", signal.SIGKILL)
        lose_volumes(e)
        e.start_syncer()
        check(s3.complete(1) == [folder] and export(e) == weights, "the interrupted upload counted")

        e.signal("syncer-0", signal.SIGTERM)
        e.wait_exit("syncer-0", 30, code=5)
        wider = endless(1, bucket=s3.spec())
        wider["spec"]["training"]["model"]["width"] = 64
        check_refusal(build, wider, "different job")
        check_refusal(build, endless(2, bucket=s3.spec()), "another syncer.shards")
        with next(folder.rglob("fragment-*")).open("r+b") as file:
            file.seek(5000)
            file.write(b"damage")
        check_refusal(build, e.job, "it is damaged")
        with mock.patch.dict(os.environ, AWS_SECRET_ACCESS_KEY="mistyped"):
            check_refusal(build, e.job, "SignatureDoesNotMatch")
        with mock.patch.dict(os.environ, PATH=str(e.folder)):
            check_refusal(build, e.job, "need rclone")


def test_a_run_finishes_from_the_bucket_and_another_starts_from_its_weights(build):
    with S3() as s3:
        job = manifest(TEXT, training={"tokenBudget": 10**9}, syncer={"checkpointSeconds": 1}, bucket=s3.spec())
        with Run(build, job, PACED):
            wait(lambda: s3.complete(1), 60, "an automatic checkpoint in the bucket")
        with contextlib.closing(sqlite3.connect(next(s3.complete(1)[-1].rglob("tape.db")))) as tape:
            (tokens,) = tape.execute("SELECT max(tokens) FROM checkpoints").fetchone()
        job["spec"]["training"]["tokenBudget"] = tokens + 30000
        with Run(build, job) as run:
            run.exit(90)
            log = (run.dir / "logs/syncer-0.log").read_text()
            check(re.search(r"state restored .* tokens=[1-9]", log), "it did not restore")
            loss = run.report()["validationLossLast"]
            check(loss < 3, f"the model has not learned: loss {loss}")
            for name in ("model.safetensors", "config.json"):
                uploaded = s3.files / "team a/test/final" / name
                check(uploaded.read_bytes() == (run.dir / "final" / name).read_bytes(), f"{name} differs")
            in_bucket, at_home = s3.files / "team a/test/final", run.dir / "final/config.json"
            (in_bucket / "config.json").write_text("edited in the bucket")
            at_home.write_text(edited := at_home.read_text() + " ")
            for name in ("old.jinja", "adapter.bin", "notes.txt"):  # The last one is the user's.
                (in_bucket / name).write_text(name)
            (in_bucket / ".exported").write_text("00000000 config.json\n00000000 old.jinja\n")
            (in_bucket / ".saved-weights").write_text("adapter.bin\ngone.bin\n")
            s3.stop()  # It caches its listings.
            s3.start()
            run.ask("run", "--resume", "run")
            check(at_home.read_text() == edited == (in_bucket / "config.json").read_text(), "an edit is lost")
            kept = sorted(path.read_text() for path in in_bucket.glob("*.replaced-*"))
            check(kept == ["adapter.bin", "edited in the bucket", "old.jinja"], f"the bucket has kept {kept}")
            stayed = [name for name in ("old.jinja", "adapter.bin", "notes.txt") if (in_bucket / name).exists()]
            check(stayed == ["notes.txt"], f"{stayed} are beside the new weights")
            s3.stop()
            check("retries the upload" in run.ask("run", "--resume", "run", code=1), "a failed upload went unnoticed")
            s3.start()
        for url in ("s3://runs/team a/test/final", "s3://runs/team a/test/final/model.safetensors"):
            frozen = {"tokenBudget": 5000, "initialWeights": url, "innerOptimizer": {"learningRate": 1e-9}}
            with Run(build, manifest(TEXT, training=frozen, bucket=s3.spec(url=""))) as run:
                run.exit(90)
                check(abs(run.report()["validationLossLast"] - loss) < 1e-3, f"{url} was not loaded")


def test_a_run_without_its_state_does_not_start_over_unasked(build):
    job = manifest(TEXT, training={"tokenBudget": 5000})
    with Run(build, job) as run:
        run.exit(60)
        shutil.rmtree(run.dir / "state" / "shard-0")
        check("the state of shard 0 is lost" in run.ask("run", "--resume", "run", code=2), "the loss is not named")
        job["spec"]["syncer"]["storage"] = {"allowEmpty": True}
        (run.folder / "job.json").write_text(json.dumps(job))
        run.ask("run", "--resume", "run", "job.json")
        check(run.report()["phase"] == "Succeeded", "allowEmpty did not let it run")


def test_automatic_checkpoints_continue_after_a_rollback(build):
    """Otherwise the newest checkpoint in the bucket would stay the one that was rolled back."""
    with Ensemble(build, endless(1)) as e:
        e.start_syncers()
        e.start_learner(0, extra=SLOWLY)
        good = checkpoint(e)
        train(e, 25)
        bad = checkpoint(e)
        for name in ("learner-0", "syncer-0"):
            e.signal(name, signal.SIGKILL)
            e.wait_exit(name, 10, code=None)
        e.start("rollback", [e.bin / "diloco-export", "--state-dir", e.folder / "state-0", "--roll-back", good["id"]])
        e.wait_exit("rollback", 30)
        e.job["spec"]["syncer"]["checkpointSeconds"] = 0.2
        e.job_file.write_text(json.dumps(e.job))
        e.start_syncers()
        e.start_learner(0, extra=["--step-seconds", "0.2"])
        made = e.wait(lambda: json.loads(e.get("/checkpoints"))["checkpoints"][2:], 60, "an automatic checkpoint")
        check(made[0]["round"] < bad["round"], f"no checkpoint until round {made[0]['round']}")


def sources(e, program):
    found = [
        e.wait(lambda s=s: re.search(r"serving exports at=(\S+)", e.log(f"{program}-{s}")), 30, "its port")
        for s in range(e.shards)
    ]
    return [f"--from={match[1]}" for match in found] + ["--token-file", e.token_file]


def start_readers(e, prefix):
    for shard in range(e.shards):
        options = [f"--state-dir={e.folder}/{prefix}-{shard}", f"--shard={shard}/{e.shards}", "--serve=127.0.0.1:0"]
        e.start(f"reader-{shard}", [e.bin / "diloco-export", *options, "--token-file", e.token_file])
    return sources(e, "reader")


def test_an_export_over_the_network_equals_a_local_one(build):
    job = endless(2)
    job["spec"]["training"]["model"].update(width=384, sequenceLength=4)  # A fragment takes several requests.
    job["spec"]["sync"].update(fragments=2, interval=2)
    with Ensemble(build, job) as e:
        with mock.patch.dict(os.environ, DILOCO_EXPORT_LISTEN="127.0.0.1:0"):
            e.start_syncers()
        live = sources(e, "syncer")
        check("no weights yet" in export(e, *live, code=2), "an empty job was exported")
        e.start_learner(0)
        checkpoint(e, "named")
        train(e, 2)
        named = export(e, *live, "--checkpoint", "named")
        check(named == export(e, "--checkpoint", "named") != export(e, *live), "wrong weights during training")
        e.stop_job()
        for shard in range(e.shards):
            e.wait_exit(f"syncer-{shard}", 60)
        readers = start_readers(e, "state")
        check(export(e, *readers) == export(e), "wrong weights after the job")
        check("no checkpoint 'other'" in export(e, *readers, "--checkpoint", "other", code=2), "unknown checkpoint")
        check("order of their shards" in export(e, *readers[1:], code=2), "a shard was missing")
        e.token_file.write_text("secret-of-another-job")
        check("not signed with this job's secret" in export(e, *readers, code=1), "another job's secret was accepted")
        check(not list(e.folder.glob("state-*/snapshot-*")), "snapshots were left behind")


def test_a_reader_serves_the_state_of_earlier_versions(build):
    fixtures = sorted((pathlib.Path(__file__).parents[1] / "compat" / "fixtures").glob("state-*.tar.xz"))
    check(len(fixtures) >= 3, f"fixtures: {fixtures}")
    for fixture in fixtures:
        with Ensemble(build, endless(2)) as e:
            shutil.unpack_archive(fixture, e.folder)
            readers = start_readers(e, "run/state/shard")
            for name, options in (("newest", []), ("kept", ["--checkpoint", "kept"])):
                expected = tensor_data(e.folder / "expected" / name)
                check(export(e, *readers, *options) == expected, f"{fixture.name}: wrong {name} weights")


def test_a_provisional_syncer_reports_the_checkpoints_shape(build):
    with S3() as s3:
        with Ensemble(build, endless(2, bucket=s3.spec())) as e:
            e.start_syncers()
            e.start_learner(0, extra=SLOWLY)
            checkpoint(e)
            parameters = e.status()["parameters"]
            e.wait(lambda: s3.complete(2), 60, "the upload")
            e.stop_job()
            for shard in range(2):
                e.wait_exit(f"syncer-{shard}", 60)
        for shards, most, reports in ((1, parameters, True), (2, parameters - 1, True), (2, parameters, False)):
            with Ensemble(build, endless(shards, bucket=s3.spec())) as e:
                (e.folder / "provisional").touch()
                prefix = ["env", f"DILOCO_STATE_MARKER={e.folder}/trained", f"DILOCO_PARAMETERS_MAX={most}"]
                with contextlib.suppress(Failure):
                    e.start_syncer(timeout=60, prefix=prefix, extra=["--result-file", e.folder / "result"])
                if reports:
                    said = (e.folder / "result").read_text()
                    shape = rf"has 2 shards, \d+ fragments and {parameters} parameters"
                    check(re.fullmatch(rf"needs-sizing\n.* {shape}\s*", said), said)
                    check(not list(e.folder.glob("state-0/**/tape.db")), "the first volume has state")
                else:
                    check(e.status()["round"] > 0, "a checkpoint that fits was not restored")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
