"""Checks against real admission plugins, controllers and DNS that a corrected job recovers without further help."""
import json
import os
import sys
from typing import Any

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube
from lib.kube import Namespace, Release, check, wait
from test_storage import BUILD, exported

FOREVER = {"tokenBudget": 10**9}
LONG_SPACE, LONG_JOB = "n" * 63, "j" * 45


def policy(kind: str, spec: dict[str, Any]) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": "team"}, "spec": spec}


def syncer(memory: str) -> dict[str, Any]:
    return {"template": {"spec": {"containers": [{"name": "syncer", "resources": {"requests": {"memory": memory}}}]}}}


def edit(namespace: Namespace, job: str, **spec: Any) -> None:
    namespace.kubectl("patch", "ddj", job, "--type=merge", "-p", json.dumps({"spec": spec}))


def progress(namespace: Namespace, job: str) -> dict[str, Any]:
    return dict(namespace.job(job).get("status", {}).get("syncer", {}))


def wait_for_rounds(namespace: Namespace, job: str) -> None:
    before = progress(namespace, job).get("round", 0)
    wait(f"{job} merges", 120, lambda: progress(namespace, job).get("round", 0) > before
         and namespace.condition(job, "Ready")[0] == "True", every=1)


def wait_for_reason(namespace: Namespace, job: str, reason: str) -> None:
    wait(f"{job} reports {reason}", 90, lambda: namespace.condition(job, "Degraded")[1] == reason, every=1)


def learners_give_quota_back() -> None:
    with Namespace("quota") as namespace:
        namespace.apply(policy("ResourceQuota", {"hard": {"requests.memory": "320Mi"}}))
        namespace.apply(kube.job("a", replicas=4, training=FOREVER, syncer=syncer("64Mi")))
        wait_for_rounds(namespace, "a")
        edit(namespace, "a", syncer=syncer("200Mi"))
        wait("the larger syncer runs", 150, lambda: "200Mi" in json.dumps(pod := namespace.get("pod", "a-syncer-0"))
             and kube.ready(pod), every=1)
        wait("one learner is left", 60, lambda: len(namespace.running("a")) == 1, every=1)
        wait_for_rounds(namespace, "a")


def learners_pause_during_an_outage() -> None:
    budget, step_tokens = 40000, 128
    with Namespace("outage") as namespace:
        namespace.apply(policy("ResourceQuota", {"hard": {"requests.memory": "1Gi"}}))
        namespace.apply(kube.job("a", replicas=2, training={"tokenBudget": budget}))
        wait_for_rounds(namespace, "a")
        edit(namespace, "a", syncer=syncer("2Gi"))
        wait_for_reason(namespace, "a", "QuotaExceeded")
        check("mergedShare" not in progress(namespace, "a"), f"{progress(namespace, 'a')}")
        for pod in namespace.running("a").values():
            wait("it pauses", 120, lambda name=pod["metadata"]["name"]:
                 "training pauses" in namespace.kubectl("logs", name).stdout, every=2)
        edit(namespace, "a", syncer=syncer("64Mi"))
        wait("the job succeeds", 180, lambda: namespace.phase("a") == "Succeeded", every=1)
        final = progress(namespace, "a")
        check(budget <= final["tokens"] <= budget + 40 * step_tokens and "loss" in final, f"{final}")


def every_pod_fits_a_limit_range() -> None:
    with Namespace("range") as namespace:
        namespace.apply(policy("LimitRange", {"limits": [{"type": "Container", "min": {"memory": "128Mi"}}]}))
        template = kube.pod_template(step_seconds=0.05)
        del template["spec"]["containers"][0]["resources"]
        namespace.apply(kube.job("a", replicas=1, training={"tokenBudget": 8000},
                                 pools=[{"name": "p", "replicas": 1, "template": template}]))
        wait("the job succeeds", 180, lambda: namespace.phase("a") == "Succeeded", every=1)
        check(exported(BUILD / "bin" / "diloco", "export", "ddj/a", "-n", namespace.name), "no weights")


def typos_are_corrected_and_an_unready_syncer_is_evicted() -> None:
    def job(storage: dict[str, str], **pod: Any) -> dict[str, Any]:
        pools = [{"name": "p", "replicas": 1, "template": kube.pod_template(**pod)}]
        return dict(kube.job(LONG_JOB, replicas=1, training=FOREVER, pools=pools, syncer={"storage": storage}))

    with Namespace(LONG_SPACE) as namespace:
        namespace.apply(job({"storageClassName": "ssd"}))
        wait_for_reason(namespace, LONG_JOB, "VolumePending")
        namespace.kubectl("delete", "ddj", LONG_JOB)
        wait("no claim is left", 60, lambda: not namespace.list("pvc"))
        namespace.apply(job({}, nodeSelector={"diloco.dev/nowhere": "true"}))
        wait_for_reason(namespace, LONG_JOB, "Unschedulable")
        namespace.apply(job({}))
        wait_for_rounds(namespace, LONG_JOB)
        wait("the job is known to have trained", 30,
             lambda: "trained" in namespace.get("configmap", f"{LONG_JOB}-spec")["data"])
        edit(namespace, LONG_JOB, suspend=True)
        wait("it is suspended", 90, lambda: namespace.phase(LONG_JOB) == "Suspended", every=1)
        namespace.kubectl("delete", "pvc", f"state-{LONG_JOB}-syncer-0")
        edit(namespace, LONG_JOB, suspend=False)
        wait_for_reason(namespace, LONG_JOB, "StateLost")
        kube.evict(namespace.name, f"{LONG_JOB}-syncer-0")


if __name__ == "__main__":
    with Release.serving("quota", "outage", "range", LONG_SPACE):
        kube.main(learners_give_quota_back, learners_pause_during_an_outage, every_pod_fits_a_limit_range,
                  typos_are_corrected_and_an_unready_syncer_is_evicted)
