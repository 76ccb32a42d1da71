"""Ways in which well-known training scripts take their position and save their results, run under DDP and in a job.

Each cell of the table is one idiom with one disturbance. It must agree with DDP in the rate against progress, the
loops' lengths and the files written, or else warn with the fix. A warning is not enough if the cell agrees under the
package of an earlier release. A script whose rate cannot follow the job may be refused instead.

The cell "stop and resume" has two parts. Until the stop, the job must agree with DDP that gets Ctrl-C at the same
place. Together with the resumed job, it must agree with DDP's whole run."""
import contextlib
import functools
import importlib
import itertools
import json
import math
import os
import pathlib
import re
import signal
import subprocess
import sys
import time
from typing import NamedTuple

from lib.ensemble import check, skip
from lib.patience import stretched
from lib.torch_jobs import Job, diloco, torch

# isort: split
from diloco._core import loader_lengths
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, DistributedSampler

EPOCHS, BATCH, ITEMS, STEP_SECONDS = 4, 4, 320, 0.025
STOP = "stop and resume"
SAVED_AFTER_STOP = "saved after the stop"  # No warning excuses that.
DISTURBANCES = ("undisturbed", "doubled budget", "kill", "notice", "late join", "unequal speeds", STOP)
STEADY, FAULT_AT = DISTURBANCES[:2], 0.35
DOUBLED_AND_UNEQUAL = "doubled budget, unequal speeds"
LEAD_MAX = 4
SIGNALS = {"kill": signal.SIGKILL, "brief kill": signal.SIGKILL, "notice": signal.SIGTERM}
_batches = itertools.count(1)  # A learner times its own fault, since a report and a poll come late on a busy machine.
_stands_at = {None}  # The counts at which the other learner is not waited for.
SHIFT, TOLERANCE, SHARE = 0.04, 0.05, 0.95  # Shares of the progress, the peak rate, and the steps that must agree.
RELEASES = {"0.4.0": "b0d51ec3", "0.5.0": "7c8f3435", "0.6.0": "f3a6ea16", "0.7.0": "f961029c"}


def course(progress):
    """Warms up for one epoch, and then falls to zero."""
    warm = 1 / EPOCHS
    return progress / warm if progress < warm else max(1 - progress, 0) / (1 - warm)


def note(**fields):
    with open(f"{os.getpid()}.notes", "a") as file:
        print(json.dumps({"time": time.monotonic(), **fields}), file=file)


def notes(folder):
    lines = (line for path in pathlib.Path(folder).glob("*.notes") for line in path.read_text().split("\n")[:-1])
    return sorted(map(json.loads, lines), key=lambda one: one["time"])


def laggard(own):
    """Where learners must keep an equal pace, the size of a file counts the batches of each. Returns the count of one
    that is too far behind."""
    with contextlib.suppress(FileNotFoundError):  # One of the two no longer keeps the pace.
        least = min((other.stat().st_size for other in pathlib.Path().glob("batches-*")), default=0)
        return least if os.path.getsize(own) > least + LEAD_MAX else None
    return None


def keep_pace(own):
    """Late in a job, a learner may stand still until the other has trained its items. It is then waited for once."""
    end = time.monotonic() + stretched(0.25, ample=1)
    while time.monotonic() < end and (any(pathlib.Path().glob("away-*")) or laggard(own) not in _stands_at):
        time.sleep(0.02)
    if os.path.exists("joined"):
        _stands_at.add(laggard(own))


