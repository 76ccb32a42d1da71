"""Learners of two pods: one deleted, a node stopped, scaled, suspended and resumed, and half a learner that finds no
room. launch.c plays torchrun in the pods: it fails where a pod does not find the others."""
import base64
import os
import pathlib
import subprocess
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube  # noqa: E402
from lib.cluster import has_gang_scheduling  # noqa: E402
from lib.kube import RESOURCE, Namespace, Release, check, restarts, uid, wait  # noqa: E402
from lib.settings import HERE, NODES, tools  # noqa: E402

JOB = "sharded"
FOREVER = {"tokenBudget": 10**9}
SCHEDULER = {"gangSchedulers[0]": "kubernetes"}


def put_launcher(namespace):
    with tempfile.TemporaryDirectory() as folder:
        program = pathlib.Path(folder) / "launch"
        subprocess.run(["gcc", "-std=gnu23", "-Os", "-s", "-o", program, HERE / "launch.c"], check=True)
        data = base64.b64encode(program.read_bytes()).decode()
    namespace.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "launch"}, "binaryData": {"launch": data}})


def pool(name, replicas, slots=0, gang=None, **spec):
    """A pool whose learners have two pods; the first one trains when it has met the second."""
    template = kube.pod_template(cpu="100m", **spec)
    container = template["spec"]["containers"][0]
    container["command"] = ["/launch/launch"]
    container["args"] = ["/usr/bin/diloco-worker", "learn"]  # All else is in its environment.
    container["volumeMounts"].append({"name": "launch", "mountPath": "/launch", "readOnly": True})
    if slots:
        container["resources"]["requests"][RESOURCE] = container["resources"]["limits"][RESOURCE] = str(slots)
    template["spec"]["volumes"].append({"name": "launch", "configMap": {"name": "launch", "defaultMode": 0o555}})
    return {"name": name, "replicas": replicas, "podsPerLearner": 2, "gang": gang or {}, "template": template}


def pods(namespace, job=JOB):
    """The pods of each learner, by rank; those that leave or have ended aside."""
    found = {}
    for pod in namespace.list("pods", f"diloco.dev/job={job},diloco.dev/role=learner"):
        labels = pod["metadata"]["labels"]
        if not pod["metadata"].get("deletionTimestamp") and pod["status"].get("phase") not in ("Failed", "Succeeded"):
            found.setdefault(int(labels["diloco.dev/learner-id"]), {})[int(labels["diloco.dev/rank"])] = pod
    return found


def whole(namespace, learners, job=JOB):
    """Exactly so many learners exist, and both pods of each are ready."""
    def settled():
        now = pods(namespace, job)
        good = [ranks for ranks in now.values() if sorted(ranks) == [0, 1] and all(kube.ready(pod) for pod in ranks.values())]
        return now if len(now) == len(good) == learners else None
    return settled


def status(namespace, *path, job=JOB):
    value = namespace.job(job).get("status") or {}
    for key in path:
        value = value.get(key, {})
    return value


def identity(ranks):
    return [(uid(ranks[rank]), restarts(ranks[rank])) for rank in sorted(ranks)]


def trains(namespace, learners, what, before=None):
    """So many learners are connected, and rounds go on, from the round `before` if that is given."""
    wait(f"{learners} learners connected {what}", 150, lambda: status(namespace, "learners", "connected") == learners)
    before = before or status(namespace, "syncer", "round") or 0
    wait(f"rounds go on {what}", 60, lambda: (status(namespace, "syncer", "round") or 0) > before)


def replaced(namespace, before, victim, what):
    """Both pods of the victim are others, in one newer incarnation; all other learners are as they were."""
    def done():
        now = whole(namespace, len(before))()
        return now if now and not set(identity(now[victim])) & set(identity(before[victim])) else None
    now = wait(f"learner {victim} is replaced {what}", 120, done)
    incarnations = {pod["metadata"]["labels"]["diloco.dev/incarnation"] for pod in now[victim].values()}
    check(len(incarnations) == 1, f"pods of several incarnations work together: {incarnations}")
    for learner, ranks in now.items():
        check(learner == victim or identity(ranks) == identity(before[learner]), f"learner {learner} was disturbed {what}")
    return now


