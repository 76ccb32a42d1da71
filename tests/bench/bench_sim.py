#!/usr/bin/env python3
"""`diloco sim` beside the published goodput of Decoupled DiLoCo (arXiv 2604.21428, one interruption a chip and year),
and how long it takes to look at 30 days of 16 learners with 2.4 million chips.

    bench_sim.py --build DIR

goodput_<chips>_m<M> and uptime_<chips>_m<M> have as ratio how they compare with the published value; figures go to
build/results/sim.json."""
import argparse
import json
import pathlib
import resource
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from figures import note  # noqa: E402
from lib.sim_plans import random_plan  # noqa: E402

CHIPS = ("150k", "300k", "600k", "1.2M", "2.4M")
PUBLISHED = {  # Learners: goodput, uptime.
    "data-parallel": ((72, 57, 38, 27, 18), None),
    "elastic data-parallel": ((88, 80, 69, 58, 40), (88, 81, 69, 59, 42)),
    2: ((94, 88, 80, 70, 54), (100, 97, 96, 90, 80)),
    4: ((96, 93, 89, 82, 73), (100, 100, 99, 99, 99)),
    8: ((98, 96, 94, 88, 80), (100, 100, 100, 100, 99)),
    16: ((99, 98, 96, 93, 86), (100, 100, 100, 100, 99)),
}
FITTED = ("--step", "8.5s", "--return", "68s", "--rescale", "12.3s", "--quiet-pauses", "--elastic", "--mtbi", "1y")
SPOT = ("--chips", "16k", "--mtbi", "100d", "--return", "20min", "--learners", "16,64")  # As in the manual.
FORMS = {"Decoupled DiLoCo": "decoupled", "Streaming DiLoCo": "streaming", "DiLoCo": "diloco", "data-parallel": "data_parallel",
         "fault-tolerant DP": "fault_tolerant", "elastic data-parallel": "elastic"}
SLICES = 84
DAYS = 30
RANDOM_PLANS = 60
# Reaches every limit of sim/plan/budget.c at once.
LARGEST = ["--chips=2.4M", "--step=5s", "--rescale=1s", "--stays=10min", "--gone=1min", "--link=1G", "--elastic", "--explain",
           "--learners=" + ",".join(map(str, range(49, 65)))]


def simulate(build, chips):
    count = float(chips[:-1]) * {"k": 1e3, "M": 1e6}[chips[-1]]
    command = [build / "bin" / "diloco-sim", "--chips", chips, "--machine", str(count / (SLICES - 0.01)), *FITTED, "--days", str(DAYS),
               "--json"]
    before = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
    rows = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)["forms"]
    seconds = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before
    return {row["learners"] if row["form"] == "Decoupled DiLoCo" else row["form"]: row for row in rows}, seconds


def spot_goodput(build):
    done = subprocess.run([build / "bin" / "diloco-sim", *SPOT, "--json"], capture_output=True, text=True, check=True)
    return [{"name": f"spot_goodput_{FORMS[row['form']]}_{row['learners']}", "value": row["goodput"], "unit": "of the time"}
            for row in json.loads(done.stdout)["forms"]]


def cpu_seconds(build, plan):
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    done = subprocess.run([build / "bin" / "diloco-sim", *plan], capture_output=True, text=True, check=False, timeout=600)
    assert done.returncode in (0, 2), f"{plan}: {done.stderr}"
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def slowest_plan(build):
    with tempfile.TemporaryDirectory() as name:
        return max(cpu_seconds(build, [*LARGEST, f"--html={name}/plan.html"]),
                   *(cpu_seconds(build, random_plan(seed, pathlib.Path(name))) for seed in range(RANDOM_PLANS)))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    build = parser.parse_args().build.resolve()
    lines = spot_goodput(build)
    for column, chips in enumerate(CHIPS):
        rows, seconds = simulate(build, chips)
        for who, published in PUBLISHED.items():
            name = {"data-parallel": "m1_whole", "elastic data-parallel": "m1"}.get(who, f"m{who}")
            for key, values in zip(("goodput", "uptime"), published):
                if values is not None:
                    value = 100 * rows[who][key]
                    lines.append({"name": f"{key}_{chips}_{name}", "value": value, "unit": "of 100", "ratio": value / values[column],
                                  "ratio_to": "published"})
    # All forms and numbers of learners together, on one core.
    lines.append({"name": "simulate_30_days_seconds", "value": seconds, "unit": "CPU s", "ratio": seconds / 60, "ratio_to": "a minute"})
    seconds = slowest_plan(build)
    lines.append({"name": "slowest_plan_seconds", "value": seconds, "unit": "CPU s", "ratio": seconds / 10, "ratio_to": "ten seconds"})
    note(build, "sim", lines)


if __name__ == "__main__":
    main()
