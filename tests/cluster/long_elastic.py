"""The documented FSDP job of test_torchrun.py as an elastic learner. Its second node stops, so that the first pod's
PyTorch blocks in a collective, and then returns. The real torchrun restarts in the first pod both times."""
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube
from lib.kube import check, wait
from lib.settings import NODES
from test_elastic import heard
from test_gangs import identity, pods
from test_torchrun import documented_job, finished


def trains_with(namespace, size):
    """Return the pod of rank 0, once a learner of that size has its work merged."""
    def find():
        ranks = pods(namespace).get(0, {})
        sizes = [pod["metadata"]["labels"]["diloco.dev/pods"] for pod in ranks.values()]
        return ranks if sizes == [str(size)] * size else None
    ranks = wait(f"a learner of {size} pods", 240, find)
    before = wait(f"it has joined with {size} pods", 180, lambda: heard(namespace, 0))["pushesMerged"]
    wait(f"its work is merged with {size} pods", 90, lambda: heard(namespace, 0)["pushesMerged"] > before)
    return identity(ranks)[0]


def torchrun_restarts_in_place():
    with documented_job() as (namespace, job, interpreter, weights):
        job["spec"]["learners"]["pools"][0]["minPodsPerLearner"] = 1
        namespace.apply(job)
        trains_with(namespace, 2)
        stays = next(pod for pod in pods(namespace)[0].values() if pod["spec"]["nodeName"] == NODES[0])
        with kube.node_stopped():
            check(trains_with(namespace, 1) == (kube.uid(stays), 0), "the remaining pod was replaced")
        check(trains_with(namespace, 2) == (kube.uid(stays), 0), "the pod was replaced for the growth")
        finished(namespace, interpreter, weights)


if __name__ == "__main__":
    kube.main(torchrun_restarts_in_place)
