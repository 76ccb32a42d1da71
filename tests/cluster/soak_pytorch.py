"""Runs PyTorch jobs with large optimizer moments and an EMA through overlapping events, and judges their exports:
`make soak-cluster MODE=pytorch`.

Each seed has a job, a namespace and an operator of its own, and all run at once. An event begins some seconds after the
one before, whether or not that has ended. Once they stop, the job must train at full strength on a good edit and
succeed, and its export must be near the lowest possible loss. The EMA may start over only after a rollback or when its
last holder was taken away, and each learner must have said what it lacks.
"""
from __future__ import annotations

import collections
import concurrent.futures
import contextlib
import json
import math
import pathlib
import random
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from lib import kube, stock_image, trainer
from lib.kube import Namespace, Release, check, kubectl, uid, wait
from lib.settings import NODES, ROOT, STATE

JOB, SYNCER, IMAGE, LEARNERS = "soak", "soak-syncer-0", "localhost/pytorch:stock", 2
SCRIPT = pathlib.Path(__file__).with_name("lib") / "soak_script.py"
LIKELY, UNLIKELY = 0.75 + 0.25 / 256, 0.25 / 256
LOWEST_LOSS = -LIKELY * math.log(LIKELY) - 255 * UNLIKELY * math.log(UNLIKELY)
LOSS_MAX = 1.1 * LOWEST_LOSS  # The script alone reaches 1.05 of it, and over 10 at 100 times the rate.
GAP_SECONDS_MAX = 30  # Between two events. A rollout takes about a minute, so most events meet another one.
START_SECONDS_MAX = 60  # After half of the events, a learner gets so long to join before that gap begins.
LAST_TOKENS = 100 * 2048  # Too few to repair a damaged model.
SECOND_NODE = threading.Lock()  # One job at a time freezes it.


def diloco(*arguments: Any, **options: Any) -> Any:
    build = sys.argv[sys.argv.index("--build") + 1] if "--build" in sys.argv else ROOT / "build" / "release"
    return kube.run(pathlib.Path(build) / "bin" / "diloco", *arguments, timeout=600, **options)


