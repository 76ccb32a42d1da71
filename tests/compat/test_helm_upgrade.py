"""`helm upgrade` from the chart and images of $OLD_TREE under a running job: no pod restarts, the job keeps its
settings, and no committed round is lost while its pods are replaced one by one. Run by upgrade.sh."""
import json
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "cluster"))
import test_storage
from lib import kube, nodes
from lib.kube import Namespace, Release, check, wait
from lib.walkthrough import Page
from stored_run import CURRENT, check_kept, commits, query, schema

OLD_TREE = Path(os.environ["OLD_TREE"])
JOB = "first"
SYNCER = f"{JOB}-syncer-0"


class OldRelease(Release):
    def install(self):
        for archive in (OLD_TREE / "build" / "release" / "images").glob("*.tar"):
            nodes.import_image(archive)
        values = [f"--set={key}={value}" for key, value in (self.values | {"images.tag": "old"}).items()]
        kube.helm("install", self.name, OLD_TREE / "helm" / "diloco", "-n", self.namespace, "--create-namespace",
                  "--wait", *values, timeout=300)

    def upgrade(self):
        """--reuse-values hides the defaults of values that the new chart has added."""
        kube.helm("upgrade", self.name, kube.ROOT / "helm" / "diloco", "-n", self.namespace, "--reuse-values",
                  f"--set=images.tag={kube.IMAGE_TAG}", "--wait", timeout=300)
        wait("a new operator leads", 120, lambda: all(map(is_new, self.pods())) and self.leader())

    def key(self):
        return Namespace(self.namespace).get("secret", f"{self.name}-operator-key")["data"]


def is_new(pod):
    return pod is not None and pod["spec"]["containers"][0]["image"].endswith(f":{kube.IMAGE_TAG}")


def processes(namespace):
    return {(kube.uid(pod), kube.restarts(pod)) for pod in namespace.list("pods", f"diloco.dev/job={JOB}")}


def state_folder(namespace):
    volume = namespace.get("pv", namespace.get("pvc", f"state-{SYNCER}")["spec"]["volumeName"])
    return next(Path(volume["spec"]["hostPath"]["path"]).rglob("tape.db")).parent


def both_learners_train(namespace, folder, before):
    """Wait for new merges with each learner's pushes, check that `before` is still there, and return all commits."""
    (last,), = query(folder, "SELECT max(round) FROM commits")
    recent = f"SELECT DISTINCT uid FROM participants JOIN commits USING(fragment, version) WHERE round > {last}"
    wait("merges from both learners", 120, lambda: len(
        {(kube.uid(pod),) for pod in namespace.running(JOB).values()} & set(query(folder, recent))) == 2)
    after = commits(folder)
    check(before < after, f"lost versions: {sorted(before - after)}")
    return after


def upgrade_under_a_running_job():
    job = kube.job(JOB, replicas=2, training={"tokenBudget": 10**9})
    job["spec"]["sync"] = {"fragments": 4, "warmup": {"steps": 0}}  # The rest are the old version's defaults.
    with OldRelease("diloco", "diloco-system") as release, Namespace("upgrade") as namespace:
        namespace.apply(job)
        wait("the job trains", 180, lambda: namespace.job(JOB).get("status", {}).get("syncer", {}).get("round", 0) > 8)
        folder = state_folder(namespace)
        committed = both_learners_train(namespace, folder, set())
        key, pods, spec, old_schema = release.key(), processes(namespace), namespace.job(JOB)["spec"], schema(folder)

        release.upgrade()
        wait("the new operator has reconciled the job", 120,
             lambda: is_new(namespace.get("statefulset", f"{JOB}-syncer")["spec"]["template"]))
        for server_side in (True, False):  # As GitOps tools do at every sync.
            namespace.apply(job, server_side=server_side)
        check_kept(spec, namespace.job(JOB)["spec"])
        committed = both_learners_train(namespace, folder, committed)
        check(release.key() == key, "the signing key changed")
        check(processes(namespace) == pods, "the upgrade restarted a pod")

        namespace.kubectl("delete", "pod", namespace.running(JOB)[1]["metadata"]["name"])
        wait("a new learner", 120, lambda: is_new(namespace.running(JOB).get(1)))
        committed = both_learners_train(namespace, folder, committed)
        check(schema(folder) == old_schema and not is_new(namespace.get("pod", SYNCER)), "the syncer was replaced too")

        namespace.kubectl("delete", "pod", SYNCER)
        wait("a new syncer", 120, lambda: is_new(pod := namespace.get("pod", SYNCER)) and kube.ready(pod))
        committed = both_learners_train(namespace, folder, committed)
        check(schema(folder) == CURRENT, "the state was not migrated")
        check(not is_new(namespace.running(JOB)[0]), "the old learner did not survive")
        check(len(query(folder, "SELECT * FROM specs")) == 1, "the new syncer runs with other settings")

        (tokens,), = query(folder, "SELECT tokens FROM totals")
        budget = {"spec": {"training": {"tokenBudget": tokens + 200000}}}
        namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", json.dumps(budget))
        wait("the job succeeds", 240, lambda: namespace.phase(JOB) == "Succeeded")
        losses = dict(query(folder, "SELECT which, loss FROM evaluations"))
        check(committed < commits(folder) and losses["last"] < 3, f"versions are missing, or the loss is {losses}")
        check(not query(folder, "SELECT * FROM coverage_faults"), "data was lost or counted twice")
        print(f"{len(committed)} versions kept; validation loss {losses}")


