"""Freezes the node of a job's syncer, and checks that the job goes on without help and without the old syncer.

Jobs with one and two shards and an undisturbed one run at once, with the default timeouts. Figures go to
build/results/failover.json; where the jobs differ, the worse one counts.
"""
import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from typing import Any

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, nodes, trainer
from lib.kube import Namespace, Release, check, uid, wait
from lib.settings import NODES, ROOT, VOLUMES_DIR
from test_storage import BUILD

READER = ROOT / "docs" / "examples" / "read_claim.yaml"
SHARDS = {"one": 1, "two": 2}
CALM = "calm"
LEARNERS, STEPS, STEP_TOKENS, STEP_SECONDS = 2, 1000, 128, 0.15
VERSION_GAP = 10000
TARGETS = {"failover_seconds": (0, 60), "failover_work_kept": (0.95, 1), "failover_loss": (0, 1.01)}
# Steps in the outage get no outer step. A sixth of this short run costs about 2.5 % in loss that way. The ratio of two
# undisturbed runs has a standard deviation of 0.6 %, and four of those are allowed.
OUTAGE_COST, LOSS_NOISE = 0.15, 0.025
# For the long tests, which compare weights because the loss would hide a fifth of the run. A learner lacks the version
# that was on its way, and the old syncer may merge what it had received when it thaws.
VERSIONS_LOST_MAX = 3


