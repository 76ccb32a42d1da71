#!/usr/bin/env python3
"""A syncer with an empty folder and a higher term takes over from its learners, and the old one is fenced off.

The tests play the operator's part. tests/cluster/test_failover.py has the real one.
"""
import contextlib
import json
import os
import pathlib
import re
import signal
import sqlite3
import subprocess
import urllib.request
from collections.abc import Iterator
from typing import Any
from unittest import mock

from lib import folder_bucket
from lib.ensemble import TEXT, Ensemble, check, main, manifest, stretched, wait
from lib.relay import Relay
from lib.runs import URL, digests, small_job
from lib.sites import Home

VERSION_GAP = 10000


def query(folder: pathlib.Path, sql: str) -> Any:
    with contextlib.closing(sqlite3.connect(f"file:{folder}/tape.db?mode=ro", uri=True)) as tape:
        return tape.execute(sql).fetchone()[0]


class Job:
    """Two shards and two learners. They reach shard 0 through a relay, which stands for its DNS name."""

    def __init__(self, e: Ensemble, has_records: bool) -> None:
        self.e = e
        self.volume = e.folder / "new-volume"
        self.bucket = e.folder / "store" / URL.removeprefix("rclone://here/") / "test"
        self.bucket.mkdir(parents=True)
        for shard in range(2):
            if has_records:
                self.start_shard(shard, 0)
            else:
                e.start_syncer(shard)
                (e.folder / f"had-{shard}").touch()
        self.old_address = e.addresses[0]
        self.relay = Relay(self.old_address)
        for learner in range(2):
            e.start_learner(learner, e.endpoints([self.relay.address, e.addresses[1]]), extra=("--step-seconds", 0.03))
        ready = "standby" if has_records else "pushesMerged"
        wait(lambda: sum(bool(one.get(ready)) for one in e.status()["learners"]) == 2, 60, "both learners")

    def start_shard(self, shard: int, term: int) -> None:
        with mock.patch.dict(os.environ, DILOCO_TERMS=f"{term},0", DILOCO_STATE_MARKER=f"{self.e.folder}/had-{shard}"):
            self.e.start_syncer(shard, "127.0.0.1:0", extra=("--state-dir", self.volume) if term else ())

    def route(self, address: str) -> None:
        self.relay.target = ("127.0.0.1", int(address.rsplit(":", 1)[1]))
        self.relay.cut()

    def train(self, rounds: int = 6) -> Any:
        goal = wait(self.e.status, 60, "the status")["round"] + rounds
        return wait(lambda: (now := self.e.status())["round"] >= goal and now, 60, f"round {goal}")

    def upload(self) -> str:
        number = self.e.post("/checkpoint")
        wait(lambda: len(list(self.bucket.glob(f"checkpoints/{number}/*.done"))) == 2, 60, f"the upload of {number}")
        return str(number)

    def freeze(self) -> None:
        self.e.signal("syncer-0", signal.SIGSTOP)
        self.e.processes["old"] = self.e.processes.pop("syncer-0")
        (self.e.folder / "syncer-0.log").rename(self.e.folder / "old.log")

    def take_over(self) -> None:
        self.start_shard(0, 1)
        self.route(self.e.addresses[0])

        def second_address() -> list[str]:
            check(self.e.processes["syncer-0"].poll() is None, "the replacement has ended")
            return re.findall(r"listening address=(\S+).* state=/", self.e.log("syncer-0"))

        self.e.addresses[0] = wait(second_address, 90, "the end of the election")[0]
        self.route(self.e.addresses[0])

    def ask_old(self, path: str, method: str = "GET") -> str:
        request = urllib.request.Request(f"http://{self.old_address}{path}", method=method,
                                         headers={"Authorization": f"Bearer {self.e.token}"})
        with urllib.request.urlopen(request, timeout=stretched(10)) as response:
            return str(response.read().decode())

    def export(self, *arguments: Any) -> None:
        folders = ["--state-dir", self.volume, "--state-dir", self.e.folder / "state-1"]
        subprocess.run([self.e.bin / "diloco-export", *folders, *arguments], check=True, timeout=stretched(60))


