"""Extends bench_elastic.py to the traces' full size with `diloco sim`.

The simulator gets the machines that each system's supervisor would use, and charges a pause for every change."""
from __future__ import annotations

import json
import pathlib
import subprocess
import tempfile
from collections.abc import Iterator

import elastic_trace
from elastic_trace import LAN_GBITS, PARAMETERS, START, STEP, STOP, STORAGE, TORCHFT_TIMEOUT, Trace

FORMS = {"ours": "Decoupled DiLoCo", "ddp": "elastic data-parallel", "hsdp": "fault-tolerant DP"}
CHIPS = 8  # Per machine.


def machines_in_use(trace: Trace, system: str, wan_gbits: float) -> Iterator[set[int]]:
    """Yields the machines in use at each step's time. Those of torchft count once they have started."""
    present, events = set(range(trace.machines)), list(trace.events)
    wanted = used = elastic_trace.synchronous_machines(trace, present, set(), wan_gbits)
    since, idle_seconds = dict.fromkeys(used, -START), 0
    for now in range(0, int(trace.seconds), STEP):
        while events and events[0].at <= now:
            present ^= {events.pop(0).machine}
        wanted = elastic_trace.synchronous_machines(trace, present, wanted, wan_gbits)
        since = {machine: since.get(machine, now) for machine in wanted}
        idle_seconds += (len(wanted) - len(used)) * STEP
        if not used <= present or not used or elastic_trace.restart_pays(idle_seconds, len(wanted)):
            used, idle_seconds = wanted, 0
        yield {"ours": present, "ddp": used, "hsdp": {m for m in wanted if now - since[m] >= START}}[system]


def pause_seconds(trace: Trace, system: str, changes: int) -> float:
    """The mean cost of a change. Only losses make DDP go back to a checkpoint."""
    if system == "ddp":
        losses = min(trace.losses(), changes)
        back = min(elastic_trace.checkpoint_interval(trace.seconds, trace.losses()), trace.seconds) / 2 + STORAGE
        return float(START + STORAGE + (STOP + back) * losses / max(changes, 1))
    return float(START if system == "ours" else STEP + TORCHFT_TIMEOUT)


def kept(build: pathlib.Path, trace: Trace, system: str, wan_gbits: float) -> float:
    """Returns the predicted share of the available machines' steps that reach the model."""
    pools = range(trace.regions if system == "ours" else 1)
    counts = [[sum(system != "ours" or trace.region_of(machine) == pool for machine in machines) for pool in pools]
              for machines in machines_in_use(trace, system, wan_gbits)]
    changes = sum(before != after for before, after in zip(counts, counts[1:]))
    plan = {"step": f"{STEP}s", "parameters": PARAMETERS, "mtbi": "1000y", "days": trace.seconds / 86400,
            "rescale": f"{pause_seconds(trace, system, changes):.0f}s", "learners": [max(map(sum, counts))],
            "pools": [{"name": f"pool-{pool}", "capacity": f"{pool}.txt", "link": f"{LAN_GBITS}G",
                       **({"siteLink": f"{wan_gbits / (len(pools) - 1)}G"} if pool > 0 else {})} for pool in pools]}
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "plan.yaml").write_text(json.dumps(plan))
        for pool in pools:
            (folder / f"{pool}.txt").write_text("".join(
                f"{step * STEP}s {CHIPS * now[pool]}\n" for step, now in enumerate(counts)
                if step == 0 or now[pool] != counts[step - 1][pool]))
        answer = subprocess.run([build / "bin" / "diloco-sim", folder / "plan.yaml", "--json"], check=True, text=True,
                                stdout=subprocess.PIPE, timeout=600).stdout
    row = next(row for row in json.loads(answer)["forms"] if row["form"] == FORMS[system])
    return float(row["goodput"] * row["merged"] * sum(map(sum, counts)) / trace.available_steps())
