#!/usr/bin/env python3
"""Measures what slow links cost a job that has no `sync` settings: bench_links.py --build build/release [ROW...]

Four learners of the built-in trainer sit behind emulated links (lib/wan.py). Their steps are padded with sleep, as if
each had its own accelerator, so several jobs fit on the machine at once. Each row with constant links is also
predicted, by `diloco sim` and, if the links are alike, by `diloco check`. The row `peers` is the comparison with
PyTorch DDP and torchft in links_peers.py. Figures go to build/results/links.json."""
import argparse
import concurrent.futures
import contextlib
import dataclasses
import json
import math
import pathlib
import re
import statistics
import subprocess
import sys
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "integration"))
from collect import link_headlines
from figures import note
from lib import shaped, wan
from lib.ensemble import Ensemble, check, manifest

LEARNERS = 4
# In a bf16 ring all-reduce, each learner sends 2 (n - 1) / n times the model at every step. What it receives is what
# its neighbor sent, so counting that too would count every byte twice.
RING_BYTES = 2 * 2 * (LEARNERS - 1) / LEARNERS


@dataclasses.dataclass(frozen=True)
class Size:
    name: str
    model: dict
    batch: int
    learning_rate: float
    step_seconds: float
    steps: int
    jobs_at_once: int


# A small job needs an eighth to a third of a core. More of them at once would measure the machine instead of the links.
SMALL = Size("small", {"width": 48, "layers": 2, "heads": 2, "sequenceLength": 64}, 8, 0.006, 0.15, 600, 4)
LONG = dataclasses.replace(SMALL, name="long", steps=1600, jobs_at_once=6)
LIGHT = dataclasses.replace(SMALL, name="light", batch=1)  # For rows whose loss does not matter.
LARGE = Size("large", {"width": 256, "layers": 8, "heads": 4, "sequenceLength": 16}, 1, 0.0003, 0.5, 150, 2)


@dataclasses.dataclass(frozen=True)
class Row:
    size: Size
    links: list  # One shape per learner; None is loopback.
    seeds: int = 1
    changes: tuple = ()  # Pairs of seconds since the start and the new shape of all limited links.
    sync: dict = dataclasses.field(default_factory=dict)
    syncer_prefix: tuple = ()


def link(mbit, rtt_ms=24, loss=0):
    return wan.Shape(mbit, mbit, rtt_ms, loss)


def half(shape):
    return [None, None, shape, shape]


OVERWRITE = {"apply": "overwrite", "warmup": {"steps": 0}}  # Loses work, which puts the predictions to the test.
# The rows named after a size are the baselines, with unlimited links.
ROWS = {
    "small": Row(SMALL, [None] * 4, 3),
    "small_two_175k": Row(SMALL, half(link(0.175)), 3),
    "small_four_700k": Row(SMALL, [link(0.7)] * 4, 3),
    "small_four_175k": Row(SMALL, [link(0.175)] * 4, 3),
    "large": Row(LARGE, [None] * 4),
    "large_two_100m": Row(LARGE, half(link(100, 80))),
    "large_two_20m": Row(LARGE, half(link(20, 80))),
    "large_two_5m": Row(LARGE, half(link(5, 80))),
    "drop": Row(SMALL, [link(1.75)] * 4, changes=((40, link(0.175)),)),
    "asymmetric": Row(SMALL, [wan.Shape(0.175, 1.75, 24)] * 4),
    "lossy": Row(SMALL, [link(0.7, loss=0.01)] * 4),
    "minority_44k": Row(SMALL, half(link(0.044))),
    "minority_open": Row(SMALL, half(link(0.044)), sync={"trust": "open"}),
    "overwrite_3m": Row(LIGHT, [link(3)] * 4, sync=OVERWRITE),
    "overwrite_700k": Row(LIGHT, [link(0.7)] * 4, sync=OVERWRITE),
    "overwrite_350k": Row(LIGHT, [link(0.35)] * 4, sync=OVERWRITE),
    "long": Row(LONG, [None] * 4, 3),
    "cut": Row(LONG, half(link(0.7)), changes=((50, link(0.7, loss=1)), (170, link(0.7)))),
    "narrow_49k": Row(LONG, [link(0.049)] * 4, 3),
    "narrow_22k": Row(LONG, [link(0.022)] * 4),
}
DEFAULT_ROWS = [name for name, row in ROWS.items() if not row.sync]  # The headline figures cover all of these.
CONNECTED_ROWS = [name for name in DEFAULT_ROWS if name != "cut"]  # An outage loses work by design.


