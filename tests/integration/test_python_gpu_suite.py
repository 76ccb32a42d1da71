#!/usr/bin/env python3
"""The programs of `make test-gpu` and `make bench-gpu`, with tiny models on the CPU."""
import os
import pathlib
import re
import subprocess
import sys
import tempfile

from lib.ensemble import check, main, stretched

ROOT = pathlib.Path(__file__).resolve().parents[2]


def run(build, program, *arguments, **variables):
    variables.update(
        PATH=f"{pathlib.Path(build).resolve()}/bin:{os.environ['PATH']}", PYTHONPATH=f"{ROOT}/worker/python"
    )
    with tempfile.TemporaryDirectory() as out:
        done = subprocess.run([sys.executable, ROOT / "tests/gpu" / program, "--out", out, *arguments],
                              env={**os.environ, **variables}, capture_output=True, text=True, timeout=stretched(900),
                              check=False)
    return done.returncode, done.stdout + done.stderr


def test_scenarios_pass_on_the_cpu(build):
    code, text = run(build, "run.py", "--cpu", "--patience", "4", "--deadline", "850", "pure-bf16", "graph-stateless")
    check(code == 0 and "gpu: 2 passed, 0 failed" in text, text)


def test_the_benchmark_runs_on_the_cpu(build):
    code, text = run(build, "measure.py", "--cpu", "bfloat16")
    check(code == 0 and re.search(r"added to a step: -?\d.*pushes per window: [1-9]", text, re.S), text)


def test_neither_passes_without_a_gpu(build):
    for program in ("run.py", "measure.py"):
        code, text = run(build, program, CUDA_VISIBLE_DEVICES="-1")
        check(code == 2 and "has no NVIDIA GPU" in text, text)


if __name__ == "__main__":
    main([test_scenarios_pass_on_the_cpu, test_the_benchmark_runs_on_the_cpu, test_neither_passes_without_a_gpu])
