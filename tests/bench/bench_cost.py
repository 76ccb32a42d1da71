#!/usr/bin/env python3
"""Measures what a job with default settings asks of its syncer's disk, memory and network: bench_cost.py [PART...]

`disk` and `traffic` train the small model of bench_links.py. The other parts use learners that sleep instead of
computing. Figures go to build/results/cost_PART.json."""
import argparse
import concurrent.futures
import contextlib
import dataclasses
import json
import math
import os
import pathlib
import re
import resource
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "integration"))
import bench_links as links  # noqa: E402
from figures import note  # noqa: E402
from lib import shaped, wan  # noqa: E402
from lib.ensemble import Ensemble, check, manifest  # noqa: E402
from lib.pods import KEEPS_ARTIFACTS, pod_environment  # noqa: E402
from sleeping import cpu_seconds, peak_bytes, resident_bytes, sleepers, start_tool  # noqa: E402

Figures = list[dict[str, Any]]
SMALL_PARAMETERS = 70_000
SEEDS = 3
# A shorter budget would shorten the interval. The warm-up takes 5/8 of it; four intervals and a restart follow.
BILLION_STEPS, BILLION_MEASURED = 416, (270, 366)
BILLION_FRAGMENTS = 24
SIZING_PARAMETERS = 2 * 10**8
CHECKPOINTS_KEPT = 12


def figure(name: str, value: float, unit: str, reference: float, of: str) -> dict[str, Any]:
    return {"name": f"cost_{name}", "value": value, "unit": unit, "ratio": value / reference, "ratio_to": of}


def limited(build: pathlib.Path, **rates: float) -> tuple[str, ...]:
    """The prefix of a command whose disk or connections limits.c slows down."""
    return ("env", f"LD_PRELOAD={build.resolve()}/limits.so",
            *(f"{name.upper()}_BYTES_PER_SECOND={rate}" for name, rate in rates.items()))


def as_in_pod(build: pathlib.Path, job: dict[str, Any], parameters: int) -> tuple[str, ...]:
    """The prefix of a syncer that sees only the memory that the operator gives it.

    A syncer that sees a whole machine's memory has room for mirrors, at 4 bytes per parameter each. It then makes them
    whenever busy cores let the links look slow."""
    return (*limited(build), f"MEMORY_BYTES={given(build, job, parameters)['memory']}")


def compare(build: pathlib.Path, *rows: links.Row) -> list[dict[str, float]]:
    """Trains the rows side by side, and returns the means over their seeds."""
    with concurrent.futures.ThreadPoolExecutor(len(rows) * SEEDS) as pool:
        runs = [[pool.submit(links.train, build, row, 1 + seed) for seed in range(SEEDS)] for row in rows]
    results = [[run.result() for run in seeds] for seeds in runs]
    print(*results, sep="\n", flush=True)
    return [{key: statistics.mean(one[key] for one in seeds) for key in seeds[0]} for seeds in results]


def disk(build: pathlib.Path) -> Figures:
    row = links.Row(links.SMALL, [None] * links.LEARNERS)
    rate = 0.03 * SMALL_PARAMETERS / links.SMALL.step_seconds
    fast, slow = compare(build, row, dataclasses.replace(row, syncer_prefix=limited(build, disk=rate)))
    check(abs(fast["parameters"] / SMALL_PARAMETERS - 1) < 0.05, f"the model has {fast['parameters']} parameters")
    return [figure(f"disk_{key}", slow[key], unit, fast[key], "an unlimited disk")
            for key, unit in [("merged", "of tokens"), ("pace", "1/s"), ("loss", "nats")]]


def traffic(build: pathlib.Path) -> Figures:
    size = dataclasses.replace(links.SMALL, steps=2400)
    ours, exact = compare(build, links.Row(size, [links.link(1000, rtt_ms=1)] * links.LEARNERS), links.Row(
        size, [None] * links.LEARNERS, sync={"compression": "none", "broadcastCompression": "none"}))
    return [figure("traffic_loss", ours["loss"], "nats", exact["loss"], "float32")]


def report(e: Ensemble) -> dict[str, Any]:
    status: dict[str, Any] = e.status()
    print({key: status.get(key) for key in ("round", "step", "mergedShare", "tuning", "warning")}, flush=True)
    return status


def memory(build: pathlib.Path) -> Figures:
    def peak(count: int) -> float:
        with sleepers(build, count, 10**7, 2, limited(build, link=2e6 / 8)) as e:
            time.sleep(120)
            check(report(e)["round"] > 24, "too few rounds")
            print({name: value for name, value in e.metrics().items() if "peak" in name}, flush=True)
            return peak_bytes(e.processes["syncer-0"].pid) / 2**20

    with concurrent.futures.ThreadPoolExecutor() as pool:  # Most of the time goes into waiting for the links.
        few, many = pool.map(peak, (4, 64))
    return [figure("memory_64", many, "MiB", few, "4 learners")]


