#!/usr/bin/env python3
"""Compares the release build with the local one, by running the merge and codec benchmarks of both in turn."""

import argparse
import collections
import json
import os
import re
import statistics
import subprocess
import tempfile
from pathlib import Path

import figures

ROOT = Path(__file__).resolve().parents[2]
RELEASE = ROOT / "build/portable-amd64"
GROUPS = {"merge": ("merge_int4", "merge_int2"), "encode": ("encode_bf16", "encode_int8", "encode_int4", "encode_int2")}


def measure(build):
    """Returns each figure's CPU time, in a unit of its own, and the hash of the merged weights."""
    libraries = re.findall(r"-rpath-link,(\S+)", (build / "flags").read_text())  # Only the wheel bundles them.
    with tempfile.TemporaryDirectory() as folder:
        said = "".join(subprocess.check_output([build / "bench" / name], cwd=folder, text=True,
                                               env={**os.environ, "LD_LIBRARY_PATH": ":".join(libraries)})
                       for name in ("merge", "codec"))
        entries = [entry for file in Path(folder).rglob("*.json") for entry in json.loads(file.read_text())]
    times = {entry["name"]: 1 / entry["value"] if "/s" in entry["unit"] else entry["value"] for entry in entries}
    return times, re.search(r"hash is (\w+)", said)[1]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", default="build/release")
    parser.add_argument("--pairs", type=int, default=7)
    arguments = parser.parse_args()
    local, goals = ROOT / arguments.build, ("bench/merge", "bench/codec")
    subprocess.check_call(["make", "-s", "release-tools", *(f"{arguments.build}/{goal}" for goal in goals)], cwd=ROOT)
    subprocess.check_call(["env", "ARCHS=amd64", "release/python.sh", "release/portable.py", "make", *goals], cwd=ROOT)
    ratios = collections.defaultdict(list)
    for pair in range(arguments.pairs):
        results = {build: measure(build) for build in ((local, RELEASE) if pair % 2 else (RELEASE, local))}
        assert results[local][1] == results[RELEASE][1], "the two builds merge to different weights"
        for name, seconds in results[RELEASE][0].items():
            ratios[name].append(seconds / results[local][0][name])
    for name, values in sorted(ratios.items()):
        print(f"{name:24} {statistics.mean(values):.3f} of the local time ({min(values):.3f} to {max(values):.3f})")
    worst = {group: max(statistics.mean(ratios[name]) for name in names) for group, names in GROUPS.items()}
    figures.note(local, "release", [{"name": f"release_{group}", "value": ratio, "unit": "times", "ratio": ratio,
                                     "ratio_to": "the local build's CPU time"} for group, ratio in worst.items()])


if __name__ == "__main__":
    main()