def note_batch(rate, is_counted=True):
    """Also takes the time of a step, and brings the cell's fault."""
    if is_counted:
        note(rate=rate)
    time.sleep(float(os.environ.get("STEP_SECONDS", 0)))
    pathlib.Path(f"away-{os.environ.get('DILOCO_UID')}").unlink(missing_ok=True)
    own = f"batches-{os.environ.get('DILOCO_LEARNER')}"
    if os.environ.pop("JOINS", None) and not os.path.exists(own):
        pathlib.Path(own).write_bytes(max((other.read_bytes() for other in pathlib.Path().glob("batches-*")), key=len))
        pathlib.Path("joined").touch()
    with contextlib.suppress(FileNotFoundError):
        os.truncate(own, os.path.getsize(own) + 1)
    keep_pace(own)
    processes = (1 + ("DILOCO_JOB" in os.environ)) * int(os.environ.get("WORLD_SIZE", 1))
    if (fault := os.environ.get("FAULT")) and next(_batches) == round(FAULT_AT * EPOCHS * ITEMS / BATCH / processes):
        if "DILOCO_JOB" not in os.environ:
            raise KeyboardInterrupt
        if fault == STOP:
            pathlib.Path("stop").touch()
            while os.path.exists("stop"):
                time.sleep(0.01)
            return
        if fault != "brief kill":  # The other learner runs free until the replacement trains.
            pathlib.Path(own).unlink(missing_ok=True)
        pathlib.Path("away-ending").touch()  # A busy machine takes seconds to end a process.
        signal.raise_signal(SIGNALS[fault])


def start_together():
    pathlib.Path(f"ready-{os.getpid()}").touch()
    while len(list(pathlib.Path().glob("ready-*"))) < int(os.environ.get("TOGETHER", 0)):
        time.sleep(0.01)


class Script:
    """What all plain loops share."""

    def __init__(self):
        torch.manual_seed(0)
        self.ranks = torch.distributed.get_world_size() if torch.distributed.is_initialized() else 1
        self.model, data = torch.nn.Linear(4, 4), torch.randn(ITEMS, 4)
        sampler = DistributedSampler(data) if self.ranks > 1 else None
        self.model = torch.nn.parallel.DistributedDataParallel(self.model) if self.ranks > 1 else self.model
        self.loader = DataLoader(data, BATCH, shuffle=sampler is None, sampler=sampler)
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=0.01)

    def join(self):
        start_together()
        self.learner = diloco.Learner(self.model, data=self.loader, optimizer=self.optimizer)
        return self.learner

    def epochs(self):
        for epoch in self.join().epochs(EPOCHS):
            yield epoch
            self.save(f"epoch-{epoch}")

    @property
    def is_cut(self):
        """Only in a disturbed job may the end or a notice take batches that a length has promised."""
        return "DISTURBED" in os.environ and self.learner.ended is not None

    def save(self, name):
        if self.learner.is_main:
            (diloco.results_dir() / name).write_text("weights")

    def train(self, batch, factor=None, steps=True, batches=1):
        if factor is not None:
            self.optimizer.param_groups[0]["lr"] = 0.01 * factor
        self.model(batch).square().mean().backward()
        info = self.learner.info  # The number of steps during the last rounds depends on the machine's speed.
        note_batch(self.optimizer.param_groups[0]["lr"], not 0 < info.token_budget <= info.tokens_all)
        if steps:
            self.optimizer.step()
            self.optimizer.zero_grad()
            return self.learner.step(BATCH * batches)


def fractional_epoch(own):
    """As in MAE."""
    for epoch in own.epochs():
        for index, batch in enumerate(own.loader):
            own.train(batch, course((epoch * len(own.loader) + index) / len(own.loader) / EPOCHS))


def length_of_each_epoch(own):
    """timm."""
    for epoch in own.epochs():
        updates = len(own.loader)
        for index, batch in enumerate(own.loader):
            own.train(batch, course((epoch * updates + index) / (EPOCHS * updates)))


def table_from_an_earlier_length(own):
    """DINO."""
    table = [course(step / (EPOCHS * len(own.loader))) for step in range(EPOCHS * len(own.loader))]
    for epoch in own.epochs():
        for index, batch in enumerate(own.loader):
            own.train(batch, table[min(epoch * len(own.loader) + index, len(table) - 1)])


def length_from_the_dataset(own):
    """ConvNeXt and BEiT, whose logger asks for the loader's length."""
    steps = ITEMS // (BATCH * own.ranks)
    for epoch in own.epochs():
        print(f"epoch {epoch} of {len(own.loader)} batches")
        for index, batch in enumerate(own.loader):
            own.train(batch, course((epoch * steps + index) / (EPOCHS * steps)))


