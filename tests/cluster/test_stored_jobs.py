"""Jobs that earlier releases suspended (tests/compat/fixtures) stay suspended under this operator, and then resume with
their settings, volumes and versions."""
import base64
import contextlib
import json
import pathlib
import sys
import tempfile
import urllib.request

sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[1] / name) for name in ("cluster", "compat")]
from lib import cluster, kube
from lib.kube import Namespace, Release, check, wait
from lib.settings import STORAGE_CLASS, VOLUMES_DIR
from stored_run import CURRENT, FIXTURES, call, check_kept, commits, query, schema, tensors
from test_storage import BUILD

JOB = "resting"
# What a suspended job consists of, with each kind's folder in etcd. The job comes first because it owns the others.
RESOURCES = {"DecoupledDiLoCoJob": kube.KIND, "ConfigMap": "configmaps", "Secret": "secrets", "Service": "services",
             "PersistentVolumeClaim": "persistentvolumeclaims", "StatefulSet": "statefulsets",
             "PodDisruptionBudget": "poddisruptionbudgets", "NetworkPolicy": "networkpolicies"}
ETCD_FOLDERS = RESOURCES | {"DecoupledDiLoCoJob": "diloco.dev/decoupleddilocojobs", "Service": "services/specs"}


def tape_folder(volumes):
    return next(volumes.rglob("tape.db")).parent


def set_suspended(namespace, is_suspended):
    namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", json.dumps({"spec": {"suspend": is_suspended}}))
    if is_suspended:
        wait(f"{namespace.name} is suspended", 300, lambda: namespace.phase(JOB) == "Suspended")


def put_into_etcd(one):
    """The API server would give a created object a new uid, today's defaults and no status."""
    metadata = one["metadata"]
    del metadata["resourceVersion"]
    entry = {"key": f"/registry/{ETCD_FOLDERS[one['kind']]}/{metadata['namespace']}/{metadata['name']}",
             "value": json.dumps(one)}
    body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in entry.items()})
    urllib.request.urlopen(f"{cluster.etcd_url()}/v3/kv/put", body.encode(), timeout=60).close()


class StoredJob:
    """A fixture, restored into its namespace."""

    def __init__(self, fixture, stack):
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="stored-", dir=VOLUMES_DIR))
        call("tar", "-xf", fixture, "-C", self.folder)
        call("chmod", "-R", "a+rwX", self.folder)  # hostPath volumes ignore fsGroup.
        self.state = tape_folder(self.folder / "volumes")
        self.objects = json.loads((self.folder / "objects.json").read_text())
        self.namespace = stack.enter_context(Namespace(self.objects[0]["metadata"]["namespace"]))
        del self.objects[0]["status"]["message"]  # Its return shows that the operator has reconciled the job.
        # The garbage collector deletes an object whose owner is missing, and the StatefulSet owns claims.
        for one in sorted(self.objects, key=lambda one: one["kind"] == "PersistentVolumeClaim"):
            if one["kind"] == "PersistentVolumeClaim":
                one["spec"]["volumeName"] = self.offer_volume(one["metadata"])
            if one["kind"] != "Secret":  # This operator has another signing key. The manual says to delete it then.
                put_into_etcd(one)

    def offer_volume(self, claim):
        name = f"{self.folder.name}-{claim['name']}".replace("_", "0")
        kube.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": STORAGE_CLASS,
            "hostPath": {"path": str(self.folder / "volumes" / claim["name"])},
            "claimRef": {key: claim[key] for key in ("namespace", "name", "uid")}}})
        return name

    def check_objects(self):
        """The job has kept its spec and its claims, and has no other claim."""
        def claims(objects):
            return {(one["metadata"]["uid"], one["spec"]["resources"]["requests"]["storage"]) for one in objects}

        spec = {key: value for key, value in self.objects[0]["spec"].items() if key != "suspend"}
        check_kept(spec, self.namespace.job(JOB)["spec"])
        stored = claims(one for one in self.objects if one["kind"] == "PersistentVolumeClaim")
        check(stored and claims(self.namespace.list("pvc")) == stored, f"{self.namespace.name} has other claims")

    def check_suspended(self):
        name, status = self.namespace.name, self.namespace.job(JOB)["status"]
        check(status["phase"] == "Suspended" and not self.namespace.list("pods"), f"{name} has woken up: {status}")
        check(status["syncer"]["tokens"] == self.objects[0]["status"]["syncer"]["tokens"], f"{name}: {status}")
        self.check_objects()
        call(BUILD / "bin/diloco-export", "--state-dir", self.state, "--out", self.folder / "exported")
        check_kept(tensors(self.folder / "expected"), tensors(self.folder / "exported"))

    def resume(self):
        self.before = commits(self.state)
        (self.settings,), = query(self.state, "SELECT spec FROM specs ORDER BY rowid DESC LIMIT 1")
        call("chmod", "-R", "a+rwX", self.folder)
        set_suspended(self.namespace, False)

    def check_resumed(self):
        name, rounds = self.namespace.name, self.objects[0]["status"]["syncer"]["round"]
        wait(f"{name} trains on", 300, lambda: self.namespace.page(JOB)["round"] > rounds + 12, every=1)
        images = {one["image"] for pod in self.namespace.list("pods") for one in pod["spec"]["containers"]}
        check(all(image.endswith(f":{kube.IMAGE_TAG}") for image in images), f"{name} runs {images}")
        set_suspended(self.namespace, True)
        self.check_objects()
        check(schema(self.state) == CURRENT and self.before < commits(self.state), f"{name} has lost versions")
        check(not query(self.state, "SELECT * FROM coverage_faults"), f"{name} has lost data or counted it twice")
        (settings,), = query(self.state, "SELECT spec FROM specs ORDER BY rowid DESC LIMIT 1")
        check_kept(json.loads(self.settings)["spec"]["training"], json.loads(settings)["spec"]["training"])
        call(BUILD / "bin/diloco", "replay", self.state, "--verify-only")


def suspended_jobs_of_earlier_releases_resume():
    if not kube.OWN_CLUSTER:
        print("NOT RUN stored jobs: they are restored through the test cluster's etcd")
        return
    with contextlib.ExitStack() as stack:
        jobs = [StoredJob(fixture, stack) for fixture in sorted(FIXTURES.glob("job-*.tar.xz"))]
        check(jobs, "there is no fixture")
        stack.enter_context(Release.serving(*(job.namespace.name for job in jobs)))
        for job in jobs:
            wait(f"the operator has reconciled {job.namespace.name}", 120,
                 lambda job=job: job.namespace.job(JOB)["status"].get("message"))
            job.check_suspended()
            job.resume()
        for job in jobs:
            job.check_resumed()


if __name__ == "__main__":
    kube.main(suspended_jobs_of_earlier_releases_resume)
