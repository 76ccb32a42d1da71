#!/usr/bin/env python3
"""After damage, failovers and restores, `good` is a sound checkpoint or the commands refuse. Named checkpoints stay,
and a job at rest has a checkpoint."""
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
from unittest import mock

from lib import folder_bucket
from lib.ensemble import TEXT, Ensemble, check, main, manifest, stretched, wait
from test_bucket import sources, tensor_data
from test_failover import query
from test_run import PACED, Run

SOUND, RUINOUS = 0.01, 0.6
# Holds the bucket's listings while the file `hold` exists, except those for the restore at a syncer's start.
HOLD_LISTINGS = 'case "$*" in */checkpoints*) while [ -e hold ] && [ -e state-0/tape.db ]; do sleep 0.1; done ;; esac'


class Job:
    """Two shards that fail over in place, and one learner. Only the training loss tells of the model."""

    def __init__(self, e):
        self.e, self.terms = e, [0, 0]
        self.listing = e.folder / "state-0/bucket-checkpoints.json"
        self.bucket = e.folder / folder_bucket.JOB_FOLDER / "checkpoints"

    def start_shard(self, shard):
        variables = {"DILOCO_TERMS": ",".join(map(str, self.terms)), "DILOCO_BUCKET_LEASE_SECONDS": "6",
                     "DILOCO_STATE_MARKER": f"{self.e.folder}/had-{shard}"}
        with mock.patch.dict(os.environ, variables):
            self.e.start_syncer(shard, timeout=120)

    def start(self, rate=None):
        if rate is not None:
            training = self.e.job["spec"]["training"]
            training["innerOptimizer"] = {"learningRate": rate, "warmupSteps": 10, "decaySteps": 10**6}
            self.e.job_file.write_text(json.dumps(self.e.job))
        for shard in range(2):
            self.start_shard(shard)
        self.e.start_learner(0, extra=("--step-seconds", 0.02))

    def end(self, *names, number=signal.SIGTERM):
        for name in names or ("learner-0", "syncer-0", "syncer-1"):
            self.e.signal(name, number)
            self.e.wait_exit(name, 60, None)

    def fail_over(self, shard):
        self.end(f"syncer-{shard}", number=signal.SIGKILL)
        shutil.rmtree(self.e.folder / f"state-{shard}")
        self.terms[shard] += 1
        self.start_shard(shard)
        self.e.wait(lambda: "failed over" in self.e.log(f"syncer-{shard}"), 120, "the takeover")

    def listed(self, shard=0):
        return {one["id"]: one for one in json.loads(self.e.get("/checkpoints", shard))["checkpoints"]}

    def checkpoint(self, name):
        """Wait for shard 1, as the command does. A learner passes on only the newest of the markers that it holds."""
        id = self.e.post(f"/checkpoint?name={name}")
        self.e.wait(lambda: id in self.listed(1), 60, f"checkpoint {name} on shard 1")
        return id

    def await_checkpoints(self, count, key="id"):
        """Wait for so many newer ones that have a true value under `key`. After a failover, older ones appear too."""
        def order(id):
            return tuple(map(int, id.split(".")))

        def newer():
            return [id for id, one in self.listed().items() if one.get(key) and order(id) > newest]

        newest, seen = max(map(order, wait(self.listed, 60, "a checkpoint"))), set()
        self.e.wait(lambda: seen.update(newer()) or len(seen) >= count, 180, f"{count} checkpoints", every=0.3)

    def train(self, rounds):
        goal = wait(self.e.status, 60, "the status")["round"] + rounds
        self.e.wait(lambda: self.e.status()["round"] >= goal, 120, f"round {goal}")

    def ruin(self):
        """Return the job's tokens before the damage."""
        self.end()
        tokens = query(self.e.folder / "state-0", "SELECT tokens FROM totals")
        self.start(RUINOUS)
        self.e.wait(lambda: self.e.status().get("rollBackTo"), 120, "the warning")
        return tokens

    def tool(self, *arguments, code=0, shard=None):
        folders = [f"--state-dir={self.e.folder}/state-{one}" for one in range(self.e.shards) if shard in (None, one)]
        place = [] if "--token-file" in arguments else folders + [f"--shard={shard}/2"] * (shard is not None)
        done = subprocess.run([self.e.bin / "diloco-export", *place, *arguments], capture_output=True, text=True,
                              timeout=stretched(120), check=False, cwd=self.e.folder)
        check(done.returncode == code, f"{arguments}: exit code {done.returncode}: {done.stdout}{done.stderr}")
        return done.stderr + done.stdout

    def weights(self, *arguments):
        shutil.rmtree(self.e.folder / "out", ignore_errors=True)
        self.said = self.tool("--out", "out", *arguments)
        return tensor_data(self.e.folder / "out")

    def states(self):
        return {row[0]: row[-2] for row in map(str.split, self.tool("--list").splitlines()[1:])}

    def rounds(self, id):
        return next(row[-5] for row in map(str.split, self.tool("--list").splitlines()[1:]) if row[0] == id)

    def counters(self):
        return [query(self.e.folder / "state-0", sql) for sql in (
            "SELECT tokens FROM totals", "SELECT tokens_merged FROM totals", "SELECT count(*) FROM coverage_faults",
            "SELECT sum(count * first + count * (count - 1) / 2) FROM coverage WHERE what = 'counted'")]


