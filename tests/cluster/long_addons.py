"""Runs jobs under the real Kueue and Karpenter, and has the Gateway API's schema check our route."""
from collections.abc import Callable

import test_gangs
from lib import addons, api, kube
from lib.addons import Object, applied, resource
from lib.kube import Namespace, Release, check, uid, wait
from test_gangs import FOREVER, JOB, status, trains

KUEUE = "kueue.x-k8s.io/v1beta2"


def queues() -> list[Object]:
    """A queue with room for three pods, in which a higher priority preempts."""
    quotas = {"cpu": "10", "memory": "10Gi", "pods": "3"}
    flavor = {"name": "any", "resources": [{"name": name, "nominalQuota": quota} for name, quota in quotas.items()]}
    return [resource(KUEUE, "ResourceFlavor", "any"), resource(KUEUE, "WorkloadPriorityClass", "urgent", value=100),
            resource(KUEUE, "ClusterQueue", "gpus", spec={
                "namespaceSelector": {}, "preemption": {"withinClusterQueue": "LowerPriority"},
                "resourceGroups": [{"coveredResources": list(quotas), "flavors": [flavor]}]})]


def kueue_admits_preempts_and_readmits() -> None:
    gang = {"scheduler": "kueue", "queue": "team"}
    pools = [test_gangs.pool("pair", 1, gang=gang),
             {"name": "single", "replicas": 1, "gang": gang, "template": kube.pod_template()}]
    urgent = {"metadata": {"labels": {"kueue.x-k8s.io/priority-class": "urgent"}}, **kube.pod_template()}
    with Release("diloco", "diloco-system", replicas=1), addons.kueue(), applied(*queues()), \
            Namespace("queued") as namespace:
        def learners() -> list[Object]:
            return list(namespace.list("pods", f"diloco.dev/job={JOB},diloco.dev/role=learner"))

        def admitted() -> list[bool]:
            return ["admission" in workload.get("status", {})
                    for workload in namespace.list("workloads.kueue.x-k8s.io")]
        test_gangs.put_launcher(namespace)
        namespace.apply(resource(KUEUE, "LocalQueue", "team", spec={"clusterQueue": "gpus"}))
        namespace.apply(kube.job(JOB, replicas=2, pools=pools, training=FOREVER))
        trains(namespace, 2, "once admitted")
        check(admitted() == [True, True], f"not one admitted workload per learner: {admitted()}")

        namespace.apply(kube.job("urgent", training=FOREVER, pools=[{"name": "p", "gang": gang, "template": urgent}]))
        wait("the urgent job takes the quota", 60, lambda: len(namespace.running("urgent")) == 3)
        wait("only the queued replacements are left", 40,
             lambda: ["schedulingGates" in pod["spec"] for pod in learners()] == [True] * 3)
        wait("the job says so", 30, lambda: namespace.condition(JOB, "Degraded")[1] == "Queued"
             and status(namespace, "learners", "connected") == 0)

        namespace.kubectl("delete", "ddj", "urgent")
        trains(namespace, 2, "once admitted again")
        check(not any(event[0] == "CrashLoop" for event in namespace.events(JOB)), "a preemption counted as a crash")

        # Kueue must release a broken group's quota, which its replacement needs.
        before = {uid(pod) for pod in learners()}
        kube.evict(namespace.name, test_gangs.pods(namespace)[0][1]["metadata"]["name"])
        wait("the pair is replaced", 60, lambda: len({uid(pod) for pod in learners() if kube.ready(pod)} - before) == 2)
        namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", '{"spec":{"suspend":true}}')
        wait("the job suspends", 60, lambda: namespace.phase(JOB) == "Suspended")
        wait("no workload is left", 60, lambda: not admitted(), every=2)


def node_pool(consolidate_after: str = "5s") -> list[Object]:
    """At most three spot nodes of four cores."""
    required = {"karpenter.sh/capacity-type": "spot", "karpenter.kwok.sh/instance-cpu": "4",
                "kubernetes.io/os": "linux"}
    node = {"nodeClassRef": {"group": "karpenter.kwok.sh", "kind": "KWOKNodeClass", "name": "any"},
            "requirements": [{"key": key, "operator": "In", "values": [value]} for key, value in required.items()]}
    return [resource("karpenter.kwok.sh/v1alpha1", "KWOKNodeClass", "any"),
            resource("karpenter.sh/v1", "NodePool", "spot", spec={
                "template": {"spec": node}, "limits": {"cpu": 12},
                "disruption": {"consolidateAfter": consolidate_after, "budgets": [{"nodes": "100%"}]}})]


