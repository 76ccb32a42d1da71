#!/usr/bin/env python3
"""Measures how the real controller orders nodes, in virtual time, behind models of Cluster Autoscaler and Karpenter,
what it takes of a fixed cluster that other teams share, and how three jobs share that.

    bench_autoscale.py --build DIR

Each figure is the worst of its cases, and none depends on the machine. The baseline is a Deployment that always asks
for the maximum, on the same day of each preemption trace, or on the same days of the shared cluster.
Figures go to build/results/autoscale.json."""
import argparse
import concurrent.futures
import functools
import itertools
import json
import pathlib
import random
import subprocess
from typing import Any

import elastic_trace
from figures import note

AUTOSCALERS = ("cluster-autoscaler", "karpenter")
BOOT, PULL = 210, 120
RAMP_BOOTS = (120, BOOT, 600)
FALLBACK_NODES = 13
DAY = 86400
STUCK_NODES = 32
START_ERRORS = ("image", "secret", "mount", "attach", "init", "crash", "exit")
SHAPES = {"gpu": (1, 1), "node": (8, 1), "two_nodes": (8, 2)}  # The GPUs of a pod, and the pods of a learner.
LOADS = (60, 80, 95)
SHARED_SEEDS = range(1, 4)
EQUAL_JOBS, UNEQUAL_JOBS = ("8:8",) * 3, ("1:8", "8:8", "8:8")  # The GPUs of a learner, and the most learners.
DRA_JOBS = ("1:64", "8:8")
JOBS_LOADS = (0, 30, 80)
CLUSTER_GPUS = 64


def play(build: pathlib.Path, scenario: str, autoscaler: str, nodes: int, *, boot: int = BOOT, trace: str = "") -> Any:
    command = [build / "tools/autoscale", scenario, autoscaler, str(nodes), str(boot), str(PULL)]
    return json.loads(subprocess.run(command, input=trace, stdout=subprocess.PIPE, text=True, check=True).stdout)


def draw_stock(name: str) -> tuple[int, str]:
    """Return a trace's number of machines, and a day of it as the tool reads it. Its regions form one node group."""
    facts, chance = elastic_trace.TRACES[name], random.Random(f"{name} 1")
    changes = sorted((round(at), region, count) for region in range(facts.regions)
                     for at, count in elastic_trace.counts_of_region(chance, facts, DAY))
    counts = [facts.machines] * facts.regions
    machines = sum(counts)
    lines = [f"0 {machines}\n"]
    for at, region, count in changes:
        counts[region] = count
        lines.append(f"{at} {sum(counts)}\n")
    return machines, "".join([*lines, f"{DAY} 0\n"])


def play_day(build: pathlib.Path, name: str, autoscaler: str) -> tuple[float, float, float]:
    """Return the used node time over the baseline's, the idle share, and the pending pod time over the baseline's."""
    machines, trace = draw_stock(name)
    ours, baseline = (play(build, who, autoscaler, machines, trace=trace) for who in ("operator", "deployment"))
    print(f"{name}, {autoscaler}: seconds {ours}, and with a Deployment {baseline}", flush=True)
    return ours["used"] / baseline["used"], ours["idle"] / ours["paid"], ours["pending"] / baseline["pending"]


def play_shared(build: pathlib.Path, shape: str, load: int) -> float:
    """Return the GPU time that trains in the shared cluster, over the baseline's."""
    def trained(who: str, seed: int) -> int:
        command = [build / "tools/shared_day", who, *map(str, (*SHAPES[shape], load, seed))]
        return int(subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout)

    ours, baseline = ([trained(who, seed) for seed in SHARED_SEEDS] for who in ("operator", "deployment"))
    print(f"{shape}, load {load} %: GPU seconds {ours}, and with a Deployment {baseline}", flush=True)
    return sum(ours) / sum(baseline)


