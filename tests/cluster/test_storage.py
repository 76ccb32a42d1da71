"""Trained weights survive: a trainer that saves nothing, a Failed job, a lost volume, and the
deletion of the whole namespace."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import sqlite3
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, trainer
from lib.kube import Namespace, Release, check, wait
from lib.settings import ROOT, STATE, VOLUMES_DIR

JOB = "kept"
BUILD = pathlib.Path(sys.argv[sys.argv.index("--build") + 1] if "--build" in sys.argv else ROOT / "build" / "release")
KEYS = {"AWS_ACCESS_KEY_ID": "test-key", "AWS_SECRET_ACCESS_KEY": "test-secret", "AWS_EC2_METADATA_DISABLED": "true"}
ENDLESS = {"tokenBudget": 10**9}


def patch(namespace, **spec):
    namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", json.dumps({"spec": spec}))


def progress(namespace, key):
    return namespace.job(JOB).get("status", {}).get("syncer", {}).get(key, 0)


def await_phase(namespace, phase):
    wait(phase, 120, lambda: namespace.phase(JOB) == phase, every=1)


def await_problem(namespace, reason):
    wait(reason, 120, lambda: namespace.condition(JOB, "Degraded")[1] == reason, every=1)


def await_rounds(namespace):
    goal = progress(namespace, "round") + 4
    wait(f"round {goal}", 120, lambda: progress(namespace, "round") >= goal, every=1)


def restored_tokens(namespace):
    def find():
        return re.search(r"state restored .*tokens=(\d+)", namespace.kubectl("logs", f"{JOB}-syncer-0").stdout)

    return int(wait("the syncer restores its state", 120, find, every=1)[1])


def volume_of(namespace, claim):
    return VOLUMES_DIR / namespace.get("pvc", claim)["spec"]["volumeName"].rsplit("-", 1)[1]


def exported(*command):
    with tempfile.TemporaryDirectory() as folder:
        print(kube.run(*command, "--out", folder).stderr, flush=True)
        return pathlib.Path(folder, "model.safetensors").read_bytes()


def download(namespace):
    return exported(BUILD / "bin" / "diloco", "export", f"ddj/{JOB}", "-n", namespace.name)


def weights_in(volumes):
    """Export from copies of the syncers' volumes, as a reference that involves no pod."""
    with tempfile.TemporaryDirectory() as folder:
        copies = [shutil.copytree(volume, f"{folder}/{volume.name}") for volume in volumes]
        return exported(BUILD / "bin" / "diloco-export", *(f"--state-dir={copy}" for copy in copies))


def output_of(namespace):
    return (volume_of(namespace, f"{JOB}-output") / "model.safetensors").read_bytes()


def custom_pools(*arguments):
    """The worker with its own arguments counts as a custom trainer: it has no evaluator and saves nothing."""
    template = kube.pod_template()
    template["spec"]["containers"][0]["args"] = ["learn", "--step-seconds", "0.1", *arguments]
    return [{"name": "custom", "replicas": 1, "template": template}]


def a_custom_trainer_fails_resumes_and_outlives_its_ttl():
    with Namespace("failing") as namespace:
        namespace.apply(kube.job(JOB, replicas=1, training=ENDLESS, pools=custom_pools()))
        await_rounds(namespace)
        volumes = [volume_of(namespace, f"state-{JOB}-syncer-0")]
        early = download(namespace)
        patch(namespace, learners={"pools": custom_pools("--no-such-option"), "updateStrategy": "OnDelete"})
        namespace.kubectl("delete", "pods", "-l", "diloco.dev/role=learner", "--wait=false")
        await_phase(namespace, "Failed")
        failed, tokens = download(namespace), progress(namespace, "tokens")
        check(failed == weights_in(volumes) != early, "the export of the Failed job is not what its volume holds")
        budget = {"tokenBudget": tokens + 15000}
        patch(namespace, learners={"pools": custom_pools()}, training=budget, ttlSecondsAfterFinished=0)
        check(restored_tokens(namespace) >= tokens, "the job did not resume from its state")
        wait("the TTL deletes the job", 180, lambda: not namespace.job(JOB), every=1)
        wait("the event of its success", 60, lambda: "Succeeded" in [event[0] for event in namespace.events(JOB)])
        check(output_of(namespace) == weights_in(volumes) != failed, "the claim lacks the final weights")


def a_lost_volume_is_reported():
    with Namespace("losing") as namespace:
        namespace.apply(kube.job(JOB, replicas=1, training=ENDLESS, pools=custom_pools()))
        await_rounds(namespace)
        patch(namespace, suspend=True)
        await_phase(namespace, "Suspended")
        rounds = progress(namespace, "round")
        namespace.kubectl("delete", "pvc", f"state-{JOB}-syncer-0")
        patch(namespace, suspend=False)
        await_problem(namespace, "StateLost")
        check("allowEmpty" in namespace.condition(JOB, "Degraded")[2], "the condition gives no way out")
        check(progress(namespace, "round") == rounds, "the job started over")
        patch(namespace, syncer={"storage": {"allowEmpty": True}})
        wait("it trains again", 120, lambda: namespace.condition(JOB, "Ready")[0] == "True", every=1)


