#!/usr/bin/env python3
"""Learners with earlier data do not define a new revision, and sites do not bring abandoned code back."""
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import sqlite3
import struct
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
from lib.ensemble import TEXT, Ensemble, check, main, manifest, wait  # noqa: E402
from lib.sites import Home  # noqa: E402
from test_site_returns import stop  # noqa: E402
from test_sites import REFUSED, free_address, job  # noqa: E402

LEASER = [sys.executable, str(HERE / "lib/leaser.py")]
TORCH = """
import sys, time, torch, diloco
items = int(sys.argv[2].rpartition("=")[2])
class Numbers(torch.utils.data.IterableDataset):
    def __iter__(self):
        return (torch.full((4,), float(i + items) / items) for i in range(items))
model = torch.nn.Sequential(*(torch.nn.Linear(4, 4) for _ in range(4)))
optimizer = torch.optim.AdamW(model.parameters())
loader = torch.utils.data.DataLoader(Numbers() if sys.argv[1] == "stream" else torch.ones(items, 4), 2)
learner = diloco.Learner(model, optimizer=optimizer, data=loader)
while True:
    for batch in loader:
        model(batch).square().mean().backward(); optimizer.step(); optimizer.zero_grad(); time.sleep(0.05)
        if not learner.step(tokens=2):
            sys.exit()
"""


class Rollout(Ensemble):
    """Plays the operator: an edit restarts the syncer, and each learner has the revision of its template."""

    def __init__(self, build, program=LEASER, states_revision=True, is_pod=False):
        super().__init__(build, manifest(TEXT, training={"tokenBudget": 10**12, "data": {"leaseSequences": 16}},
                                         sync={"timeoutSeconds": 30}, learners={"replicas": 1}), tls=is_pod)
        self.program, self.states_revision = program, states_revision
        self.services = []
        if is_pod:  # All that a syncer runs in a cluster has to survive the reopening of its state.
            self.services = ["env", "DILOCO_TERMS=0", "DILOCO_ARTIFACTS=1", f"DILOCO_EXPORT_LISTEN={free_address()}",
                             f"DILOCO_GATEWAY_LISTEN={free_address()}", "DILOCO_GATEWAY_SHARDS=wss://127.0.0.1:1"]

    def start_syncer(self, shard=0):
        return super().start_syncer(shard, prefix=self.services)

    def start_pod(self, name, learner, revision):
        variables = {"LIBRARY": self.bin.parent / "lib/libdiloco.so", "JOB": "test", "ENDPOINTS": self.endpoints(),
                     "TOKEN_FILE": self.token_file, "LEARNER": learner, "JOB_FILE": self.job_file}
        if self.states_revision:
            variables["DATA_REVISION"] = revision
        self.start(name, ["env", *(f"DILOCO_{key}={value}" for key, value in variables.items()), *self.program,
                          f"data=items={100000 * revision}"])
        self.await_merges(learner)

    def await_merges(self, learner):
        def merged():
            rows = [one for one in self.status()["learners"] if one["state"] == "connected"]
            return next(one for one in rows if one["learner"] == learner)["pushesMerged"]

        before = wait(lambda: merged() + 1, 120, f"learner {learner}", also=(StopIteration,))
        wait(lambda: merged() > before + 6, 60, f"merged pushes of learner {learner}", also=(StopIteration,))

    def restart_syncer(self, revision):
        self.signal("syncer-0", signal.SIGTERM)
        self.wait_exit("syncer-0", 30, code=None)
        self.job["spec"]["training"]["data"]["revision"] = revision
        self.job_file.write_text(json.dumps(self.job))
        self.start_syncer()

    def kill(self, name):
        self.signal(name, signal.SIGKILL)
        self.wait_exit(name, 10, code=-signal.SIGKILL)

    def rows(self, query):
        with contextlib.closing(sqlite3.connect(f"file:{self.folder}/state-0/tape.db?mode=ro", uri=True)) as tape:
            return tape.execute(query).fetchall()

    def positions(self, name):
        return re.findall(r"^position (\w+)$", self.log(name), re.MULTILINE)


def roll_out(e):
    """Old learners run and arrive both before and after the trial, which then fails."""
    e.start_syncers()
    e.start_pod("old", 0, revision=1)
    e.restart_syncer(revision=2)
    e.await_merges(0)
    e.start_pod("old-before", 1, revision=1)
    check(e.rows("SELECT revision FROM data") == [(1,)], "an old learner began the revision")

    e.start_pod("trial", 2, revision=2)
    (_, old), (revision, new) = e.rows("SELECT revision, identity FROM data ORDER BY revision")
    check(revision == 2 and new not in ("", old), f"revision {revision} is {new}")
    e.kill("trial")
    e.kill("old-before")
    e.start_pod("old-after", 1, revision=1)
    e.await_merges(0)
    check("still trains on earlier data" in e.status()["warning"], e.status())
    check("taking the global state anew" not in e.log("old"), "the old learner lost its work")
    check(not e.rows("SELECT * FROM coverage_faults"), "the ledger does not balance")