def crowd(build: pathlib.Path) -> Figures:
    with sleepers(build, 1000, 24_000, 2) as e:
        time.sleep(150)
        status = report(e)
        check(status["tokensMerged"] > status["tokensTrained"] / 2, "most work still waits for its round")
        return [figure("merged_1000", status["mergedShare"], "of tokens", 1, "trained tokens")]


def bytes_in_use(e: Ensemble) -> float:
    """Return the syncer's resident memory without the buffers that it keeps for reuse, or infinity if those changed."""
    def idle() -> float:
        return float(re.findall(r"^diloco_idle_memory_bytes\S* (\S+)", e.get("/metrics", timeout=30), re.M)[0])

    before, resident = idle(), resident_bytes(e.processes["syncer-0"].pid)
    return resident - before if idle() == before else math.inf


def billion(build: pathlib.Path, has_tls: bool = False) -> Figures:
    """Four learners with steps of 1 s, and a syncer with a disk. Its peak memory includes the start and the warm-up.

    The peak depends on how many pushes and versions happen to wait for each other. Between two rounds nothing waits, so
    the least memory in use after the warm-up is the same on any machine."""
    job, learners, step_tokens = manifest("unused"), 4, 65536
    job["spec"].update(training={"tokenBudget": BILLION_STEPS * learners * step_tokens}, sync={},
                       learners={"replicas": learners})
    with Ensemble(build, job, text=False, tls=has_tls) as e:
        syncer, in_use = e.start_syncer(prefix=as_in_pod(build, job, 10**9)).pid, [math.inf]
        for learner in range(learners):
            start_tool(e, f"learner-{learner}", "weightless", learner, 10**9, 1)

        def status_with(key: str, least: int) -> dict[str, Any]:
            def reached() -> dict[str, Any] | None:
                status: dict[str, Any] = json.loads(e.get("/status", timeout=30))
                if BILLION_MEASURED[0] <= status["tokens"] / learners / step_tokens < BILLION_MEASURED[1]:
                    in_use.append(bytes_in_use(e))
                return status if status[key] >= least else None

            status: dict[str, Any] = e.wait(reached, 900, f"{key} {least}", every=0.3)
            return status

        def status_after(steps: int) -> dict[str, Any]:
            status = status_with("tokens", steps * learners * step_tokens)
            print(steps, {key: status.get(key) for key in ("round", "mergedShare", "tuning", "times", "warning")},
                  f"{peak_bytes(syncer) / 1e9:.2f} GB", flush=True)
            return status | {"cpu": cpu_seconds(syncer), "time": time.monotonic()}

        def restart_seconds() -> float:
            """From SIGKILL to a round that the new process has merged. One more may have been durable already."""
            last, began = status_with("round", 0)["round"], time.monotonic()
            e.processes["syncer-0"].kill()
            e.wait_exit("syncer-0", 60, code=None)
            e.start_syncer(timeout=120)
            status_with("round", last + 2)
            return time.monotonic() - began

        start, before, after = (status_after(steps) for steps in (1, *BILLION_MEASURED))
        steps, parameters = BILLION_MEASURED[1] - BILLION_MEASURED[0], after["parameters"]
        check(after["round"] - before["round"] >= BILLION_FRAGMENTS, "not every fragment was merged after the warm-up")

        def cores(first: dict[str, Any], last: dict[str, Any]) -> float:
            return float((last["cpu"] - first["cpu"]) / (last["time"] - first["time"]) * 1e9 / parameters)

        found = [("bytes_between_rounds", min(in_use) / parameters, "bytes")]
        if after["round"] - before["round"] < 0.95 * steps or after["mergedShare"] <= 0.95:
            print("the syncer has not kept the default interval on this machine, so its other figures are left out")
        else:
            found += [("cores_per_billion", cores(before, after), "cores"),
                      ("cores_per_billion_warmup", cores(start, before), "cores"),
                      ("bytes_per_parameter", peak_bytes(syncer) / parameters, "bytes"),
                      ("stored_bytes_per_parameter", after["storeBytes"] / parameters, "bytes"),
                      ("round_seconds", sum(after["times"][stage] for stage in ("transfer", "merge", "commit")), "s"),
                      ("restart_seconds", restart_seconds(), "s")]
        return [{"name": f"syncer_{name}{'_tls' * has_tls}", "value": value, "unit": unit, "ratio": value,
                 "ratio_to": "one"} for name, value, unit in found]