def global_counter(own):
    """minGPT."""
    step, steps = 0, EPOCHS * ITEMS // (BATCH * own.ranks)
    for _ in own.epochs():
        for batch in own.loader:
            own.train(batch, course(step / steps))
            step += 1


def own_epoch_loop(own):
    """Ultralytics and YOLOv5: a warm-up by hand, and a scheduler that counts epochs."""
    scheduler, batches = lr_scheduler.LambdaLR(own.optimizer, lambda epoch: 1 - epoch / EPOCHS), len(own.loader)
    learner, epoch = own.join(), 0
    while epoch < EPOCHS or learner.in_job:
        for index, batch in enumerate(own.loader):
            if not own.train(batch, index / batches if epoch == 0 else None):
                return
        scheduler.step()
        own.save(f"epoch-{epoch}")
        epoch += 1


def geometric_decay_in_an_own_loop(own):
    """PyTorch's tutorials."""
    scheduler, learner, epoch = lr_scheduler.ExponentialLR(own.optimizer, 0.5), own.join(), 0
    while epoch < EPOCHS or learner.in_job:
        for batch in own.loader:
            if not own.train(batch):
                return
        scheduler.step()
        epoch += 1


def milestones_per_step(make, own):
    """Detectron and other recipes that count iterations. The milestones are at 60 % and 85 % of the script alone."""
    steps = EPOCHS * ITEMS // (BATCH * own.ranks)
    scheduler = make(own.optimizer, [round(0.6 * steps), round(0.85 * steps)])
    for _ in own.epochs():
        for batch in own.loader:
            own.train(batch)
            scheduler.step()


def warm_restarts(own):
    """PyTorch's documentation of CosineAnnealingWarmRestarts."""
    scheduler, batches = lr_scheduler.CosineAnnealingWarmRestarts(own.optimizer, EPOCHS + 1), len(own.loader)
    for epoch in own.epochs():
        for index, batch in enumerate(own.loader):
            own.train(batch)
            scheduler.step(epoch + index / batches)


def scheduler_and_mean_loss(own):
    """The examples of transformers without a Trainer."""
    scheduler = lr_scheduler.CosineAnnealingLR(own.optimizer, EPOCHS * len(own.loader))
    for _ in own.epochs():
        total = 0
        for batch in own.loader:
            own.train(batch)
            scheduler.step()
            total += 1
        note(mean=total / len(own.loader))


def function_that_asks_for_the_length(own):
    """A LambdaLR as tutorials write it."""
    scheduler = lr_scheduler.LambdaLR(own.optimizer, lambda step: course(step / (EPOCHS * len(own.loader))))
    for _ in own.epochs():
        for batch in own.loader:
            own.train(batch)
            scheduler.step()


def last_batch_ends_accumulation(own):
    """A common way to accumulate gradients."""
    scheduler = lr_scheduler.MultiStepLR(own.optimizer, [2, 3], 0.5)
    for _ in own.epochs():
        pending = 0
        for index, batch in enumerate(own.loader):
            pending += 1
            steps = pending == 3 or index == len(own.loader) - 1
            own.train(batch, steps=steps, batches=pending)
            pending *= not steps
        note(mean=1 + pending)
        scheduler.step()


def rate_from_progress(own):
    """The guide's own advice."""
    for epoch in own.epochs():
        for index, batch in enumerate(own.loader):
            own.train(batch, course(own.learner.progress if own.learner.in_job
                                    else (epoch + index / len(own.loader)) / EPOCHS))


def loop_that_counts_steps(own):
    """The guide's other loop."""
    learner, steps = own.join(), EPOCHS * ITEMS // (BATCH * own.ranks)
    for batch in itertools.chain.from_iterable(itertools.repeat(own.loader)):
        progress = learner.progress if learner.in_job else learner.steps / steps
        if not own.train(batch, course(progress)) or (not learner.in_job and learner.steps == steps):
            break


def plain(loop):
    def run():
        own = Script()
        loop(own)
        own.save("model")
        (diloco.results_dir() / "unguarded").touch()
        own.learner.close()

    return run


