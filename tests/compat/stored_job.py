"""Record a suspended job's Kubernetes objects and volumes, as a fixture of the chart and images of $OLD_TREE.

    tests/compat/upgrade.sh BUILD record    writes fixtures/job-COMMIT.tar.xz for the last release (needs root)

tests/cluster/test_stored_jobs.py restores and resumes it.
"""
import json
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "cluster"))
from lib import kube
from lib.kube import Namespace, wait
from stored_run import FIXTURES, call
from test_helm_upgrade import OLD_TREE, OldRelease
from test_stored_jobs import JOB, RESOURCES, set_suspended, tape_folder


def owned_objects(namespace):
    listed = json.loads(namespace.kubectl("get", ",".join(RESOURCES.values()), "-o", "json",
                                          "--show-managed-fields").stdout)["items"]
    return [one for one in listed if JOB in one["metadata"]["name"]]


def record():
    """The job leaves most fields to the old version's defaults."""
    job = kube.job(JOB, replicas=1, syncer={"keepPushes": True},
                   training={"tokenBudget": 10**9, "model": {"width": 8, "layers": 1}})
    job["spec"]["sync"] = {"fragments": 2, "interval": 8, "warmup": {"steps": 0}}
    del job["spec"]["learners"]["max"], job["spec"]["syncer"]["shards"], job["spec"]["syncer"]["storage"]
    with (OldRelease("diloco", "diloco-system"), Namespace(f"stored-{OLD_TREE.name}") as namespace,
          tempfile.TemporaryDirectory(prefix="diloco-fixture-") as name):
        namespace.apply(job)
        wait("the job trains", 300, lambda: namespace.job(JOB).get("status", {}).get("syncer", {}).get("round", 0) > 12)
        set_suspended(namespace, True)
        folder, objects = Path(name), owned_objects(namespace)
        (folder / "objects.json").write_text(json.dumps(objects, indent=1))
        for claim in (one for one in objects if one["kind"] == "PersistentVolumeClaim"):
            volume = namespace.get("pv", claim["spec"]["volumeName"])["spec"]["hostPath"]["path"]
            shutil.copytree(volume, folder / "volumes" / claim["metadata"]["name"])
        copy = shutil.copytree(tape_folder(folder / "volumes"), folder / "copy")
        call(OLD_TREE / "build/release/bin/diloco-export", "--state-dir", copy, "--out", folder / "expected")
        with tarfile.open(FIXTURES / f"job-{OLD_TREE.name}.tar.xz", "w:xz") as archive:
            for part in ("objects.json", "volumes", "expected"):
                archive.add(folder / part, part)


if __name__ == "__main__":
    kube.main(record)
