"""Five incidents in which a failover must not cost the weights, with Kubernetes' default grace period for nodes.

They share one outage of the second node, whose kubelet stops. Each job's processes then fare as its incident says.
Every job must succeed, keep every round that it had merged, and end with the loss of an undisturbed job.
"""
import contextlib
import json
import os
import pathlib
import signal
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import daemons, kube
from lib.kube import Namespace, Release, check, uid, wait
from lib.settings import NODES
from test_failover import VERSIONS_LOST_MAX, claim_of, query, tape_of, versions_lost
from test_storage import KEYS, s3_server

CALM, ZONE, NO_PLACE, SUSPEND, PARTITION, BUCKET = JOBS = (
    "calm", "zone-outage", "no-place-for-syncer", "suspend-in-failover", "partition-finish", "stale-bucket")
BUDGET = 72000
# Steps without a syncer get no outer step, which is worth 10 % of the loss in a run this short. The suspended job's
# learner trains through the outage, so it is paced to spend about a third of its steps there, which costs 3 %. The
# ratio of two undisturbed runs has a standard deviation of 1 %, and three of those are allowed.
STEP_SECONDS = dict.fromkeys(JOBS, 0.2) | {BUCKET: 0.3, SUSPEND: 0.6}
LOSS_RATIO_MAX = 1.06


def restart_controller_manager(command):
    old = daemons.pid("kube-controller-manager")
    os.kill(old, signal.SIGKILL)
    daemons.wait("the controller manager ends", 30, lambda: not daemons.alive(old))
    daemons.start("kube-controller-manager", command)


@contextlib.contextmanager
def default_timings():
    command = pathlib.Path(f"/proc/{daemons.pid('kube-controller-manager')}/cmdline").read_text().split("\0")[:-1]
    restart_controller_manager([word for word in command if not word.startswith("--node-monitor-")])
    try:
        yield
    finally:
        restart_controller_manager(command)


@contextlib.contextmanager
def kubelet_stopped():
    kubelet = daemons.pid(f"kubelet-{NODES[1]}")
    os.kill(kubelet, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(kubelet, signal.SIGCONT)
        wait(f"{NODES[1]} is Ready again", 90, lambda: kube.node_ready(NODES[1]))


def process_of(pod):
    """The main process of one of the test cluster's pods."""
    for process in daemons.members():
        with contextlib.suppress(OSError):
            folder = pathlib.Path(f"/proc/{process}")
            is_main = (folder / "comm").read_text().startswith(("diloco", "rclone"))
            if is_main and uid(pod) in (folder / "cgroup").read_text():
                return process
    raise kube.Failed(f"pod {pod['metadata']['name']} has no process")


def submit(namespace, name, endpoint):
    def on(node):
        return {"kubernetes.io/hostname": node}

    template = kube.pod_template(nodeSelector=on(NODES[1] if name == BUCKET else NODES[0]),
                                 step_seconds=STEP_SECONDS[name])
    job = kube.job(name, replicas=1, pools=[{"name": "p", "replicas": 1, "template": template}],
                   training={"tokenBudget": BUDGET, "evaluationSeconds": 60, "data": {"validationSequences": 256}})
    syncer = job["spec"]["syncer"]["template"]["spec"]
    if name in (CALM, NO_PLACE):
        syncer["nodeSelector"] = on(NODES[0] if name == CALM else NODES[1])
    else:
        place = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODES[1]]}]}
        syncer["affinity"] = {"nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": place}]}}
    if name == BUCKET:
        syncer["containers"][0]["resources"]["requests"]["cpu"] = "500m"  # For rclone, on a busy machine.
        job["spec"]["syncer"]["checkpointSeconds"] = 5
        job["spec"]["bucket"] = {"url": "s3://runs", "endpoint": endpoint, "secretName": "keys"}
    namespace.apply(job)


def is_protected(namespace, name):
    saved = namespace.job(name).get("status", {}).get("controllerState", "")
    return name == CALM or ('"checkpoint":true' if name == BUCKET else "witness0") in saved.replace(" ", "")


def set_suspend(namespace, suspend):
    namespace.kubectl("patch", "ddj", SUSPEND, "--type=merge", "-p", json.dumps({"spec": {"suspend": suspend}}))


def await_problem(namespace, name, reason, text):
    def is_shown():
        _, shown, message = namespace.condition(name, "Degraded")
        return shown == reason and text in message

    wait(f"{name} reports {reason}: {text}", 180, is_shown, every=1)


def merged(tape):
    return query(tape, "SELECT tokens_merged FROM totals")