@contextlib.contextmanager
def s3_server():
    """Run an S3 server as a pod. Yields its URL and the folder of its bucket `runs`."""
    folder = STATE / "s3"
    shutil.rmtree(folder, ignore_errors=True)
    bucket = folder / "data" / "runs"
    bucket.mkdir(parents=True)
    bucket.chmod(0o777)
    shutil.copy(kube.run(ROOT / "release/images" / "rclone.sh", timeout=1800).stdout.strip(), folder)
    keys = f"--auth-key={KEYS['AWS_ACCESS_KEY_ID']},{KEYS['AWS_SECRET_ACCESS_KEY']}"
    container = {
        "name": "s3",
        "image": kube.image("diloco-operator"),
        "command": ["/s3/rclone", "serve", "s3", "--addr=:9000", keys, "/s3/data"],
        "volumeMounts": [{"name": "s3", "mountPath": "/s3"}],
        "readinessProbe": {"tcpSocket": {"port": 9000}, "periodSeconds": 1},
    }
    spec = {"containers": [container], "volumes": [{"name": "s3", "persistentVolumeClaim": {"claimName": "s3"}}]}
    baseline = {"pod-security.kubernetes.io/enforce": "baseline"}
    with Namespace("bucket", text=False, labels=baseline) as namespace, trainer.volume(namespace, "s3", folder):
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "s3"}, "spec": spec}
        wait("the S3 server's pod is accepted", 30, lambda: namespace.apply(pod))
        wait("the S3 server", 90, lambda: kube.ready(namespace.get("pod", "s3")), every=1)
        yield f"http://{namespace.get('pod', 's3')['status']['podIP']}:9000", bucket


def a_job_finishes_from_the_bucket_in_a_new_namespace():
    with s3_server() as (endpoint, files):

        def submit(namespace, url="s3://runs", **spec):
            bucket = {"url": url, "endpoint": endpoint, "secretName": "keys", "keep": 100}
            namespace.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys"}, "stringData": KEYS})
            namespace.apply(kube.job(JOB, replicas=1, shards=2, bucket=bucket, **spec))

        def checkpoint(namespace):
            said = kube.run(BUILD / "bin" / "diloco", "checkpoint", f"ddj/{JOB}", "-n", namespace.name).stdout
            named = re.findall(r"checkpoint ([\d.]+)", said)[-1]  # A later one, if the uploads fell behind.
            markers = list(files.glob(f"{JOB}/checkpoints/{named}/*.done"))
            check("uploaded" in said and len(markers) == 2, f"the checkpoint is not in the bucket: {said}")

        def await_refusal(namespace, text):
            await_problem(namespace, "RestoreFailed")
            wait(text, 120, lambda: text in namespace.condition(JOB, "Degraded")[2], every=1)
            check(progress(namespace, "round") == 0, "the refused job trained")

        with Namespace("doomed") as namespace:
            submit(namespace, training=ENDLESS, pools=custom_pools())
            await_rounds(namespace)
            checkpoint(namespace)
            with Namespace("twin") as twin:
                submit(twin, "s3://rusn", training=ENDLESS, pools=custom_pools())
                await_refusal(twin, "does not exist")
                submit(twin, training=ENDLESS, pools=custom_pools())
                await_refusal(twin, "another run was writing")
            checkpoint(namespace)
            await_rounds(namespace)
            wait("the model has learned", 120, lambda: namespace.page(JOB)["tokens"] > 12000)
            volumes = [volume_of(namespace, f"state-{JOB}-syncer-{shard}") for shard in range(2)]
            patch(namespace, suspend=True)
            await_phase(namespace, "Suspended")
            check(namespace.job(JOB)["status"]["message"] == "suspended as asked", namespace.job(JOB)["status"])
            with contextlib.closing(sqlite3.connect(f"file:{volumes[0]}/tape.db?mode=ro", uri=True)) as tape:
                (suspended,) = tape.execute("SELECT tokens FROM totals").fetchone()
            budget = suspended + 60000
        with Namespace("reborn") as namespace:
            pools = [{"name": "fast", "replicas": 1, "template": kube.pod_template(step_seconds=0)}]
            submit(namespace, training={"tokenBudget": budget}, pools=pools)
            tokens = restored_tokens(namespace)
            check(tokens == suspended, f"restored {tokens} of the {suspended} tokens at the suspension")
            await_phase(namespace, "Succeeded")
            final = weights_in([volume_of(namespace, f"state-{JOB}-syncer-{shard}") for shard in range(2)])
            check((files / JOB / "final" / "model.safetensors").read_bytes() == final, "the bucket has other weights")
            check(output_of(namespace) == final == download(namespace), "the claim or the download has other weights")
            evaluations = (files / JOB / "final" / "evaluations.jsonl").read_text().splitlines()
            losses = [json.loads(line)["loss"] for line in evaluations]
            print(f"restored {tokens} of {budget} tokens; validation loss from {losses[0]} to {losses[-1]}", flush=True)
            check(max(losses) < 4.0, f"the restored model was untrained: {losses}")  # ln 256 = 5.5


if __name__ == "__main__":
    if not kube.OWN_CLUSTER:
        sys.exit("these scenarios need the test cluster on this machine, whose volumes they read")
    release = Release.serving("failing", "losing", "doomed", "twin", "reborn")
    release.install()
    try:
        kube.main(
            a_custom_trainer_fails_resumes_and_outlives_its_ttl,
            a_lost_volume_is_reported,
            a_job_finishes_from_the_bucket_in_a_new_namespace,
        )
    finally:
        release.uninstall()
