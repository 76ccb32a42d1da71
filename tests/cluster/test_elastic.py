"""An elastic learner starts small, grows onto a second node, and shrinks when that node stops and when its pod there
falls silent. Its first pod is never replaced, and another learner trains throughout. launch.c plays
torchrun, as in test_gangs.py."""
import contextlib
import os
import pathlib
import signal
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube  # noqa: E402
from lib.kube import Namespace, Release, check, wait  # noqa: E402
from lib.settings import NODES  # noqa: E402
from test_disruptions import processes  # noqa: E402
from test_gangs import FOREVER, JOB, identity, pods, pool, put_launcher, status  # noqa: E402

STEADY, ELASTIC = 0, 1  # Learner IDs follow the order of the pools.
TRAINING = {**FOREVER, "data": {"leaseSequences": 4096}}  # With short leases, a busy disk could make a learner wait.


@contextlib.contextmanager
def slot_on(node):
    kube.set_capacity(node, 1)
    try:
        yield
    finally:
        kube.set_capacity(node, None)


def heard(namespace, learner):
    """What the syncer knows of the learner's current rank 0, if that trains."""
    first = pods(namespace).get(learner, {}).get(0)
    training = [e for e in namespace.page(JOB)["learners"] if e["state"] == "connected" and e["step"] > 0]
    return next((e for e in training if first and e["uid"] == kube.uid(first)), None)


def trains_on(namespace, nodes, what):
    """The elastic learner has one pod on each of these nodes and a spare for each other, and its work is merged."""
    def is_placed():
        ranks = pods(namespace).get(ELASTIC, {})
        return (sorted(pod["spec"].get("nodeName", "") for pod in ranks.values()) == sorted(nodes)
                and all(kube.ready(pod) for pod in ranks.values()))
    wait(f"the learner runs on {nodes} {what}", 180, is_placed)
    wait(f"its work is merged {what}", 90, lambda: (heard(namespace, ELASTIC) or {}).get("pushesMerged"))
    missing = len(NODES) - len(nodes)
    wait(f"{missing} spare pods {what}", 180, lambda: len(namespace.list("pods", "diloco.dev/role=spare")) == missing)
    sizes = [(1, 0), (len(nodes), missing)]
    wait(f"the status shows the size {what}", 60,
         lambda: [(entry["pods"], entry["shrunk"]) for entry in status(namespace, "learners", "pools")] == sizes)


def a_gang_follows_its_nodes():
    check(kube.OWN_CLUSTER, "needs nodes that it may stop, and whose capacity it may change")
    here = {"nodeSelector": {"kubernetes.io/hostname": NODES[0]}}
    pools = [{"name": "steady", "replicas": 1, "template": kube.pod_template(cpu="100m", **here)},
             {**pool("elastic", 1, slots=1), "minPodsPerLearner": 1}]
    with Release.serving("elastic"), Namespace("elastic", all_nodes=True) as namespace, slot_on(NODES[0]):
        put_launcher(namespace)
        namespace.apply(kube.job(JOB, replicas=2, pools=pools, training=TRAINING, sync={"quorum": 1},
                                 syncer={"template": {"spec": here}}))
        trains_on(namespace, NODES[:1], "at the start")
        steady = identity(pods(namespace)[STEADY])
        first = identity(pods(namespace)[ELASTIC])
        samples = [wait("the other learner is connected", 90, lambda: heard(namespace, STEADY))]

        def follow(nodes, what):
            trains_on(namespace, nodes, what)
            samples.append(wait(f"the other learner is connected {what}", 60, lambda: heard(namespace, STEADY)))
            before, now = samples[-2:]
            print(f"{what}: the other learner made {now['step'] - before['step']} steps "
                  f"and waited {now['waitedSeconds'] - before['waitedSeconds']:.2f} s", flush=True)
            check(identity(pods(namespace)[STEADY]) == steady, f"the other learner was restarted {what}")
            check(identity(pods(namespace)[ELASTIC])[:1] == first, f"the pod that kept its node was replaced {what}")
            check(now["step"] > before["step"] and now["waitedSeconds"] == before["waitedSeconds"],
                  f"the other learner paused {what}: {before}, then {now}")

        with slot_on(NODES[1]):
            follow(NODES, "with a second node")
            with kube.node_stopped():
                follow(NODES[:1], "without the node")
            follow(NODES, "after the node's return")
            blocked, silent = (pods(namespace)[ELASTIC][rank] for rank in (0, 1))
            # A real rank 0 would block in a collective, so the mock's trainer stands still too.
            trainer = [process for process in processes(blocked, "learner")
                       if pathlib.Path(f"/proc/{process}/comm").read_text() == "diloco-worker\n"]
            for process in trainer + processes(silent, "learner"):
                os.kill(process, signal.SIGSTOP)
            wait("the silent pod is given up", 90,
                 lambda: kube.uid(silent) not in map(kube.uid, pods(namespace).get(ELASTIC, {}).values()))
            check(kube.node_ready(NODES[1]), "Kubernetes noticed it first")
            with kube.notice_on(NODES[1]):  # So that it does not grow again.
                follow(NODES[:1], "without the silent pod")


if __name__ == "__main__":
    kube.main(a_gang_follows_its_nodes)
