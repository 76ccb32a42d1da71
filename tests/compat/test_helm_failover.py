"""Failover of jobs that the chart and images of $OLD_TREE have started. That operator deleted a lost syncer's claim
before it had a replacement. `helm upgrade` comes before the loss, or in the middle of it. Run by upgrade.sh."""
import contextlib
import json
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "cluster"))
from lib import kube, nodes, trainer
from lib.kube import Namespace, check, uid, wait
from lib.settings import NODES, ROOT
from test_failover import VERSIONS_LOST_MAX, await_first_merge, claim_of, query, tape_of, versions_lost
from test_helm_upgrade import OldRelease
from test_storage import BUILD

# How far the old operator gets with each job.
RAISED, DELETING, DELETED = STAGES = ("term-raised", "claim-deleting", "claim-deleted")
READER = ROOT / "docs" / "examples" / "read_claim.yaml"


def old_release() -> OldRelease:
    return OldRelease("diloco", "diloco-system", **{r"nodeSelector.kubernetes\.io/hostname": NODES[0]})


def start(namespace: Namespace, *names: str) -> dict[str, Any]:
    """Returns each job's tape, once its learner could stand in for its syncer on the second node."""
    place = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODES[1]]}]}
    for name in names:
        template = kube.pod_template(nodeSelector={"kubernetes.io/hostname": NODES[0]})
        job = kube.job(name, replicas=1, pools=[{"name": "p", "replicas": 1, "template": template}],
                       training={"tokenBudget": 10**9, "evaluationSeconds": 60})
        job["spec"]["sync"] = {"fragments": 4, "interval": 8, "warmup": {"steps": 0}}
        job["spec"]["syncer"]["template"]["spec"]["affinity"] = {"nodeAffinity": (
            {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [place]}} if name == DELETED else
            {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": place}]})}
        namespace.apply(job)
    for name in names:
        wait(f"{name} trains", 240, lambda name=name: namespace.page(name)["round"] > 40 and "witness0" in
             namespace.job(name)["status"].get("controllerState", ""), every=2)
        check(namespace.get("pod", f"{name}-syncer-0")["spec"]["nodeName"] == NODES[1], f"{name} is on another node")
    return {name: tape_of(namespace, name, 0) for name in names}


def processes(namespace: Namespace) -> set[tuple[str, int]]:
    return {(uid(pod), kube.restarts(pod)) for pod in namespace.list("pods", "diloco.dev/role=learner")}


@contextlib.contextmanager
def undeletable(namespace: Namespace, claim: str) -> Iterator[None]:
    common = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "undeletable"}}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["persistentvolumeclaims"]}
    objects = [
        {**common, "kind": "ValidatingAdmissionPolicy", "spec": {
            "matchConstraints": {"resourceRules": [rule]},
            "validations": [{"expression": f"oldObject.metadata.name != '{claim}'"}]}},
        {**common, "kind": "ValidatingAdmissionPolicyBinding", "spec": {
            "policyName": "undeletable", "validationActions": ["Deny"]}}]
    for one in objects:
        kube.apply(one)
    try:
        wait("the policy is in force", 60,
             lambda: namespace.kubectl("delete", "pvc", claim, "--dry-run=server", ok=False).returncode != 0)
        yield
    finally:
        kube.kubectl("delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", "undeletable")


@contextlib.contextmanager
def finalized_late(namespace: Namespace, claim: str) -> Iterator[None]:
    def set_finalizers(*names: str) -> None:
        namespace.kubectl("patch", "pvc", claim, "--type=merge", "-p", json.dumps({"metadata": {"finalizers": names}}))

    set_finalizers("kubernetes.io/pvc-protection", "example.com/backup")
    try:
        yield
    finally:
        set_finalizers()


def has_reached_its_stage(namespace: Namespace, name: str, old_claim: str) -> bool:
    template = namespace.get("statefulset", f"{name}-syncer")["spec"]["template"]
    claim = namespace.get("pvc", f"state-{name}-syncer-0")
    return bool(template["metadata"]["annotations"]["diloco.dev/terms"] == "1" and claim and {
        RAISED: True, DELETING: "deletionTimestamp" in claim["metadata"], DELETED: uid(claim) != old_claim}[name])


def finish(namespace: Namespace, tapes: dict[str, Any]) -> None:
    for name in tapes:
        budget = {"spec": {"training": {"tokenBudget": namespace.page(name)["tokens"] + 10000}}}
        namespace.kubectl("patch", "ddj", name, "--type=merge", "-p", json.dumps(budget))
    for name, old in tapes.items():
        wait(f"{name} succeeds", 240, lambda name=name: namespace.phase(name) == "Succeeded", every=2)
        new = tape_of(namespace, name, 0)
        before, after = (query(tape, "SELECT tokens_merged FROM totals") for tape in (old, new))
        lost = versions_lost(old, new)
        print(f"  {name}: {before} tokens before, {after} on {claim_of(namespace, name, 0)}, {lost} versions lost")
        check(after > before and lost <= VERSIONS_LOST_MAX, f"{name} has lost work")
        check(query(new, "SELECT count(*) FROM coverage_faults") == 0, f"the ledger of {name} does not balance")


def read_as_documented(namespace: Namespace, name: str, tape: pathlib.Path) -> None:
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


def a_loss_after_the_upgrade() -> None:
    name = "upgraded"
    with old_release() as release, Namespace("failover-after", all_nodes=True) as namespace:
        tapes, learners = start(namespace, name), processes(namespace)
        release.upgrade()
        with kube.node_stopped():
            await_first_merge(namespace, name, 0)
        wait("the old claim is kept", 120, lambda: "diloco.dev/keep-until" in namespace.get(
            "pvc", f"state-{name}-syncer-0")["metadata"]["annotations"], every=2)
        check(processes(namespace) == learners, "the learner was restarted")
        read_as_documented(namespace, name, tapes[name])
        finish(namespace, tapes)


def an_upgrade_in_the_middle() -> None:
    with old_release() as release, Namespace("failover-middle", all_nodes=True) as namespace, \
            contextlib.ExitStack() as outage:
        tapes, learners = start(namespace, *STAGES), processes(namespace)
        claims = {name: uid(namespace.get("pvc", f"state-{name}-syncer-0")) for name in STAGES}
        with finalized_late(namespace, f"state-{DELETING}-syncer-0"):
            with undeletable(namespace, f"state-{RAISED}-syncer-0"):
                outage.enter_context(kube.node_stopped())
                for name in STAGES:
                    wait(name, 120, lambda name=name: has_reached_its_stage(namespace, name, claims[name]), every=1)
                release.upgrade()
            for name in (RAISED, DELETING):
                await_first_merge(namespace, name, 0)
        wait(f"{DELETED} is at risk", 120, lambda: "at risk" in namespace.condition(DELETED, "Degraded")[2], every=2)
        outage.close()
        await_first_merge(namespace, DELETED, 0)
        kept = namespace.get("pvc", f"state-{RAISED}-syncer-0")
        check(kept and uid(kept) == claims[RAISED] and "deletionTimestamp" not in kept["metadata"], "a claim is gone")
        check(processes(namespace) == learners, "a learner was restarted")
        finish(namespace, tapes)


if __name__ == "__main__":
    kube.main(a_loss_after_the_upgrade, an_upgrade_in_the_middle)