@contextlib.contextmanager
def running(build: str, has_records: bool = True) -> Iterator[Job]:
    spec = manifest("", training={"tokenBudget": 10**9, "model": {"width": 16, "layers": 1}}, bucket={"url": URL},
                    syncer={"shards": 2, "checkpointSeconds": 0}, sync={"timeoutSeconds": 30, "finishSeconds": 5})
    with Ensemble(build, spec) as e, mock.patch.dict(os.environ, folder_bucket.variables(e.folder / "store")):
        spec["spec"]["training"]["data"]["paths"] = [str(e.folder / TEXT)]
        e.job_file.write_text(json.dumps(spec))
        job = Job(e, has_records)
        with contextlib.closing(job.relay):
            yield job


def check_weights_carried_over(job: Job, before: Any) -> None:
    first = query(job.volume, "SELECT hash FROM commits WHERE fragment = 0 ORDER BY version")
    source = query(job.e.folder / "state-0",
                   f"SELECT max(version) FROM commits WHERE fragment = 0 AND hash = '{first}'")
    check((source or 0) > before["fragments"][0]["version"] / 2, f"the replacement began with version {source}")


def check_old_syncer_changes_nothing(job: Job) -> None:
    e = job.e
    job.upload()
    kept = digests(job.bucket / "checkpoints")
    e.signal("old", signal.SIGCONT)
    job.route(job.old_address)
    wait(lambda: all("has been replaced" in e.log(f"learner-{n}") for n in range(2)), 60, "the learners' refusals")
    job.ask_old("/checkpoint", "POST")
    job.ask_old("/upload", "POST")
    wait(lambda: "has been replaced" in json.loads(job.ask_old("/checkpoints"))["uploadError"], 60, "the fence")
    changes = digests(job.bucket / "checkpoints").items() ^ kept.items()
    check(not changes, f"the old syncer changed the bucket: {changes}")
    job.route(e.addresses[0])
    job.train()


def test_a_replacement_continues_and_the_old_syncer_is_fenced(build: str) -> None:
    with running(build) as job:
        e = job.e
        job.upload()
        before = job.train(40)
        run = query(e.folder / "state-0", "SELECT opened_ns FROM epochs")
        job.freeze()
        job.take_over()
        after = job.train()
        first_loss = "SELECT sum(value) FROM counters WHERE name = 'divergence.first_loss'"
        check(query(job.volume, first_loss) == query(e.folder / "state-0", first_loss) > 0,
              "the replacement judges divergence from another first loss")
        check(after["warning"].startswith("failed over") and "counters" not in after["warning"], after["warning"])
        check(after["warningCode"] == "failover", after["warningCode"])
        check(after["failover"]["fromLearners"] and not before["failover"]["fromLearners"], f"{after['failover']}")
        check(after["failover"]["term"] == 1 and after["fragments"][0]["version"] > VERSION_GAP, f"{after}")
        check(before["tokens"] < after["tokens"] and before["data"]["positions"] <= after["data"]["positions"],
              f"counters went back from {before} to {after}")
        check(int(query(job.volume, "SELECT value FROM meta WHERE key = 'run'")) == run, "another run has begun")
        check_old_syncer_changes_nothing(job)
        checkpoint = job.upload()
        last = job.train()
        check_weights_carried_over(job, before)
        trained = sum(one["tokens"] for one in last["learners"])
        # If the failover takes long, the guard may clip the long push after it. What it clips is trained again.
        clipped = query(job.volume, "SELECT max(tokens) FROM "
                                    "(SELECT sum(tokens * trimmed) AS tokens FROM participants GROUP BY fragment)")
        check(0.98 * trained - clipped <= last["tokens"] <= 1.02 * trained,
              f"{last['tokens']} of {trained} tokens are counted, and {clipped:.0f} were clipped")
        check("data lost" not in e.log("syncer-0"), "a learner lost its data")
        e.stop_job()
        for name in ("learner-0", "learner-1", "syncer-0", "syncer-1"):
            e.wait_exit(name, 60, None)
        job.export("--out", e.folder / "final")
        job.export("--roll-back", checkpoint)
        check(query(job.volume, "SELECT count(*) FROM coverage_faults") == 0, "the ledger does not balance")
        check(query(job.volume, "SELECT sum(counted) FROM leases") >= before["data"]["counted"]
              and query(job.volume, "SELECT tokens_merged FROM totals") >= before["tokensMerged"],
              "the rollback undid training from before the failover")