@contextlib.contextmanager
def running(build, bucket):
    spec = manifest("", training={"tokenBudget": 10**9, "model": {"width": 32, "layers": 1}}, learners={"replicas": 1},
                    syncer={"shards": 2, "checkpointSeconds": 2}, sync={"warmup": {"steps": 0}},
                    **({"bucket": {"url": folder_bucket.URL, **bucket}} if bucket is not None else {}))
    with Ensemble(build, spec) as e, mock.patch.dict(os.environ, folder_bucket.variables(e.folder / "store")):
        spec["spec"]["training"]["data"]["paths"] = [str(e.folder / TEXT)]
        (e.folder / "store/runs").mkdir(parents=True)
        job = Job(e)
        job.start(SOUND)
        job.train(60)
        yield job


def test_a_job_at_rest_has_a_checkpoint_that_can_be_named(build):
    job = manifest(TEXT, training={"tokenBudget": 30000}, syncer={"shards": 2})
    with Run(build, job, PACED) as run:
        def rows():
            return [line.split() for line in run.ask("checkpoint", "run", "--list").splitlines()[1:]]

        def weights(checkpoint):
            run.ask("export", "run", "--checkpoint", checkpoint, "--out", checkpoint)
            return tensor_data(run.folder / checkpoint)

        run.exit(120)
        finished, last = tensor_data(run.dir / "final"), rows()[0]
        check(last[-2] == "complete" and last[-3] == f"{run.report()['validationLossLast']:.4f}", f"{last}")
        check(weights("good") == finished, "the finished model is not the good checkpoint")
        named = run.ask("checkpoint", "run", "--name", "finished").split()[-1]
        check(rows()[0][:2] == [named, "finished"] and rows()[0][-3:] == last[-3:], f"{rows()}")
        for name, words in (("finished", "of this name"), ("good", "stands"), ("a b", "A-Z"), ("3.1", "looks like")):
            check(words in run.ask("checkpoint", "run", "--name", name, code=2), f"'{name}' is not refused")
        subprocess.run([f"{run.diloco}-export", f"--state-dir={run.dir}/state/shard-0", "--shard=0/2", "--name", "cut"],
                       check=True, timeout=stretched(60))  # What a killed command leaves.
        check((cut := rows()[0])[-2] == "partial", f"{rows()}")
        check(run.ask("checkpoint", "run", "--name", "cut").split()[-1] == cut[0] and weights("cut") == finished, cut)
        run.ask("checkpoint", "run", "--remove", "cut")
        check("no checkpoint" in run.ask("checkpoint", "run", "--remove", "good", code=2), "`good` was removed")
        job["spec"]["training"]["tokenBudget"] *= 2
        (run.folder / "job.json").write_text(json.dumps(job))
        run.ask("run", "--resume", "run", "job.json")
        check(weights("finished") == weights(last[0]) == finished != tensor_data(run.dir / "final"), "it is gone")
        check(re.search(r"requested checkpoints: 1, with [1-9]", run.ask("status", "run")), "the status lacks its room")
        run.ask("checkpoint", "run", "--remove", "finished")
        check(named not in [row[0] for row in rows()], f"{rows()}")
        (run.dir / "state/shard-0").rename(run.folder / "elsewhere")
        for command, *options in (("export", "--out", "none"), ("checkpoint", "--list"), ("rollback",)):
            check("state/shard-0 is missing" in run.ask(command, "run", *options, code=2), f"{command} hides the cause")


