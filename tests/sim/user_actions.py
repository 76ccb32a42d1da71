#!/usr/bin/env python3
"""Seeded sequences of user actions on real processes, checked against a model after each action:

- no finished export is gone,
- every run's newest uploaded checkpoint is whole, and a new job restores the newest one,
- the reported tokens are those in the model's lineage.

ACTION_SEEDS="1 2 3" draws other sequences. selftest_user_actions.py checks that the default ones find planted faults.
"""
import dataclasses
import json
import os
import random
import re
import shutil
import sys
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main, wait
from lib.runs import STEP_TOKENS, URL, Runs, check_intact, digests, small_job

DEFAULT_SEEDS = (1416, 298031)
LENGTH = 12
# For each state of the job: the possible actions, and the state that they lead to.
MOVES = {
    "absent": {"apply": "running", "mistype_path": "running", "mistype_bucket": "absent"},
    "running": {"edit": "running", "suspend": "down", "stop": "down", "finish": "down", "roll_back": "running",
                "delete": "absent", "start_twin": "running", "join": "running", "reapply": "running"},
    "down": {"edit": "running", "delete": "absent", "reapply": "running"},
}
UNREACHABLE = 4
UNDONE_STEPS = 150  # A site trains this much before a rollback.
UNMERGED_STEPS = 60  # One action may add this much work that is in flight, or that a leaving learner takes along.


def draw(seed):
    rng, state, actions = random.Random(seed), "absent", []
    while len(actions) < LENGTH:
        actions.append(rng.choice(sorted(MOVES[state])))
        state = MOVES[state][actions[-1]]
    return actions


@dataclasses.dataclass
class Upload:
    run: str
    files: dict
    tokens: int


