#!/usr/bin/env python3
"""Runs the parts of the benchmarks that a release must pass. goals.py lists these gates and their goals.

    gates.py list                        prints their names
    gates.py run NAME --build DIR        measures one; fails if a goal is missed or not measured
    gates.py measure NAME --build DIR    only measures, for `make bench`

A timing that misses its bound is measured again, in turn with the last release, and judged against that. Another
gate in real time is measured again if it misses a goal while other work uses the machine."""
import argparse
import json
import os
import pathlib
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

from figures import COMMIT, ROOT, stamped
from goals import GATES, report

Figures = dict[str, dict[str, Any]]
PAIRS = 4
ATTEMPTS = 3
BUSY_SHARE = 0.15  # If other work takes more of the cores, a missed goal says nothing about the product.
# Our loopback sockets use Reno, which does not pace. Gloo has no such option, so it gets Reno as the default of a
# network namespace.
WITH_RENO = ["unshare", "--map-root-user", "--net", "sh", "-ec",
             'ip link set lo up; echo reno > /proc/sys/net/ipv4/tcp_congestion_control; exec "$@"', "sh"]
# Without root, nice warns and runs the command at the usual priority.
WITH_PRIORITY = ["nice", "-n", "-20"]


def output(*command: object) -> str:
    return subprocess.check_output([*map(str, command)], cwd=ROOT, text=True).strip()


def results_file(name: str, build: pathlib.Path) -> pathlib.Path:
    return build.parent / "results" / f"{name}.json"


def run_once(name: str, tree: pathlib.Path, build: pathlib.Path) -> Figures:
    """Build what a gate needs in a source tree, and run that tree's benchmark."""
    gate, path = GATES[name], results_file(name, build)
    path.unlink(missing_ok=True)
    if gate.packages:
        output("tests/deps.sh", gate.packages)
    program, *arguments = gate.command.split()
    folder = os.path.relpath(build, tree)
    targets = ["programs", "library", *(f"{folder}/tools/{tool}" for tool in gate.tools.split())]
    if program.endswith(".py"):
        python = output("tests/pytorch.sh") if gate.needs_pytorch else "/usr/bin/python3"
        command = [*(WITH_RENO if name == "syncer" else []), python, f"tests/bench/{program}", "--build", folder]
    else:
        command = [f"{folder}/{program}"]
        targets += command
    subprocess.run(["make", "-s", "--no-print-directory", f"-j{os.cpu_count()}", f"BUILD={folder}", *targets], cwd=tree,
                   check=True)
    subprocess.run([*(WITH_PRIORITY if gate.is_real_time else []), *command, *arguments], cwd=tree,
                   env={**os.environ, "BENCH_COMMIT": COMMIT}, check=True)
    return {line["name"]: line for line in json.loads(path.read_text(encoding="utf-8"))} if path.exists() else {}


def run_last_release(name: str) -> Figures:
    tree = pathlib.Path(output("tests/compat/old_tree.sh", output("tests/compat/upgrade.sh", "last")))
    return run_once(name, tree, tree / "build/release")


def mean_of(runs: list[Figures], name: str) -> dict[str, Any]:
    values = [run[name]["value"] for run in runs]
    mean = runs[0][name] | {"value": statistics.mean(values), "min": min(values), "max": max(values)}
    if mean.get("ratio") is not None:
        mean["ratio"] = statistics.mean(run[name]["ratio"] for run in runs)
    return mean


def alternate(ours: Callable[[], Figures], last_release: Callable[[], Figures]) -> Figures:
    """Return the means of our figures, each with the last release's. The order swaps, so that a drift cancels."""
    new: list[Figures] = []
    old: list[Figures] = []
    turns = [(new, ours), (old, last_release)]
    for _ in range(PAIRS):
        turns.reverse()
        for runs, run in turns:
            runs.append(run())
    return {name: mean_of(new, name) | ({"last_release": mean_of(old, name)["value"]} if name in old[0] else {})
            for name in new[0]}


def foreign_cpu_seconds() -> float:
    """Return the CPU time of all but this process and its finished children, with the time stolen by other guests."""
    user, nice, system, _, _, _, _, steal = map(int, pathlib.Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + steal) / os.sysconf("SC_CLK_TCK") - sum(os.times()[:4])


def run_undisturbed(name: str, build: pathlib.Path) -> Figures:
    """Other work can only make these figures worse. So a goal that is met counts, but a miss needs a quiet machine."""
    for _ in range(ATTEMPTS):
        began, before = time.monotonic(), foreign_cpu_seconds()
        figures = run_once(name, ROOT, build)
        share = (foreign_cpu_seconds() - before) / max(time.monotonic() - began, 1) / (os.cpu_count() or 1)
        missed = missed_goals(name, figures)
        if not missed or share <= BUSY_SHARE:
            return figures
        print(f"{name}: other work took {share:.0%} of the cores, so the miss of {', '.join(missed)} does not count",
              flush=True)
    return {key: figure for key, figure in figures.items() if key not in missed}


def missed_goals(name: str, figures: Figures) -> list[str]:
    return [goal for goal, bound in GATES[name].goals.items()
            if goal in figures and not bound.holds(figures[goal]["ratio"])]


def measure(name: str, build: pathlib.Path) -> Figures:
    gate, path = GATES[name], results_file(name, build)
    figures = run_undisturbed(name, build) if gate.is_real_time and not gate.is_timing else run_once(name, ROOT, build)
    if gate.is_timing and missed_goals(name, figures):
        print(f"{name}: above its bound, so {PAIRS} runs alternate with the last release's", flush=True)
        figures = alternate(lambda: run_once(name, ROOT, build), lambda: run_last_release(name))
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps(stamped(list(figures.values())), indent=1) + "\n", encoding="utf-8")
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    actions = parser.add_subparsers(dest="action", required=True)
    actions.add_parser("list")
    for action in ("run", "measure"):
        one = actions.add_parser(action)
        one.add_argument("name", choices=GATES)
        one.add_argument("--build", type=pathlib.Path, default=ROOT / "build/release")
    options = parser.parse_args()
    if options.action == "list":
        print(*GATES, sep="\n")
        return
    try:
        figures = measure(options.name, options.build.resolve())
    except subprocess.CalledProcessError as error:
        print(f"{options.name}: {error}", file=sys.stderr, flush=True)
        figures = {}
    passes = report(list(GATES[options.name].goals), figures) if options.action == "run" else bool(figures)
    sys.exit(0 if passes else 1)


if __name__ == "__main__":
    main()