def test_a_rollback_after_a_failover_comes_from_the_bucket(build, shard=0):
    with running(build, {"keep": 2}) as job:
        e = job.e
        job.await_checkpoints(2, "inBucket")
        # Uploads skip more checkpoints on a slower machine, so the bound is what the bucket had before the damage.
        uploaded = max(one["tokens"] for one in job.listed().values() if one["inBucket"])
        e.wait(lambda: any(one["good"] and one["tokens"] >= uploaded for one in job.listed().values()), 60, "a verdict")
        sound_tokens = job.ruin()
        job.await_checkpoints(1, "inBucket")
        good = [id for id, one in job.listed().items() if one["good"] and one["inBucket"]][-1]
        tokens = job.listed()[good]["tokens"]
        check(uploaded <= tokens <= sound_tokens, f"{good} has {tokens} tokens, not {uploaded} to {sound_tokens}")
        expected, rounds = job.weights("--checkpoint", good), job.rounds(good)
        for one in range(2):  # What a rollback gives without the failover.
            shutil.copytree(job.bucket / good / f"shard-{one}-of-2", e.folder / f"control/state-{one}")
        job.fail_over(shard)
        job.await_checkpoints(3, "inBucket")
        e.wait(lambda: e.status(shard).get("rollBackTo") == good, 60, "the advice")
        check(job.states()[good] == "bucket" and job.rounds(good) == rounds, f"{job.tool('--list')}, not {rounds}")
        check(job.weights("--checkpoint", "good") == expected and "(100%)" in job.said, job.said)
        job.end()
        for one in range(2):
            e.start(f"reader-{one}", [e.bin / "diloco-export", f"--state-dir={e.folder}/state-{one}",
                                      f"--shard={one}/2", "--serve=127.0.0.1:0", "--token-file", e.token_file])
        readers = sources(e, "reader")
        check(job.weights(*readers, "--checkpoint", "good") == expected, "the export over the network differs")
        if shard == 0:  # As if the new syncer had ended before it listed the bucket.
            job.listing.unlink()
            check(job.weights(*readers, "--checkpoint", "good") == expected, "the reader has not listed the bucket")
            job.listing.write_text('{"chec')
            check(job.weights(*readers, "--checkpoint", "good") == expected, "the reader has passed on a damaged list")
        latest = next(iter(job.states()))
        ruined = job.weights()

        for one in range(2):  # Shard by shard, as on a cluster.
            check(job.tool("--roll-back", good, "--check", shard=one).split()[-1] == good, "another checkpoint")
        check(job.weights() == ruined, "the check has changed the weights")
        for one in range(2):
            job.tool("--roll-back", good, shard=one)
        check(job.weights() == expected and not list(e.folder.glob("state-*/snapshot-rollback")), "wrong weights")
        control = e.folder / "control"
        subprocess.run([e.bin / "diloco-export", f"--state-dir={control}/state-0", "--shard=0/2", "--roll-back", good],
                       check=True)
        with mock.patch.object(e, "folder", control):
            counters = job.counters()
        check(job.counters() == counters and counters[2] == 0, f"{job.counters()} are not {counters}")
        check(job.weights("--checkpoint", latest) == ruined, "the later checkpoint is gone")

        job.start(SOUND)
        job.await_checkpoints(2, "good")  # The first one is made at once.
        job.end()
        job.tool("--roll-back", "good")
        after = job.counters()
        check(after[2] == 0 and all(after[i] > counters[i] for i in (0, 1, 3)), f"{after} are not beyond {counters}")


def test_the_same_for_another_shard(build):
    test_a_rollback_after_a_failover_comes_from_the_bucket(build, shard=1)


def diverge(e):
    """Trains at a ruinous rate until the syncer has ended, or should long have. Returns whether it has."""
    e.signal("learner-0", signal.SIGTERM)
    e.wait_exit("learner-0", 60, None)
    e.job["spec"]["training"]["innerOptimizer"] = {"learningRate": 10, "warmupSteps": 0, "decaySteps": 10**6}
    e.job_file.write_text(json.dumps(e.job))
    goal = e.status()["round"] + 300  # A divergence ends a job after 16 syncs of its 4 fragments.
    e.start_learner(0, extra=("--settings", "manifest", "--step-seconds", 0.01))
    e.wait(lambda: e.processes["syncer-0"].poll() is not None or e.status()["round"] > goal, 180, "the divergence")
    return "the job is to end" in e.log("syncer-0")


