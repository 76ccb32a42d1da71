#!/usr/bin/env python3
"""Runs the recipes for other frameworks, each with its own Python: bench_frameworks.py --build DIR.

Their tests write build/results/frameworks.json, whose figures tests/compat/recipes.py defines."""
import argparse
import os
import pathlib
import subprocess
import sys

TESTS = pathlib.Path(__file__).resolve().parents[1]
ENVIRONMENTS = {"torchtitan": ["pytorch.sh", "torchtitan==0.4.0"],
                "nanochat": ["pytorch.sh", "rustbpe==0.1.0", "tiktoken==0.14.0", "wandb==0.32.0"],
                "deepspeed": ["pytorch.sh", "deepspeed==0.20.4"],
                "nnx": ["jax.sh"]}
PYTHONS = {"torchtitan": "3.14", "nanochat": "3.14"}  # Grain and rustbpe have no builds for 3.15.


def passes(name, build):
    script, *packages = ENVIRONMENTS[name]
    version = {"VENV_PYTHON": PYTHONS[name]} if name in PYTHONS else {}
    python = subprocess.check_output([TESTS / script, *packages], text=True, env=os.environ | version).strip()
    return subprocess.run([python, TESTS / "compat" / f"test_{name}.py", "--build", build], check=False).returncode == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", default="build/release")
    parser.add_argument("--parts", nargs="+", choices=ENVIRONMENTS, default=ENVIRONMENTS)
    options = parser.parse_args()
    if failed := [name for name in options.parts if not passes(name, options.build)]:
        sys.exit(f"FAILED: {' '.join(failed)}")


if __name__ == "__main__":
    main()
