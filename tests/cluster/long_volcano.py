"""Runs jobs under the real Volcano: admission of each learner, a reclaim, and an operator that may create no group."""
import contextlib

import test_gangs
from lib import addons, kube
from lib.addons import Object, applied, resource
from lib.kube import RESOURCE, Namespace, Release, check, wait
from lib.settings import NODES
from test_gangs import FOREVER, JOB, status, trains

SLOTS = 6
LOW = "diloco-scavenged"
QUEUES = [resource("scheduling.volcano.sh/v1beta1", "Queue", name, spec={"weight": weight, "reclaimable": True})
          for name, weight in (("team", 1000), ("spare", 1))]
# Volcano's defaults, with the action `reclaim`, and without the plugin that admits nothing to a full cluster.
RECLAIMING = {"actions": "enqueue, allocate, reclaim, backfill", "tiers": [
    {"plugins": [{"name": "priority"}, {"name": "gang", "enablePreemptable": False}, {"name": "conformance"}]},
    {"plugins": [{"name": "drf", "enablePreemptable": False},
                 *({"name": name} for name in ("predicates", "proportion", "nodeorder", "binpack"))]}]}


def single(name: str, queue: str, **more: object) -> Object:
    """A pool whose learners have one pod, which takes one slot."""
    template = kube.pod_template(cpu="100m")
    template["spec"]["containers"][0]["resources"]["limits"][RESOURCE] = "1"
    return {"name": name, "gang": {"scheduler": "volcano", "queue": queue}, "template": template, **more}


def running(namespace: Namespace) -> list[tuple[str, str]]:
    """The pool and the PodGroup of each learner's pod that runs."""
    return [(meta["labels"]["diloco.dev/pool"], meta["annotations"]["scheduling.k8s.io/group-name"])
            for pod in namespace.list("pods", f"diloco.dev/job={JOB},diloco.dev/role=learner")
            if kube.ready(pod) and not (meta := pod["metadata"]).get("deletionTimestamp")]


def count(namespace: Namespace, pool: str) -> int:
    return sum(name == pool for name, _ in running(namespace))


def groups(namespace: Namespace) -> dict[str, tuple[str, str]]:
    """The queue and the priority class of each PodGroup."""
    return {group["metadata"]["name"]: (group["spec"]["queue"], group["spec"].get("priorityClassName", ""))
            for group in namespace.list("podgroups.scheduling.volcano.sh")}


def each_learner_is_admitted_and_reclaimed() -> None:
    scavenge = {"max": 3, "cooldownSeconds": 2, "pendingSeconds": 10}
    pair = test_gangs.pool("pair", 0, slots=1, gang={"scheduler": "volcano", "queue": "spare"})
    pools = [single("idle", "spare", replicas=0, scavenge=scavenge), {**pair, "scavenge": {**scavenge, "max": 1}},
             single("steady", "team", replicas=1)]
    with Release("diloco", "diloco-system", replicas=1, gangSchedulers="{volcano}"), Namespace("grouped") as namespace:
        test_gangs.put_launcher(namespace)
        namespace.apply(kube.job(JOB, replicas=1, pools=pools, training=FOREVER, learners={"max": 12}))
        trains(namespace, 5, "once admitted")
        found = groups(namespace)
        admitted = sorted((pool, *found[group]) for pool, group in set(running(namespace)))
        check(admitted == [*[("idle", "spare", LOW)] * 3, ("pair", "spare", LOW), ("steady", "team", "")], admitted)

        namespace.kubectl("scale", "ddj", JOB, f"--replicas={SLOTS}")
        wait("the team's queue reclaims all slots", 180, lambda: count(namespace, "steady") == SLOTS)
        check(any(event[0] == "Evict" for event in namespace.events()), "Volcano has evicted nothing")
        wait("the scavenged learners wait, and the job is well", 90, lambda:
             namespace.condition(JOB, "Degraded")[0] == "False"
             and all("waits" in pool.get("message", "") for pool in status(namespace, "learners", "pools")[:2]))
        namespace.kubectl("scale", "ddj", JOB, "--replicas=1")
        wait("they return", 180, lambda: (count(namespace, "idle"), count(namespace, "pair")) == (3, 2))

        # A group without pods would hold its queue's quota.
        namespace.kubectl("create", "quota", "none", "--hard=pods=0")
        namespace.kubectl("scale", "ddj", JOB, "--replicas=2")
        wait("a pod is refused", 60, lambda: namespace.condition(JOB, "Degraded")[1] == "QuotaExceeded")
        namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", '{"spec":{"suspend":true}}')
        wait("the job suspends", 60, lambda: namespace.phase(JOB) == "Suspended")
        wait("no learner's group is left", 90, lambda: not any(name.startswith(JOB) for name in groups(namespace)), 2)


def single_pods_run_without_the_chart_value() -> None:
    with Release("diloco", "diloco-system", replicas=1), Namespace("ungrouped") as namespace:
        namespace.apply(kube.job(JOB, replicas=2, pools=[single("steady", "team", replicas=2)], training=FOREVER))
        trains(namespace, 2, "without groups of their own")
        check(len(set(running(namespace))) == 1, "the warning is outdated: Volcano has not put them into one group")
        check(any(event[0] == "PodGroupShared" for event in namespace.events(JOB)), "there is no warning")


if __name__ == "__main__":
    # A namespace would take the exit at the end for a failure.
    with contextlib.closing(contextlib.ExitStack()) as cleanup:
        cleanup.enter_context(addons.volcano(RECLAIMING))
        cleanup.enter_context(applied(*QUEUES))
        kube.set_capacity(NODES[0], SLOTS)
        cleanup.callback(kube.set_capacity, NODES[0], None)
        kube.main(each_learner_is_admitted_and_reclaimed, single_pods_run_without_the_chart_value)