class World(Runs):
    """The actions, and the model of what they must leave behind. There is one job at a time, and each is a new run."""

    def __init__(self, build, shards):
        super().__init__(build, small_job(shards))
        self.jobs = 0
        self.name = self.url = self.parent = None
        self.address = "127.0.0.1:0"  # All jobs listen on one address, so an old invitation reaches the current one.
        self.invited = None  # The run that wrote the invitation.
        self.rate = 0.004
        self.heads = {}  # URL: its newest Upload.
        self.uploads = {}  # (run, URL): the newest Upload.
        self.exports = {}  # (run, place): the files of its finished export.
        self.surplus = 0

    # -- the model

    def may_upload(self):
        head = self.heads.get(self.url)
        return head is None or head is self.parent or head.run == self.name

    def note_upload(self, succeeded):
        check(succeeded == self.may_upload(), f"{self.name} {'uploaded' if succeeded else 'was refused'} at {self.url}")
        if succeeded:
            log = self.read(f"{self.name}/logs/syncer-0.log")
            number = re.findall(r"uploaded to=\S+/checkpoints/([\d.]+)/", log)[-1]
            tokens = self.query(self.name, "SELECT tokens FROM checkpoints ORDER BY id DESC")
            upload = Upload(self.name, digests(self.bucket(self.url) / "checkpoints" / number), tokens)
            self.heads[self.url] = self.uploads[self.name, self.url] = upload

    def note_export(self, place):
        run = json.loads(self.read(f"{self.name}/final/lineage.json"))["run"]
        (folder,) = [path.parent for path in place.rglob("lineage.json") if run in path.read_text()]
        self.exports[self.name, place] = digests(folder, "model.safetensors")

    def verify(self):
        for key, files in self.exports.items():
            check_intact(files, f"the finished export {key}")
        for key, upload in self.uploads.items():
            check_intact(upload.files, f"the newest checkpoint of {key}")
        if self.name:
            limit = self.surplus + UNMERGED_STEPS
            wait(lambda: self.surplus_steps(self.name) <= limit, 3, "reported tokens that are in the model")
            self.surplus = max(self.surplus, self.surplus_steps(self.name))

    # -- steps that actions share

    def is_up(self, name):
        return name in self.processes and self.processes[name].poll() is None

    def resume(self, *arguments, **training):
        training["innerOptimizer"] = {"learningRate": self.rate}
        self.launch(self.name, "--listen", self.address, *arguments, bucket={"url": self.url}, training=training)

    def train_and_upload(self):
        self.train(self.name)
        self.address = self.read(f"{self.name}/ports/gateway")
        self.note_upload(self.checkpoint(self.name)[1] == "")
        self.train(self.name)

    def create(self, url):
        self.jobs += 1
        self.name, self.url, self.parent = f"job-{self.jobs}", url, self.heads.get(url)
        self.resume()
        self.train_and_upload()
        expected = self.parent.tokens if self.parent else 0
        check(self.restored_tokens(self.name) == expected, f"{self.name} did not start at {expected} tokens")

    def note_stop(self):
        self.note_upload("was not uploaded" not in self.read(f"{self.name}.out"))
        check(not self.may_upload() or self.heads[self.url].tokens == self.tokens(self.name), "the stop lost tokens")

    def site_learner(self):
        learners = self.page(self.name)["learners"]
        return next((one for one in learners if one["learner"] >= 500 and one["state"] == "connected"), None)

    def end_site(self):
        if self.is_up("lab"):
            self.processes["lab"].terminate()
            self.processes["lab"].wait()

    def add_site(self):
        if self.invited != self.name:
            self.ask("invite", self.name, "--site", "lab", "--learners", 4, "--out", f"{self.name}.invitation")
            shutil.copy(self.folder / f"{self.name}.invitation", self.folder / "lab.invitation")
            self.invited = self.name
        if not self.is_up("lab"):
            self.join("lab")
        self.await_site()

    def await_site(self):
        merged = wait(self.site_learner, 60, "the site")["pushesMerged"]
        wait(lambda: self.site_learner()["pushesMerged"] > merged, 60, "the site's push")

    # -- actions

    def do_apply(self):
        self.create(URL)

    def do_mistype_path(self):
        self.create(f"{URL}-typo-{self.jobs}")

    def do_mistype_bucket(self):
        self.launch("nowhere", bucket={"url": "rclone://here/rusn/team"})
        self.await_refusal("nowhere", "does not exist")

    def do_start_twin(self):
        if self.may_upload():
            self.launch("twin", bucket={"url": self.url})
            self.await_refusal("twin", "another run was writing")
            self.train_and_upload()

    def await_refusal(self, name, text):
        def has_started():
            return (self.folder / name / "state/shard-0/tape.db").exists()

        wait(lambda: has_started() or not self.is_up(name), 60, f"the refusal of {name}")
        check(not has_started(), f"{name} was not refused")
        self.await_exit(name, 2, text)
        shutil.rmtree(self.folder / name)

    def do_edit(self):
        """Lowers the learning rate, and corrects a typo."""
        if self.is_up(self.name):
            self.do_stop()
        self.url, self.rate = URL, self.rate * 0.9
        self.resume()
        self.train_and_upload()

    def do_suspend(self):
        """As the operator does it, except that the learners are still there."""
        self.end_site()
        for shard in range(self.shards):
            self.page(self.name, "/upload", shard, "POST")
        wait(lambda: self.page(self.name)["finalUpload"] in ("done", "failed"), 60, "the last upload", every=0.2)
        self.note_upload(self.page(self.name)["finalUpload"] == "done")
        self.kill(self.name)

    def do_stop(self):
        self.end_site()
        self.stop(self.name)
        self.note_stop()

    def do_finish(self):
        self.do_stop()
        self.resume(tokenBudget=self.tokens(self.name) + 20 * STEP_TOKENS)
        self.await_exit(self.name, 0)
        self.note_stop()
        self.note_export(self.bucket(self.url) / "final")
        with mock.patch.dict(os.environ, DILOCO_EXPORT_FOLDER="shared"):  # As the export pod does.
            self.ask("export", self.name, "--out", "claim")
        self.note_export(self.folder / "claim")
        mine = self.folder / "mine"
        is_taken = any(place == mine and run != self.name for run, place in self.exports)
        self.ask("export", self.name, "--out", mine, code=2 if is_taken else 0)
        if not is_taken:
            self.note_export(mine)

    def do_roll_back(self):
        """The owner's machine goes down, and a site trains on."""
        self.add_site()
        number, error = self.checkpoint(self.name)
        self.note_upload(error == "")
        goal = self.site_learner()["step"] + UNDONE_STEPS
        wait(lambda: self.site_learner()["step"] > goal, 60, "the work that is to be undone")
        self.kill(self.name)
        self.resume("--checkpoint", number)
        self.await_site()
        self.train_and_upload()

    def do_delete(self):
        self.end_site()
        self.kill(self.name)
        wait(lambda: shutil.rmtree(self.folder / self.name) is None, 10, "the removal of the run")
        self.name = None

    def do_reapply(self):
        self.do_delete()
        self.do_apply()

    def do_join(self):
        if self.invited not in (None, self.name):
            self.join("lab", "--wait", "0s")
            self.await_exit("lab", UNREACHABLE)  # This job's gateway shows another key.
            check(not self.site_learner(), "an earlier job's invitation worked")
        self.add_site()


def run_seed(build, seed):
    actions = draw(seed)
    with World(build, shards=1 + seed % 2) as world:
        for done, action in enumerate(actions, 1):
            try:
                getattr(world, f"do_{action}")()
                world.verify()
            except Exception as error:
                raise AssertionError(f"ACTION_SEEDS={seed}, after {' '.join(actions[:done])}: {error}") from error


def test_the_default_seeds_draw_every_action(_build):
    drawn = {action for seed in DEFAULT_SEEDS for action in draw(seed)}
    check(drawn == {action for moves in MOVES.values() for action in moves}, f"only {drawn}")


def test_no_sequence_of_actions_loses_weights_or_training(build):
    for seed in map(int, os.environ.get("ACTION_SEEDS", "").split() or DEFAULT_SEEDS):
        run_seed(build, seed)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
