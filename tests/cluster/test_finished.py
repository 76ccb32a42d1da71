"""A finished job continues with a higher budget, and its weights outlive both the job and a second one of its name."""

import json
import os
import pathlib
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube
from lib.kube import Namespace, Release, check, wait
from test_storage import BUILD, ENDLESS, JOB, await_phase, await_rounds, download, exported, output_of, patch, volume_of

BUDGET = 4000


def diloco(namespace, command, *arguments):
    return [BUILD / "bin" / "diloco", command, f"ddj/{JOB}", "-n", namespace.name, *arguments]


def finished_weights_survive_their_job_and_its_successor():
    with Namespace("finished") as namespace:
        namespace.apply(kube.job(JOB, replicas=1, training={"tokenBudget": BUDGET}))
        await_phase(namespace, "Succeeded")
        early, claim = output_of(namespace), volume_of(namespace, f"{JOB}-output")
        patch(namespace, training={"tokenBudget": 2 * BUDGET})
        label = claim / "lineage.json"
        wait("the higher budget is used", 120, lambda: json.loads(label.read_text())["tokens"] >= 2 * BUDGET, every=1)
        await_phase(namespace, "Succeeded")
        final = output_of(namespace)
        check(final != early and json.loads(label.read_text())["finished"], "it did not export again")

        patch(namespace, ttlSecondsAfterFinished=0)
        wait("the TTL deletes the job", 120, lambda: not namespace.job(JOB), every=1)
        wait("its volume is gone", 120, lambda: not namespace.get("pvc", f"state-{JOB}-syncer-0"), every=1)
        check(download(namespace) == final, "the download from the claim has other weights")

        namespace.apply(kube.job(JOB, replicas=1, training=ENDLESS))
        await_rounds(namespace)
        kube.run(*diloco(namespace, "stop"))
        await_phase(namespace, "Stopped")
        (subfolder,) = claim.glob("run-*")
        check(output_of(namespace) == final, "the second job replaced the finished weights")
        check(subfolder.name in namespace.job(JOB)["status"]["message"], namespace.job(JOB)["status"]["message"])
        second = exported(*diloco(namespace, "export", "--run", subfolder.name.removeprefix("run-")))
        check(second == (subfolder / "model.safetensors").read_bytes() != final, "--run fetched other weights")
        with tempfile.TemporaryDirectory() as folder:
            pathlib.Path(folder, "model.safetensors").write_text("a model from elsewhere")
            refused = kube.run(*diloco(namespace, "export", "--run", "first", "--out", folder), ok=False)
            check(refused.returncode == 2 and "another run" in refused.stderr, refused.stderr)
        wait("the readers are gone", 60, lambda: not namespace.list("pods"), every=1)

        patch(namespace, suspend=True)
        await_phase(namespace, "Suspended")
        patch(namespace, suspend=False)
        await_rounds(namespace)


if __name__ == "__main__":
    if not kube.OWN_CLUSTER:
        sys.exit("this scenario needs the test cluster on this machine, whose volumes it reads")
    release = Release.serving("finished")
    release.install()
    try:
        kube.main(finished_weights_survive_their_job_and_its_successor)
    finally:
        release.uninstall()