def billion_tls(build: pathlib.Path) -> Figures:
    return billion(build, has_tls=True)


def used_bytes(folder: pathlib.Path) -> int:
    usage = subprocess.run(["du", "-sk", folder], capture_output=True, check=False)  # It fails if a file has just gone.
    return 1024 * int(usage.stdout.split()[0])


def sizing_job(shards: int, is_nesterov: bool) -> dict[str, Any]:
    job: dict[str, Any] = manifest("unused")
    job["spec"].update(
        training={"tokenBudget": "1T"}, learners={"replicas": 4}, syncer={"shards": shards},
        sync={"warmup": {"steps": 4}, **({"outerOptimizer": {"type": "nesterov"}} if is_nesterov else {})})
    return job


def peaks(build: pathlib.Path, shards: int, is_nesterov: bool) -> dict[str, int]:
    """Return the model's parameters, and the most memory and disk of any shard until its checkpoints have filled up.

    As in a long run, no two checkpoints share a file: the update stream writes a whole one every eight intervals. So
    that this holds on a slow machine too, the automatic checkpoints are begun from here, by rounds and not by time.
    Memory is read after ten intervals. The disk does not depend on the learners, so one faster learner then goes on."""
    job, interval_rounds = sizing_job(shards, is_nesterov), 24 // shards
    job["spec"]["syncer"]["checkpointSeconds"] = 0
    with Ensemble(build, job, text=False) as e:
        prefix = as_in_pod(build, job, SIZING_PARAMETERS)
        syncers = [e.start_syncer(shard, timeout=60, prefix=prefix).pid for shard in range(shards)]
        learners = range(job["spec"]["learners"]["replicas"])
        for learner in learners:
            start_tool(e, f"learner-{learner}", "weightless", learner, SIZING_PARAMETERS, 0.5)
        found, due = {"memory": 0, "disk": 0}, interval_rounds

        def rounds() -> list[int]:
            return [json.loads(e.get("/status", shard, 30))["round"] for shard in range(shards)]

        def is_due() -> bool:
            found["disk"] = max(found["disk"], *(used_bytes(e.folder / f"state-{shard}") for shard in range(shards)))
            return min(rounds()) >= due

        for tick in range(CHECKPOINTS_KEPT + 1):
            e.wait(is_due, 600, f"round {due}", every=2)
            e.post(f"/checkpoint?id=1.{16 * tick + 1}", timeout=30)  # The ids are those of syncer/store/retention.h.
            if due >= 10 * interval_rounds and found["memory"] == 0:
                found.update(memory=max(map(peak_bytes, syncers)), parameters=report(e)["parameters"])
                for learner in learners:
                    e.processes[f"learner-{learner}"].kill()
                start_tool(e, "last-learner", "weightless", 0, SIZING_PARAMETERS, 0.25)
            due += interval_rounds * (1 if is_nesterov else 9)
        whole_files = query(e.folder / "state-0", "SELECT count(*) FROM commits WHERE kept = 1 AND file <> ''")
        print(f"{shards=} {is_nesterov=} {whole_files=}", found, flush=True)
        check(whole_files >= CHECKPOINTS_KEPT * interval_rounds, "checkpoints share files, or some were not kept")
        return found


def query(state: pathlib.Path, sql: str) -> int:
    with contextlib.closing(sqlite3.connect(f"file:{state}/tape.db?mode=ro", uri=True)) as db:
        return int(db.execute(sql).fetchone()[0])


def given(build: pathlib.Path, job: dict[str, Any], parameters: int) -> dict[str, int]:
    """The volume is the one for the model, without artifacts and before the operator raises a small one to 20Gi."""
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(job, file)
        file.flush()
        sizes = subprocess.check_output([build / "tools" / "sizing", file.name, str(parameters)])
    return dict(zip(("memory", "disk"), map(int, sizes.split())))


def sizing(build: pathlib.Path) -> Figures:
    cases = [(shards, is_nesterov) for is_nesterov in (False, True) for shards in (1, 4)]
    with concurrent.futures.ThreadPoolExecutor(2) as pool:  # Each takes up to 22 GB of disk.
        runs = dict(zip(cases, pool.map(lambda case: peaks(build, *case), cases)))
    found: Figures = []
    for kind in ("memory", "disk"):
        each = [{"name": f"sizing_{kind}_{'nesterov' if is_nesterov else 'default'}_{shards}",
                 "value": peak[kind] / 1e9, "unit": "GB", "ratio_to": "the measured peak",
                 "ratio": given(build, sizing_job(shards, is_nesterov), peak["parameters"])[kind] / peak[kind]}
                for (shards, is_nesterov), peak in runs.items()]
        for pick in (min, max):
            ratio = pick(one["ratio"] for one in each)
            found.append({**each[0], "name": f"sizing_{kind}_{pick.__name__}", "value": ratio, "unit": "times",
                          "ratio": ratio})
        found += each
    return found


