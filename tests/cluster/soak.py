"""Runs a scavenging job through random preemptions, drains, hung learners, frozen syncer nodes, operator restarts and
chart syncs: `make soak-cluster`.

After each disruption the job must return to full size and merge rounds without help, keep every committed round of a
volume that survives, and keep every pod that was not hit. The variables DISRUPTIONS (50) and SEED (1) choose the
schedule, which begins with one of each kind. MODE=pytorch runs soak_pytorch.py instead.
"""
import collections
import contextlib
import ctypes
import json
import os
import random
import sqlite3
import sys
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
import soak_pytorch
from lib import kube
from lib.gitops import RenderedRelease
from lib.kube import RESOURCE, Namespace, check, kubectl, uid, wait
from lib.settings import NODES, VOLUMES_DIR
from test_disruptions import processes

JOB = "soak"
SLOTS_PER_NODE = 2
LEARNERS = SLOTS_PER_NODE * len(NODES)
SYNCER = f"{JOB}-syncer-0"
PTRACE_SEIZE, PTRACE_INTERRUPT = 0x4206, 0x4207


@contextlib.contextmanager
def cordoned(node: str) -> Iterator[None]:
    kubectl("cordon", node)
    try:
        yield
    finally:
        kubectl("uncordon", node)


class Soak:
    """One job and its disruptions. Each disruption returns the UIDs of the pods that it may take away."""

    def __init__(self, namespace: Namespace, release: RenderedRelease, seed: int) -> None:
        self.namespace, self.release = namespace, release
        self.random = random.Random(seed)
        self.commits: set[tuple[Any, ...]] = set()

    def submit(self) -> None:
        template = kube.pod_template(cpu="50m")
        template["spec"]["containers"][0]["resources"]["limits"][RESOURCE] = "1"
        template["spec"]["containers"][0]["env"].append({"name": "DILOCO_HANG_SECONDS", "value": "30"})
        scavenge = {"max": LEARNERS, "pendingSeconds": 5, "cooldownSeconds": 2}
        self.namespace.apply(kube.job(JOB, replicas=1, training={"tokenBudget": 10**9}, pools=[
            {"name": "spot", "replicas": 1, "scavenge": scavenge, "template": template}]))

    def pods(self, node: str | None = None) -> set[str]:
        return {uid(pod) for pod in self.namespace.list("pods", f"diloco.dev/job={JOB}")
                if "deletionTimestamp" not in pod["metadata"] and node in (None, pod["spec"].get("nodeName"))}

    def preemption(self) -> set[str]:
        """Have the scheduler preempt a learner for a pod of normal priority."""
        node = self.random.choice(NODES)
        before = self.pods(node)
        self.namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "owner"}, "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "owner", "image": kube.image("diloco-worker"), "args": ["--help"],
                "resources": {"limits": {RESOURCE: "1"}},
                "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}}]}})
        wait("the pod takes a learner's slot", 90, lambda: self.namespace.get("pod", "owner")["spec"].get("nodeName"))
        victims = before - self.pods(node)
        check(victims, "no learner was preempted")
        self.namespace.kubectl("delete", "pod", "owner")
        return victims

    def drain(self) -> set[str]:
        node = self.random.choice(NODES)
        victims = self.pods(node)
        try:
            kubectl("drain", node, "--delete-emptydir-data", "--pod-selector=app.kubernetes.io/part-of=diloco")
        finally:
            kubectl("uncordon", node)
        return victims

    def hung_learner(self) -> set[str]:
        """Stop the training thread of a learner. Its other threads go on, so it stays connected."""
        pod = self.random.choice(list(self.namespace.running(JOB).values()))
        thread, = processes(pod, "learner")
        libc = ctypes.CDLL(None, use_errno=True)
        for request in (PTRACE_SEIZE, PTRACE_INTERRUPT):
            check(libc.ptrace(request, thread, None, None) == 0, f"ptrace: {os.strerror(ctypes.get_errno())}")

        def has_exited() -> bool:
            ended, status = os.waitpid(thread, os.WNOHANG)  # Its parent only learns of the exit after its tracer.
            return ended != 0 and not os.WIFSTOPPED(status)

        wait("the hung learner exits", 120, has_exited, every=1)
        wait("the syncer misses it", 60, lambda: not self.is_whole() or kube.restarts(
            self.namespace.get("pod", pod["metadata"]["name"]) or pod) > kube.restarts(pod))
        return {uid(pod)}

    def move_syncer_to_second_node(self) -> None:
        """Only that node may be frozen, and an operator has to survive on the first one."""
        with cordoned(NODES[1]):
            if all(pod["spec"].get("nodeName") != NODES[0] for pod in self.release.pods()):
                self.release.restart()
        if self.namespace.get("pod", SYNCER)["spec"]["nodeName"] != NODES[1]:
            with cordoned(NODES[0]):
                self.namespace.kubectl("delete", "pod", SYNCER)
                wait("the syncer moves", 90, lambda: kube.ready(self.namespace.get("pod", SYNCER) or {"status": {}}))
            self.recover()
        wait("the operator knows a standby", 60,
             lambda: "witness0" in self.namespace.job(JOB)["status"]["controllerState"])

    def frozen_syncer_node(self) -> set[str]:
        victims = {uid(self.namespace.get("pod", SYNCER))}
        self.move_syncer_to_second_node()
        victims |= self.pods(NODES[1])
        before = self.namespace.page(JOB)
        self.count_new_commits()
        with kube.node_stopped():
            patience = 180 + (15 << min(before["failover"]["term"], 6))  # The operator waits longer each time.
            wait("the syncer is replaced", patience, lambda: uid(self.namespace.get("pod", SYNCER) or {
                "metadata": {"uid": ""}}) not in {"", *victims}, every=2)
            wait("it merges rounds", 180, lambda: self.namespace.page(JOB)["round"] > before["round"] + 8, every=2)
            victims |= self.pods() - self.pods(NODES[0])  # Replacements that waited for room may be withdrawn.
        check(self.namespace.page(JOB)["tokens"] > before["tokens"], "the token count went back")
        self.commits = set()
        return victims

    def operator_restart(self) -> set[str]:
        self.release.restart()
        return set()

    def chart_sync(self) -> set[str]:
        self.release.install()
        return set()

    def count_new_commits(self) -> int:
        """Read the syncer's tape, and check that it still holds every commit seen so far."""
        volume = self.namespace.get("pvc", f"state-{JOB}-syncer-0")["spec"]["volumeName"]
        tape = next((VOLUMES_DIR / volume.rsplit("-", 1)[1]).rglob("tape.db"))
        with contextlib.closing(sqlite3.connect(f"file:{tape}?mode=ro", uri=True)) as database:
            commits = set(database.execute("SELECT fragment, version, hash FROM commits"))
        check(self.commits <= commits, f"committed rounds were lost or changed: {sorted(self.commits - commits)[:5]}")
        count = len(commits - self.commits)
        self.commits = commits
        return count

    def is_whole(self) -> bool:
        # The job's status lags, so ask the syncer which pods it has admitted.
        status = self.namespace.page(JOB)
        admitted = [pod for pod in self.namespace.running(JOB).values() if uid(pod) in str(status)]
        return bool(len(admitted) == status["connected"] == LEARNERS)

    def recover(self) -> None:
        wait(f"{LEARNERS} learners train", 240, self.is_whole, every=2)
        self.count_new_commits()
        wait("another round is committed", 60, self.count_new_commits, every=1)
        reported = self.namespace.job(JOB)["status"]
        wait("the operator reports progress", 60, lambda: self.namespace.job(JOB)["status"] != reported, every=2)

    def finish(self) -> None:
        budget = self.namespace.job(JOB)["status"]["syncer"]["tokens"] + 50000
        patch = json.dumps({"spec": {"training": {"tokenBudget": budget}}})
        self.namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", patch)
        wait("the job succeeds", 300, lambda: self.namespace.phase(JOB) == "Succeeded", every=2)
        self.count_new_commits()

    def run(self, disruptions: int) -> None:
        self.submit()
        self.recover()
        tally: collections.Counter[str] = collections.Counter()
        kinds = (self.hung_learner, self.frozen_syncer_node, self.preemption, self.drain, self.operator_restart,
                 self.chart_sync)
        for number in range(1, disruptions + 1):
            disrupt = kinds[number - 1] if number <= len(kinds) else self.random.choices(kinds, (2, 1, 3, 3, 3, 3))[0]
            print(f"  {number}/{disruptions} {disrupt.__name__} after {len(self.commits)} commits", flush=True)
            survivors = self.pods() - disrupt()
            self.recover()
            lost = survivors - self.pods()
            check(not lost, f"healthy pods were deleted: {lost}")
            tally[disrupt.__name__] += 1
        self.finish()
        print(f"  {dict(tally)}; all {len(self.commits)} commits of the last volume kept")


def soak() -> None:
    check(kube.OWN_CLUSTER, "needs nodes that it may drain and volumes that it can read")
    mode = os.environ.get("MODE", "builtin")
    check(mode in ("builtin", "pytorch"), f"MODE is {mode!r}: set it to builtin or pytorch")
    if mode == "pytorch":
        seeds = [int(seed) for seed in os.environ.get("SEED", "1 2 3").split()]
        soak_pytorch.run(seeds, int(os.environ.get("DISRUPTIONS", "20")))
        return
    with RenderedRelease("diloco", "diloco-system") as release, Namespace("soak", all_nodes=True) as namespace, \
            contextlib.ExitStack() as cleanup:
        for node in NODES:
            kube.set_capacity(node, SLOTS_PER_NODE)
            cleanup.callback(kube.set_capacity, node, None)
        Soak(namespace, release, int(os.environ.get("SEED", "1"))).run(int(os.environ.get("DISRUPTIONS", "50")))


if __name__ == "__main__":
    kube.main(soak)