def test_a_new_job_that_diverges_does_not_wait_for_its_bucket(build):
    job = manifest(TEXT, training={"tokenBudget": 10**9}, learners={"replicas": 1}, syncer={"checkpointSeconds": 0},
                   bucket={"url": folder_bucket.URL})
    with Ensemble(build, job) as e:
        (e.folder / "hold").touch()
        e.start_syncer(prefix=folder_bucket.prefix(e.folder, "lsf", f"(cd {e.folder} || exit; {HOLD_LISTINGS})"))
        e.start_learner(0, extra=["--step-seconds", "0.02"])
        e.wait(lambda: e.status()["round"] > 100, 120, "some training")
        has_ended = diverge(e)
        check(not (e.folder / "state-0/bucket-checkpoints.json").exists(), "the listing was not held")
        (e.folder / "hold").unlink()
        check(has_ended, "the diverged job trains on")
        e.wait_exit("syncer-0", 120, 1)
        check("start again: no checkpoint is older" in e.log("syncer-0"), "wrong advice")


def test_a_job_that_diverges_after_a_restart_fails_at_once(build):
    """The volume has the list of the bucket's checkpoints already, so no new listing changes that list."""
    with folder_bucket.running_job(build, "lsf", "true") as e:
        e.wait(lambda: e.status()["round"] > 100, 120, "some training")
        e.wait((e.folder / "state-0/bucket-checkpoints.json").exists, 60, "the listing")
        e.signal("syncer-0", signal.SIGKILL)
        e.wait_exit("syncer-0", 60, None)
        with mock.patch.dict(os.environ, folder_bucket.variables(e.folder / "store")):
            e.start_syncer(timeout=120)
        restarted = e.status()["round"]
        e.wait(lambda: e.status()["round"] > restarted + 8, 120, "training after the restart")
        check(diverge(e), "the diverged job trains on")
        e.wait_exit("syncer-0", 120, 1)


@contextlib.contextmanager
def failed_over_without_a_listing(build, command, action):
    """Yield a job whose good checkpoint `before` is only in the bucket.

    The new syncer has failed. Until then, the shell code `action` has run before each `rclone COMMAND`, with the
    file `hold` in place.
    """
    with folder_bucket.running_job(build, command, action, ["DILOCO_TERMS=0"]) as e:
        def checkpoints():
            return json.loads(e.get("/checkpoints"))["checkpoints"]

        e.wait(lambda: e.status()["round"] > 100, 120, "some training")
        e.post("/checkpoint?name=before")
        e.wait(lambda: any(one["good"] and one["inBucket"] for one in checkpoints()), 120, "a good checkpoint")
        variables = {**folder_bucket.variables(e.folder / "store"), "PATH": f"{e.folder}:{os.environ['PATH']}"}
        job = Job(e)
        job.expected = job.weights("--checkpoint", "before")
        e.post("/checkpoint?name=evidence")  # The verdict reaches the bucket with the next upload.
        e.wait(lambda: sum(one["inBucket"] for one in checkpoints()) == 2, 120, "the second upload")
        (e.folder / "hold").touch()
        job.end("syncer-0", number=signal.SIGKILL)
        shutil.rmtree(e.folder / "state-0")
        (e.folder / "had-0").touch()
        with mock.patch.dict(os.environ, variables):
            with mock.patch.dict(os.environ, DILOCO_TERMS="1", DILOCO_STATE_MARKER=f"{e.folder}/had-0"):
                e.start_syncer(timeout=120)
            e.wait(lambda: "failed over" in e.log("syncer-0"), 120, "the takeover")
            check(diverge(e), "the diverged job trains on")
            e.wait_exit("syncer-0", 120, 1)
            check("roll back to `good` if the bucket has it" in e.log("syncer-0"), "wrong advice")
            check(not job.listing.exists(), "the volume has a list")
            yield job