class Idiom(NamedTuple):
    run: object
    clean: tuple = ()  # The disturbances under which it must agree with DDP, without a warning.
    conflict: str = ""  # An idiom that reads the length at the same place and needs another. Then a warning is enough.
    disturbances: tuple = DISTURBANCES
    ranks: int = 1  # In each learner.
    may_be_refused: bool = False  # Its rate decays by a count that is not the job's.


PLAIN = {loop.__name__: Idiom(plain(loop), clean) for loop, clean in (
    (fractional_epoch, STEADY[:1]), (table_from_an_earlier_length, ()),
    (global_counter, ()), (own_epoch_loop, ()), (warm_restarts, ()),
    (last_batch_ends_accumulation, DISTURBANCES),
    (function_that_asks_for_the_length, DISTURBANCES), (rate_from_progress, DISTURBANCES),
    (loop_that_counts_steps, DISTURBANCES))}
PLAIN["length_of_each_epoch"] = Idiom(plain(length_of_each_epoch), STEADY[:1], "array_by_batch_index")
PLAIN["length_from_the_dataset"] = Idiom(plain(length_from_the_dataset), (), "array_by_batch_index")
PLAIN["scheduler_and_mean_loss"] = Idiom(plain(scheduler_and_mean_loss), (), "ramp_beside_a_scheduler")
PLAIN["geometric_decay_in_an_own_loop"] = Idiom(plain(geometric_decay_in_an_own_loop))
PLAIN |= {name: PLAIN[name]._replace(may_be_refused=True) for name in (
    "table_from_an_earlier_length", "global_counter", "length_from_the_dataset", "geometric_decay_in_an_own_loop",
    "warm_restarts")}
SAME_BUDGET = tuple(one for one in DISTURBANCES if one != "doubled budget")  # That would reach the milestones anyway.
PLAIN |= {f"milestones_per_step_of_{name}": Idiom(plain(functools.partial(milestones_per_step, make)), SAME_BUDGET,
                                                  disturbances=SAME_BUDGET)
          for name, make in (("MultiStepLR", lr_scheduler.MultiStepLR), ("a_function", lambda optimizer, at: (
              lr_scheduler.LambdaLR(optimizer, lambda step: 0.1 ** sum(step >= one for one in at)))))}


class Outcome(NamedTuple):
    rates: list
    means: list
    files: set


def outcome(job):
    found = notes(job.folder)
    return Outcome([one["rate"] for one in found if "rate" in one], [one["mean"] for one in found if "mean" in one],
                   {path.name for path in job.folder.glob("results/*")})


def under_ddp(build, idiom, is_interrupted=False):
    """DDP resumes from its checkpoints, so no disturbance changes its course."""
    def run():
        del os.environ["DILOCO_JOB"]
        os.environ.update(GROUP_RANK="0", TORCHELASTIC_RUN_ID="0", FAULT=STOP * is_interrupted)
        torch.distributed.init_process_group("gloo")
        with contextlib.suppress(*(KeyboardInterrupt, SystemExit) * is_interrupted):  # Lightning exits on Ctrl-C.
            idiom.run()

    with Job(build) as job:
        job.train(run, ranks=2)
        return outcome(job)


def unpack(release, folder):
    archive = subprocess.run(["git", "-C", pathlib.Path(__file__).resolve().parents[3], "archive",
                              f"{RELEASES[release]}:worker/python"], capture_output=True, check=False)
    if archive.returncode:
        skip(f"the history lacks version {release}: run git fetch --unshallow")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)


def import_unpacked():
    """Replaces the package in a forked learner."""
    for name in [name for name in sys.modules if name.partition(".")[0] == "diloco"]:
        del sys.modules[name]
    sys.path.insert(0, os.getcwd())
    package = importlib.import_module("diloco")
    check(package.__file__.startswith(os.getcwd()), package.__file__)
    for name in sys.modules.keys() & {__name__, "lib.framework_idioms"}:
        sys.modules[name].diloco = package


class Refusal(Exception):
    """A learner was refused, and has said why."""


