"""Checks on a real kubelet what happens around a custom trainer: its data keeps its owner and mode, a notice reaches
it behind a shell, and a pod that cannot start is named with the kubelet's reason."""
import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

import yaml

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, shell
from lib.kube import Namespace, Release, check, uid, wait
from lib.settings import NODES, VOLUMES_DIR
from test_storage import BUILD

Object = dict[str, Any]
NAMESPACE = "trainer"
JOB = "trainer"
FOREVER = {"tokenBudget": 10**9}
# The shell stays in front of the trainer, and dies of a SIGTERM without passing it on.
TRAIN = [*shell.COMMAND, "cd / && /usr/bin/diloco-worker learn; exit"]


@contextlib.contextmanager
def dataset(namespace: Namespace, name: str) -> Iterator[pathlib.Path]:
    """Offer a user's folder as a claim. The kubelet applies fsGroup to `local` volumes, but not to hostPath."""
    folder = VOLUMES_DIR / f"{NAMESPACE}-{name}"
    folder.mkdir(mode=0o755)
    (folder / "private").touch(mode=0o600)
    (folder / "text.txt").write_text(kube.real_text())
    for path in (folder, *folder.iterdir()):
        os.chown(path, 1000, 1000)
    node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODES[0]]}]}
    common = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": folder.name}, "spec": {
        **common, "capacity": {"storage": "1Gi"}, "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [node]}}}})
    namespace.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        **common, "volumeName": folder.name, "resources": {"requests": {"storage": "1Gi"}}}})
    try:
        yield folder
    finally:
        kube.kubectl("delete", "pv", folder.name, "--wait=false")
        shutil.rmtree(folder)


def permissions(folder: pathlib.Path) -> list[tuple[str, int, int, str]]:
    return [(path.name, path.stat().st_uid, path.stat().st_gid, oct(path.stat().st_mode))
            for path in (folder, *sorted(folder.iterdir()))]


def pool(name: str, volume: Object, is_read_only: bool, **spec: Any) -> Object:
    template = kube.pod_template(cpu="100m", **spec)
    template["spec"]["volumes"] = [shell.VOLUME, {"name": "data", **volume}]
    template["spec"]["containers"][0].update(
        command=TRAIN, volumeMounts=[shell.MOUNT, {"name": "data", "mountPath": "/data", "readOnly": is_read_only}])
    return {"name": name, "replicas": 1, "template": template}


def submitted_pool(namespace: Namespace, claim: str) -> Object:
    """Return the pool that `diloco submit --data` renders, with a command for an image that has no Python."""
    diloco = BUILD / "bin" / "diloco"
    written = pool(claim, {}, True)
    spec = written["template"]["spec"]
    spec["volumes"], spec["containers"][0]["volumeMounts"] = [shell.VOLUME], [shell.MOUNT]
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as folder:
        pathlib.Path(folder, "job.yaml").write_text(yaml.safe_dump(kube.job(JOB, replicas=1, pools=[written])))
        options = ["--dry-run", "--data", claim, "--image", kube.image("diloco-worker")]
        printed = subprocess.run([diloco, "submit", "job.yaml", *options, "--", "true"], cwd=folder, check=True,
                                 capture_output=True, text=True).stdout
    job, *parts = yaml.safe_load_all(printed)
    for part in parts:
        namespace.apply(part)
    rendered: Object = job["spec"]["learners"]["pools"][0]
    rendered["template"]["spec"]["containers"][0]["command"] = TRAIN
    return rendered


def notice_reaches_the_trainer(namespace: Namespace, pod: Object) -> None:
    def entry() -> Object:
        return next((it for it in namespace.page(JOB)["learners"] if it["uid"] == uid(pod)), {})
    wait("its work is merged", 120, lambda: entry().get("pushesMerged", 0) > 0, every=1)
    namespace.kubectl("delete", "pod", pod["metadata"]["name"])
    wait("its last steps are merged", 90, lambda: entry()["tokensMerged"] >= entry()["tokens"] - 1, every=1)
    log = namespace.kubectl("logs", f"{JOB}-syncer-0").stdout
    check(f"uid={uid(pod)} why=preempted" in log, "the learner said no goodbye")


def trainers_leave_their_data_alone() -> None:
    check(kube.OWN_CLUSTER, "needs folders on a node")
    with Release.serving(NAMESPACE), Namespace(NAMESPACE) as namespace, contextlib.ExitStack() as stack:
        shell.provide(namespace)
        names = ("submitted", "read-only", "writable")
        folders = {name: stack.enter_context(dataset(namespace, name)) for name in names}
        before = {name: permissions(folder) for name, folder in folders.items()}
        claims = {name: {"persistentVolumeClaim": {"claimName": name}} for name in names}
        pools = [submitted_pool(namespace, "submitted"), pool("read-only", claims["read-only"], True),
                 pool("writable", claims["writable"], False),
                 pool("stuck", {"configMap": {"name": "missing"}}, True)]
        namespace.apply(kube.job(JOB, replicas=4, pools=pools, training=FOREVER, sync={"quorum": 1}))
        wait("three learners have joined", 180, lambda: len(namespace.page(JOB)["learners"]) == 3, every=1)
        changed = [name for name, folder in folders.items() if permissions(folder) != before[name]]
        check(changed == ["writable"], f"the kubelet changed {changed}")

        def is_named() -> bool:
            _, reason, message = namespace.condition(JOB, "Degraded")
            check(reason == "StartSlow" and f"{NODES[0]}: FailedMount" in message and "missing" in message, message)
            return True
        wait("the pod that cannot start is named", 150, is_named, every=1)
        notice_reaches_the_trainer(namespace, namespace.running(JOB)[2])


if __name__ == "__main__":
    kube.main(trainers_leave_their_data_alone)
