"""Follows the manual's recipes for several jobs under the real scheduler. Nodes and syncers are mocks (bench/zoned.py),
so this needs root but no cluster. Each scenario runs with a device plugin's GPUs, and with DRA devices in all three
ways to request them."""
import asyncio
import os
import pathlib
import re
import subprocess
import sys
import time
from unittest import mock

import yaml

sys.path.insert(0, str(pathlib.Path(__file__).parent / "bench"))
import zoned
from lib.kube import check, main
from plane import GATES
from zoned import GPU, ROOT

BUILD = pathlib.Path(sys.argv[sys.argv.index("--build") + 1] if "--build" in sys.argv else "build/release").resolve()
RECIPES = (ROOT / "docs/kubernetes-reference.md").read_text().split("### Several jobs")[1]
CLASSES = "/apis/scheduling.k8s.io/v1/priorityclasses"
DEVICES, CLASS = "/apis/resource.k8s.io/v1", "gpu.nvidia.com"
RESOURCES = {"plugin": GPU, "resource": GPU, "class": f"deviceclass.resource.kubernetes.io/{CLASS}", "claim": None}
SCENARIOS = []


def job_of(pod):
    return pod["metadata"]["labels"]["diloco.dev/job"]


class Team(zoned.Cluster):
    asked = None  # The job whose syncer is answering.
    way = "plugin"

    async def add_devices(self):
        """Moves the nodes' GPUs into ResourceSlices."""
        await self.api.must("POST", f"{DEVICES}/deviceclasses",
                            {"metadata": {"name": CLASS}, "spec": {"extendedResourceName": GPU}})
        for node in self.nodes:
            await self.api.must("PATCH", f"/api/v1/nodes/{node}/status",
                                {"status": {"capacity": {GPU: None}, "allocatable": {GPU: None}}}, zoned.MERGE)
            if "-gpu-" in node:
                await self.api.must("POST", f"{DEVICES}/resourceslices", {"metadata": {"name": node}, "spec": {
                    "driver": CLASS, "nodeName": node, "pool": {"name": node, "generation": 1, "resourceSliceCount": 1},
                    "devices": [{"name": f"gpu-{number}"} for number in range(8)]}})

    async def pod_spec(self, gpus, space):
        container = {"name": "learner", "image": "trainer:1", "command": ["train"]}
        if self.way != "claim":
            return {"containers": [container | {"resources": {"limits": {RESOURCES[self.way]: gpus}}}]}
        request = {"name": "gpus", "exactly": {"deviceClassName": CLASS, "count": gpus}}
        await self.api.must("POST", f"{DEVICES}/namespaces/{space}/resourceclaimtemplates", {
            "metadata": {"name": f"gpus-{gpus}"}, "spec": {"spec": {"devices": {"requests": [request]}}}}, fine=(409,))
        return {"containers": [container | {"resources": {"claims": [{"name": "gpus"}]}}],
                "resourceClaims": [{"name": "gpus", "resourceClaimTemplateName": f"gpus-{gpus}"}]}

    async def add_other_teams_pod(self, name, gpus, **more):
        spec = await self.pod_spec(gpus, "default") | {"tolerations": [{"operator": "Exists"}], **more}
        await self.api.must("POST", "/api/v1/namespaces/default/pods",
                            {"metadata": {"name": name, "labels": {"team": "other"}}, "spec": spec})

    async def job(self):
        return (await self.api.must("GET", zoned.JOBS.format(self.space)))["items"][-1]

    def others(self):
        return {pod["metadata"]["name"] for pod in self.pods.values()
                if pod["metadata"]["namespace"] == "default" and pod["spec"].get("nodeName")}

    def learners(self):
        return {pod["metadata"]["uid"] for pod in self.running("learner")}

    def of_role(self, name):
        return [pod for pod in super().of_role(name) if self.asked in (None, job_of(pod))]

    def status_of(self, syncer):
        self.asked, self.parameters = job_of(syncer), 1000
        try:
            return super().status_of(syncer) | {"job": self.asked}
        finally:
            self.asked = None

    def count(self, job):
        return sum(job_of(pod) == job for pod in self.running("learner"))

    async def have(self, **counts):
        await self.until(f"the jobs have {counts} learners",
                         lambda: all(self.count(job) == counts[job] for job in counts))

    async def add_job(self, name, gpus, most, is_regular=False, **more):
        pool = {"name": "main", "template": {"spec": await self.pod_spec(gpus, self.space) | more},
                **({"replicas": most} if is_regular else {"scavenge": {"max": most, "cooldownSeconds": 1}})}
        await self.submit({"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob",
                           "metadata": {"name": name},
                           "spec": {"training": {"tokenBudget": 10**12}, "learners": {"min": 0, "pools": [pool]}}})


