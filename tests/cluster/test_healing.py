"""Checks on real kubelets that failures heal or are named, and that GitOps syncs and restarts disturb nothing.

All jobs run at once, because most of the time goes into the kubelet's restart backoff.
"""
import json
import os
import sys
from typing import Any

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube
from lib.gitops import RenderedRelease
from lib.kube import Namespace, check, uid, wait
from lib.settings import NODES
from lib.shell import COMMAND, MOUNT, VOLUME, provide

Object = dict[str, Any]
FOREVER = {"tokenBudget": 10**9}
STAY = "read line"  # Blocks on the container's open stdin.
ENVIRONMENT = ("echo > ~/.cache/x && echo > ~/.triton/x && echo user=$USER run=$RUN; "
               "while read line; do case $line in */dev/shm*) echo $line;; esac; done < /proc/mounts; ")


def shell(name: str, script: str) -> Object:
    """Make a container that runs a script."""
    return {"name": name, "image": kube.image("diloco-worker"), "command": [*COMMAND, script], "stdin": True,
            "volumeMounts": [MOUNT], "resources": {"requests": {"cpu": "5m"}},
            "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
                    {"name": "RUN", "value": "$(DILOCO_JOB)"}],
            "securityContext": {"runAsUser": 1000, "allowPrivilegeEscalation": False,
                                "capabilities": {"drop": ["ALL"]}}}


def scripted(name: str, script: str, pool: Object | None = None, **pod: Any) -> Object:
    spec = {"containers": [shell("learner", script), *pod.pop("sidecars", [])], "terminationGracePeriodSeconds": 1,
            "volumes": [VOLUME], **pod}
    pools = [{"name": "p", "replicas": 1, "template": {"spec": spec}, **(pool or {})}]
    return dict(kube.job(name, replicas=1, pools=pools, training=FOREVER))


def submit(namespace: Namespace) -> None:
    provide(namespace)
    bad = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODES[1]]}]}
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": bad}]}
    for job in (
        scripted("bad-node", f"[ $NODE != {NODES[1]} ] && {STAY}", affinity={"nodeAffinity": preferred}),
        scripted("init", STAY, initContainers=[shell("download", "echo no such bucket; exit 2")]),
        scripted("sidecar", f"[ $DILOCO_INCARNATION != 1 ] && {STAY}", {"podsPerLearner": 2},
                 sidecars=[shell("logs", STAY)]),
        scripted("gated", STAY, schedulingGates=[{"name": "kueue.x-k8s.io/admission"}]),
        scripted("scavenge", ENVIRONMENT + STAY, {"scavenge": {"max": 6, "cooldownSeconds": 1}}),
        kube.job("real", replicas=1, training=FOREVER,
                 pools=[{"name": "p", "replicas": 1, "template": kube.pod_template(cpu="100m")}]),
    ):
        namespace.apply(job)


def wait_for_problem(namespace: Namespace, job: str, reason: str, words: str) -> None:
    def is_named() -> bool:
        condition = namespace.condition(job, "Degraded")
        check(condition[1] == reason and words in condition[2], str(condition))
        return True
    wait(f"{job} reports {reason}", 120, is_named, every=1)


def wait_for_rounds(namespace: Namespace) -> None:
    def rounds() -> int:
        return int(namespace.job("real").get("status", {}).get("syncer", {}).get("round", 0))
    before = rounds()
    wait("rounds are merged", 120, lambda: rounds() > before, every=1)


def trainer_has_its_environment(namespace: Namespace) -> None:
    pod = wait("a learner runs", 120, lambda: namespace.running("scavenge").get(0))["metadata"]["name"]
    log = wait("its output", 30, lambda: "/dev/shm" in (out := namespace.kubectl("logs", pod).stdout) and out)
    check("user=diloco run=scavenge" in log and "tmpfs" in log and "size=65536k" not in log, log)


def sync_disturbs_nothing(namespace: Namespace, release: RenderedRelease) -> None:
    def pods() -> dict[str, int]:
        return {uid(pod): kube.restarts(pod) for pod in namespace.list("pods", "diloco.dev/job in (scavenge,real)")
                if "deletionTimestamp" not in pod["metadata"]}
    wait("six learners run", 120, lambda: len(namespace.running("scavenge")) == 6, every=1)
    wait_for_rounds(namespace)
    before = pods()
    release.values["images.pullPolicy"] = "Never"  # Like an upgrade, this restarts the operator with new pod templates.
    release.install()
    wait("the syncers' template is updated", 120,
         lambda: '"Never"' in json.dumps(namespace.get("statefulset", "real-syncer")["spec"]), every=1)
    wait_for_rounds(namespace)
    check(pods() == before, f"pods changed from {before} to {pods()}")
    namespace.kubectl("delete", "pod", namespace.learners("real")[0]["metadata"]["name"])
    pod = wait("the learner is replaced", 60, lambda: namespace.running("real").get(0))
    wait("the syncer admits it", 60, lambda: uid(pod) in str(namespace.page("real")))


def claims_grow(namespace: Namespace) -> None:
    def patch(kind: str, name: str, change: Object) -> None:
        namespace.kubectl("patch", kind, name, "--type=merge", "-p", json.dumps(change))

    def claim(name: str) -> Object:
        return dict(namespace.get("pvc", name)["spec"])
    storage_class = claim("state-real-syncer-0")["storageClassName"]
    patch("ddj", "real", {"spec": {"syncer": {"storage": {"size": "2Gi"}}}})
    wait_for_problem(namespace, "real", "VolumeResizeFailed", "allowVolumeExpansion")
    patch("ddj", "real", {"spec": {"suspend": True}})
    wait("the job suspends anyway", 90, lambda: namespace.phase("real") == "Suspended", every=1)
    patch("storageclass", storage_class, {"allowVolumeExpansion": True})
    try:
        patch("ddj", "real", {"spec": {"suspend": False}})
        wait("the claims grow", 90, lambda: all(claim(name)["resources"]["requests"]["storage"] == "2Gi"
                                                for name in ("state-real-syncer-0", "real-output")))
    finally:
        patch("storageclass", storage_class, {"allowVolumeExpansion": False})


def failures_heal() -> None:
    check(kube.OWN_CLUSTER, "needs the test cluster's nodes and storage class")
    with RenderedRelease.serving("healing") as release, Namespace("healing", all_nodes=True) as namespace:
        submit(namespace)
        wait_for_problem(namespace, "gated", "Queued", "kueue.x-k8s.io/admission")
        wait_for_problem(namespace, "init", "CrashLoop", "init container download: no such bucket")
        wait("the gang is replaced although its sidecars run", 90, lambda: any(
            pod["metadata"]["labels"]["diloco.dev/incarnation"] != "1"
            for pod in namespace.running("sidecar").values()))
        trainer_has_its_environment(namespace)
        sync_disturbs_nothing(namespace, release)
        claims_grow(namespace)
        wait("the learner moves to the healthy node", 120, lambda: any(
            pod["spec"]["nodeName"] == NODES[0] for pod in namespace.running("bad-node").values()), every=1)
        wait("an event names the bad node", 60, lambda: any(
            reason == "NodeAvoided" and NODES[1] in note for reason, note, _ in namespace.events("bad-node")))


if __name__ == "__main__":
    kube.main(failures_heal)
