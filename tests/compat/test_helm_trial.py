"""`helm upgrade` from $OLD_TREE in the middle of a rollout's trial restarts no pod, and the rollout then completes.
Run by upgrade.sh."""
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "cluster"))
from lib import kube
from lib.kube import Namespace, check, wait
from test_helm_upgrade import JOB, OldRelease, is_new, processes


def upgrade_during_a_trial():
    job = kube.job(JOB, replicas=2, training={"tokenBudget": 10**9})
    with OldRelease("diloco", "diloco-system") as release, Namespace("trial") as namespace:
        def status(section, key):
            return namespace.job(JOB).get("status", {}).get(section, {}).get(key, 0)

        def learners():
            return {kube.uid(pod) for pod in namespace.running(JOB).values()}

        namespace.apply(job)
        wait("the job trains", 180, lambda: status("syncer", "round") > 8 and status("learners", "connected") == 2)
        first = learners()
        # The trial cannot start until this ConfigMap exists, so it lasts as long as the upgrade does.
        container = job["spec"]["learners"]["pools"][0]["template"]["spec"]["containers"][0]
        container["image"] = f"{kube.IMAGE_PREFIX}/diloco-worker:old"  # A pod that has not run follows the default.
        container["envFrom"] = [{"configMapRef": {"name": "go"}}]
        namespace.apply(job)
        trial, = wait("a trial", 120, lambda: {kube.uid(pod) for pod in namespace.list(
            "pods", "diloco.dev/role=learner")} - first)
        wait("the replaced pods are gone", 120, lambda: len(processes(namespace)) == 4)
        pods = processes(namespace)
        release.upgrade()
        wait("the new operator has reconciled the job", 120,
             lambda: is_new(namespace.get("statefulset", f"{JOB}-syncer")["spec"]["template"]))
        rounds = status("syncer", "round")
        wait("more rounds", 120, lambda: status("syncer", "round") > rounds + 8)
        check(processes(namespace) == pods and status("learners", "outdated") == 1,
              f"the upgrade restarted a pod: {pods ^ processes(namespace)}")
        namespace.kubectl("create", "configmap", "go")
        wait("the rollout completes", 300, lambda: not learners() & first and len(learners()) == 2)
        check(trial in learners(), "the trial was replaced")


if __name__ == "__main__":
    kube.main(upgrade_during_a_trial)
