"""What the tests of the framework recipes share: English documents, a disturbed job, and its figures, which go to
build/results/frameworks.json.

    loss_NAME        validation loss of the export, to the framework alone with the same tokens and total batch
    items_once_NAME  share of the documents that reached the model's input exactly once, in a budget of one pass. Steps
                     that a kill has lost count too.

Two learners with default `sync` settings have half of the batch each. One joins late and is later killed and replaced,
and then the job is stopped and resumed. Learners are forks of the test, which saves importing a framework each time."""
import collections
import gzip
import json
import os
import pathlib
import random
import re
import statistics
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / "tests" / "integration"), str(ROOT / "tests" / "bench")]
from figures import note
from lib.ensemble import check
from lib.patience import stretched
from lib.warm import WarmJob

ALPHABET = "_abcdefghijklmnopqrstuvwxyz"
LENGTH = 32  # Tokens in a document.
STEPS, BATCH, LEARNERS = 600, 16, 2  # The batch is that of all learners, in documents.
VALIDATION = 512
JOIN_AT, KILL_AT, STOP_AT = 0.05, 0.35, 0.65
STEP_SECONDS = 0.1  # Exchanges overlap with steps, which a tiny model would not leave time for.
SECONDS_MAX = 1800
Outcome = collections.namedtuple("Outcome", "loss loss_alone once missed repeated")


def documents(characters):
    """Returns distinct pieces of a dictionary (Debian's dict-gcide): those of one pass, and those for validation."""
    with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
        text = re.sub("[^a-z]+", "_", file.read(2_000_000).decode("latin-1").lower())
    pieces = sorted({text[start:start + characters] for start in range(0, len(text) - characters, characters)})
    chosen = random.Random(0).sample(pieces, STEPS * BATCH + VALIDATION)
    return chosen[VALIDATION:], chosen[:VALIDATION]


def record(texts):
    """Call in a learner with the documents that a step feeds to the model."""
    if "DILOCO_JOB" in os.environ:
        with open(f"{os.environ['DILOCO_UID']}.{os.environ.get('RANK', 0)}.seen", "a", encoding="utf-8") as file:
            file.write("".join(f"{text}\n" for text in texts))
        time.sleep(STEP_SECONDS)


class RecipeJob(WarmJob):
    def __init__(self, build):
        super().__init__(build, STEPS * BATCH * LENGTH, LEARNERS)
        self.build, self.job["spec"]["sync"] = build, {"timeoutSeconds": 120, "finishSeconds": 120}
        self.job_file.write_text(json.dumps(self.job))

    def train(self, learn, ranks=1, is_brief=False):
        """Runs the job to its end. Returns the export's folder, and the results of the last learners' first ranks.
        `is_brief`: one event follows the other, and then the job is finished early."""
        def reach(share):
            budget = 0 if is_brief else self.job["spec"]["training"]["tokenBudget"]
            self.until(lambda: self.status()["tokens"] >= share * budget, f"{share:.0%} of the budget", SECONDS_MAX)

        def start(**numbers):
            for uid, number in numbers.items():
                self.fork_learner(uid, number, learn, ranks)
            self.until(lambda: set(numbers) <= {one["uid"] for one in self.status()["learners"] if one["pushesMerged"]},
                       f"a merged push of {' and '.join(numbers)}", SECONDS_MAX)

        def results(*uids):
            return [[self.result(f"{uid}.{rank}", SECONDS_MAX) for rank in range(ranks)][0] for uid in uids]

        start(first=0)
        reach(JOIN_AT)
        start(late=1)
        reach(KILL_AT)
        for rank in range(ranks):
            self.processes[f"late.{rank}"].kill()
        for rank in range(ranks):
            self.processes.pop(f"late.{rank}").wait(stretched(10))
        start(replacement=1)
        reach(STOP_AT)
        self.stop_job()
        results("first", "replacement")
        self.wait_exit("syncer-0", 120)
        self.start_syncers()
        start(resumed0=0, resumed1=1)
        if is_brief:
            self.post("/finish")
        last = results("resumed0", "resumed1")
        self.wait_exit("syncer-0", 120)
        subprocess.run([self.bin / "diloco-export", "--state-dir", self.folder / "state-0", "--out",
                        self.folder / "final"], timeout=stretched(60), check=True, capture_output=True)
        return self.folder / "final", last

    def seen(self, *uids):
        """Returns how often these learners, or all, have trained on each document."""
        paths = (path for uid in uids or "*" for path in self.folder.glob(f"{uid}.*.seen"))
        return collections.Counter(text for path in paths for text in path.read_text().split())

    def check_shares(self):
        """Ranks and learners share out the documents, and a resumed job does not begin again."""
        for uids in (("first", "replacement"), ("resumed0", "resumed1")):
            check(set(self.seen(*uids).values()) == {1}, f"the ranks of {uids} trained on the same documents")
        first = (self.folder / "first.0.seen").read_text().split()[0]
        check(self.seen()[first] == 1, "the job's first document came again")

    def outcome(self, training, loss, loss_alone):
        seen = self.seen()
        check(set(seen) <= set(training), f"learners trained on unknown documents: {set(seen) - set(training)}")
        once = sum(count == 1 for count in seen.values())
        return Outcome(loss, loss_alone, once / len(training), len(training) - len(seen), len(seen) - once)

    def judge(self, name, training, loss, loss_alone):
        judge(self.build, name, [self.outcome(training, loss, loss_alone)])


def judge(build, name, outcomes):
    """Records and checks the mean of several runs."""
    loss, loss_alone, once, missed, repeated = map(statistics.mean, zip(*outcomes))
    note(build, "frameworks", [
        {"name": f"loss_{name}", "value": loss, "unit": "nats", "ratio": loss / loss_alone,
         "ratio_to": "the framework alone"},
        {"name": f"items_once_{name}", "value": once, "unit": "of the documents", "ratio": once,
         "ratio_to": "one pass", "missed": missed, "repeated": repeated}])
    check(loss_alone < 2.5, f"the model has not learned: letter frequencies give 2.8, and it has {loss_alone}")
    check(loss <= 1.02 * loss_alone, f"the export has a loss of {loss}, and the framework alone {loss_alone}")
    check(once >= 0.99, f"{missed} documents were missed, and {once:.2%} were trained on exactly once")