def pods_come_and_go_together():
    with Release.serving("gangs"), Namespace("gangs", all_nodes=True) as namespace:
        put_launcher(namespace)
        spread = [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
                   "nodeTaintsPolicy": "Honor", "matchLabelKeys": ["diloco.dev/learner-id", "diloco.dev/incarnation"],
                   "labelSelector": {"matchLabels": {"diloco.dev/job": JOB}}}]
        pools = [pool("near", 1, nodeSelector={"kubernetes.io/hostname": NODES[0]}),
                 pool("across", 1, topologySpreadConstraints=spread)]
        syncer = {"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": NODES[0]}}}}
        namespace.apply(kube.job(JOB, replicas=2, pools=pools, training=FOREVER, syncer=syncer))
        now = wait("two learners of two pods", 150, whole(namespace, 2))
        trains(namespace, 2, "at the start")
        check(status(namespace, "active") == 5, f"active counts pods: {status(namespace)}")
        near, across = sorted(now, key=lambda i: now[i][0]["metadata"]["labels"]["diloco.dev/pool"] == "across")

        namespace.kubectl("delete", "pod", now[near][1]["metadata"]["name"], "--wait=false")
        now = replaced(namespace, now, near, "after one of its pods was deleted")
        trains(namespace, 2, "after that")
        if kube.OWN_CLUSTER:
            check({pod["spec"]["nodeName"] for pod in now[across].values()} == set(NODES), "the learner is not on both nodes")
            with kube.node_stopped():
                now = replaced(namespace, now, across, "after its node was lost")
                trains(namespace, 2, "without the node")

        namespace.kubectl("scale", "ddj", JOB, "--replicas=3")
        now = wait("three learners", 120, whole(namespace, 3))
        trains(namespace, 3, "after scaling up")
        namespace.kubectl("scale", "ddj", JOB, "--replicas=1")
        left = wait("one learner", 90, whole(namespace, 1))
        check(identity(left[near]) == identity(now[near]), "the learner that stayed was disturbed")

        suspend_and_resume(namespace)


def suspend_and_resume(namespace):
    namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", '{"spec":{"suspend":true}}')
    wait("suspended", 90, lambda: namespace.phase(JOB) == "Suspended")
    before = status(namespace, "syncer", "round")
    check(before, f"no round is known while suspended: {status(namespace)}")
    check(not namespace.list("pods", f"diloco.dev/job={JOB}"), "pods while suspended")
    namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", '{"spec":{"suspend":false}}')
    wait("whole again", 120, whole(namespace, 1))
    trains(namespace, 1, "after the resume", before)


def placed(namespace, job):
    return [pod["metadata"]["name"] for ranks in pods(namespace, job).values() for pod in ranks.values() if pod["spec"].get("nodeName")]


def half_a_learner_gives_its_room_back():
    """Room for three pods and two learners of two: the second one may not hold the third place for long. With
    Kubernetes' gang scheduling it never gets it."""
    check(kube.OWN_CLUSTER, "needs nodes whose capacity it may change")
    native = has_gang_scheduling(tools())
    if not native:
        print("NOT RUN: Kubernetes' own gang scheduling needs 1.36; `make test-long` runs it", flush=True)
    with Release.serving("halves", **(SCHEDULER if native else {})), Namespace("halves") as namespace:
        put_launcher(namespace)
        kube.set_capacity(NODES[0], 3)
        for scheduler in ("none", "kubernetes") if native else ("none",):
            gang = {"scheduler": scheduler, "pendingSeconds": 8}
            namespace.apply(kube.job(scheduler, replicas=2, training=FOREVER, pools=[pool("tight", 2, slots=1, gang=gang)]))
            wait(f"{scheduler}: one learner runs", 120, lambda job=scheduler: status(namespace, "learners", "running", job=job) == 1)
            if scheduler == "none":
                wait("the other is withdrawn", 60, lambda: any(
                    reason == "Unschedulable" and "asked to stop" in note for reason, note, _ in namespace.events("none")))
            wait(f"{scheduler}: a place is free", 60, lambda job=scheduler: len(placed(namespace, job)) == 2)
            kube.set_capacity(NODES[0], 4)
            wait(f"{scheduler}: both run once there is room", 90, whole(namespace, 2, scheduler))
            if scheduler == "kubernetes":
                groups = namespace.list("podgroups.scheduling.k8s.io")
                check(len(groups) == 2, f"PodGroups: {[group['metadata']['name'] for group in groups]}")
            namespace.kubectl("delete", "ddj", scheduler, "--timeout=90s")
            wait("its pods are gone", 60, lambda job=scheduler: not namespace.list("pods", f"diloco.dev/job={job}"))
            kube.set_capacity(NODES[0], 3)
        if native:
            wait("PodGroups go with their pods", 60, lambda: not namespace.list("podgroups.scheduling.k8s.io"))
        kube.set_capacity(NODES[0], None)


if __name__ == "__main__":
    scenarios = [pods_come_and_go_together] + ([half_a_learner_gives_its_room_back] if kube.OWN_CLUSTER else [])
    kube.main(*scenarios)