def a_job_keeps_its_maximum_and_its_sized_syncers():
    """Its pool asks for more learners than the usual maximum. They select no node, so cost nothing."""
    nowhere = {"spec": {"nodeSelector": {"diloco.test/nowhere": "true"}}}
    pools = [{"name": "spare", "replicas": 0, "scavenge": {"max": 40}, "template": nowhere},
             {"name": "steady", "replicas": 1, "template": kube.pod_template()}]
    job = kube.job(JOB, replicas=1, pools=pools,
                   training={"tokenBudget": 10**9, "batchSequences": 1, "model": {"width": 256, "layers": 3}})
    del job["spec"]["learners"]["max"], job["spec"]["syncer"]["template"]
    with OldRelease("diloco", "diloco-system") as release, Namespace("older") as namespace:
        def running():
            pods = namespace.list("pods", f"diloco.dev/job={JOB}")
            return {(kube.uid(pod), kube.restarts(pod)) for pod in pods if pod["spec"].get("nodeName")}

        def rounds():
            return namespace.job(JOB).get("status", {}).get("syncer", {}).get("round", 0)

        def maximum():
            told = next(one["data"]["job.json"] for one in namespace.list("configmaps", f"diloco.dev/job={JOB}"))
            return json.loads(told)["spec"]["learners"]["max"]

        namespace.apply(job)
        wait("the job trains", 300, lambda: rounds() > 4)
        pods, before = running(), maximum()
        release.upgrade()
        wait("the new operator has reconciled the job", 120,
             lambda: is_new(namespace.get("statefulset", f"{JOB}-syncer")["spec"]["template"]))
        seen = rounds()
        wait("more rounds", 300, lambda: rounds() > seen + 4)
        check(running() == pods, "the upgrade restarted a pod")
        check(maximum() == before == 41, f"learners.max went from {before} to {maximum()}")


def a_pinned_syncer_image_still_exports():
    pinned = {"spec": {"containers": [{"name": "syncer", "image": f"{kube.IMAGE_PREFIX}/diloco-syncer:old"}]}}
    name = test_storage.JOB
    with OldRelease("diloco", "diloco-system") as release, Namespace("pinned") as namespace:
        namespace.apply(kube.job(name, replicas=1, training=test_storage.ENDLESS, syncer={"template": pinned},
                                 pools=test_storage.custom_pools()))
        test_storage.await_rounds(namespace)
        release.upgrade()
        wait("the new operator has reconciled the job", 120, lambda: "diloco.dev/export-image" in namespace.get(
            "statefulset", f"{name}-syncer")["metadata"].get("annotations", {}))
        namespace.kubectl("delete", "pod", f"{name}-syncer-0")  # The old image then runs with the new template.
        wait("the syncer", 120, lambda: (pod := namespace.get("pod", f"{name}-syncer-0")) and kube.ready(pod))
        early = test_storage.download(namespace)
        test_storage.patch(namespace, training={"tokenBudget": test_storage.progress(namespace, "tokens") + 100000})
        test_storage.await_phase(namespace, "Succeeded")
        final = test_storage.weights_in([test_storage.volume_of(namespace, f"state-{name}-syncer-0")])
        check(test_storage.output_of(namespace) == final != early, "the claim lacks the final weights")


def the_walkthrough():
    with OldRelease("diloco", "diloco-system"), Namespace("team") as namespace, Page("upgrade", namespace) as page:
        (page.folder / "job.yaml").write_text(page.blocks("yaml")[0])
        page.run("kubectl apply")
        wait("the job trains", 180, lambda: namespace.job(JOB).get("status", {}).get("syncer", {}).get("round", 0) > 8)
        folder = state_folder(namespace)
        committed, pods = both_learners_train(namespace, folder, set()), processes(namespace)
        page.run("helm upgrade")
        wait("the new operator has reconciled the job", 120,
             lambda: is_new(namespace.get("statefulset", f"{JOB}-syncer")["spec"]["template"]))
        page.run("kubectl get pods")
        check(processes(namespace) == pods, "the upgrade restarted a pod")
        page.run("kubectl delete pod")
        wait("a new syncer", 120, lambda: is_new(pod := namespace.get("pod", SYNCER)) and kube.ready(pod))
        both_learners_train(namespace, folder, committed)
        wait("the job is ready", 60, lambda: namespace.condition(JOB, "Ready")[0] == "True")
        page.run("kubectl get ddj")
        page.clean_up()


if __name__ == "__main__":
    kube.main(upgrade_under_a_running_job, a_job_keeps_its_maximum_and_its_sized_syncers,
              a_pinned_syncer_image_still_exports, the_walkthrough)