def submit(namespace: Namespace, name: str, shards: int, syncer_node: str) -> None:
    home = {"kubernetes.io/hostname": NODES[0]}
    template = kube.pod_template(cpu="200m", step_seconds=STEP_SECONDS, nodeSelector=home)
    job = kube.job(name, replicas=LEARNERS, shards=shards,
                   pools=[{"name": "p", "replicas": LEARNERS, "template": template}],
                   training={"tokenBudget": LEARNERS * STEPS * STEP_TOKENS, "evaluationSeconds": 60,
                             "data": {"validationSequences": 512}})
    job["spec"]["sync"] = {"fragments": 4}
    place = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [syncer_node]}]}
    job["spec"]["syncer"]["template"]["spec"]["affinity"] = {"nodeAffinity": {
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": place}]}}
    namespace.apply(job)


def syncers(namespace: Namespace, name: str) -> list[Any]:
    return list(namespace.list("pods", f"diloco.dev/job={name},diloco.dev/role=syncer"))


def claim_of(namespace: Namespace, name: str, shard: int) -> str:
    annotations = namespace.get("statefulset", f"{name}-syncer")["metadata"]["annotations"]
    number = annotations["diloco.dev/claims"].split(",")[shard] if "diloco.dev/claims" in annotations else "0"
    return f"state-{name}-syncer-{shard}" + (f"-term-{number}" if number != "0" else "")


def tape_of(namespace: Namespace, name: str, shard: int) -> pathlib.Path | None:
    volume = (namespace.get("pvc", claim_of(namespace, name, shard)) or {}).get("spec", {}).get("volumeName")
    return next((VOLUMES_DIR / volume.rsplit("-", 1)[1]).rglob("tape.db"), None) if volume else None


def query(tape: pathlib.Path | None, sql: str) -> Any:
    check(tape, "the volume has no state")
    try:
        with contextlib.closing(sqlite3.connect(f"file:{tape}?mode=ro", uri=True)) as database:
            return database.execute(sql).fetchone()[0]
    except sqlite3.Error as error:
        raise kube.Failed(f"{tape}: {error}") from error


def versions_lost(old: pathlib.Path | None, new: pathlib.Path | None) -> int:
    """The most versions of a fragment that the old syncer made after the one from which its replacement began."""
    lost = []
    for fragment in query(old, "SELECT group_concat(DISTINCT fragment) FROM commits").split(","):
        commits = f"FROM commits WHERE fragment = {fragment}"
        first = query(new, f"SELECT hash {commits} ORDER BY version")
        source = query(old, f"SELECT max(version) {commits} AND hash = '{first}'")
        check(source, f"fragment {fragment} began with weights that the old syncer never had")
        lost.append(query(old, f"SELECT max(version) {commits}") - source)
    return int(max(lost))


def await_first_merge(namespace: Namespace, name: str, shard: int) -> float:
    """Return when the replacement merged its first round, by its own tape."""
    sql = "SELECT min(wall_ns) / 1e9 FROM commits JOIN participants USING(fragment, version) WHERE round > 0"
    return float(wait(f"shard {shard} of {name} merges again", 180, lambda: query(
        tape_of(namespace, name, shard), f"{sql} AND version > {VERSION_GAP}"), every=2))


def is_under_way(namespace: Namespace, name: str) -> bool:
    status = namespace.job(name).get("status", {})
    is_protected = name == CALM or status.get("controllerState", "").count("witness0") == SHARDS[name]
    return is_protected and status.get("syncer", {}).get("tokens", 0) > 0.15 * LEARNERS * STEPS * STEP_TOKENS


def result_of(namespace: Namespace, name: str) -> Any:
    wait(f"the end of {name}", 400, lambda: namespace.phase(name) in ("Succeeded", "Failed"), every=2)
    check(namespace.phase(name) == "Succeeded", f"{name}: {namespace.job(name)['status']}")
    tape = tape_of(namespace, name, 0)
    check(query(tape, "SELECT count(*) FROM coverage_faults") == 0, f"the ledger of {name} does not balance")
    share = "SELECT 1.0 * tokens_merged / value FROM totals, counters WHERE name = 'tokens_trained'"
    return {"kept": min(query(tape_of(namespace, name, shard), share) for shard in range(SHARDS.get(name, 1))),
            "loss": query(tape, "SELECT loss FROM evaluations WHERE which = 'last'")}


def report(figures: dict[str, float]) -> None:
    units = {"failover_seconds": "s", "failover_work_kept": "share", "failover_loss": "ratio"}
    results = ROOT / "build" / "results"
    results.mkdir(parents=True, exist_ok=True)
    rows = [{"name": name, "value": round(value, 4), "unit": units[name]} for name, value in figures.items()]
    (results / "failover.json").write_text(json.dumps(rows, indent=1) + "\n")
    missed = {name: value for name, value in figures.items() if not TARGETS[name][0] <= value <= TARGETS[name][1]}
    print(f"  {figures}; targets missed: {missed or 'none'}")
    limits = dict(TARGETS)
    if not os.environ.get("ENFORCE_TARGETS"):  # A busy machine may take any time.
        outage = min(figures["failover_seconds"] / (STEPS * STEP_SECONDS), 1)
        limits |= {"failover_seconds": (0, float("inf")), "failover_loss": (0, 1 + LOSS_NOISE + OUTAGE_COST * outage)}
    check(all(limits[name][0] <= value <= limits[name][1] for name, value in figures.items()),
          f"{figures} are beyond {limits}")


def read_as_documented(namespace: Namespace, name: str, tape: pathlib.Path | None) -> None:
    """Runs the commands of the manual's example on the claim that the lost syncer has left."""
    text = READER.read_text(encoding="utf-8")
    with tempfile.TemporaryDirectory() as folder:
        layer, archive = trainer.build_oci.Layer(), pathlib.Path(folder) / "reader.tar"
        for program in map(shutil.which, ("tar", "sleep")):
            for path in (program, *trainer.build_oci.libraries(program)):
                layer.file(path, path)
        trainer.build_oci.write_image(archive, re.findall(r"image: (\S+)", text)[0],
                                      [trainer.build_oci.Packed(layer, "tar")], [], user="0:0")
        nodes.import_image(archive)
        (pathlib.Path(folder) / READER.name).write_text(text.replace("JOB", name), encoding="utf-8")
        for program, *words in map(shlex.split, re.findall(r"^#   (\S.*)", text, re.M)):
            kubectl = [kube.tools() / program, "-n", namespace.name]
            command = kubectl if program == "kubectl" else [BUILD.resolve() / "bin" / program]
            subprocess.run([*command, *words], cwd=folder, check=True, timeout=kube.stretched(120))
        versions = "SELECT group_concat(hash) FROM commits"
        check(query(pathlib.Path(folder) / "copy" / "tape.db", versions) == query(tape, versions), "the copy differs")
        check(list(pathlib.Path(folder).glob("weights/*.safetensors")), "the export has no weights")


def a_lost_syncer_node_needs_nobody() -> None:
    check(kube.OWN_CLUSTER, "needs a node that it may freeze and volumes that it can read")
    with Release.serving("failover"), Namespace("failover", all_nodes=True) as namespace:
        submit(namespace, CALM, 1, NODES[0])
        for name, shards in SHARDS.items():
            submit(namespace, name, shards, NODES[1])
        wait("the jobs train", 240, lambda: all(is_under_way(namespace, name) for name in (CALM, *SHARDS)), every=2)
        lost = [(name, pod) for name in SHARDS for pod in syncers(namespace, name)
                if pod["spec"]["nodeName"] == NODES[1]]
        check({name for name, _ in lost} == set(SHARDS), f"not every job has a syncer on {NODES[1]}")
        learners = {uid(pod): 0 for name in SHARDS for pod in namespace.learners(name).values()}
        lost_tape = tape_of(namespace, "one", 0)

        frozen = time.time()
        with kube.node_stopped():
            seconds = [await_first_merge(namespace, name, int(pod["metadata"]["name"].rsplit("-", 1)[1])) - frozen
                       for name, pod in lost]
            print(f"  merging resumed after {[round(value, 1) for value in seconds]} s", flush=True)
            successors = {uid(pod) for name in SHARDS for pod in syncers(namespace, name)}
            wait("the status says what was lost", 60, lambda: all(
                any(reason == "FailedOver" for reason, _, _ in namespace.events(name)) for name in SHARDS), every=2)

        # On a busy machine a job may have ended by now, and its pods with it.
        check({uid(pod) for name in SHARDS for pod in syncers(namespace, name)} <= successors,
              "a successor was replaced")
        now = {uid(pod): kube.restarts(pod)
               for name in SHARDS for pod in namespace.learners(name, living=False).values()}
        check(now.items() <= learners.items(), f"learners changed from {learners} to {now}")
        results = {name: result_of(namespace, name) for name in (CALM, *SHARDS)}
        print(f"  {results}")
        for name, pod in lost:
            kept = namespace.get("pvc", f"state-{pod['metadata']['name']}")
            check(kept and "diloco.dev/keep-until" in kept["metadata"]["annotations"], f"{name} lost its old claim")
        for name in SHARDS:
            template = namespace.get("statefulset", f"{name}-syncer")["spec"]["template"]
            terms = [int(term) for term in template["metadata"]["annotations"]["diloco.dev/terms"].split(",")]
            check(sum(terms) == sum(job == name for job, _ in lost), f"{name} has the terms {terms}")
        read_as_documented(namespace, "one", lost_tape)
        report({"failover_seconds": max(seconds),
                "failover_work_kept": min(results[name]["kept"] for name in SHARDS),
                "failover_loss": max(results[name]["loss"] for name in SHARDS) / results[CALM]["loss"]})


if __name__ == "__main__":
    kube.main(a_lost_syncer_node_needs_nobody)
