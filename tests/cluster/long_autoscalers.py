"""Runs jobs under the real Karpenter and Cluster Autoscaler, on emulated nodes that boot for 210 s.

The autoscalers and the jobs have their default settings, unless a case says otherwise. The cases run side by side, each
with its own group of nodes. CASE=pattern selects some by name."""
import concurrent.futures
import contextlib
import os
import re
import time
import traceback
from collections.abc import Callable, Iterator

from lib import addons, api, emulated, kube
from lib.addons import Object, applied, resource
from lib.emulated import GROUP, Kubelets
from lib.kube import Namespace, Release, check, uid, wait
from test_gangs import FOREVER, JOB, status, trains

BOOT = 210
RAMP = 13
NODE_GROUP = "node-group"  # Cluster Autoscaler's. All other groups are Karpenter's.


def template(group: str, cpu: str = "3") -> Object:
    """A pod for the group's nodes, which have four cores. The other autoscaler ignores it, and does not refuse it."""
    pod = kube.pod_template(cpu=cpu, step_seconds=1, nodeSelector={GROUP: group},
                            tolerations=[{"key": GROUP, "operator": "Exists"}])
    pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = cpu
    if group == NODE_GROUP:
        term = {"matchExpressions": [{"key": "karpenter.sh/nodepool", "operator": "DoesNotExist"}]}
        pod["spec"]["affinity"] = {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    else:
        pod["metadata"] = {"annotations": {"cluster-autoscaler.kubernetes.io/pod-scale-up-delay": "1h"}}
    return dict(pod)


def job(*pools: Object, steady: int = 0) -> Object:
    """The first pool is on the real nodes. The evaluator takes its template, and so needs no emulated node."""
    every = [{"name": "steady", "replicas": steady, "template": kube.pod_template(step_seconds=1)}, *pools]
    made = kube.job(JOB, replicas=sum(pool.get("replicas", 0) for pool in every), pools=every,
                    training={**FOREVER, "evaluationSeconds": 0}, learners={"max": 16})
    made["spec"]["sync"]["timeoutSeconds"] = 30
    return dict(made)


def nodes_in(group: str) -> set[str]:
    return {node["metadata"]["name"] for node in api.items("node", selector=f"{GROUP}={group}")}


def running_in(namespace: Namespace, group: str) -> list[Object]:
    return [pod for pod in namespace.running(JOB).values() if pod["spec"].get("nodeSelector", {}).get(GROUP) == group]


def has_event(namespace: Namespace, reason: str) -> bool:
    return any(event[0] == reason for event in namespace.events(JOB))


def fills(kubelets: Kubelets, group: str) -> None:
    with Namespace(group, all_nodes=True) as namespace:
        namespace.apply(job({"name": "spot", "scavenge": {"max": RAMP}, "template": template(group)}, steady=1))
        wait("the first node is ordered", 240, lambda: kubelets.ordered[group], every=2)
        wait("the pool is full", 3 * BOOT, lambda: len(running_in(namespace, group)) == RAMP, every=5)
        orders = sorted(kubelets.ordered[group].values())
        print(f"{group}: {RAMP} nodes {(time.monotonic() - orders[0]) / BOOT:.2f} boot times after the first order")
        check(len(orders) == RAMP, f"{len(orders)} nodes were ordered")
        check(orders[-1] < kubelets.first_ready[group], "an order waited for a boot")
        check(not has_event(namespace, "ScaleDown"), "a pod was withdrawn while its node was coming")
        trains(namespace, 1, "beside the scavenged learners")


# --- Karpenter ---

@contextlib.contextmanager
def node_pool(group: str, capacity: str = "spot", boot: int = BOOT, zone: str = "", **spec: object) -> Iterator[None]:
    name = zone or group
    required = {"karpenter.sh/capacity-type": capacity, "karpenter.kwok.sh/instance-cpu": "4",
                "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64",
                **({"topology.kubernetes.io/zone": zone} if zone else {})}
    node = {"nodeClassRef": {"group": "karpenter.kwok.sh", "kind": "KWOKNodeClass", "name": name},
            "requirements": [{"key": key, "operator": "In", "values": [value]} for key, value in required.items()],
            "taints": [emulated.TAINT], "startupTaints": [emulated.STARTUP_TAINT]}
    node_class = resource("karpenter.kwok.sh/v1alpha1", "KWOKNodeClass", name,
                          spec={"nodeRegistrationDelay": f"{boot}s"})
    pool = resource("karpenter.sh/v1", "NodePool", name,
                    spec={"template": {"metadata": {"labels": {GROUP: group}}, "spec": node}, **spec})
    with applied(node_class, pool):
        yield
        # Only a running Karpenter removes the finalizers of its nodes.
        kube.kubectl("delete", "nodeclaims", "-l", f"{GROUP}={group}", "--wait=false")
        wait("the nodes are gone", 120, lambda: not nodes_in(group), every=2)


def ramp_with_karpenter(kubelets: Kubelets) -> None:
    with node_pool("ramping"):
        fills(kubelets, "ramping")


def spread_buys_only_the_nodes_that_requests_need(kubelets: Kubelets) -> None:
    with node_pool("packing"), Namespace("packing", all_nodes=True) as namespace:
        namespace.apply(job({"name": "spot", "replicas": 3, "template": template("packing", cpu="1")}))
        wait("three learners run", 2 * BOOT, lambda: len(running_in(namespace, "packing")) == 3, every=5)
        orders = list(kubelets.ordered["packing"])
        check(len(orders) == 1, f"learners that fit one node ordered {orders}")


def leaves_a_bad_node(kubelets: Kubelets, group: str, is_labeled: bool) -> None:
    """Another workload shares the node, so Karpenter keeps it. It has our label if it was launched for the learner."""
    crashed = {"phase": "Failed", "conditions": [{"type": "Ready", "status": "False"}], "containerStatuses": [
        {"name": "learner", "ready": False, "state": {"terminated": {"exitCode": 1}}}]}
    neighbor = kube.merge(resource("v1", "Pod", "neighbor"), template(group, cpu="100m"))
    neighbor["metadata"]["annotations"]["karpenter.sh/do-not-disrupt"] = "true"
    neighbor["spec"]["containers"][0]["image"] = kube.image("diloco-worker")
    learner = job({"name": "spot", "replicas": 1, "template": template(group)})
    with node_pool(group), \
            Namespace(group, all_nodes=True, labels={"pod-security.kubernetes.io/enforce": "baseline"}) as namespace:
        first, second = (learner, neighbor) if is_labeled else (neighbor, learner)
        wait("the first workload is accepted", 30, lambda: namespace.apply(first))
        bad = min(wait("a node is there", 2 * BOOT, lambda: nodes_in(group), every=2))
        wait("its pod runs", 60, lambda: any(pod["spec"].get("nodeName") == bad for pod in namespace.list("pods")))
        namespace.apply(second)
        wait("both run", 120, lambda: kube.ready(namespace.get("pod", "neighbor")) and running_in(namespace, group))
        check(("diloco.dev/node" in api.get("node", bad)["metadata"]["labels"]) == is_labeled, "the node's label")
        crashes = set()

        def has_moved() -> bool:
            for pod in running_in(namespace, group):
                if pod["spec"]["nodeName"] != bad:
                    return True
                api.patch_status("pod", pod["metadata"]["name"], crashed, namespace.name)
                crashes.add(uid(pod))
            return False
        wait("the learner runs on a new node", 2 * BOOT, has_moved, every=2)
        check(len(crashes) == 3, f"the learner ran on the bad node {len(crashes)} times")
        check(bad in nodes_in(group), "the bad node is gone, so nothing had to avoid it")
        check(len(kubelets.ordered[group]) == 2, f"the nodes that were ordered: {kubelets.ordered[group]}")


def bad_node_of_a_learner_is_replaced(kubelets: Kubelets) -> None:
    leaves_a_bad_node(kubelets, "own-node", is_labeled=True)


def bad_node_of_another_workload_is_replaced(kubelets: Kubelets) -> None:
    leaves_a_bad_node(kubelets, "shared-node", is_labeled=False)


def fallback_covers_a_shortage_and_ends_without_a_gap(kubelets: Kubelets) -> None:
    """The kwok provider is never out of stock, so the node pool's limit stands in for that."""
    def pool(name: str, **members: object) -> Object:
        pod = kube.merge(template(name), {"metadata": {"annotations": {emulated.TRAINS: ""}}})
        return {"name": name, "template": pod, **members}
    with node_pool("short", limits={"cpu": 0}), node_pool("reserve", "on-demand"), \
            Namespace("falling-back", all_nodes=True) as namespace:
        namespace.apply(job(pool("reserve", replicas=0),
                            pool("short", replicas=1, fallback={"pool": "reserve", "max": 1})))
        wait("the shortage is reported", 120, lambda: any("exceed limits" in event[1] for event in namespace.events()),
             every=2)
        reported = time.monotonic()
        wait("a substitute runs", 2 * BOOT, lambda: running_in(namespace, "reserve"), every=2)
        trains(namespace, 1, "in the fallback pool")
        print(f"fallback: full strength {(time.monotonic() - reported) / BOOT:.2f} boot times after the report")
        scarce = status(namespace, "learners", "pools")[2]
        check(scarce["fallback"] == 1 and "pool reserve has 1" in scarce["message"], str(scarce))
        kube.kubectl("patch", "nodepool", "short", "--type=merge", "-p", '{"spec":{"limits":{"cpu":8}}}')
        strengths = []

        def is_back() -> bool:
            pools = [pod["spec"]["nodeSelector"][GROUP] for pod in namespace.running(JOB).values()]
            strengths.append(len(pools))
            return pools == ["short"]
        wait("the learner is back", 2 * BOOT, is_back, every=2)
        check(min(strengths) == 1, "a substitute left before its replacement ran")
        trains(namespace, 1, "in its own pool")
        check([len(kubelets.ordered[group]) for group in ("short", "reserve")] == [1, 1], str(kubelets.ordered))
        wait("the end is reported", 60, lambda: has_event(namespace, "FallbackEnded"))


def nodes_come_and_go_with_scavenged_learners(_: Kubelets) -> None:
    """At most three nodes, which boot at once, and a job with short waits."""
    def scavenging(most: int) -> Object:
        return job({"name": "spot", "template": template("scaled"),
                    "scavenge": {"max": most, "pendingSeconds": 20, "cooldownSeconds": 2}}, steady=1)
    disruption = {"consolidateAfter": "5s", "budgets": [{"nodes": "100%"}]}
    with node_pool("scaled", boot=0, limits={"cpu": 12}, disruption=disruption), \
            Namespace("scaled", all_nodes=True) as namespace:
        def settle(what: str, count: int, also: Callable[[set[str]], bool] = lambda _: True) -> None:
            wait(what, 120, lambda: len(names := nodes_in("scaled")) == count
                 and len(namespace.running(JOB)) == count + 1 and also(names), every=2)
        namespace.apply(scavenging(0))
        trains(namespace, 1, "before scavenging")
        steady = uid(namespace.learners(JOB)[0])
        namespace.apply(scavenging(5))
        settle("a node for each scavenged learner", 3)
        settle("a learner beyond the node pool's limit is withdrawn", 3, lambda _: has_event(namespace, "ScaleDown"))
        reclaimed = min(nodes_in("scaled"))
        kube.kubectl("delete", "node", reclaimed, "--wait=false")
        settle("Karpenter drains and replaces a reclaimed node", 3, lambda names: reclaimed not in names)
        namespace.apply(scavenging(0))
        settle("the nodes go with their learners", 0)
        trains(namespace, 1, "after scavenging")
        check(uid(namespace.learners(JOB)[0]) == steady, "the steady learner was replaced")


def drain_evicts_a_syncer(_: Kubelets) -> None:
    """What keeps autoscalers from evicting a syncer does not stop `kubectl drain`."""
    with Namespace("drained") as namespace:
        namespace.apply(job(steady=1))
        trains(namespace, 1, "before the eviction")
        syncer = namespace.get("pod", f"{JOB}-syncer-0")
        check(syncer["metadata"]["annotations"]["karpenter.sh/do-not-disrupt"] == "true", "autoscalers may evict it")
        wait("the eviction is allowed", 30, lambda: kube.evict(namespace.name, f"{JOB}-syncer-0"), every=2)
        wait("the syncer is replaced", 120, lambda: (pod := namespace.get("pod", f"{JOB}-syncer-0"))
             and uid(pod) != uid(syncer) and kube.ready(pod), every=2)
        trains(namespace, 1, "after the eviction")


# --- Cluster Autoscaler ---

def node_group(group: str) -> Object:
    """The kwok provider registers a node at once, so it spends its boot as not ready."""
    room = {"cpu": "4", "memory": "16Gi", "pods": "110"}
    node = resource("v1", "Node", group, spec={"taints": [emulated.TAINT]}, status={
        "capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "False"}]})
    node["metadata"].update(labels={GROUP: group, emulated.BOOT: str(BOOT)},
                            annotations={"cluster-autoscaler.kwok.nodegroup/name": group})
    return node


def ramp_with_cluster_autoscaler(kubelets: Kubelets) -> None:
    fills(kubelets, NODE_GROUP)


CASES = (ramp_with_karpenter, ramp_with_cluster_autoscaler, spread_buys_only_the_nodes_that_requests_need,
         bad_node_of_a_learner_is_replaced, bad_node_of_another_workload_is_replaced,
         fallback_covers_a_shortage_and_ends_without_a_gap, nodes_come_and_go_with_scavenged_learners,
         drain_evicts_a_syncer)


def jobs_get_their_nodes() -> None:
    def holds(case: Callable[[Kubelets], None]) -> bool:
        try:
            case(kubelets)
        except Exception:  # One failed case does not hide what the others show.
            print(f"{traceback.format_exc()}failed: {case.__name__}", flush=True)
            return False
        print(f"held: {case.__name__}", flush=True)
        return True
    check(kube.OWN_CLUSTER, "needs a control plane that it may restart")
    chosen = [case for case in CASES if re.search(os.environ.get("CASE", ""), case.__name__)]
    check(chosen, "CASE selects no case")
    with Release("diloco", "diloco-system", replicas=1), emulated.kubelets() as kubelets, addons.karpenter(), \
            addons.cluster_autoscaler(GROUP, node_group(NODE_GROUP)), \
            concurrent.futures.ThreadPoolExecutor(len(chosen)) as threads:
        failed = [case.__name__ for case, held in zip(chosen, threads.map(holds, chosen), strict=True) if not held]
        check(not failed, ", ".join(failed))


if __name__ == "__main__":
    kube.main(jobs_get_their_nodes)