class Soak:
    """One job and its events. Each event gets a generator of its own, so a seed fixes their choices."""

    def __init__(self, namespace: Namespace, release: Release, notes: pathlib.Path, seed: int) -> None:
        self.namespace, self.release, self.notes, self.seed = namespace, release, notes, seed
        self.began, self.edits = time.time(), 0
        self.editing, self.stopping, self.volume = threading.RLock(), threading.Lock(), threading.Lock()
        self.excuses: list[float] = []  # When events began that may have cost the EMA.
        self.tally: collections.Counter[str] = collections.Counter()

    def say(self, text: str) -> None:
        print(f"  seed {self.seed}, {time.time() - self.began:4.0f} s: {text}", flush=True)

    def patch(self, spec: dict[str, Any]) -> None:
        self.namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", json.dumps({"spec": spec}))

    def pools(self, edit: str) -> list[dict[str, Any]]:
        source = "import flash_atn" if edit.startswith("crashes-at-once") else SCRIPT.read_text()
        container = {"name": "learner", "image": IMAGE, "command": ["python3", "-c", source],
                     "env": [{"name": "EDIT", "value": edit}, {"name": "PYTHONPATH", "value": "/opt/diloco/python"}],
                     "resources": {"requests": {"cpu": "20m"}},
                     "volumeMounts": [{"name": "notes", "mountPath": "/notes"}]}
        return [{"name": "p", "replicas": LEARNERS, "template": {"spec": {
            "containers": [container], "initContainers": [{"name": "diloco-package"}],
            "securityContext": {"runAsUser": 1000},
            "nodeSelector": {"kubernetes.io/hostname": NODES[0]},
            "volumes": [{"name": "notes", "persistentVolumeClaim": {"claimName": "notes"}}]}}}]

    def submit(self) -> None:
        """The sync warm-up is off, because it would exchange the large table at every step."""
        home = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODES[0]]}]}
        job = kube.job(JOB)
        syncer = kube.merge(job["spec"]["syncer"], {"storage": {"size": "8Gi"}, "template": {"spec": {"affinity": {
            "nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": home}]}
        }}}})
        job["spec"] = {"training": {"tokenBudget": 10**9}, "sync": {"warmup": {"steps": 0}}, "syncer": syncer,
                       "learners": {"pools": self.pools("good-0")}}
        self.namespace.apply(job)

    # --- what the job shows ---

    def starts(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in (self.notes / "starts.jsonl").read_text().splitlines()]

    def holders(self) -> set[str]:
        """Return the running pods whose process has joined."""
        joined = {(start["pod"], start["at"]) for start in self.starts()}
        pods = {pod["metadata"]["name"] for pod in self.namespace.running(JOB).values()}
        return {f"{pod} {max(at for other, at in joined if other == pod)}" for pod, _ in joined if pod in pods}

    def is_whole(self) -> bool:
        """Whether all learners train on a good edit, and no rollout is under way."""
        status, pods = self.namespace.job(JOB).get("status", {}), self.namespace.running(JOB).values()
        if status.get("phase") == "Failed":
            raise RuntimeError(f"the job has failed: {status.get('message')}")
        training = {row["uid"] for row in self.namespace.page(JOB)["learners"] if row["state"] == "connected"
                    and row["pushesMerged"] > 0 and not row.get("paused") and not row.get("lacksState")}
        edits = {start["pod"]: start["edit"] for start in self.starts()}
        good = [pod for pod in pods if uid(pod) in training and edits[pod["metadata"]["name"]].startswith("good")]
        is_halted = self.namespace.condition(JOB, "Degraded")[1] == "RolloutHalted"
        return len(good) == len(pods) == LEARNERS and (is_halted or status["learners"]["outdated"] == 0)

    def is_proven(self) -> bool:
        """Whether the last edit is a good one, and the one that the job would fall back to."""
        saved = json.loads(self.namespace.job(JOB)["status"]["controllerState"])
        return any(f'"good-{self.edits}"' in pool["template"] for pool in saved.get("proven", {}).get("pools", []))

    @contextlib.contextmanager
    def unplanned(self) -> Iterator[None]:
        """Excuse the loss of the EMA if no process that had it before the block is left after it."""
        began, before = time.time(), self.holders()
        yield
        if not before & self.holders():
            self.excuses.append(began)

    # --- events ---

    def edit(self, kind: str) -> None:
        with self.editing:
            self.edits += 1
            self.patch({"learners": {"pools": self.pools(f"{kind}-{self.edits}")}})

    def good_edit(self, _: random.Random) -> None:
        self.edit("good")

    def crashing_edit(self, draw: random.Random) -> None:
        self.edit(draw.choice(("crashes-at-once", "crashes-later")))

    def hot_edit(self, _: random.Random) -> None:
        self.edit("hot")

    def preemption(self, draw: random.Random) -> None:
        pods = wait("a learner to preempt", 600, lambda: sorted(self.namespace.running(JOB).items()), every=2)
        with self.unplanned():
            self.namespace.kubectl("delete", "pod", draw.choice(pods)[1]["metadata"]["name"], "--ignore-not-found")

    def pause(self, draw: random.Random) -> None:
        """The longest one outlasts the operator's patience with a keeper that makes no progress."""
        seconds, is_declared = draw.choice(((20, True), (40, False), (140, True)))
        wait("a learner to pause", 600, self.holders, every=2)
        (self.notes / "pause.json").write_text(json.dumps({
            "at": time.time(), "seconds": seconds, "is_declared": is_declared, "learner": draw.choice((None, 0, 1))}))

    def operator_restart(self, _: random.Random) -> None:
        leader = wait("an operator leads", 120, self.release.leader)
        kubectl("-n", self.release.namespace, "delete", "pod", leader, "--ignore-not-found")

    def suspension(self, draw: random.Random) -> None:
        """Half of them are called off while the learners are still stopping."""
        with self.stopping:
            self.patch({"suspend": True})
            if draw.random() < 0.5:
                time.sleep(draw.uniform(0, 5))
            else:
                wait("the job is suspended", 600, lambda: self.namespace.phase(JOB) == "Suspended" and
                     not self.namespace.list("pods", f"diloco.dev/job={JOB}"), every=2)
            self.patch({"suspend": False})

    def rollback(self, draw: random.Random) -> None:
        """A rollback discards the proven template unless the job resumes with it. So an owner whose last edit is not
        proven brings a good one, and waits for that. Failovers take turns with it, since the product refuses a rollback
        during one and does not carry checkpoints over."""
        name, job = f"soak-{draw.getrandbits(24):x}", (f"ddj/{JOB}", "-n", self.namespace.name)
        with contextlib.ExitStack() as held:
            with self.volume, self.stopping:
                wait("a checkpoint", 600, lambda: diloco("checkpoint", *job, "--name", name), every=5)
                time.sleep(draw.uniform(0, 10))
                held.enter_context(self.editing)
                is_proven = self.is_proven()
                if not is_proven:
                    self.edit("good")
                diloco("rollback", *job, "--checkpoint", name)
                self.excuses.append(time.time())
            self.tally["rollbacks without an edit"] += is_proven
            wait("the job resumes with a proven edit", 600,
                 lambda: self.namespace.phase(JOB) != "Suspended" and self.is_proven(), every=2)

    def move_syncer_to_second_node(self) -> Any:
        """Only that node may be frozen. Returns the pod."""
        def moved() -> Any:
            pod = self.namespace.get("pod", SYNCER)
            if pod and pod["spec"].get("nodeName") == NODES[0]:
                self.namespace.kubectl("delete", "pod", SYNCER, "--ignore-not-found")
            return pod and pod["spec"].get("nodeName") == NODES[1] and pod

        wait("a syncer", 600, lambda: self.namespace.page(JOB), every=2)
        kubectl("cordon", NODES[0])
        try:
            return wait("the syncer moves", 120, moved)
        finally:
            kubectl("uncordon", NODES[0])

    def failover(self, _: random.Random) -> None:
        with self.volume, SECOND_NODE:
            with self.stopping:
                syncer = self.move_syncer_to_second_node()
                wait("a learner can stand in", 600, lambda: any(row.get("standby") for row in self.namespace.page(JOB)[
                    "learners"]) and "witness0" in self.namespace.job(JOB)["status"]["controllerState"], every=2)
                term = self.namespace.page(JOB)["failover"]["term"]

            def outcome() -> str | None:
                """Without a learner that has the weights, the job rightly waits for its volume."""
                if not before & self.holders():
                    return "failovers without a learner"
                if uid(self.namespace.get("pod", SYNCER) or syncer) == uid(syncer):
                    return None
                page = self.namespace.page(JOB)
                has_merged = any(row["pushesMerged"] >= len(page["fragments"]) > 0 for row in page["learners"])
                return "completed failovers" if has_merged and page["failover"]["term"] > term else None

            before = self.holders()
            with self.unplanned(), kube.node_stopped():
                self.tally[wait("the syncer is replaced", 300 + (15 << min(term, 6)), outcome, every=2)] += 1

    # --- the verdict ---

    def check_starts(self) -> None:
        starts, losses = [start for start in self.starts() if start["tokens"] > 0], 0
        for start in starts:
            said = " ".join(start["said"])
            check((start["adam"] == 0) == ("fresh optimizer moments" in said), f"it misreports its moments: {start}")
            if start["averaged"] == 0 and start["at"] > self.began:
                losses += 1
                check("without the job's state=" in said, f"the EMA was lost silently: {start}")
                check(any(0 < sum(excuse < other["at"] <= start["at"] for other in starts) <= LEARNERS + 1
                          for excuse in self.excuses), f"the EMA was lost without a cause: {start}; {self.excuses}")
        skipped = sum("too large" in " ".join(start["said"]) for start in starts)
        check(skipped > 0, "no joiner has skipped the moments, so the model is not above the threshold")
        edits = collections.Counter(start["edit"].rpartition("-")[0] for start in starts)
        self.say(f"starts: {dict(edits)}; {skipped} skipped the moments, and {losses} began a new EMA with a cause")

    def check_export(self) -> None:
        self.patch({"training": {"tokenBudget": self.namespace.page(JOB)["tokens"] + LAST_TOKENS}})
        wait("the job ends", 600, lambda: self.namespace.phase(JOB) in ("Succeeded", "Failed"), every=2)
        check(self.namespace.phase(JOB) == "Succeeded", f"{self.namespace.job(JOB)['status']}")
        folder = self.notes / "export"
        diloco("export", f"ddj/{JOB}", "-n", self.namespace.name, "--out", folder)
        loss = float(kube.run(stock_image.python(), "-I", SCRIPT, folder).stdout)
        ema = json.loads((folder / "artifacts" / "results" / "ema.json").read_text())
        self.say(f"the export has a loss of {loss:.3f} and its EMA {ema}; the lowest possible is {LOWEST_LOSS:.3f}")
        check(max(loss, ema["loss"]) <= LOSS_MAX, f"the loss is above {LOSS_MAX:.3f}")
        check(ema["averaged"] > self.starts()[-1]["averaged"] / 2, f"the result is of another EMA: {ema}")

    def await_start(self) -> None:
        """On a busy machine, events by the clock alone would stop every new learner before it has trained."""
        known, deadline = len(self.starts()), time.monotonic() + START_SECONDS_MAX
        while len(self.starts()) == known and time.monotonic() < deadline:
            time.sleep(1)

    def run(self, count: int) -> None:
        """The schedule has each kind once before any comes again."""
        self.submit()
        wait("the job has learnt its task", 600, lambda: self.is_whole() and
             (self.namespace.page(JOB)["loss"] or math.inf) < LOSS_MAX, every=2)
        self.began, draw = time.time(), random.Random(self.seed)
        kinds: list[Callable[[random.Random], None]] = [
            self.good_edit, self.crashing_edit, self.hot_edit, self.preemption, self.pause, self.operator_restart,
            self.suspension, self.rollback, self.failover]
        schedule = [self.good_edit, *draw.sample(kinds, len(kinds)),
                    *draw.choices(kinds, (3, 2, 2, 4, 3, 2, 2, 1, 1), k=count)][:count]
        with concurrent.futures.ThreadPoolExecutor(count) as pool:
            events = []
            for number, event in enumerate(schedule, 1):
                self.say(f"{number}/{count} {event.__name__}, with {sum(not one.done() for one in events)} under way")
                self.tally[event.__name__] += 1
                events.append(pool.submit(event, random.Random(draw.random())))
                if draw.random() < 0.5 or self.tally[event.__name__] == 1 and event == self.hot_edit:
                    self.await_start()
                time.sleep(draw.uniform(0, GAP_SECONDS_MAX))
                for one in filter(concurrent.futures.Future.done, events):
                    one.result()
        for one in events:
            one.result()
        wait("the job trains at full strength on a good edit", 900, self.is_whole, every=2)
        self.check_export()
        self.check_starts()
        self.say(f"passed {dict(self.tally)}")


def run_seed(seed: int, count: int) -> None:
    name = f"soak-{seed}"
    notes = STATE / name
    shutil.rmtree(notes, ignore_errors=True)
    notes.mkdir()
    (notes / "starts.jsonl").touch()
    (notes / "starts.jsonl").chmod(0o666)
    with (Release.serving(name) as release, Namespace(name, text=False, all_nodes=True) as namespace,
          trainer.volume(namespace, "notes", notes)):
        try:
            Soak(namespace, release, notes, seed).run(count)
        except Exception as error:
            print(f"  seed {seed} failed: {error!r}\n{(notes / 'starts.jsonl').read_text()}", flush=True)
            raise


def run(seeds: list[int], count: int) -> None:
    stock_image.make(IMAGE)
    with kube.shared_objects(), concurrent.futures.ThreadPoolExecutor(len(seeds)) as pool:
        runs = {seed: pool.submit(run_seed, seed, count) for seed in seeds}
    failed = {seed: repr(error)[:200] for seed, one in runs.items() if (error := one.exception())}
    check(not failed, f"seeds failed: {failed}")
