#!/usr/bin/env python3
"""Measures the operator's load in a large, full cluster with DRA, in which many pods of other teams wait for GPUs.

The API server is real. Nodes, devices and the scheduler's verdicts are written through the API. With several --build
options, each operator is measured in turn."""
import argparse
import asyncio
import os
import pathlib
import statistics
import subprocess
import sys
import types

from api import Api
from fake import MERGE, stamp
from plane import Plane, tools
from run_operator import ROOT, Operator, until

DEVICES, CLASS, GPU = "/apis/resource.k8s.io/v1", "gpu.nvidia.com", "nvidia.com/gpu"
CLAIMS, PODS = f"{DEVICES}/namespaces/default/resourceclaims", "/api/v1/namespaces/default/pods"
GPUS = [f"gpu-{number}" for number in range(8)]
SETTLE_SECONDS, WINDOW_SECONDS, WINDOWS = 30, 30, 3


async def add_full_node(api, name):
    amounts = {"cpu": "96", "memory": "1Ti", "pods": "110"}
    await api.must("POST", "/api/v1/nodes", {"metadata": {"name": name}, "status": {
        "capacity": amounts, "allocatable": amounts,
        "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": stamp()}]}})
    await api.must("POST", f"{DEVICES}/resourceslices", {"metadata": {"name": name}, "spec": {
        "driver": CLASS, "nodeName": name, "pool": {"name": name, "generation": 1, "resourceSliceCount": 1},
        "devices": [{"name": gpu} for gpu in GPUS]}})
    await api.must("POST", CLAIMS, {"metadata": {"name": name}, "spec": {"devices": {"requests": [
        {"name": "gpus", "exactly": {"deviceClassName": CLASS, "count": len(GPUS)}}]}}})
    await api.must("PATCH", f"{CLAIMS}/{name}/status", {"status": {
        "allocation": {"devices": {"results": [
            {"request": "gpus", "driver": CLASS, "pool": name, "device": gpu} for gpu in GPUS]}},
        "reservedFor": [{"resource": "pods", "name": name, "uid": name}]}}, MERGE)


async def add_waiting_pod(api, name):
    await api.must("POST", PODS, {"metadata": {"name": name}, "spec": {"containers": [
        {"name": "main", "image": "other", "resources": {"limits": {GPU: 8}}}]}})
    await api.must("PATCH", f"{PODS}/{name}/status", {"status": {"conditions": [
        {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "lastTransitionTime": stamp(),
         "message": "cannot allocate all claims"}]}}, MERGE)


async def measure(plane, build):
    operator = Operator(types.SimpleNamespace(build=build), plane, sys.stderr)
    operator.command += ["--no-leader-elect", "--scavenge-priority-class=diloco-scavenged"]
    operator.start()
    try:
        await until("the operator is ready", 120, operator.is_ready, operator=operator)
        await asyncio.sleep(SETTLE_SECONDS)
        start, shares = operator.cpu_seconds(), []
        for _ in range(WINDOWS):
            before = operator.cpu_seconds()
            await asyncio.sleep(WINDOW_SECONDS)
            shares.append((operator.cpu_seconds() - before) / WINDOW_SECONDS)
        operator.check()
        print(f"{build}: {start:.1f} CPU s to start, then {100 * statistics.fmean(shares):.1f} % of a core; "
              f"{operator.status('VmHWM'):.0f} MiB at most", flush=True)
    finally:
        operator.stop()


async def run(plane, options):
    api = Api(plane.port, plane.token)
    await api.must("POST", f"{DEVICES}/deviceclasses",
                   {"metadata": {"name": CLASS}, "spec": {"extendedResourceName": GPU}})
    await asyncio.gather(*(add_full_node(api, f"node-{number}") for number in range(options.nodes)),
                         *(add_waiting_pod(api, f"pod-{number}") for number in range(options.waiting)))
    print(f"{options.nodes} nodes with {len(GPUS)} GPUs each, and {options.waiting} waiting pods", flush=True)
    for build in options.build:
        await measure(plane, build)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=pathlib.Path, action="append", required=True)
    parser.add_argument("--nodes", type=int, default=3000)
    parser.add_argument("--waiting", type=int, default=1000)
    options = parser.parse_args()
    if os.getpid() != 1:  # The operator listens on fixed ports.
        tools()
        os.execvp("unshare", ["unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child", sys.executable,
                              *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with Plane(("ServiceAccount", "TaintNodesByCondition")) as plane:
        plane.kubectl("apply", "--server-side", "-f", ROOT / "crds/decoupleddilocojobs.yaml")
        asyncio.run(run(plane, options))


if __name__ == "__main__":
    main()