STORE_AND_LOAD = """
import sys, time
from diloco._core.stored_state import StoredState
state, began = StoredState([(name, 4 * int(sys.argv[1])) for name in ("exp_avg", "exp_avg_sq")]), time.monotonic()
state.save(lambda _: None, lambda: {"steps": 1}, 1, has_ended=True)
stored = time.monotonic()
assert state.load_position(1)["final"] and state.load_optimizers(lambda _: None)
print(stored - began, time.monotonic() - stored)
"""


def state(build: pathlib.Path) -> Figures:
    """Adam's moments go through the package's own code and TLS, while a learner keeps the syncer merging."""
    def measure() -> list[float]:
        with Ensemble(build, sizing_job(1, False), text=False, tls=True) as e:
            prefix = (*as_in_pod(build, e.job, SIZING_PARAMETERS), *KEEPS_ARTIFACTS)
            syncer = e.start_syncer(timeout=60, prefix=prefix).pid
            start_tool(e, "learner", "weightless", 0, SIZING_PARAMETERS, 0.5)
            e.wait(lambda: e.status()["step"] >= 52, 300, "two intervals", every=1)
            usual = peak_bytes(syncer)
            pathlib.Path(f"/proc/{syncer}/clear_refs").write_text("5")  # Resets the peak.
            variables = {**os.environ, **pod_environment(e, 1), "PYTHONPATH": str(HERE.parents[1] / "worker/python")}
            seconds = subprocess.check_output([sys.executable, "-c", STORE_AND_LOAD, str(SIZING_PARAMETERS)],
                                              env=variables).split()
            return [usual, peak_bytes(syncer), *(8 * SIZING_PARAMETERS / 1e6 / float(each) for each in seconds)]

    usual, peak, *rates = map(statistics.mean, zip(*(measure() for _ in range(SEEDS))))
    return [{"name": "state_store_memory", "value": peak / 1e9, "unit": "GB", "ratio": peak / usual,
             "ratio_to": "its usual peak"},
            *({"name": f"state_{name}_one_shard", "value": rate, "unit": "MB/s", "ratio": rate, "ratio_to": "one"}
              for name, rate in zip(("store", "load"), rates))]


STORE_FILES = """
import pathlib, sys
from diloco._core import artifacts, results_folder, results_plan
pod = results_folder.Results(pathlib.Path(sys.argv[1]), artifacts.Client(), "learner-0")
pod.flush(results_plan.Urgency.ENDED)
assert len(pod.plan.held) == int(sys.argv[2])
"""


def results(build: pathlib.Path) -> Figures:
    """A pod stores a folder of small files on an idle syncer. The figure is the syncer's CPU time per file."""
    def measure(count: int) -> float:
        with Ensemble(build, sizing_job(1, False), text=False, tls=True) as e:
            threads = pathlib.Path(f"/proc/{e.start_syncer(prefix=KEEPS_ARTIFACTS).pid}/task")

            def cpu_ns() -> int:
                return sum(int(one.read_text().split()[0]) for one in threads.glob("*/schedstat"))

            (e.folder / "pod/results").mkdir(parents=True)
            for number in range(count):
                (e.folder / f"pod/results/sample-{number}.txt").write_text(f"text {number}")
            variables = {**os.environ, **pod_environment(e), "PYTHONPATH": str(HERE.parents[1] / "worker/python")}
            before = cpu_ns()
            subprocess.run([sys.executable, "-c", STORE_FILES, e.folder / "pod", str(count)], env=variables, check=True)
            return (cpu_ns() - before) / count / 1e3

    few, many = map(statistics.mean, zip(*((measure(400), measure(4000)) for _ in range(SEEDS))))
    return [{"name": "results_growth", "value": many, "unit": "us", "ratio": many / few, "ratio_to": "400 files"}]


def main() -> None:
    parts = {part.__name__: part
             for part in (disk, traffic, memory, crowd, billion, billion_tls, sizing, state, results)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("parts", nargs="*", default=list(parts), help=f"of {', '.join(parts)}")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(parts):
        parser.error(f"no such part: {', '.join(unknown)}")
    subprocess.run(["cc", "-D_GNU_SOURCE", "-shared", "-fPIC", "-O1", "-o", options.build / "limits.so",
                    HERE / "limits.c"], check=True)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    shaped.enter()
    wan.prepare_hub()
    for name in options.parts:
        note(options.build, f"cost_{name}", parts[name](options.build))


if __name__ == "__main__":
    main()
