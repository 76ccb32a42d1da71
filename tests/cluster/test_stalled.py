"""A job whose learner spends the budget without any merge ends as Failed, and says why."""
from lib import kube
from lib.kube import Namespace, Release, check, wait

JOB = "stalled"


def a_job_that_stops_merging_fails() -> None:
    # The quorum needs two learners, and the second one's pod fits no node.
    absent = kube.pod_template()
    absent["spec"]["nodeSelector"] = {"diloco.dev/test": "no-such-node"}
    pools = [{"name": "here", "replicas": 1, "template": kube.pod_template(step_seconds=0.05)},
             {"name": "absent", "replicas": 1, "template": absent}]
    with Release.serving("stalled"), Namespace("stalled") as namespace:
        namespace.apply(kube.job(JOB, replicas=2, shards=2, pools=pools, training={"tokenBudget": 30000},
                                 sync={"quorum": 2, "finishSeconds": 4}))
        wait("the job's end", 180, lambda: namespace.phase(JOB) in ("Succeeded", "Failed"))
        status, reason, message = namespace.condition(JOB, "Failed")
        check((status, reason) == ("True", "SyncerFailed"), f"{namespace.job(JOB)['status']}")
        check("merging has stopped" in message, message)
        check("MERGED" in namespace.kubectl("get", "ddj", JOB).stdout, "kubectl get has no column for the merged share")


if __name__ == "__main__":
    kube.main(a_job_that_stops_merging_fails)
