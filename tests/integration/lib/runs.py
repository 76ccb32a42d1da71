"""Several `diloco run` processes of one job name that share a bucket, which is a local folder behind rclone."""
import contextlib
import hashlib
import json
import os
import re
import sqlite3
import urllib.request
from unittest import mock

from lib import folder_bucket
from lib.ensemble import TEXT, check, manifest, merge, stretched, wait
from lib.sites import Home

URL = "rclone://here/runs/team"
SEQUENCE, STEP_TOKENS = 16, 32
STOPPED = 5


def small_job(shards=1):
    model = {"width": 8, "layers": 1, "sequenceLength": SEQUENCE}
    return manifest(TEXT, training={"tokenBudget": 10**9, "batchSequences": STEP_TOKENS // SEQUENCE, "model": model},
                    sync={"fragments": 2, "interval": 4, "timeoutSeconds": 2}, learners={"replicas": 1},
                    syncer={"shards": shards, "checkpointSeconds": 0}, bucket={"url": URL, "keep": 1})


def digests(folder, pattern="**/*"):
    return {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in folder.glob(pattern) if path.is_file()}


def check_intact(files, what):
    lost = [str(path) for path, digest in files.items() if digests(path.parent, path.name) != {path: digest}]
    check(files and not lost, f"{what}: lost or changed: {lost}")


class Runs(Home):
    """A run's name is that of its folder and of its process."""

    def __init__(self, build, job, lease_seconds=6):
        """A short lease spares the wait after a crash, but a busy machine can miss its renewal."""
        super().__init__(build, job, step_seconds=0.02)
        self.job = job
        self.store = self.folder / "store"
        (self.store / "runs").mkdir(parents=True)
        self.enter_context(mock.patch.dict(os.environ, folder_bucket.variables(self.store),
                                           DILOCO_BUCKET_LEASE_SECONDS=str(lease_seconds)))

    def bucket(self, url=URL):
        return self.store / url.removeprefix("rclone://here/") / self.job["metadata"]["name"]

    def launch(self, name, *arguments, **spec):
        """Start or resume a run, with `spec` merged into the job."""
        (self.folder / f"{name}.json").write_text(json.dumps(merge(json.loads(json.dumps(self.job)), {"spec": spec})))
        place = "--resume" if (self.folder / name).exists() else "--dir"
        for port in (self.folder / name).glob("ports/shard-*"):
            port.unlink()
        return self.start(name, [self.diloco, "run", f"{name}.json", place, name, *self.paced, *arguments])

    def page(self, name, path="/status", shard=0, method="GET"):
        request = urllib.request.Request(f"http://{self.read(f'{name}/ports/shard-{shard}')}{path}", method=method,
                                         headers={"Authorization": f"Bearer {self.read(f'{name}/token')}"})
        with urllib.request.urlopen(request, timeout=stretched(10)) as response:
            return json.load(response) if method == "GET" else None

    def train(self, name, rounds=4):
        def progress():
            check(self.processes[name].poll() is None, f"{name} has ended: {self.read(f'{name}.out')[-400:]}")
            return self.page(name)

        goal = wait(progress, 60, f"the syncer of {name}")["round"] + rounds
        wait(lambda: progress()["round"] >= goal, 60, f"round {goal} of {name}")

    def checkpoint(self, name):
        """Make a checkpoint and wait for its upload. Return its id and the error, which is "" after a success."""
        number = self.ask("checkpoint", name).split()[1]

        def outcome():
            listed = self.page(name, "/checkpoints")
            is_uploaded = any(one["id"] == number and one["uploaded"] for one in listed["checkpoints"])
            return (is_uploaded or listed["uploadError"]) and (number, listed["uploadError"])

        return wait(outcome, 60, f"the upload of {name}", every=0.2)

    def stop(self, name):
        self.ask("stop", name)
        self.await_exit(name, STOPPED)

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def query(self, name, sql):
        uri = f"file:{self.folder / name}/state/shard-0/tape.db?mode=ro"
        with contextlib.closing(sqlite3.connect(uri, uri=True)) as tape:
            return tape.execute(sql).fetchone()[0] or 0

    def tokens(self, name):
        return self.query(name, "SELECT max(tokens) FROM totals")

    def surplus_steps(self, name):
        """The steps that the job reports beyond those whose data are in its model."""
        counted = f"SELECT {SEQUENCE} * coalesce(sum(count), 0) FROM coverage WHERE what = 'counted'"
        return self.query(name, f"SELECT max(tokens) - ({counted}) FROM totals") // STEP_TOKENS

    def restored_tokens(self, name):
        return int(re.search(r"state restored .* tokens=(\d+)", self.read(f"{name}/logs/syncer-0.log"))[1])