def test_an_old_learner_does_not_define_a_new_revision(build, **options):
    with Rollout(build, **options) as e:
        roll_out(e)
        old = [at for name in ("old", "old-before", "old-after") for at in e.positions(name) if at != "unleased"]
        check(len(old) == len(set(old)) and "unleased" not in e.positions("old-after"), "old data was repeated")
        check(e.positions("trial")[0] == "0", f"the new data began at {e.positions('trial')[0]}")
        counted = e.rows("SELECT DISTINCT learner FROM leases WHERE first >= (SELECT max(first) FROM data)")
        check(counted == [(2,)], f"the new data was leased to {counted}")
        e.restart_syncer(revision=2)
        e.await_merges(0)
        e.start_pod("new", 2, revision=2)


def test_nor_does_one_that_states_no_revision(build):
    test_an_old_learner_does_not_define_a_new_revision(build, states_revision=False)


def test_nor_in_a_syncers_pod(build):
    test_an_old_learner_does_not_define_a_new_revision(build, is_pod=True)


def test_pytorch_learners_train_on_through_a_halted_rollout(build):
    python = subprocess.check_output([HERE.parent / "pytorch.sh"], text=True).strip()
    os.environ["PYTHONPATH"] = str(HERE.parents[1] / "worker/python")
    for kind in ("dataset", "stream"):
        with Rollout(build, [python, "-c", TORCH, kind]) as e:
            roll_out(e)


def exported_damage(home):
    shutil.rmtree(home.folder / "export", ignore_errors=True)
    home.ask("export", "run", "--out", "export")
    data = (home.folder / "export/model.safetensors").read_bytes()
    return max(map(abs, struct.unpack("256f", data[-1024:])[::64]))


def await_damage(home):
    """The site's first merges may be of other fragments than the one that is read."""
    wait(lambda: exported_damage(home) > 0, 60, "the site's work in the export")


@contextlib.contextmanager
def damaged_run(build):
    """Yields a stopped run whose checkpoint `sound` lies before the work of code a1, with which a site waits."""
    with Home(build, job()) as home:
        home.listen("--", *LEASER, "code=a1")
        home.await_merge(0)
        home.ask("checkpoint", "run", "--name", "sound")
        home.invite("lab")
        home.join("lab", "--", *LEASER, "code=a1", "damage")
        home.await_merge(500)
        await_damage(home)
        stop(home)
        yield home


def test_a_site_waits_with_abandoned_code(build):
    with damaged_run(build) as home:
        # The site comes before the owner's learner, so that it is refused for one reason and then for another.
        gate = home.folder / "gate"
        held = ("sh", "-c", 'until [ -e "$0" ]; do sleep 0.1; done; exec "$@"', str(gate))
        home.run("--resume", "run", "--checkpoint", "sound", "--", *held, *LEASER, "code=b2")
        wait(lambda: "site lab has code from before a rollback" in home.read("run.out"), 60, "the first refusal")
        gate.touch()
        for side in ("run", "lab"):
            wait(lambda at=side: "site lab has code that the owner abandoned" in home.read(f"{at}.out"), 60, side)
        home.invite("own")
        home.join("own", "--", *LEASER, "code=c3")
        home.await_merge(501)
        stop(home)
        home.run("--resume", "run", "--", *LEASER, "code=b2")
        wait(lambda: "owner abandoned" in home.status().get("warning", ""), 60, "the refusal after a restart")
        home.await_merge(0)
        check(exported_damage(home) == 0, "the export has the damage again")

        check("code accepted: site lab" in home.ask("vouch", "run", "lab", "--code"), "the confirmation")
        check("vouched" not in home.ask("invitations", "run"), "accepting its code vouched for its pushes")
        home.await_merge(500)
        await_damage(home)


def test_a_rollback_or_a_change_alone_stops_no_site(build):
    for resumed in (["--", *LEASER, "code=b2"], ["--checkpoint", "sound", "--", *LEASER, "code=a1"]):
        with damaged_run(build) as home:
            home.run("--resume", "run", *resumed)
            home.await_merge(0)
            home.await_merge(500)


def test_a_site_is_revoked_while_the_job_is_stopped(build):
    with damaged_run(build) as home:
        check("no invitation" in home.ask("revoke", "run", "other", code=2), "an unknown site")
        check("revoked: site lab, learners 500-500" in home.ask("revoke", "run", "lab"), "the confirmation")
        home.run("--resume", "run", "--", *LEASER, "code=a1")
        home.await_exit("lab", REFUSED, "was revoked")
        home.invite("cloud")
        stop(home)
        for shard in range(home.shards):  # As the pods do in a cluster.
            subprocess.run([f"{home.diloco}-export", "--state-dir", f"run/state/shard-{shard}", "--revoke", "501",
                            "--shard", f"{shard}/2"], cwd=home.folder, check=True, capture_output=True)
            lines = home.read(f"run/state/shard-{shard}/invitations").splitlines()
            check([line[-1] for line in lines] == ["r", "r"], lines)


if __name__ == "__main__":
    main([test_an_old_learner_does_not_define_a_new_revision, test_nor_does_one_that_states_no_revision,
          test_nor_in_a_syncers_pod, test_pytorch_learners_train_on_through_a_halted_rollout,
          test_a_site_waits_with_abandoned_code,
          test_a_rollback_or_a_change_alone_stops_no_site, test_a_site_is_revoked_while_the_job_is_stopped])
