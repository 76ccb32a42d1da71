"""A cluster in three zones. The API server, the scheduler, the controller manager and the operator are real. Nodes,
kubelets, a provisioner of zonal disks and the syncers' /status are mocks. It needs a network namespace of its own."""

import asyncio
import collections
import contextlib
import json
import pathlib
import time

import yaml
from api import Api
from fake import HEALTH_PORT, MERGE, stamp
from plane import GATES, Plane

ROOT = pathlib.Path(__file__).resolve().parents[3]
ZONE, ZONES, GPU, SPOT = "topology.kubernetes.io/zone", "abc", "nvidia.com/gpu", "cloud.google.com/gke-spot"
PATIENCE_SECONDS = 400
JOBS = "/apis/diloco.dev/v1alpha1/namespaces/{}/decoupleddilocojobs"


class ZonedPlane(Plane):
    def __init__(self, build, arguments=()):
        super().__init__(("ServiceAccount", "TaintNodesByCondition"))
        self.operator, self.arguments = build / "bin/diloco-operator", arguments

    def up(self):
        super().up()
        common = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self.kubectl("apply", "--server-side", "-f", ROOT / "crds/decoupleddilocojobs.yaml")
        time.sleep(1)
        self.kubectl("wait", "--for=condition=Established", "--timeout=60s", "crd/decoupleddilocojobs.diloco.dev")
        self.kubectl("create", "priorityclass", "diloco-scavenged", "--value=-10", "--preemption-policy=Never")
        self.start("scheduler", [self.bin / "kube-scheduler", *common, GATES])
        self.start(
            "manager",
            [
                self.bin / "kube-controller-manager",
                *common,
                "--kube-api-qps=200",
                "--kube-api-burst=400",
                "--controllers=statefulset,garbagecollector,persistentvolume-binder,pvc-protection,pv-protection",
            ],
        )
        self.start(
            "operator",
            [
                self.operator,
                f"--kubeconfig={self.kubeconfig}",
                "--no-leader-elect",
                "--lease-namespace=default",
                "--metrics-listen=",
                "--health-listen=",
                "--scavenge-priority-class=diloco-scavenged",
                *self.arguments,
            ],
        )
        return self


def sample(name="gke-spot"):
    """The project's sample as `diloco submit` would complete it, without its bucket, and quicker to grow."""
    job = yaml.safe_load((ROOT / f"crds/samples/{name}.yaml").read_text())
    job["metadata"] = {"name": "job"}
    job["spec"].pop("bucket", None)
    for pool in job["spec"]["learners"]["pools"]:
        pool["template"]["spec"]["containers"][0]["image"] = "trainer:1"
        if "scavenge" in pool:
            pool["scavenge"]["cooldownSeconds"] = 1
    return job


def role(pod):
    return pod["metadata"]["labels"].get("diloco.dev/role")


def variable(pod, name):
    return next((item["value"] for item in pod["spec"]["containers"][0]["env"] if item["name"] == name), "")


