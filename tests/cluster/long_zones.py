"""Under the real Karpenter, a job's syncer moves to the zone of its first learner. The job then grows within that zone
while it has capacity, and after that into two others."""
import collections
import contextlib

from lib import addons, api, emulated, kube
from lib.addons import Object
from lib.kube import Namespace, Release, check, wait
from lib.settings import NODES
from long_autoscalers import node_pool, template
from test_gangs import FOREVER, JOB, trains

ZONE, GROUP, BOOT = "topology.kubernetes.io/zone", "zoned", 10
ZONES = ("test-zone-a", "test-zone-b", "test-zone-c")  # Karpenter's kwok provider offers these.


def job(scavenged: int) -> Object:
    """With a command, the operator learns the model's size from the first learner. Only that one really trains."""
    first = kube.merge(template(GROUP), {"metadata": {"annotations": {emulated.TRAINS: ""}}})
    first["spec"]["containers"][0].update(image=kube.image("diloco-worker"), command=["diloco-worker", "learn"])
    pools = [{"name": "first", "replicas": 1, "template": first},
             {"name": "spot", "template": {**first, "metadata": {}},
              "scavenge": {"max": scavenged, "cooldownSeconds": 2}}]
    made = kube.job(JOB, replicas=1, pools=pools, sync={"timeoutSeconds": 60},
                    training={**FOREVER, "batchSequences": 1, "model": {"width": 256, "layers": 3}})
    del made["spec"]["syncer"]["shards"]
    return dict(made)


def zone_of(pod: Object | None) -> str:
    node = pod and pod["spec"].get("nodeName")
    return str(api.get("node", node)["metadata"]["labels"][ZONE]) if node else ""


def a_job_fills_one_zone_first() -> None:
    check(kube.OWN_CLUSTER, "needs a control plane that it may restart")
    with Release("diloco", "diloco-system", replicas=1), emulated.kubelets(), addons.karpenter(), \
            contextlib.ExitStack() as stack, Namespace(GROUP, all_nodes=True) as namespace:
        def offer(zone: str, nodes: int, weight: int) -> None:
            limits = {"nodes": nodes, "cpu": 4 * nodes}  # A launched kwok node reports only the requested cores.
            stack.enter_context(node_pool(GROUP, boot=BOOT, zone=zone, limits=limits, weight=weight))

        def syncer_zone() -> str:
            return zone_of(namespace.get("pod", f"{JOB}-syncer-0"))

        def grows_to(count: int) -> dict[str, int]:
            namespace.apply(job(count - 1))
            wait(f"{count} learners run", 240, lambda: len(namespace.running(JOB)) == count, every=2)
            found = dict(collections.Counter(map(zone_of, namespace.running(JOB).values())))
            print(f"learners: {found}; syncer: {syncer_zone()}", flush=True)
            return found

        stack.callback(kube.kubectl, "label", "--overwrite", "node", *NODES, f"{ZONE}=test-zone")
        for node, zone in zip(NODES, ZONES):
            kube.kubectl("label", "--overwrite", "node", node, f"{ZONE}={zone}")
        namespace.apply(job(0))
        start = wait("the first syncer is placed", 120, syncer_zone)
        home = ZONES[1 - ZONES.index(start)]
        offer(home, 4, weight=1)
        wait("the syncer follows the learner", 240, lambda: syncer_zone() == home, every=2)
        for zone in (start, ZONES[2]):
            offer(zone, 2, weight=50)  # By itself, Karpenter would take these first.
        check(grows_to(4) == {home: 4}, "the job left a zone that had room")
        check(grows_to(8) == {home: 4, start: 2, ZONES[2]: 2}, "the job did not fill the other zones")
        trains(namespace, 1, "with the moved syncer")


if __name__ == "__main__":
    kube.main(a_job_fills_one_zone_first)
