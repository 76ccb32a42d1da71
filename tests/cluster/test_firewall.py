"""Commands work where a firewall lets the API server reach the kubelets, but not the syncers' ports."""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, stock_image
from lib.kube import Namespace, Release, check, wait
from lib.settings import API_SERVER_GID, BRIDGE
from patience import stretched
from test_storage import BUILD, ENDLESS, volume_of

DILOCO = BUILD.resolve() / "bin" / "diloco"
IMAGE = "localhost/python-and-worker:test"
CHAIN = "KUBE-DILOCO-FIREWALL"  # Taking the cluster down removes chains of such names, should this test be killed.
JOB = "walled-1"
TRAIN = """
import os
options = {"job": "JOB_FILE", "endpoints": "ENDPOINTS", "token-file": "TOKEN_FILE", "uid": "UID", "learner": "LEARNER"}
words = [f"--{option}={os.environ['DILOCO_' + name]}" for option, name in options.items()]
os.execvp("diloco-worker", ["diloco-worker", "learn", *words])
"""


@contextlib.contextmanager
def firewall():
    """Drops packets, as a cloud's security group does. The rule matches only the test cluster's API server and pods."""
    rule = ["OUTPUT", "-o", BRIDGE, "-m", "owner", "--gid-owner", API_SERVER_GID, "-j", CHAIN]
    with contextlib.ExitStack() as stack:
        for change, undo in (
            (["-N", CHAIN], ["-X", CHAIN]),
            (["-A", CHAIN, "-p", "tcp", "--dport", "7000:7004", "-j", "DROP"], ["-F", CHAIN]),
            (["-I", *rule], ["-D", *rule]),
        ):
            kube.run("iptables", "-w", "5", *change)
            stack.callback(kube.run, "iptables", "-w", "5", *undo)
        yield


def diloco(namespace, command, *arguments):
    return kube.run(DILOCO, command, f"ddj/{JOB}", "-n", namespace.name, *arguments)


@contextlib.contextmanager
def submitted(namespace, folder):
    job = kube.job("walled", replicas=1, shards=2, training=ENDLESS)
    (folder / "job.yaml").write_text(json.dumps(job))
    (folder / "train.py").write_text(TRAIN)
    command = [DILOCO, "submit", "job.yaml", "-n", namespace.name, "--image", IMAGE, "--", "python3", "train.py"]
    with tempfile.TemporaryFile("w+") as output, subprocess.Popen(
        command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT
    ) as process:
        try:
            yield process
        finally:
            process.kill()
            output.seek(0)
            process.said = output.read()
            print(process.said, flush=True)


def a_submitted_job_trains_stops_and_downloads():
    stock_image.make(IMAGE, DILOCO.with_name("diloco-worker"))
    with Namespace("firewall") as namespace, tempfile.TemporaryDirectory() as name, firewall():
        folder = pathlib.Path(name)
        with submitted(namespace, folder) as submit:
            wait("the job has its secret", 120, lambda: namespace.list("pods", f"diloco.dev/job={JOB}"))
            diloco(namespace, "invite", "--site", "lab", "--url", "https://example.org", "--out", folder / "lab.json")
            wait("rounds", 180, lambda: namespace.job(JOB)["status"].get("syncer", {}).get("round", 0) > 8, every=1)
            page = f"/api/v1/namespaces/{namespace.name}/pods/{JOB}-syncer-0:7001/proxy/healthz"
            proxied = kube.kubectl("get", "--raw", page, "--request-timeout=3s", ok=False)
            check(proxied.returncode != 0, "the firewall lets the proxy through")

            status = diloco(namespace, "status").stdout
            check("Training" in status and "no syncer answers" not in status, status)
            diloco(namespace, "checkpoint", "--name", "kept")
            diloco(namespace, "export", "--checkpoint", "kept", "--out", folder / "kept")
            check((folder / "kept/model.safetensors").stat().st_size > 100_000, "the checkpoint has no weights")
            diloco(namespace, "stop")
            check(submit.wait(stretched(240)) == 5, f"submit ended with {submit.returncode}")
        check("cannot be downloaded" not in submit.said, "submit warned of a path that works")
        exported = volume_of(namespace, f"{JOB}-output") / "model.safetensors"
        downloaded = folder / "runs" / JOB / "final/model.safetensors"
        check(downloaded.read_bytes() == exported.read_bytes(), "the download has other weights")


if __name__ == "__main__":
    if not kube.OWN_CLUSTER:
        sys.exit("this scenario needs the test cluster on this machine, whose packets it drops")
    with kube.shared_objects():
        release = Release.serving("firewall")
        release.install()
        try:
            kube.main(a_submitted_job_trains_stops_and_downloads)
        finally:
            release.uninstall()
