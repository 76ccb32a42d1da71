"""Follows "After a failover" in docs/walkthroughs/recover.md, and then names and removes
checkpoints of the job at rest."""
import json
import os
import re
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube
from lib.kube import Namespace, Release, check, wait
from lib.settings import NODES
from lib.walkthrough import Page
from test_failover import await_first_merge, query, syncers, tape_of
from test_storage import BUILD, KEYS, exported, s3_server

JOB, SHARDS = "day-1", 2


def submit(namespace, endpoint):
    template = kube.pod_template(nodeSelector={"kubernetes.io/hostname": NODES[0]})
    job = kube.job(JOB, replicas=1, shards=SHARDS, pools=[{"name": "p", "replicas": 1, "template": template}],
                   training={"tokenBudget": 10**9},
                   bucket={"url": "s3://runs", "endpoint": endpoint, "secretName": "keys"})
    job["spec"]["sync"] = {"fragments": 4, "warmup": {"steps": 0}}
    place = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODES[1]]}]}
    job["spec"]["syncer"]["template"]["spec"]["affinity"] = {"nodeAffinity": {
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": place}]}}
    namespace.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys"}, "stringData": KEYS})
    namespace.apply(job)


def fail_over(namespace):
    def is_settled():
        notes = namespace.get("statefulset", f"{JOB}-syncer")["metadata"]["annotations"]
        return notes["diloco.dev/claims"] == notes["diloco.dev/fallback-claims"]

    lost = [int(pod["metadata"]["name"].rsplit("-", 1)[1]) for pod in syncers(namespace, JOB)
            if pod["spec"]["nodeName"] == NODES[1]]
    check(lost, f"no syncer is on {NODES[1]}")
    with kube.node_stopped():
        for shard in lost:
            await_first_merge(namespace, JOB, shard)
    wait("the new volumes take over", 120, is_settled, every=2)


def a_job_goes_back_to_the_bucket_after_a_failover():
    with s3_server() as (endpoint, files), Namespace("daily", all_nodes=True) as namespace:
        def diloco(command, *options):
            return [BUILD / "bin" / "diloco", command, f"ddj/{JOB}", "-n", namespace.name, *options]

        def rows():
            lines = kube.run(*diloco("checkpoint", "--list")).stdout.splitlines()
            return {row[1]: row for row in map(str.split, lines[1:])}

        def first_log():
            pods = syncers(namespace, JOB)[:1]
            return "".join(namespace.kubectl("logs", pod["metadata"]["name"], ok=False).stdout for pod in pods)

        def has_witnesses():
            return namespace.job(JOB).get("status", {}).get("controllerState", "").count("witness0") == SHARDS

        def weights(name):
            content = exported(*diloco("export", "--checkpoint", name))
            return content[8 + int.from_bytes(content[:8], "little"):]

        def name_with_loss(name):
            """A checkpoint gets no loss if the training loss falls by a tenth before the next evaluation, as it may
            this early. Such a checkpoint is removed again."""
            evaluations = set()

            def has_loss():
                return rows()[name][-2] != "-"

            def was_passed_over():
                evaluations.add(json.dumps(namespace.page(JOB).get("validation")))
                return len(evaluations) > 3

            kube.run(*diloco("checkpoint", "--name", name))
            wait("the next evaluations", 120, lambda: has_loss() or was_passed_over(), every=2)
            if has_loss():
                return True
            kube.run(*diloco("checkpoint", "--remove", name))
            return False

        submit(namespace, endpoint)
        wait("the job trains", 240, lambda: has_witnesses() and namespace.page(JOB)["tokens"] > 20000, every=2)
        wait("a checkpoint with a loss", 240, lambda: name_with_loss("morning"))
        kube.run(*diloco("checkpoint", "--name", "noon"))  # A loss reaches the bucket with the next upload.
        before, morning, noon = rows()["morning"], weights("morning"), weights("noon")
        fail_over(namespace)
        wait("the list has it", 30, lambda: "bucket" in rows().get("morning", ()), every=2)
        check(weights("morning") == morning, "a running job exports other weights from the bucket")
        with Page("recover", namespace, only="After a failover") as page:
            page.run("diloco checkpoint")
            page.run("diloco rollback")
        log = wait("the syncer starts", 120, lambda: re.search(r"state restored .*tokens=(\d+)", first_log()), every=2)
        check(log[1] == before[3], f"the job has {log[1]} tokens, and the checkpoint is {before}")
        wait("the job trains on", 120, lambda: namespace.page(JOB)["tokens"] > int(before[3]) + 2000, every=2)

        namespace.kubectl("patch", "ddj", JOB, "--type=merge", "-p", json.dumps({"spec": {"suspend": True}}))
        wait("the suspension", 180, lambda: namespace.phase(JOB) == "Suspended", every=2)
        check(query(tape_of(namespace, JOB, 0), "SELECT count(*) FROM coverage_faults") == 0, "the ledger is off")
        check(weights("noon") == noon, "a job at rest exports other weights from the bucket")
        # As if a failover of shard 0 had ended the job before its new syncer listed the bucket.
        state = tape_of(namespace, JOB, 0).parent
        (state / "taken-over").touch()
        (state / "bucket-checkpoints.json").unlink()
        check(rows()["noon"][-1] == "bucket", "the reader has not listed the bucket")
        (state / "bucket-checkpoints.json").unlink()
        kube.run(*diloco("checkpoint", "--name", "night"))
        check((state / "bucket-checkpoints.json").exists(), "the name was not compared with those in the bucket")
        listed = rows()
        check(listed["night"][-1] == "complete" and listed["morning"][-2] == before[-2], f"{listed}")
        kube.run(*diloco("checkpoint", "--remove", "noon"))
        left = list(files.glob(f"{JOB}/checkpoints/{listed['noon'][0]}/*.done"))
        check("noon" not in rows() and not left, f"noon stays: {left}")


if __name__ == "__main__":
    if not kube.OWN_CLUSTER:
        sys.exit("this scenario needs the test cluster on this machine, whose node it freezes")
    with Release.serving("daily"):
        kube.main(a_job_goes_back_to_the_bucket_after_a_failover)