def job_of(size, seed, sync):
    job = manifest("unused", "links")
    job["spec"].update(sync=sync, learners={"replicas": LEARNERS}, training={
        "tokenBudget": size.steps * LEARNERS * size.batch * size.model["sequenceLength"], "seed": seed, "threads": 1,
        "batchSequences": size.batch, "evaluationSeconds": 0, "model": size.model,
        "innerOptimizer": {"learningRate": size.learning_rate},
        "data": {"paths": ["/usr/share/dictd/gcide.dict.dz"], "validationSequences": 64 * size.batch}})
    return job


def count_parameters(path):
    with open(path, "rb") as file:
        header = json.loads(file.read(int.from_bytes(file.read(8), "little")))
    return sum(math.prod(tensor["shape"]) for name, tensor in header.items() if name != "__metadata__")


def train(build, row, seed):
    """Runs one job to its end and returns its figures."""
    size, changes, samples = row.size, list(row.changes), []
    with contextlib.ExitStack() as stack:
        hosts = [shape and stack.enter_context(wan.Host(shape)) for shape in row.links]
        job = stack.enter_context(Ensemble(build, job_of(size, seed, row.sync), text=False))
        job.start_syncer(listen=f"{wan.HUB}:0", prefix=row.syncer_prefix)
        for number, host in enumerate(hosts):
            job.start_learner(number, extra=["--step-seconds", size.step_seconds], prefix=host.prefix if host else ())
        evaluator, began = job.start_evaluator(), time.monotonic()
        while evaluator.poll() is None:
            time.sleep(0.25)
            now = time.monotonic() - began
            check(now < 4 * size.steps * size.step_seconds, f"the job did not end: {row}")
            if changes and now >= changes[0][0]:
                shape = changes.pop(0)[1]
                for host in filter(None, hosts):
                    host.shape = shape
            with contextlib.suppress(OSError):  # The syncer may end before the evaluator.
                carried = [sum(host.bytes.values()) for host in hosts if host]
                samples.append((now, {**job.status(), "linkBytes": sum(carried)}))
        check(evaluator.returncode == 0, f"the evaluator failed: {row}")
        final = job.folder / "final"
        loss = json.loads((final / "evaluations.jsonl").read_text().splitlines()[-1])["loss"]
        figures = {"loss": loss, "merged": worst_merged_share(samples[-1][1]), "pace": slowest_pace(samples),
                   "waited": longest_wait(samples, size)}
        share = samples[-1][1]["tokensMerged"] / samples[-1][1]["tokensTrained"]
        if predicted := predictions(job, row):
            print(f"merged {share:.3f}, predicted {predicted}: {row.links[-1]} {row.sync}", flush=True)
            figures["misprediction"] = max(100 * abs(one - share) for one in predicted)
        parameters = figures["parameters"] = count_parameters(final / "model.safetensors")
        if all(hosts):
            figures["saving"] = traffic_saving(samples, size, parameters)
            figures["whole_saving"] = (RING_BYTES * parameters * size.steps * LEARNERS /
                                       sum(sum(host.bytes.values()) for host in hosts))
        return figures


def predictions(job, row):
    """The job's merged share as the commands predict it. They know neither changing nor asymmetric links."""
    def ask(*words):
        return subprocess.run([job.bin / "diloco", *words, job.job_file, "--step", f"{row.size.step_seconds}s"],
                              check=True, stdout=subprocess.PIPE, text=True).stdout

    def fields(shape):
        return {"link": f"{shape.up}M", "latency": f"{shape.rtt_ms / 2}ms"} if shape else {}

    if row.changes or not any(row.links) or any(shape.up != shape.down for shape in row.links if shape):
        return []
    pools = [{"name": f"pool{number}", "chips": row.links.count(shape), "machine": 1, "mtbi": "1000y", **fields(shape)}
             for number, shape in enumerate(dict.fromkeys(row.links))]
    plan = job.folder / "plan.yaml"
    plan.write_text(json.dumps({"pools": pools}))
    answer = json.loads(ask("sim", plan, "--learners", str(LEARNERS), "--days", "1", "--json"))
    shares = [answer["forms"][0]["merged"]]
    if len(pools) == 1:
        text = ask("check", *(word for key, value in fields(row.links[0]).items() for word in (f"--{key}", value)))
        shares.append(int(re.search(r"merged share +(\d+) %", text)[1]) / 100)
    return shares


def longest_wait(samples, size):
    """Time that the worst learner waited for the exchange until the budget was used, over that of its steps."""
    *_, status = (status for _, status in samples if status["tokens"] < status["tokenBudget"])
    return max(entry["waitedSeconds"] / (max(1, entry["step"]) * size.step_seconds) for entry in status["learners"])


