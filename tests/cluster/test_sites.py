"""One job trains with learners outside its cluster: `diloco join` here, and the pods of a second operator.

That operator has its own signing key and namespace, and gets nothing but the invitation.
"""
import contextlib
import json
import pathlib
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any

from lib import kube
from lib.kube import Namespace, Release, check, uid, wait
from lib.settings import BRIDGE
from test_storage import BUILD, ENDLESS, JOB, await_phase, await_rounds, patch, progress, volume_of

DILOCO = BUILD / "bin" / "diloco"
GUEST = "helping"
PUBLIC = f"{JOB}-public"


def publish(home: Namespace) -> None:
    """Go from an Ingress to a load balancer. The cluster has a controller for neither, so we assign the address."""
    ingress = {"type": "Ingress", "host": "train.invalid", "className": "nginx"}
    home.apply(kube.job(JOB, replicas=1, shards=2, training=ENDLESS, syncer={"expose": ingress},
                        sync={"joinTimeoutSeconds": 80}))  # A site waits this long for a suspended home.
    await_rounds(home)
    check(home.get("ingress", PUBLIC) and progress(home, "url") == "https://train.invalid", "no Ingress")
    patch(home, syncer={"expose": {"type": "LoadBalancer", "host": None, "className": None}})
    wait("the job waits for an address", 60, lambda: home.condition(JOB, "Degraded")[1] == "AddressPending")
    wait("the Ingress is deleted", 30, lambda: not home.get("ingress", PUBLIC))
    assign_address(home, JOB)


def assign_address(home: Namespace, job: str) -> None:
    address = home.get("service", f"{job}-public")["spec"]["clusterIP"]
    kube.run("ip", "route", "replace", address, "dev", BRIDGE)  # For this machine. It is removed with the bridge.
    home.kubectl("patch", "service", f"{job}-public", "--subresource=status", "--type=merge", "-p",
                 json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}))
    wait("the status has the address", 60, lambda: home.job(job)["status"]["syncer"].get("url") == f"https://{address}")


def invite(home: Namespace, site: str, learners: int, folder: pathlib.Path) -> pathlib.Path:
    path = folder / f"{site}.json"
    kube.run(DILOCO, "invite", f"ddj/{JOB}", "-n", home.name, "--site", site, "--learners", learners, "--out", path)
    return path


def await_site(home: Namespace, name: str, learners: int) -> None:
    def merged() -> int:
        return sum(one.get("site") == name and one["state"] == "connected" and one["pushesMerged"] > 0
                   for one in home.page(JOB)["learners"])

    def reported() -> Any:
        return next((site for site in home.job(JOB)["status"].get("sites", []) if site["name"] == name), {})
    wait(f"{learners} learners of {name} are merged", 120, lambda: merged() == learners)
    wait(f"the status shows {name}", 60, lambda: (site := reported()).get("connected") == learners and site["bytesIn"])


@contextlib.contextmanager
def joined(invitation: pathlib.Path) -> Iterator[subprocess.Popen[bytes]]:
    text = invitation.with_name("text.txt")
    text.write_text(kube.real_text(), encoding="ascii")
    with subprocess.Popen(["env", "DILOCO_STEP_SECONDS=0.2", "no_proxy=*", DILOCO, "join", invitation, "--data", text,
                           "--dir", invitation.with_name("run")]) as process:
        try:
            yield process
        finally:
            process.terminate()


def submit_guest(guest: Namespace, invitation: pathlib.Path) -> None:
    """Its data is mounted elsewhere than at home, and it scavenges for more learners than it was invited with."""
    template = kube.pod_template()
    template["spec"]["containers"][0]["volumeMounts"][0]["mountPath"] = "/corpus"
    pool = {"name": "spot", "replicas": 1, "scavenge": {"max": 4, "cooldownSeconds": 1}, "template": template}
    guest.kubectl("apply", "-f", invitation)
    guest.apply({"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": GUEST},
                 "spec": {"invitation": f"{JOB}-lab", "learners": {"pools": [pool]},
                          "training": {"threads": 1, "data": {"paths": ["/corpus/text.txt"]}}}})


def await_pause(guest: Namespace, reason: str) -> None:
    wait(reason, 180, lambda: guest.phase(GUEST) == "Suspended" and guest.condition(GUEST, "Degraded")[1] == reason)
    check(not guest.learners(GUEST, living=False), "learners are left")


def guest_follows_home(home: Namespace, guest: Namespace, folder: pathlib.Path) -> None:
    submit_guest(guest, invite(home, "lab", 2, folder))
    await_site(home, "lab", 2)
    wait("the guest is ready", 60, lambda: guest.condition(GUEST, "Ready")[2] == "2/2 learners connected")
    victim = guest.learners(GUEST)[0]
    kube.evict(guest.name, victim["metadata"]["name"])
    wait("its replacement joins", 60,
         lambda: (new := uid(guest.running(GUEST).get(0, victim))) != uid(victim) and new in str(home.page(JOB)))

    kube.run(DILOCO, "revoke", f"ddj/{JOB}", "lab", "-n", home.name)
    await_pause(guest, "InvitationRefused")
    check("revoked" in guest.condition(GUEST, "Degraded")[2], str(guest.condition(GUEST, "Degraded")))
    (folder / "lab.json").unlink()
    guest.kubectl("apply", "-f", invite(home, "lab", 1, folder))
    await_site(home, "lab", 1)

    patch(home, suspend=True)
    await_pause(guest, "HomeUnreachable")
    patch(home, suspend=False)
    await_site(home, "lab", 1)


def three_sites_train_one_model() -> None:
    check(kube.OWN_CLUSTER, "needs Services that this machine reaches")
    with Release.serving("home", exposeTypes="{Ingress,LoadBalancer}"), Release.serving("guest"), \
            Namespace("home") as home, Namespace("guest") as guest, tempfile.TemporaryDirectory() as name:
        publish(home)
        guest_follows_home(home, guest, pathlib.Path(name))
        with joined(invite(home, "desk", 1, pathlib.Path(name))) as process:
            await_site(home, "desk", 1)
            patch(home, training={"tokenBudget": home.page(JOB)["tokens"] + 80000})
            await_phase(home, "Succeeded")
            wait("diloco join ends", 60, lambda: process.poll() is not None)
            check(process.returncode == 0, f"diloco join ended with {process.returncode}")
        wait("the guest succeeds", 90, lambda: guest.phase(GUEST) == "Succeeded")
        check(not guest.list("pvc") and home.get("service", PUBLIC), "a claim is left, or the address is gone")
        last = (volume_of(home, f"{JOB}-output") / "evaluations.jsonl").read_text().splitlines()[-1]
        check(json.loads(last)["loss"] < 3.0, f"the model is poorly trained: {last}")  # ln 256 = 5.5


if __name__ == "__main__":
    kube.main(three_sites_train_one_model)