class Cluster:
    def __init__(self, plane):
        self.plane, self.api = plane, Api(plane.port, plane.token)
        self.nodes, self.pods, self.started, self.provided, self.tasks = {}, {}, {}, set(), set()
        self.space, self.parameters, self.load_seconds, self.spaces, self.disks, self.addresses = (
            "",
            7 * 10**9,
            3,
            0,
            0,
            0,
        )
        self.failure, self.trains = None, True

    def spawn(self, work):
        def ended(task):
            self.tasks.discard(task)
            self.failure = self.failure or (None if task.cancelled() else task.exception())

        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(ended)

    async def start(self):
        for name, mode in (("standard", "WaitForFirstConsumer"), ("immediate", "Immediate")):
            await self.api.must(
                "POST",
                "/apis/storage.k8s.io/v1/storageclasses",
                {
                    "metadata": {
                        "name": name,
                        "annotations": {"storageclass.kubernetes.io/is-default-class": str(name == "standard").lower()},
                    },
                    "provisioner": "disks.example.com",
                    "volumeBindingMode": mode,
                    "allowVolumeExpansion": True,
                },
            )
        await asyncio.start_server(self.answer, "0.0.0.0", HEALTH_PORT)
        self.spawn(self.api.watch("/api/v1/pods", self.on_pod))
        self.spawn(self.api.watch("/api/v1/persistentvolumeclaims", self.on_claim))

    # --- nodes and disks

    async def add_nodes(self, zone, count, cpu, gib, gpus=0, spot=False):
        """GPU nodes are tainted as on GKE."""
        for _ in range(count):
            name = f"{self.space}-{'spot' if spot else 'gpu' if gpus else 'cpu'}-{zone}{len(self.nodes)}"
            self.nodes[name] = zone
            labels = {
                "kubernetes.io/os": "linux",
                "kubernetes.io/arch": "amd64",
                "kubernetes.io/hostname": name,
                ZONE: zone,
            }
            amounts = {
                "cpu": str(cpu),
                "memory": f"{gib}Gi",
                "pods": "110",
                "ephemeral-storage": "500Gi",
                GPU: str(gpus),
            }
            await self.api.must(
                "POST",
                "/api/v1/nodes",
                {
                    "metadata": {"name": name, "labels": {**labels, **({SPOT: "true"} if spot else {})}},
                    "spec": {"taints": [{"key": GPU, "value": "present", "effect": "NoSchedule"}] if gpus else []},
                    "status": {
                        "capacity": amounts,
                        "allocatable": amounts,
                        "conditions": [
                            {
                                "type": "Ready",
                                "status": "True",
                                "lastHeartbeatTime": stamp(),
                                "lastTransitionTime": stamp(),
                            }
                        ],
                    },
                },
            )

    async def remove_nodes(self, chosen):
        for name in [name for name in self.nodes if chosen(name) and self.nodes[name]]:
            await self.api.must("DELETE", f"/api/v1/nodes/{name}", fine=(404,))
            self.nodes[name] = ""
        for pod in [pod for pod in self.pods.values() if self.nodes.get(pod["spec"].get("nodeName")) == ""]:
            await self.end_pod(pod)

    def on_claim(self, kind, claim):
        meta = claim["metadata"]
        node = meta.get("annotations", {}).get("volume.kubernetes.io/selected-node")
        if (
            kind != "DELETED"
            and meta["uid"] not in self.provided
            and (node or claim["spec"].get("storageClassName") == "immediate")
        ):
            self.provided.add(meta["uid"])
            self.disks += 1
            zone = self.nodes.get(node) or ZONES[self.disks % 3]  # Without a node, provisioners take the zones in turn.
            self.spawn(
                self.api.must(
                    "POST",
                    "/api/v1/persistentvolumes",
                    {
                        "metadata": {"name": f"pv-{meta['uid']}"},
                        "spec": {
                            "capacity": claim["spec"]["resources"]["requests"],
                            "accessModes": claim["spec"]["accessModes"],
                            "storageClassName": claim["spec"]["storageClassName"],
                            "csi": {"driver": "disks.example.com", "volumeHandle": meta["uid"]},
                            "claimRef": {key: meta[key] for key in ("namespace", "name", "uid")},
                            "nodeAffinity": {
                                "required": {
                                    "nodeSelectorTerms": [
                                        {"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}
                                    ]
                                }
                            },
                        },
                    },
                )
            )

    # --- kubelets

    def on_pod(self, kind, pod):
        uid = pod["metadata"]["uid"]
        if kind == "DELETED":
            self.pods.pop(uid, None)
            return
        self.pods[uid] = pod
        if pod["metadata"].get("deletionTimestamp"):
            self.spawn(self.end_pod(pod))
        elif pod["spec"].get("nodeName") and uid not in self.started:
            self.started[uid] = time.monotonic()
            self.spawn(self.run_pod(pod))

    @staticmethod
    def path_of(pod):
        return f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"

    async def run_pod(self, pod):
        self.addresses += 1
        address = f"127.1.{self.addresses // 250}.{self.addresses % 250 + 1}"
        await self.api.must(
            "PATCH",
            f"{self.path_of(pod)}/status",
            {
                "metadata": {"uid": pod["metadata"]["uid"]},
                "status": {
                    "phase": "Running",
                    "podIP": address,
                    "podIPs": [{"ip": address}],
                    "startTime": stamp(),
                    "conditions": [
                        {"type": kind, "status": "True", "lastTransitionTime": stamp()}
                        for kind in ("PodScheduled", "Initialized", "ContainersReady", "Ready")
                    ],
                    "containerStatuses": [
                        {
                            "name": one["name"],
                            "ready": True,
                            "started": True,
                            "restartCount": 0,
                            "image": "x",
                            "imageID": "x",
                            "state": {"running": {"startedAt": stamp()}},
                        }
                        for one in pod["spec"]["containers"]
                    ],
                },
            },
            MERGE,
            fine=(404, 409, 422),
        )

    async def end_pod(self, pod):
        await self.api.must(
            "DELETE",
            self.path_of(pod),
            {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}},
            fine=(404, 409),
        )

    # --- syncers

    def status_of(self, syncer):
        """A syncer that is too small only reports the model's size. Otherwise all loaded learners train."""
        loaded = [
            pod
            for pod in self.running("learner")
            if pod["metadata"]["labels"].get("diloco.dev/rank", "0") == "0"
            and time.monotonic() - self.started[pod["metadata"]["uid"]] > self.load_seconds
        ]
        most = int(variable(syncer, "DILOCO_PARAMETERS_MAX") or self.parameters)
        trains = self.trains and most >= self.parameters and loaded and not self.pending("syncer")
        learners = [
            {
                "learner": int(pod["metadata"]["labels"]["diloco.dev/learner-id"]),
                "uid": pod["metadata"]["uid"],
                "admission": 1,
                "state": "connected",
                "step": 100,
                "tokens": 10**5,
                "tokensPerSecond": 1000,
                "stepSeconds": 1,
                "loss": 2.5,
                "heardSecondsAgo": 0.1,
                "pushesMerged": 10,
                "standby": True,
            }
            for pod in loaded
            if trains
        ]
        return {
            "job": "job",
            "shard": int(syncer["metadata"]["name"].rsplit("-", 1)[1]),
            "shards": len(self.running("syncer") + self.pending("syncer")),
            "epoch": 1,
            "message": "",
            "phase": "Training" if trains else "WaitingForLearners",
            "round": 50 if trains else 0,
            "step": 100 if trains else 0,
            "parameters": self.parameters if loaded else 0,
            "tokenBudget": 2 * 10**9,
            "quorum": {"have": len(learners), "need": 1},
            "connected": len(learners),
            "learners": learners,
            "fragments": [],
            "uptimeSeconds": 100,
            "zonesDigest": 1,
        }

    async def answer(self, reader, writer):
        address = writer.get_extra_info("sockname")[0]
        with contextlib.suppress(OSError, StopIteration, asyncio.IncompleteReadError, asyncio.CancelledError):
            while await reader.readuntil(b"\r\n\r\n"):
                body = json.dumps(
                    self.status_of(next(pod for pod in self.running("syncer") if pod["status"]["podIP"] == address))
                ).encode()
                writer.write(
                    b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(body)
                    + body
                )
                await writer.drain()
        writer.close()

    # --- for tests

    async def reset(self):
        """Removes the job and all nodes."""
        if self.space:
            path = f"{JOBS.format(self.space)}/job"
            await self.api.must("DELETE", path, fine=(404,))
            await self.api.must("PATCH", path, {"metadata": {"finalizers": None}}, MERGE, fine=(404,))
            await self.remove_nodes(lambda _: True)
        self.spaces += 1
        self.space = f"n{self.spaces}"
        await self.api.must("POST", "/api/v1/namespaces", {"metadata": {"name": self.space}})

    async def submit(self, job):
        for pool in job["spec"]["learners"][
            "pools"
        ]:  # As the clouds' admission plugin ExtendedResourceToleration does.
            pool["template"]["spec"].setdefault("tolerations", []).append(
                {"key": GPU, "operator": "Exists", "effect": "NoSchedule"}
            )
        await self.api.must("POST", JOBS.format(self.space), job)

    async def job(self):
        return await self.api.must("GET", f"{JOBS.format(self.space)}/job")

    async def edit(self, spec):
        await self.api.must("PATCH", f"{JOBS.format(self.space)}/job", {"spec": spec}, MERGE)

    async def degraded(self, reason):
        """Waits for the condition Degraded to have this reason, and returns its message."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            for one in (await self.job()).get("status", {}).get("conditions", []):
                if one["type"] == "Degraded" and one["reason"] == reason:
                    return one["message"]
            await asyncio.sleep(1)
        raise TimeoutError(f"{reason}: {self.summary()}; {await self.said()}")

    async def warned(self, reason):
        """Waits for a condition or an event with this reason, and returns it."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            if found := [line for line in await self.said() if reason in line]:
                return found[0]
            await asyncio.sleep(1)
        raise TimeoutError(f"{reason}: {self.summary()}; {await self.said()}")

    async def said(self):
        """All that the job's conditions and warning events tell its owner."""
        events = (await self.api.must("GET", f"/api/v1/namespaces/{self.space}/events"))["items"]
        return [
            f"{one['type']}: {one['reason']}: {one['message']}"
            for one in (await self.job()).get("status", {}).get("conditions", [])
            if one["status"] == "True"
        ] + [
            f"event: {one['reason']}: {one['message']}"
            for one in events
            if one["involvedObject"]["kind"] == "DecoupledDiLoCoJob" and one["type"] == "Warning"
        ]

    def of_role(self, name):
        return [
            pod
            for pod in self.pods.values()
            if pod["metadata"]["namespace"] == self.space
            and role(pod) == name
            and not pod["metadata"].get("deletionTimestamp")
        ]

    def running(self, name):
        return [pod for pod in self.of_role(name) if pod["status"]["phase"] == "Running"]

    def pending(self, name):
        return [pod for pod in self.of_role(name) if pod["status"]["phase"] == "Pending"]

    def zone_of(self, pod):
        return self.nodes.get(pod["spec"].get("nodeName"), "")

    def zones(self, name):
        return dict(sorted(collections.Counter(map(self.zone_of, self.running(name))).items()))

    def crossing(self):
        """The share of pushes and updates that crosses zones."""
        pairs = [
            self.zone_of(one) != self.zone_of(other)
            for one in self.running("learner")
            for other in self.running("syncer")
        ]
        return sum(pairs) / max(len(pairs), 1)

    def summary(self):
        return f"learners {self.zones('learner')}, syncers {self.zones('syncer')}, {self.crossing():.0%} crosses"

    def is_sized(self):
        syncers = self.running("syncer")
        return (
            syncers
            and not self.pending("syncer")
            and all(
                int(variable(pod, "DILOCO_PARAMETERS_MAX") or self.parameters) >= self.parameters for pod in syncers
            )
        )

    async def until(self, what, condition):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not condition():
            if self.failure:
                raise self.failure
            if time.monotonic() > deadline:
                raise TimeoutError(f"{what}: {self.summary()}; {await self.said()}")
            await asyncio.sleep(0.2)

    async def grown(self, pods):
        await self.until(f"{pods} learner pods", lambda: self.is_sized() and len(self.running("learner")) >= pods)
        await asyncio.sleep(2)


def run(build, scenario, kind=Cluster, arguments=()):
    """Runs `scenario(cluster)` on a new control plane."""

    async def on(plane):
        cluster = kind(plane)
        await cluster.start()
        await cluster.reset()
        await scenario(cluster)

    with ZonedPlane(build, arguments) as plane:
        asyncio.run(on(plane))
