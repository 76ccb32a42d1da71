"""Does a kubelet's work for the nodes that the autoscalers' kwok providers create, which have no machines."""
import collections
import contextlib
import copy
import os
import pathlib
import re
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

from lib import api, daemons, kube
from lib.settings import NODES

Object = dict[str, Any]

GROUP = "test.diloco.dev/group"  # A label and a taint of every emulated node.
TAINT = {"key": GROUP, "effect": "NoSchedule"}
# Karpenter's kwok nodes register without conditions, so nothing else would keep pods off them until they are ready.
STARTUP_TAINT = {"key": "test.diloco.dev/starting", "effect": "NoSchedule"}
BOOT = "test.diloco.dev/boot-seconds"  # On a node that registers at once: for how long it is not ready.
TRAINS = "test.diloco.dev/trains"  # On a pod: it runs as a copy on a real node. Others are only reported as running.
CSI_NODES = "/apis/storage.k8s.io/v1/csinodes"
ROUND_SECONDS = 2


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def owned_by(kind: str, owner: Object, name: str) -> Object:
    reference = {"apiVersion": "v1", "kind": kind, "name": owner["metadata"]["name"], "uid": kube.uid(owner)}
    return {"name": name, "ownerReferences": [reference]}


def copy_of(pod: Object) -> Object:
    """Return a pod for a real node that has the identity of this one."""
    placement = ("nodeName", "nodeSelector", "affinity", "tolerations", "topologySpreadConstraints")
    spec = {key: copy.deepcopy(value) for key, value in pod["spec"].items() if key not in placement}
    container = spec["containers"][0]
    for each in (container, *spec.get("initContainers", [])):
        each["resources"] = kube.pod_template()["spec"]["containers"][0]["resources"]
    for variable in container["env"]:
        path = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath", "")
        label = re.fullmatch(r"metadata\.labels\['(.*)'\]", path)
        if label or path == "metadata.uid":
            del variable["valueFrom"]
            variable["value"] = pod["metadata"].get("labels", {}).get(label[1], "") if label else kube.uid(pod)
    return {"metadata": owned_by("Pod", pod, f"copy-{kube.uid(pod)}"), "spec": spec}


class Kubelets:
    """Boots the emulated nodes, runs their pods, and remembers which nodes were ordered."""

    def __init__(self) -> None:
        self.ordered: dict[str, dict[str, float]] = collections.defaultdict(dict)  # By group and name: when.
        self.first_ready: dict[str, float] = {}  # By group.
        self.registered: dict[str, float] = {}

    def run_node(self, node: Object) -> None:
        name, labels = node["metadata"]["name"], node["metadata"]["labels"]
        if name not in self.registered:  # Cluster Autoscaler does nothing while a node lacks its CSINode.
            if not api.request(f"{CSI_NODES}/{name}"):
                api.request(CSI_NODES, "POST", {"metadata": owned_by("Node", node, name), "spec": {"drivers": []}})
            self.registered[name] = time.monotonic()
        if BOOT in labels:
            self.ordered[labels[GROUP]].setdefault(name, self.registered[name])
        if time.monotonic() - self.registered[name] >= int(labels.get(BOOT, 0)) and not kube.ready(node):
            self.first_ready.setdefault(labels[GROUP], time.monotonic())
            ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": now(), "lastTransitionTime": now()}
            api.patch_status("node", name, {"conditions": [ready]})
        taints = node["spec"].get("taints", [])
        if kube.ready(node) and "karpenter.sh/registered" in labels and STARTUP_TAINT in taints:
            api.request(f"{api.COLLECTIONS['node']}/{name}", "PATCH", {
                "metadata": {"resourceVersion": node["metadata"]["resourceVersion"]},
                "spec": {"taints": [taint for taint in taints if taint != STARTUP_TAINT]}})

    @staticmethod
    def run_pod(pod: Object) -> None:
        name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        pods = api.COLLECTIONS["pods"].format(namespace)
        copy_path, trains = f"{pods}/copy-{kube.uid(pod)}", TRAINS in pod["metadata"].get("annotations", {})
        if "deletionTimestamp" in pod["metadata"]:
            if not trains or not api.request(copy_path, "DELETE"):
                api.request(f"{pods}/{name}?gracePeriodSeconds=0", "DELETE")
        elif not kube.ready(pod) and pod["status"]["phase"] != "Failed":
            if trains and not api.request(copy_path):
                api.request(pods, "POST", copy_of(pod))
            container = {"name": pod["spec"]["containers"][0]["name"], "ready": True,
                         "state": {"running": {"startedAt": now()}}}
            api.patch_status("pod", name, {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
                                           "containerStatuses": [container]}, namespace)

    def run_round(self) -> None:
        for claim in (api.request("/apis/karpenter.sh/v1/nodeclaims") or {"items": []})["items"]:
            self.ordered[claim["metadata"]["labels"][GROUP]].setdefault(claim["metadata"]["name"], time.monotonic())
        for node in api.items("node", selector=GROUP):
            self.run_node(node)
        elsewhere = ",".join(f"spec.nodeName!={name}" for name in ("", *NODES))
        for pod in api.request(f"/api/v1/pods?fieldSelector={elsewhere}")["items"]:
            self.run_pod(pod)


@contextlib.contextmanager
def without_heartbeats() -> Iterator[None]:
    """Let nodes stay ready for an hour within the block. One thread on a busy machine cannot renew all their leases."""
    name = "kube-controller-manager"
    usual = pathlib.Path(f"/proc/{daemons.pid(name)}/cmdline").read_text().split("\0")[:-1]

    def restart(command: list[str]) -> None:
        os.kill(daemons.pid(name), signal.SIGKILL)
        daemons.start(name, command)
    restart([*usual, "--node-monitor-grace-period=1h", "--node-startup-grace-period=1h"])
    try:
        yield
    finally:
        restart(usual)


@contextlib.contextmanager
def kubelets() -> Iterator[Kubelets]:
    """Run the kubelets in the background within the block."""
    state, done = Kubelets(), threading.Event()

    def run() -> None:
        while not done.wait(ROUND_SECONDS):
            try:
                state.run_round()
            except (kube.Failed, OSError) as error:  # An object may change under a request. The next round retries.
                print(f"emulated kubelets: {error}", flush=True)
    state.run_round()
    thread = threading.Thread(target=run)
    thread.start()
    try:
        with without_heartbeats():
            yield state
    finally:
        done.set()
        thread.join()
