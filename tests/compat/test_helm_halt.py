"""`helm upgrade` from $OLD_TREE keeps a halted rollout halted, and restarts no pod. Run by upgrade.sh."""
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "cluster"))
from lib import kube
from lib.kube import Namespace, check, wait
from test_helm_upgrade import JOB, OldRelease, processes


def upgrade_during_a_halt():
    job = kube.job(JOB, replicas=2, training={"tokenBudget": 10**9})
    with OldRelease("diloco", "diloco-system") as release, Namespace("halt") as namespace:
        def status(section, key):
            return namespace.job(JOB).get("status", {}).get(section, {}).get(key, 0)

        def halt():
            return "".join(one["message"] for one in namespace.job(JOB)["status"]["conditions"]
                           if one["reason"] == "RolloutHalted" and one["type"] == "Degraded")

        def classes():
            return {pod["spec"].get("priorityClassName") for pod in namespace.running(JOB).values()}

        namespace.apply(job)
        wait("the job trains", 180, lambda: status("syncer", "round") > 8 and status("learners", "connected") == 2)
        name = f"later-{namespace.name}"
        job["spec"]["learners"]["pools"][0]["template"]["spec"]["priorityClassName"] = name
        namespace.apply(job)
        wait("the halt", 180, lambda: name in halt() and status("learners", "connected") == 2)
        wait("the replaced pods are gone", 120, lambda: len(processes(namespace)) == 4)
        pods = processes(namespace)
        namespace.kubectl("create", "priorityclass", name, "--value=0")  # A second trial would pass.
        try:
            release.upgrade()
            wait("the halt keeps its cause, and names the command", 120,
                 lambda: name in halt() and "accept-edit" in halt())
            rounds = status("syncer", "round")
            wait("more rounds", 120, lambda: status("syncer", "round") > rounds + 24)
            check(processes(namespace) == pods and name in halt(),
                  f"the upgrade restarted a pod: {pods ^ processes(namespace)}")
            namespace.kubectl("annotate", f"ddj/{JOB}", "diloco.dev/accept-edit=1")
            wait("the rollout completes", 300, lambda: classes() == {name} and status("learners", "connected") == 2)
        finally:
            namespace.kubectl("delete", "priorityclass", name)


if __name__ == "__main__":
    kube.main(upgrade_during_a_halt)