def karpenter_adds_and_removes_nodes() -> None:
    """The steady learner trains on a real node. Those on Karpenter's nodes are only reported as running."""
    def job(most: int) -> Object:
        spot = kube.pod_template(cpu="3", nodeSelector={"karpenter.sh/capacity-type": "spot"})
        spot["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "3"
        return dict(kube.job(JOB, replicas=1, training=FOREVER, pools=[
            {"name": "steady", "replicas": 1, "template": kube.pod_template()},
            {"name": "spot", "scavenge": {"max": most, "pendingSeconds": 20, "cooldownSeconds": 2}, "template": spot}]))

    with Release("diloco", "diloco-system", replicas=1), addons.karpenter(), applied(*node_pool()), \
            Namespace("scaled", all_nodes=True) as namespace:
        def settle(what: str, count: int, also: Callable[[set[str]], bool] = lambda _: True) -> None:
            wait(what, 120, lambda: len(names := addons.simulate_kubelets(namespace)) == count
                 and len(namespace.running(JOB)) == count + 1 and also(names), every=1)
        namespace.apply(job(0))
        trains(namespace, 1, "before scavenging")
        steady = uid(namespace.learners(JOB)[0])
        namespace.apply(job(5))
        settle("a node for each scavenged learner", 3)
        settle("a learner beyond the node pool's limit is withdrawn", 3, lambda _: any(
            reason == "ScaleDown" for reason, _, _ in namespace.events(JOB)))
        reclaimed = min(addons.simulate_kubelets(namespace))
        kube.kubectl("delete", "node", reclaimed, "--wait=false")
        settle("Karpenter drains and replaces a reclaimed node", 3, lambda names: reclaimed not in names)
        namespace.apply(job(0))
        settle("the nodes go with their learners", 0)
        trains(namespace, 1, "after scavenging")
        check(uid(namespace.learners(JOB)[0]) == steady, "the steady learner was replaced")


def spot_job(replicas: int, cpu: str) -> Object:
    spot = kube.pod_template(cpu=cpu, nodeSelector={"karpenter.sh/capacity-type": "spot"})
    spot["spec"]["containers"][0]["resources"]["requests"]["cpu"] = cpu
    return dict(kube.job(JOB, replicas=replicas, training=FOREVER,
                         pools=[{"name": "spot", "replicas": replicas, "template": spot}]))


def nodes_of_learners(namespace: Namespace) -> list[str]:
    addons.simulate_kubelets(namespace)
    return [pod["spec"]["nodeName"] for pod in namespace.running(JOB).values()]


def remove_nodes(namespace: Namespace) -> None:
    """Only a running Karpenter removes the finalizers of its nodes."""
    namespace.kubectl("delete", "ddj", JOB)
    kube.kubectl("delete", "nodeclaims", "--all", "--wait=false")
    wait("the nodes are gone", 120, lambda: not addons.simulate_kubelets(namespace), every=1)


def karpenter_buys_only_the_nodes_that_requests_need() -> None:
    """Empty nodes stay for longer than the test, so every node that was ordered is counted."""
    with Release("diloco", "diloco-system", replicas=1), addons.karpenter(), applied(*node_pool("10m")), \
            Namespace("packed", all_nodes=True) as namespace:
        namespace.apply(spot_job(3, "1"))
        wait("three learners run", 120, lambda: len(nodes_of_learners(namespace)) == 3, every=1)
        claims = kube.kubectl("get", "nodeclaims", "-o", "name").stdout.split()
        check(len(claims) == 1, f"three learners that fit one node ordered {claims}")
        remove_nodes(namespace)


def karpenter_replaces_a_bad_node() -> None:
    crashed = {"phase": "Failed", "conditions": [],
               "containerStatuses": [{"name": "learner", "state": {"terminated": {"exitCode": 1}}}]}
    with Release("diloco", "diloco-system", replicas=1), addons.karpenter(), applied(*node_pool("10m")), \
            Namespace("avoiding", all_nodes=True) as namespace:
        namespace.apply(spot_job(1, "3"))
        bad = wait("a learner runs", 120, lambda: nodes_of_learners(namespace), every=1)[0]
        check("diloco.dev/node" in api.get("node", bad)["metadata"]["labels"], "Karpenter has not labeled the node")

        def has_moved() -> bool:
            nodes = nodes_of_learners(namespace)
            if nodes == [bad]:
                api.patch_status("pod", namespace.running(JOB)[0]["metadata"]["name"], crashed, namespace.name)
            return nodes not in ([], [bad])
        wait("the learner runs on a new node", 180, has_moved, every=1)
        check(api.get("node", bad), "the bad node is gone, so nothing had to avoid it")
        remove_nodes(namespace)


def the_gateway_api_accepts_the_route() -> None:
    definition = addons.folder() / "gateway-api-module/config/crd/standard/gateway.networking.k8s.io_httproutes.yaml"
    expose = {"type": "Gateway", "host": "train.invalid", "gateway": "infra/edge"}
    with Release("diloco", "diloco-system", replicas=1, exposeTypes="{Gateway}"), Namespace("routed") as namespace:
        namespace.apply(kube.job(JOB, replicas=1, training=FOREVER, syncer={"expose": expose}))
        wait("the missing API is named", 60, lambda: "Gateway API" in namespace.condition(JOB, "Degraded")[2])
        with applied(definition):
            route = wait("the route", 90, lambda: namespace.get("httproute", f"{JOB}-public"), every=2)
            check(route["spec"]["parentRefs"][0]["namespace"] == "infra", str(route))
            wait("the problem clears", 60, lambda: namespace.condition(JOB, "Degraded")[0] == "False")


if __name__ == "__main__":
    kube.main(kueue_admits_preempts_and_readmits, karpenter_adds_and_removes_nodes,
              karpenter_buys_only_the_nodes_that_requests_need, karpenter_replaces_a_bad_node,
              the_gateway_api_accepts_the_route)