def test_learners_without_a_record_bring_only_the_weights(build: str) -> None:
    with running(build, has_records=False) as job:
        before = job.train(40)
        job.freeze()
        job.take_over()
        after = job.train(12)
        check("bans and invitations" in after["warning"], after["warning"])
        job.e.signal("old", signal.SIGCONT)
        check_weights_carried_over(job, before)
        check(query(job.volume, "SELECT count(*) FROM coverage_faults") == 0, "the ledger does not balance")


def test_without_learners_the_replacement_restores_from_the_bucket(build: str) -> None:
    with running(build) as job:
        e = job.e
        job.train()
        checkpoint = job.upload()
        job.freeze()
        for learner in range(2):
            e.signal(f"learner-{learner}", signal.SIGKILL)
        e.job["spec"]["sync"]["timeoutSeconds"] = 2  # The election waits for eight timeouts.
        e.job_file.write_text(json.dumps(e.job))
        job.take_over()
        check(checkpoint in wait(e.status, 60, "the status")["warning"], "it did not restore the checkpoint")


def test_a_restore_waits_for_its_volume_to_grow(build: str) -> None:
    with running(build) as job:
        job.train()
        job.upload()
        job.freeze()
        job.volume.mkdir()
        with mock.patch.dict(os.environ, DILOCO_TERMS="1,0", DILOCO_VOLUME_BYTES=str(2**60)):
            job.e.start("new", [job.e.bin / "diloco-syncer", "--job", job.e.job_file, "--shard", 0,
                                "--listen", "127.0.0.1:0", "--token-file", job.e.token_file, "--state-dir", job.volume])
        wait(lambda: "waiting for the volume" in job.e.log("new"), 60, "the wait")
        check("restoring from" not in job.e.log("new"), "the restore has begun")


def test_a_site_and_its_bans_carry_over(build: str) -> None:
    job = small_job()
    del job["spec"]["bucket"]
    job["spec"]["sync"]["timeoutSeconds"] = 30
    with mock.patch.dict(os.environ, DILOCO_TERMS="1"), Home(build, job) as home:
        home.listen()
        home.invite("lab")
        home.invite("gone")
        home.join("lab", "--data", TEXT)
        home.await_merge(500)
        home.ask("revoke", "run", "gone")
        home.request(0, "/ban?learner=7", "POST")
        home.await_merge(500)
        home.await_merge(0)
        state = home.folder / "run/state/shard-0"
        syncer = query(state, "SELECT process FROM epochs")
        os.kill(syncer, signal.SIGSTOP)
        lost = state.rename(home.folder / "lost")
        os.kill(syncer, signal.SIGKILL)
        wait(lambda: home.status()["warning"].startswith("failed over"), 90, "the takeover")
        home.await_merge(500)
        check((state / "invitations").read_text() == (lost / "invitations").read_text(), "the invitations changed")
        ban = re.findall(r"learner 7 .*", (lost / "generations").read_text())[0]
        check(ban in (state / "generations").read_text(), "the ban was lost")
        home.finish("lab")
        check((home.folder / "run/final/model.safetensors").exists(), "nothing was exported")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