def play_jobs(build: pathlib.Path, policy: str, load: int, jobs: tuple[str, ...]) -> list[float]:
    """Return the share of the cluster that each job trains on. Without other teams, all days are alike."""
    days = [subprocess.run([build / "tools/jobs_day", policy, str(load), str(seed), *jobs], stdout=subprocess.PIPE,
                           text=True, check=True).stdout.split() for seed in (SHARED_SEEDS if load else [1])]
    shares = [sum(map(int, job)) / (len(days) * DAY * CLUSTER_GPUS) for job in zip(*days)]
    print(f"jobs {jobs}, {policy}, load {load} %: shares {[round(share, 3) for share in shares]}", flush=True)
    return shares


def compare_policies(build: pathlib.Path, load: int) -> list[dict[str, Any]]:
    default, fair = (play_jobs(build, policy, load, EQUAL_JOBS) for policy in ("default", "fair"))
    return [figure(f"poorest_job_default_{load}", min(default) / max(default), "share"),
            figure(f"poorest_job_fair_{load}", min(fair) / max(fair), "share"),
            figure(f"fair_total_{load}", sum(fair) / sum(default), "share")]


def compare_dra(build: pathlib.Path, job: str, load: int) -> tuple[float, int]:
    """Return the GPU time that trains with DRA over that without, and the longest wait of another team's pod."""
    plain, dra = ([subprocess.run([build / "tools/jobs_day", policy, str(load), str(seed), job], stdout=subprocess.PIPE,
                                  text=True, check=True).stdout.split() for seed in SHARED_SEEDS]
                  for policy in ("default", "dra"))
    print(f"job {job}, load {load} %: GPU seconds {plain}, and with DRA, beside the longest wait, {dra}", flush=True)
    return sum(int(day[0]) for day in dra) / sum(int(day[0]) for day in plain), max(int(day[1]) for day in dra)


def paid_hours(build: pathlib.Path, obstacle: str) -> float:
    hours = [play(build, obstacle, autoscaler, STUCK_NODES)["paid"] / 3600 for autoscaler in AUTOSCALERS]
    print(f"{obstacle}: node hours {[round(paid, 1) for paid in hours]}", flush=True)
    return float(max(hours))


def figure(name: str, value: float, unit: str) -> dict[str, Any]:
    return {"name": name, "value": round(value, 4), "unit": unit, "ratio": round(value, 4), "ratio_to": unit}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, required=True)
    build = parser.parse_args().build
    lines = [figure(f"ramp_boots_{nodes}", max(play(build, "ramp", autoscaler, nodes, boot=boot)["seconds"] / boot
                                               for autoscaler in AUTOSCALERS for boot in RAMP_BOOTS), "boots")
             for nodes in (13, 100)]
    seconds = max(play(build, "fallback", autoscaler, FALLBACK_NODES)["seconds"] for autoscaler in AUTOSCALERS)
    lines.append(figure("fallback_boots", seconds / BOOT, "boots"))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        days = list(pool.map(lambda case: play_day(build, *case), itertools.product(elastic_trace.TRACES, AUTOSCALERS)))
        for shape in SHAPES:
            shares = pool.map(functools.partial(play_shared, build, shape), LOADS)
            lines.append(figure(f"shared_hours_{shape}", min(shares), "share"))
        lines += itertools.chain.from_iterable(pool.map(functools.partial(compare_policies, build), JOBS_LOADS))
        shares, waits = zip(*pool.map(lambda case: compare_dra(build, *case), itertools.product(DRA_JOBS, LOADS)))
        lines += [figure("dra_hours", min(shares), "share"), figure("dra_wait", max(waits), "seconds")]
        lines.append(figure("unequal_jobs_hours", sum(play_jobs(build, "default", 0, UNEQUAL_JOBS)), "share"))
        hours = pool.map(functools.partial(paid_hours, build), START_ERRORS)
        lines.append(figure("stuck_node_hours", max(hours), "hours"))
    lines.append(figure("absent_node_hours", paid_hours(build, "hang"), "hours"))
    used, idle, pending = zip(*days)
    lines += [figure("spot_hours_used", min(used), "share"),
              figure("paid_idle_share", max(idle), "share"), figure("pending_pod_hours", max(pending), "times")]
    note(build, "autoscale", lines)


if __name__ == "__main__":
    main()