def in_job(build, idiom, disturbance, release=None, at_stop=lambda _outcome: None):
    """Returns the outcome, and all warnings of the learners and the audit. Raises Refusal."""
    def run(slowness, together):
        os.environ.update(STEP_SECONDS=str(slowness * STEP_SECONDS), TOGETHER=str(together * idiom.ranks),
                          DILOCO_JOB_FILE="job.json", DILOCO_RESULTS_DIR="results")
        if disturbance not in STEADY:
            os.environ["DISTURBED"] = disturbance
        if disturbance in (*SIGNALS, STOP) and os.environ["DILOCO_UID"] == "a":
            os.environ["FAULT"] = disturbance
        if os.environ["DILOCO_UID"] == ("b" if disturbance == "late join" else "c"):
            os.environ["JOINS"] = disturbance  # A busy machine would make it faster or slower than its peer.
        if release:
            import_unpacked()
        else:
            loader_lengths.watch()  # As the import of the package does in a job.
        if idiom.ranks > 1:
            torch.distributed.init_process_group("gloo")
        try:
            idiom.run()
        except diloco.Refused as refusal:
            pathlib.Path(f"{os.getpid()}.refusal").write_text(str(refusal))
            os.rename(f"{os.getpid()}.refusal", "refusal")

    def until(condition, what):
        job.until(lambda: condition() or (job.folder / "refusal").exists(), what)
        if (job.folder / "refusal").exists():
            raise Refusal((job.folder / "refusal").read_text())

    def await_exits(*uids):
        until(lambda: all(job.processes[f"{uid}.0"].poll() == 0 for uid in uids), f"the end of {uids}")

    def stop_and_resume():
        until((job.folder / "stop").exists, "the place of the stop")
        job.stop_job()
        (job.folder / "stop").unlink()
        await_exits("a", "b")
        job.wait_exit("syncer-0", 120)
        at_stop(outcome(job))
        for path in (*job.folder.glob("ready-*"), *job.folder.glob("batches-*")):
            path.write_bytes(b"") if path.name.startswith("batches") else path.unlink()
        job.start_syncers()
        for number, uid in enumerate("de"):
            await_start(uid)
            start(uid, number)

    def start(uid, number, slowness=1, together=2):
        job.fork_learner(uid, number, functools.partial(run, slowness, together), idiom.ranks)

    def await_start(uid):
        """The others slow down, so that the start takes only a small part of the budget, as in a long job."""
        (job.folder / f"away-{uid}").touch()

    budget = EPOCHS * ITEMS * (2 if "doubled budget" in disturbance else 1)
    steady = {"mode": "synchronous", "overlap": 0, "quorum": 2, "interval": 2} if disturbance in STEADY else {}
    with Job(build, budget, data={"leaseSequences": 16}, **{"interval": 4, "heartbeatSeconds": 0.1, **steady}) as job:
        job.ends_scripts = True
        (job.folder / "logs").mkdir()
        (said := job.folder / "logs/warnings.txt").touch()
        if release:
            unpack(release, job.folder)
        if disturbance not in (*STEADY, "late join"):
            await_start("a")
            await_start("b")
        # A fault finds both in the same epoch, however busy the machine is.
        if disturbance in (*SIGNALS, STOP, "late join"):
            for number in range(1 if disturbance == "late join" else 2):
                (job.folder / f"batches-{number}").touch()
        start("a", 0, together=1 if disturbance == "late join" else 2)
        if disturbance == "late join":
            until(lambda: job.status()["tokens"] > FAULT_AT * budget, "the late join")
            await_start("b")
        start("b", 1, 3 if "unequal speeds" in disturbance else 1)
        if disturbance in SIGNALS:
            until(lambda: job.processes["a.0"].poll() is not None, "the end of the first learner")
            check(job.status()["phase"] != "Ended", "the job has ended before its fault")
            (job.folder / "away-ending").unlink()
            start("c", 0)
        if disturbance == STOP:
            stop_and_resume()
        await_exits(*(survivors := "de" if disturbance == STOP else "bc" if disturbance in SIGNALS else "ab"))
        for uid in survivors:
            job.result(f"{uid}.0")
        job.wait_exit("syncer-0", 120)
        check(release or "no longer waits" not in job.log("syncer-0"), "a learner idled while the job needed its items")
        audit = json.loads((job.folder / "state-0/status.json").read_text())["audit"]
        return outcome(job), [*said.read_text().splitlines(), *audit.get("warnings", {}).values()]


