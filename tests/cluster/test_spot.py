"""The shape that is recommended for spot machines, one learner per node. A node goes and returns, with notice and
without. Only its own learner restarts, and only without notice are steps lost."""
import contextlib
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube
from lib.kube import RESOURCE, Namespace, Release, check, restarts, uid, wait
from lib.settings import NODES
from test_elastic import slot_on

JOB = "spot"


def job():
    template = kube.pod_template(cpu="200m")
    resources = template["spec"]["containers"][0]["resources"]
    resources["requests"][RESOURCE] = resources["limits"][RESOURCE] = "1"
    made = kube.job(JOB, replicas=2, pools=[{"name": "spot", "replicas": 2, "template": template}],
                    training={"tokenBudget": 10**9},
                    syncer={"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": NODES[0]}}}})
    made["spec"]["sync"] = {"warmup": {"steps": 0}}  # In the warm-up, hardly a step is ever unmerged.
    return made


def heard(namespace, pod):
    return next((entry for entry in namespace.page(JOB)["learners"] if entry["uid"] == uid(pod)), None)


def training_on(namespace, node, other_than=None):
    """Return the node's pod, once more of its work is merged."""
    def find():
        return next((pod for pod in namespace.running(JOB).values()
                     if pod["spec"]["nodeName"] == node and uid(pod) != other_than and heard(namespace, pod)), None)
    pod = wait(f"a learner has joined from {node}", 150, find)
    before = heard(namespace, pod)["pushesMerged"]
    wait(f"work from {node} is merged", 90, lambda: heard(namespace, pod)["pushesMerged"] > before)
    return pod


def settled(namespace, pod):
    """Return the entry of a learner that has left, once its last pushes have had their rounds."""
    def find():
        entry = heard(namespace, pod)
        return entry["tokensMerged"] + entry["tokensLost"] >= entry["tokens"] - 1 and entry
    return wait("each step of the leaver is merged or lost", 120, find)


def is_replaced(namespace, pod):
    successor = namespace.learners(JOB).get(int(pod["metadata"]["labels"]["diloco.dev/learner-id"]))
    return successor and uid(successor) != uid(pod)


def only_the_lost_node_restarts():
    check(kube.OWN_CLUSTER, "needs nodes that it may stop, and whose capacity it may change")
    with Release.serving("spot"), Namespace("spot", all_nodes=True) as namespace, slot_on(NODES[0]), slot_on(NODES[1]):
        namespace.apply(job())
        survivor, victim = (training_on(namespace, node) for node in NODES)

        def survives(what):
            now = training_on(namespace, NODES[0])
            check((uid(now), restarts(now)) == (uid(survivor), 0), f"the other learner restarted {what}")
            check(restarts(namespace.get("pod", f"{JOB}-syncer-0")) == 0, f"the syncer restarted {what}")

        for has_notice in (True, False):
            what = "with notice" if has_notice else "without notice"
            with contextlib.ExitStack() as outage:
                outage.enter_context(kube.notice_on(NODES[1]) if has_notice else kube.node_stopped())
                wait(f"the learner is replaced {what}", 90, lambda pod=victim: is_replaced(namespace, pod))
                if has_notice:
                    outage.enter_context(kube.node_stopped())
                survives(f"while the node was away {what}")
                # A silent learner may still return, so its unmerged steps stay pending.
                left = settled(namespace, victim) if has_notice else heard(namespace, victim)
                print(f"{what}: {left['tokensMerged']:.0f} of {left['tokens']} tokens were merged", flush=True)
                check((left["tokensMerged"] >= left["tokens"] - 1) == has_notice, f"merged steps {what}: {left}")
            victim = training_on(namespace, NODES[1], other_than=uid(victim))
            survives(f"when the node returned {what}")


if __name__ == "__main__":
    kube.main(only_the_lost_node_restarts)