def scenario(*arguments, ways=RESOURCES):
    def in_one_way(steps, way):
        async def on_eight_nodes(team):
            team.way = way
            team.plane.start("devices", [
                team.plane.bin / "kube-controller-manager", f"--kubeconfig={team.plane.kubeconfig}", GATES,
                "--leader-elect=false", "--secure-port=0",
                "--controllers=resourceclaim-controller,resourcequota-controller"])
            await team.add_nodes("a", 1, cpu=64, gib=512)
            await team.add_nodes("a", 8, cpu=96, gib=1024, gpus=8)
            if way != "plugin":
                await team.add_devices()
            await steps(team)

        def run():
            newer = {"DILOCO_CLUSTER_SOURCE": "1"} if way == "class" else {}  # It needs Kubernetes 1.35.
            with mock.patch.dict(os.environ, newer):
                zoned.run(BUILD, on_eight_nodes, Team, arguments)

        run.__name__ = f"{steps.__name__}_by_{way}"
        return run

    return lambda steps: SCENARIOS.extend(in_one_way(steps, way) for way in ways)


async def favor(team, most):
    favored = yaml.safe_load(re.search(r"```yaml\n(.*?)```", RECIPES, re.S)[1])
    await team.api.must("POST", CLASSES, favored)
    await team.add_job("main", 8, most, priorityClassName=favored["metadata"]["name"])


@scenario("--fair-shares")
async def jobs_get_equal_shares(team):
    chart = subprocess.run([team.plane.bin / "helm", "template", ROOT / "helm/diloco", "--kube-version=1.34.0",
                            "--show-only=templates/priorityclass.yaml", "--set", re.search(r"--set (\S+)", RECIPES)[1]],
                           capture_output=True, text=True, check=True).stdout
    for one in yaml.safe_load_all(chart):
        await team.api.must("POST", CLASSES, one, fine=(409,))
    await team.add_job("first", 8, 8)
    await team.have(first=8)
    await team.add_job("later", 8, 8)
    await team.have(first=4, later=4)
    started = len(team.started)
    await asyncio.sleep(10)
    check(len(team.started) == started, "the jobs go on evicting each other")
    await favor(team, 4)
    await team.have(first=2, later=2, main=4)


@scenario()
async def small_learners_fill_a_node_and_a_favored_job_takes_its_gpus(team):
    for name in ("one", "two"):
        await team.add_job(name, 1, 4)
        await team.have(**{name: 4})
    await team.add_job("large", 8, 8)
    await team.have(large=7)
    await favor(team, 3)
    await team.have(one=4, two=4, large=4, main=3)


@scenario()
async def another_teams_pod_gets_only_what_it_needs(team):
    await team.add_job("steady", 8, 1, is_regular=True)
    await team.add_job("idle", 4, 14)
    await team.have(steady=1, idle=14)
    before = team.learners()
    ranks = {zoned.variable(pod, "PET_NPROC_PER_NODE") for pod in team.running("learner")}
    check(ranks == {"4", "8"}, f"the learners start {ranks} processes")
    await team.add_other_teams_pod("too-many", 9)
    await team.add_other_teams_pod("elsewhere", 1, nodeSelector={"no": "such"})
    await team.add_other_teams_pod("lonely", 8, affinity={"podAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": [
            {"labelSelector": {"matchLabels": {"no": "such"}}, "topologyKey": "kubernetes.io/hostname"}]}})
    await asyncio.sleep(15)
    check(team.learners() == before, "a pod that cannot run has evicted a learner")
    began = time.monotonic()
    await team.add_other_teams_pod("fits", 8)
    await team.until("the other team's pod runs", lambda: team.others() == {"fits"})
    check(time.monotonic() - began < 60, "it has waited for more than a minute")
    await asyncio.sleep(10)
    check(len(before - team.learners()) == 2 and team.count("steady") == 1, f"these are left: {team.summary()}")


@scenario()
async def a_regular_learner_gets_quota_from_a_job_that_scavenges(team):
    name = f"requests.{RESOURCES[team.way]}" if team.way != "claim" else f"{CLASS}.deviceclass.resource.k8s.io/devices"
    await team.api.must("POST", f"/api/v1/namespaces/{team.space}/resourcequotas",
                        {"metadata": {"name": "team"}, "spec": {"hard": {name: "32"}}})
    await team.add_job("idle", 8, 8)
    await team.have(idle=4)
    await team.add_job("steady", 8, 1, is_regular=True)
    await team.have(idle=3, steady=1)


@scenario(ways=["claim"])
async def gpu_hours_follow_a_claim_for_all_devices(team):
    await team.add_job("all", 8, 1, resourceClaims=[{"name": "gpus", "resourceClaimTemplateName": "all"}])
    for _ in range(60):
        if any("create that ResourceClaimTemplate" in line for line in await team.said()):
            break
        await asyncio.sleep(1)
    else:
        check(False, f"the missing template is not named: {await team.said()}")
    request = {"name": "gpus", "exactly": {"deviceClassName": CLASS, "allocationMode": "All"}}
    await team.api.must("POST", f"{DEVICES}/namespaces/{team.space}/resourceclaimtemplates", {
        "metadata": {"name": "all"}, "spec": {"spec": {"devices": {"requests": [request]}}}})
    await team.have(all=1)
    began = time.time()
    await asyncio.sleep(40)
    hours = (await team.job())["status"]["outcome"]["gpuHours"]
    gpus = hours["pools"][0]["held"] * 3600 / (hours["countedUntil"] - began)
    check(7.5 < gpus < 9, f"the learner counts as {gpus} GPUs")


if __name__ == "__main__":
    if os.getpid() != 1:  # The mock syncers listen on a fixed port.
        os.execvp("unshare", ["unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child", "sh", "-c",
                              'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv])
    main(*SCENARIOS)