def test_the_commands_list_the_bucket_if_the_new_syncer_has_not(build):
    with failed_over_without_a_listing(build, "lsf", HOLD_LISTINGS) as job:
        e = job.e
        job.weights()  # The newest weights need no bucket, here and from a reader.
        e.start("reader-0", [e.bin / "diloco-export", f"--state-dir={e.folder}/state-0", "--serve=127.0.0.1:0",
                             "--token-file", e.token_file])
        reader = sources(e, "reader")
        job.weights(*reader)
        e.start("export", [e.bin / "diloco-export", *reader, "--checkpoint", "before", "--out", e.folder / "waited"])
        e.wait(lambda: "listing the bucket's checkpoints" in e.log("export"), 60, "the wait for the list")
        (e.folder / "hold").unlink()
        e.wait_exit("export", 120, 0)
        check(tensor_data(e.folder / "waited") == job.expected, "the export over the network differs")
        job.listing.write_text('{"chec')
        check(job.weights(*reader, "--checkpoint", "before") == job.expected, "the reader has kept a damaged list")
        job.end("reader-0")

        stored = sorted(job.bucket.rglob("*"))
        job.listing.unlink()
        check("of this name" in job.tool("--name", "before", code=2), "the name is given twice")
        job.listing.unlink()
        check(list(job.states().values()) == ["bucket", "bucket"], f"{job.states()}")
        job.listing.unlink()
        check(job.weights("--checkpoint", "before") == job.expected, "the export differs")
        for damaged in ("", '{"chec', "[]"):
            job.listing.write_text(damaged)
            check(job.weights("--checkpoint", "before") == job.expected, f"the export differs after {damaged!r}")
        job.listing.unlink()
        good = job.weights("--checkpoint", "good")
        job.listing.unlink()
        job.tool("--roll-back", "good")
        check(job.weights() == good and not list(e.folder.glob("state-0/snapshot-*/*")), "wrong weights, or leftovers")
        check(sorted(job.bucket.rglob("*")) == stored, "the commands have changed the bucket")


def test_a_listing_that_fails_halfway_is_not_kept(build):
    """The bucket names its checkpoints, but does not hand out the event tapes that describe them."""
    refuse_tapes = 'case "$*" in */checkpoints/*/tape.db*) [ ! -e hold ] ;; esac'
    with failed_over_without_a_listing(build, "copyto", refuse_tapes) as job:
        e = job.e
        e.start("reader-0", [e.bin / "diloco-export", f"--state-dir={e.folder}/state-0", "--serve=127.0.0.1:0",
                             "--token-file", e.token_file])
        reader = sources(e, "reader")
        for arguments in (["--roll-back", "good"], ["--list"], ["--name", "before"], ["--remove", "before"],
                          ["--out=out", "--checkpoint=before"], [*reader, "--out=out", "--checkpoint=before"]):
            said = job.tool(*arguments, code=1)
            check("try again when the bucket answers" in said and "there is no" not in said, f"{arguments}: {said}")
        own = job.tool("--name", "").split()[-1]
        check(job.weights("--checkpoint", own) == job.weights(*reader, "--checkpoint", own) == job.weights(),
              "the volume's own checkpoint differs")
        (e.folder / "hold").unlink()
        check(job.weights(*reader, "--checkpoint", "before") == job.expected, "the reader has not tried again")


def test_the_volumes_good_checkpoint_needs_no_list(build):
    with running(build, {}) as job:
        e = job.e
        job.fail_over(0)
        e.wait(job.listing.exists, 120, "the listing")
        job.await_checkpoints(2, "good")
        job.end()
        expected = job.weights("--checkpoint", "good")
        job.listing.unlink()
        (e.folder / "rclone").write_text("#!/bin/sh\nexit 1\n")
        (e.folder / "rclone").chmod(0o755)
        with mock.patch.dict(os.environ, PATH=f"{e.folder}:{os.environ['PATH']}"):
            for one in range(2):
                e.start(f"reader-{one}", [e.bin / "diloco-export", f"--state-dir={e.folder}/state-{one}",
                                          f"--shard={one}/2", "--serve=127.0.0.1:0", "--token-file", e.token_file])
            readers = sources(e, "reader")
            check(job.weights("--checkpoint", "good") == expected, "the export from the folders differs")
            (e.folder / "state-1").rename(e.folder / "away")
            for arguments in (["--list"], ["--out=none", "--checkpoint=good"], ["--roll-back", "good"]):
                said = job.tool(*arguments, code=2)
                check("state-1 holds no state" in said and "bucket" not in said, f"{arguments}: {said}")
            (e.folder / "away").rename(e.folder / "state-1")
            check(job.weights(*readers, "--checkpoint", "good") == expected, "the export over the network differs")
            listed = job.tool("--list", code=1)
            check(all("only the checkpoints on the volumes" in text for text in (job.said, listed)), job.said + listed)
            for checkpoint in re.findall(r"^(\d+\.\d+) ", listed, re.M):
                job.tool("--remove", checkpoint)
            said = job.tool(*readers, "--out=none", "--checkpoint=good", code=1)
            check("try again when the bucket answers" in said and "there is no" not in said, said)


