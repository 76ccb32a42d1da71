"""Applies edited manifests on a real API server, client-side and server-side, and checks the pods and the status."""
import concurrent.futures
import json
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube
from lib.kube import Namespace, Release, check, uid, wait

NAMESPACE = "edits"


def edit_pools(namespace, name, flags):
    def apply(pools, **learners):
        job = kube.job(name, training={"tokenBudget": 10**9, "evaluationSeconds": 0})
        job["spec"]["learners"] = {**learners, "pools": [
            {"name": pool, "replicas": count, "template": kube.pod_template(step_seconds=0.5)}
            for pool, count in pools.items()]}
        return namespace.kubectl("apply", *flags, "-f", "-", text=json.dumps(job))

    def settles(**wanted):
        """Wait until the pods, the status and the scale subresource agree, and return each pool's pods."""
        def look():
            job, pods = namespace.job(name), {}
            for pod in namespace.learners(name, living=False).values():
                pods.setdefault(pod["metadata"]["labels"]["diloco.dev/pool"], set()).add(uid(pod))
            status = job.get("status", {})
            said = {pool["name"]: pool["connected"] for pool in status.get("learners", {}).get("pools", [])}
            check({pool: len(ids) for pool, ids in pods.items()} == wanted == said, f"pods {pods}, status {said}")
            check(job["spec"]["learners"].get("replicas") == sum(wanted.values()), "learners.replicas is stale")
            return status["observedGeneration"] == job["metadata"]["generation"] and pods
        return wait(f"{name} settles at {wanted}", 120, look)

    apply({"steady": 1, "spot": 1}, max=2)
    first = settles(steady=1, spot=1)
    # The minimum is above the value that the operator derived, and the maximum above what the syncer started with.
    apply({"steady": 2, "spot": 2}, min=3, max=4)
    raised = settles(steady=2, spot=2)
    check(all(first[pool] < raised[pool] for pool in first), "raising the pools restarted a learner")
    namespace.kubectl("scale", f"ddj/{name}", "--replicas=3")
    scaled = settles(steady=2, spot=1)
    apply({"steady": 2, "spot": 2}, max=4)
    check(settles(steady=2, spot=1) == scaled, "an unrelated edit restarted a learner")
    apply({"spot": 1}, max=4)
    check(settles(spot=1)["spot"] == scaled["spot"], "removing another pool restarted the spot learner")


def pools_follow_the_manifest():
    with Release.serving(NAMESPACE), Namespace(NAMESPACE) as namespace, concurrent.futures.ThreadPoolExecutor() as jobs:
        list(jobs.map(edit_pools, [namespace] * 2, ["client", "server"], [[], ["--server-side"]]))


if __name__ == "__main__":
    kube.main(pools_follow_the_manifest)