def worst_merged_share(status):
    """A learner that never trained counts as 0."""
    shares = dict.fromkeys(range(LEARNERS), 0)
    shares.update((entry["learner"], entry["tokensMerged"] / max(1, entry["tokens"])) for entry in status["learners"])
    return min(shares.values())


def slowest_pace(samples):
    """Steps per second of the slowest learner, from its first step until the budget is used."""
    paces = []
    for number in range(LEARNERS):
        seen = {}  # When each step was first reported.
        for now, status in samples:
            for entry in status["learners"]:
                if entry["learner"] == number and entry["tokens"] and status["tokens"] < status["tokenBudget"]:
                    seen.setdefault(entry["step"], now)
        paces.append((max(seen) - min(seen)) / (seen[max(seen)] - seen[min(seen)]) if len(seen) > 1 else 0)
    return min(paces)


def traffic_saving(samples, size, parameters):
    """Payload of the ring all-reduce over all bytes on the learners' links, from 50 to 90 % of the budget."""
    first, *_, last = (status for _, status in samples if 0.5 <= status["tokens"] / status["tokenBudget"] <= 0.9)
    steps = (last["tokens"] - first["tokens"]) / (size.batch * size.model["sequenceLength"])
    return RING_BYTES * parameters * steps / (last["linkBytes"] - first["linkBytes"])


def measure(build, names, seeds_max):
    """Returns the figures of each row: the mean over its seeds, but the worst merged share, and each seed's loss."""
    runs = {}
    for at_once in sorted({ROWS[name].size.jobs_at_once for name in names}):
        with concurrent.futures.ThreadPoolExecutor(at_once) as pool:
            for name in sorted(names, key=lambda name: -ROWS[name].size.steps):
                if ROWS[name].size.jobs_at_once == at_once:
                    runs[name] = [pool.submit(train, build, ROWS[name], 1 + seed)
                                  for seed in range(min(ROWS[name].seeds, seeds_max))]
    errors = {name: run.exception() for name in names for run in runs[name] if run.exception()}
    rows = {name: {key: (min if key == "merged" else statistics.mean)(run.result()[key] for run in runs[name])
                   for key in runs[name][0].result()} for name in names if name not in errors}
    for name, row in rows.items():
        row["losses"] = [run.result()["loss"] for run in runs[name]]
    return rows, errors


def figures_of(rows):
    def figure(name, key):
        line = {"name": f"links_{name}_{key}", "value": rows[name][key], "unit": units[key]}
        baseline = ROWS[name].size.name
        if key == "loss":
            line.update(min=min(rows[name]["losses"]), max=max(rows[name]["losses"]))
        if key in references:
            line.update(ratio=line["value"], ratio_to=references[key])
        elif baseline in rows:
            line.update(ratio=line["value"] / rows[baseline][key], ratio_to=f"links_{baseline}_{key}")
        return line

    def headline(title, choose, key, names):
        return {**choose((figure(name, key) for name in names), key=lambda line: line["ratio"]), "name": title}

    units = {"loss": "nats", "merged": "of tokens", "pace": "1/s", "saving": "times", "waited": "of time",
             "misprediction": "points", "whole_saving": "times"}
    references = {"merged": "trained tokens", "saving": "ring all-reduce", "waited": "step time",
                  "misprediction": "a percentage point", "whole_saving": "ring all-reduce"}
    lines = [figure(name, key) for name in rows for key in rows[name] if key in units]
    if all(name in rows for name in DEFAULT_ROWS):
        lines += link_headlines({line["name"]: line for line in lines}, DEFAULT_ROWS, CONNECTED_ROWS)
    if predicted := [name for name in rows if name in DEFAULT_ROWS and "misprediction" in rows[name]]:
        lines.append(headline("links_misprediction", max, "misprediction", predicted))
    return lines


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("rows", nargs="*", default=[*ROWS, "peers"], help=f"of {', '.join(ROWS)}, peers")
    parser.add_argument("--seeds", type=int, default=3, help="use at most this many seeds per row")
    options = parser.parse_args()
    if unknown := set(options.rows) - {*ROWS, "peers"}:
        parser.error(f"no such row: {', '.join(unknown)}")
    shaped.enter()
    wan.prepare_hub()
    rows, errors = measure(options.build, [name for name in options.rows if name in ROWS], options.seeds)
    note(options.build, "links", figures_of(rows))
    if "peers" in options.rows:
        subprocess.run([sys.executable, HERE / "links_peers.py", "--build", options.build], check=True)
    sys.exit("\n".join(f"{name}: {error!r}" for name, error in errors.items()) or 0)


if __name__ == "__main__":
    main()