def outage(namespace):
    """Returns the tokens that each job's first volume had merged when its syncer ended."""
    syncers = {name: namespace.get("pod", f"{name}-syncer-0") for name in JOBS[1:]}
    check(all(pod["spec"]["nodeName"] == NODES[1] for pod in syncers.values()), f"not all syncers are on {NODES[1]}")
    tapes = {name: tape_of(namespace, name, 0) for name in syncers}
    dead_learner = process_of(namespace.learners(ZONE)[0])
    with kubelet_stopped():
        os.kill(dead_learner, signal.SIGSTOP)  # Its node has not been marked yet, so it still looks like a copy.
        os.kill(process_of(namespace.learners(BUCKET)[0]), signal.SIGKILL)
        for name in (ZONE, NO_PLACE, SUSPEND, BUCKET):
            os.kill(process_of(syncers[name]), signal.SIGKILL)
        kube.run("nsenter", "--net", f"--target={process_of(syncers[PARTITION])}",
                 "iptables", "-A", "INPUT", "-p", "tcp", "--dport=7001", "-j", "DROP")
        wait("the failover begins", 180, lambda: "-term-" in claim_of(namespace, SUSPEND, 0), every=0.2)
        set_suspend(namespace, True)
        await_problem(namespace, NO_PLACE, "Unschedulable", "at risk")
        namespace.kubectl("delete", "pod", namespace.learners(NO_PLACE)[0]["metadata"]["name"], "--wait=false")
        wait("the suspension", 180, lambda: namespace.phase(SUSPEND) == "Suspended", every=1)
        await_problem(namespace, ZONE, "SyncerNodeLost", "found no weights")
        wait("the old syncer finishes", 180,
             lambda: query(tapes[PARTITION], "SELECT tokens FROM totals") >= BUDGET, every=2)
        os.kill(dead_learner, signal.SIGKILL)
        before = {name: merged(tape) for name, tape in tapes.items()}
        check(merged(tape_of(namespace, SUSPEND, 0)) >= before[SUSPEND], "the job was suspended without its weights")
        lost = versions_lost(tapes[SUSPEND], tape_of(namespace, SUSPEND, 0))
        check(lost <= VERSIONS_LOST_MAX, f"the suspended job has lost {lost} versions")
    return before


def five_incidents_lose_no_work():
    check(kube.OWN_CLUSTER, "needs a node that it may stop and volumes that it can read")
    with (default_timings(), Release.serving("incidents"), s3_server() as (endpoint, _),
          Namespace("incidents", all_nodes=True) as namespace):
        namespace.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys"}, "stringData": KEYS})
        submit(namespace, BUCKET, endpoint)
        wait("the first checkpoint", 120, lambda: is_protected(namespace, BUCKET), every=1)
        for name in JOBS[:-1]:
            submit(namespace, name, endpoint)
        wait("the jobs train", 240, lambda: all(is_protected(namespace, name) for name in JOBS), every=1)
        claims = {name: uid(namespace.get("pvc", f"state-{name}-syncer-0")) for name in JOBS}
        s3 = process_of(Namespace("bucket").get("pod", "s3"))
        os.kill(s3, signal.SIGSTOP)
        try:
            uploaded = namespace.page(BUCKET)["tokens"]
            wait("the checkpoint is stale", 60, lambda: namespace.page(BUCKET)["tokens"] > uploaded + 4000)
            before = outage(namespace)
        finally:
            os.kill(s3, signal.SIGCONT)
        set_suspend(namespace, False)
        wait("the jobs end", 400,
             lambda: all(namespace.phase(name) in ("Succeeded", "Failed") for name in JOBS), every=2)

        losses = {}
        for name in JOBS:
            check(namespace.phase(name) == "Succeeded", f"{name}: {namespace.job(name)['status']}")
            first = namespace.get("pvc", f"state-{name}-syncer-0")
            check(uid(first) == claims[name] and "deletionTimestamp" not in first["metadata"], f"{name} lost its claim")
            claim, tape = claim_of(namespace, name, 0), tape_of(namespace, name, 0)
            check(("-term-" in claim) == (name == SUSPEND), f"{name} ended on {claim}")
            check(query(tape, "SELECT count(*) FROM coverage_faults") == 0, f"the ledger of {name} does not balance")
            check(merged(tape) >= max(before.get(name, 0), 0.9 * BUDGET), f"{name} merged {merged(tape)} tokens")
            losses[name] = query(tape, "SELECT loss FROM evaluations WHERE which = 'last'")
            print(f"  {name}: {before.get(name)} tokens before, {merged(tape)} on {claim}, "
                  f"loss {losses[name]:.3f}", flush=True)
        check(all(losses[name] <= LOSS_RATIO_MAX * losses[CALM] for name in JOBS), f"final losses: {losses}")


if __name__ == "__main__":
    kube.main(five_incidents_lose_no_work)