def test_without_a_bucket_the_commands_refuse(build):
    with running(build, None) as job:
        job.await_checkpoints(2, "good")
        job.ruin()
        job.fail_over(1)
        job.end("learner-0")
        job.e.start_learner(0, extra=("--step-seconds", 0.02))  # It gets the marker of the last checkpoint.
        job.await_checkpoints(2)
        check("rollBackTo" not in job.e.status(1), "the shard advises a checkpoint that it has lost")
        job.end()
        before = job.weights(), job.counters()
        check("no good checkpoint is left" in job.tool("--roll-back", "good", code=2), "another refusal")
        check((job.weights(), job.counters()) == before, "the refusal has changed the job")


def test_a_restore_brings_the_damage_back_with_its_warning(build):
    with running(build, {}) as job:
        job.await_checkpoints(2, "inBucket")
        sound_tokens = job.ruin()
        job.await_checkpoints(1, "inBucket")
        job.end(number=signal.SIGKILL)
        for shard in range(2):
            shutil.rmtree(job.e.folder / f"state-{shard}")
        job.start()
        job.await_checkpoints(2)
        advised = job.listed()[job.e.wait(lambda: job.e.status().get("rollBackTo"), 60, "the advice")]
        check(advised["tokens"] <= sound_tokens and advised["state"] == "bucket", f"{job.listed()}")
        job.end()
        check(job.tool("--roll-back", "good").split()[-1] == advised["id"], "the command differs from the status")


def test_a_named_checkpoint_stays_in_the_bucket_until_it_is_removed(build):
    with running(build, {"keep": 1}) as job:
        e = job.e
        first, second = job.checkpoint("first"), job.checkpoint("second")
        e.wait(lambda: all(job.listed()[id]["inBucket"] for id in (first, second)), 120, "both uploads")
        job.fail_over(0)
        job.await_checkpoints(2, "inBucket")
        check([job.listed()[id]["name"] for id in (first, second)] == ["first", "second"], f"{job.listed()}")
        size = sum(file.stat().st_size for file in job.bucket.glob(f"{first}/shard-1-of-2/fragment-*"))
        status = e.status(1)
        check(status["namedCheckpoints"] == 2, f"{status}")
        check(size / 2 < status["namedVolumeBytes"] < status["namedBucketBytes"], f"{status}")
        e.post(f"/unpin?id={first}")
        e.wait(lambda: not list(job.bucket.glob(f"{first}/shard-*.*")), 60, "the deletion")
        job.end()
        check(len(list(job.bucket.glob(f"{second}/*.done"))) == 2, "the other one is gone")
        job.tool("--remove", "second")
        check(second not in job.states() and not list(job.bucket.glob(f"{second}/shard-*.*")), f"{job.states()}")


def test_a_suspension_and_an_edit_each_get_a_checkpoint(build):
    with running(build, None) as job:
        e = job.e
        e.job["spec"]["syncer"]["checkpointSeconds"] = 3600
        for _ in range(3):
            job.end()
            newest, state = next(iter(job.states().items()))
            check(state == "complete" and job.weights("--checkpoint", newest) == job.weights(), f"{job.states()}")
            job.start(SOUND)
            job.train(4)
        tokens = e.status()["tokens"]
        e.post("/before-edit")
        e.wait(lambda: any(one["tokens"] >= tokens and one["automatic"] for one in job.listed(1).values()), 30,
               "a checkpoint")
        job.train(4)
        job.end(number=signal.SIGKILL)
        killed = job.weights()
        job.start(2 * SOUND)
        job.train(4)
        job.end()
        check(job.weights("--checkpoint", list(job.states())[1]) == killed, f"none is before the edit: {job.states()}")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
