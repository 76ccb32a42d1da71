#!/usr/bin/env python3
"""Measures the CPU time of one outer step of a whole model, beside DiLoCo's outer step over Gloo.

Our job has TLS, a disk and the default settings that follow the warm-up. Both sides count all their processes, since
they share this machine's cores. Our learners' mock training is subtracted, since Gloo's side has none. The tensors are
vectors, so nothing is orthogonalized. Figures go to build/results/syncer.json."""
import argparse
import pathlib
import re
import statistics
import subprocess
import sys

from figures import note
from sleeping import cpu_seconds, sleepers

LEARNERS, PARAMETERS, STEP_SECONDS, FRAGMENTS, REPEATS = 8, 25_200_000, 0.25, 24, 5
GLOO_FORMS = {"gloo_all_reduce_cpu": "all_reduce", "gloo_outer_step_cpu": "nesterov"}


def measure_job(build: pathlib.Path) -> dict[str, list[float]]:
    with sleepers(build, LEARNERS, PARAMETERS, STEP_SECONDS, sync={"warmup": {"steps": 0}}, tls=True) as e:
        def sample(rounds: int) -> tuple[int, float, float]:
            e.wait(lambda: e.status()["round"] >= rounds, 120, f"round {rounds}", every=0.2)
            reached, total = e.status()["round"], sum(cpu_seconds(process.pid) for process in e.processes.values())
            mock = float(re.findall(r"mock training: (\S+) CPU s", e.log("learners"))[-1])
            return reached, total - mock, mock

        # Buffers are allocated in the first intervals. The others include a snapshot of every fragment.
        samples = [sample((3 + 2 * repeat) * FRAGMENTS) for repeat in range(REPEATS + 1)]
        status = e.status()
    print(status["tuning"], f"merged {status['mergedShare']}")
    if status["mergedShare"] < 0.95:
        sys.exit("pushes were not merged, so the job did less work than Gloo")
    return {name: [(end[at] - start[at]) / (end[0] - start[0]) * FRAGMENTS for start, end in zip(samples, samples[1:])]
            for at, name in ((1, "outer_step_cpu"), (2, "mock_training_cpu"))}


def measure_gloo(form: str) -> list[float]:
    command = [sys.executable, pathlib.Path(__file__).with_name("gloo_rounds.py"), str(LEARNERS), str(PARAMETERS)]
    done = subprocess.run(command, input=f"{form}\n" * REPEATS, stdout=subprocess.PIPE, text=True, check=True,
                          timeout=300)
    return [float(line.split()[1]) for line in done.stdout.splitlines()[1:]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    build = parser.parse_args().build
    seconds = measure_job(build) | {name: measure_gloo(form) for name, form in GLOO_FORMS.items()}
    note(build, "syncer", [
        {"name": name, "value": statistics.mean(values), "min": min(values), "max": max(values), "unit": "CPU s",
         "ratio": sum(values) / sum(seconds["gloo_outer_step_cpu"]), "ratio_to": "gloo_outer_step_cpu"}
        for name, values in seconds.items()])


if __name__ == "__main__":
    main()