def differences(found, expected, disturbance, share=SHARE, shift=SHIFT):
    """Progress is counted from the steps of all learners in the order of time, not taken from the job."""
    def is_due(rate, progress):
        first, last = (round((progress + own) * len(expected.rates)) for own in (-shift, shift))
        near, margin = expected.rates[max(first, 0):last + 1], TOLERANCE * max(expected.rates)
        return min(near) - margin <= rate <= max(near) + margin

    factor = 2 if "doubled budget" in disturbance else 1
    due = sum(is_due(rate, step / len(found.rates)) for step, rate in enumerate(found.rates))
    faults = {f"{len(found.rates) - due} of {len(found.rates)} rates": due < share * len(found.rates),
              f"{len(found.rates)} batches": not math.isclose(len(found.rates), factor * len(expected.rates),
                                                              rel_tol=0.1),
              f"means {sorted({round(mean, 2) for mean in found.means})}": set(found.means) != set(expected.means),
              f"files {sorted(found.files)}": found.files != expected.files}
    return [text for text, is_there in faults.items() if is_there]


def differences_at_stop(found, expected):
    """The job trains on during its last rounds. Unlike DDP, it keeps a trainer from saving in a `finally` block."""
    count = len(expected.rates)
    rates = [f"until the stop, {one}" for one in differences(
        expected._replace(rates=found.rates[:count]), expected, STOP, shift=SHIFT / FAULT_AT)]
    in_loop = {name for name in expected.files if name.startswith(("epoch-", "last-"))}
    missing, saved = sorted(in_loop - found.files), sorted(found.files - in_loop)
    return rates + [f"until the stop, no {missing}"] * bool(missing) + [f"{saved} {SAVED_AFTER_STOP}"] * bool(saved)


def agrees_under(release, build, idiom, disturbance, expected):
    """With a margin, since rates that no package influences can fall on either side of the limit."""
    try:
        return not differences(in_job(build, idiom, disturbance, release)[0], expected, disturbance, (1 + SHARE) / 2)
    except (AssertionError, Refusal) as crash:
        print(f"under {release}: {crash}"[:200], flush=True)
        return False


def check_row(build, name, idiom, disturbances=None):
    expected, failures = under_ddp(build, idiom), []
    for disturbance in disturbances or idiom.disturbances:
        stopped = []
        try:
            found, warnings = in_job(build, idiom, disturbance, at_stop=stopped.append)
        except Refusal as refusal:
            print(cell := f"{name}, {disturbance}: refused: {refusal}"[:200], flush=True)
            failures += [cell] * (not idiom.may_be_refused
                                  or not re.search(r"learner\.(progress|epochs)", str(refusal)))
            continue
        if stopped and (early := differences_at_stop(stopped[0], under_ddp(build, idiom, is_interrupted=True))):
            is_excused = disturbance not in idiom.clean and warnings and SAVED_AFTER_STOP not in early[-1]
            failures += [f"{name}, {disturbance}: {early}"] * (not is_excused)
        faults = differences(found, expected, disturbance)
        right = [one for one in RELEASES if faults and agrees_under(one, build, idiom, disturbance, expected)]
        cell = f"{name}, {disturbance}: " + "; ".join([*(f"right in {one}" for one in right), *(faults or ["agrees"]),
                                                       *warnings[:1]])
        print(cell[:200], flush=True)
        is_excused = warnings and (idiom.conflict or not right)
        if (faults or warnings) if disturbance in idiom.clean else (faults and not is_excused):
            failures.append(cell)
    check(not failures, "\n".join(failures))


def check_silence(build, name, idiom):
    warnings = in_job(build, idiom, "brief kill")[1]
    check(not warnings, f"{name}: {warnings}")
