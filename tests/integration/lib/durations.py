#!/usr/bin/env python3
"""The recorded durations of the tests (tests/durations.txt), and the timeouts that follow from them.

    durations.py limits KIND PATH...  prints the name and the timeout in seconds of unit programs or integration files
    durations.py quick PATH...        prints those of the unit programs that `make test-quick` runs
    durations.py record BUILD         rewrites tests/durations.txt from the logs of `make test-full` in that folder

A name is that of a file without "test_", and for an integration case FILE:CASE.
"""
import functools
import os
import pathlib
import re
import sys
import typing

FILE = pathlib.Path(__file__).resolve().parents[2] / "durations.txt"
HEADER = "# KIND NAME SECONDS CPU-SECONDS in `make test-full` on two cores. `make durations` writes this file.\n"
FACTOR = 3  # A test may take this many times its recorded duration.
SHORTEST_LIMIT = 120
UNRECORDED_LIMIT = 1200
QUICK_CPU_SECONDS = 3
UNIT_KINDS = {"release": "unit", "san-address": "unit-address", "san-thread": "unit-thread"}
CASE_LINE = re.compile(r"^ok   test_(\w+) \(([\d.]+) s, CPU ([\d.]+) s\)$", re.M)


class Duration(typing.NamedTuple):
    wall: float
    cpu: float


UNRECORDED = Duration(60, 30)  # The estimate for a test that is newer than the record.


@functools.cache
def recorded():
    """{(kind, name): Duration}"""
    rows = (line.split() for line in FILE.read_text(encoding="utf-8").splitlines() if not line.startswith("#"))
    return {(kind, name): Duration(float(wall), float(cpu)) for kind, name, wall, cpu in rows}


def case_name(file, case):
    """The name of a function in an integration test file."""
    return f"{file.stem.removeprefix('test_')}:{case.removeprefix('test_')}"


def expected(kind, name):
    return recorded().get((kind, name), UNRECORDED)


def limit(kind, name):
    """The timeout in seconds on a quiet machine. TEST_SECONDS replaces it, for runs with more seeds or kills."""
    if seconds := os.environ.get("TEST_SECONDS"):
        return float(seconds)
    duration = recorded().get((kind, name))
    return max(SHORTEST_LIMIT, FACTOR * max(duration)) if duration else UNRECORDED_LIMIT


def file_limit(name):
    """The timeout of a whole integration test file, for a hang that a case's own timeout cannot interrupt."""
    seconds = sum(duration.wall for (_, case), duration in recorded().items() if case.startswith(f"{name}:"))
    return limit("integration", name) + FACTOR * seconds


def measured(build):
    """Yields ((kind, name), Duration) for each test that has passed below `build`."""
    for variant, kind in UNIT_KINDS.items():
        for path in (build / variant / "log").glob("unit-*.passed"):
            milliseconds, *_, cpu = path.read_text().split()
            # A program that ran at the lowest priority was mostly waiting for a CPU.
            wall = float(cpu) if path.with_suffix(".untimed").exists() else int(milliseconds) / 1000
            yield (kind, path.stem.removeprefix("unit-")), Duration(wall, float(cpu))
    for path in (build / "release" / "log").glob("integration-*.log"):
        file = re.sub(r"^integration-test_|-(basic|full|release)$", "", path.stem)
        for case, wall, cpu in CASE_LINE.findall(path.read_text(errors="replace")):
            yield ("integration", f"{file}:{case}"), Duration(float(wall), float(cpu))
    for path in (build / "san-address" / "log" / "cluster").glob("test_*.passed"):
        yield ("cluster", path.stem.removeprefix("test_")), Duration(*map(float, path.read_text().split()))


def record(build):
    """Updates the tests that have passed below `build`, and drops those whose file is gone."""
    def exists(kind, name):
        stem = name.partition(":")[0]
        patterns = (f"{kind.partition('-')[0]}/test_{stem}.*", f"fuzz/{stem}.c")
        return any(any(FILE.parent.glob(pattern)) for pattern in patterns)

    rows = sorted({**recorded(), **dict(measured(build))}.items())
    lines = [f"{kind} {name} {wall:.0f} {cpu:.0f}\n" for (kind, name), (wall, cpu) in rows if exists(kind, name)]
    FILE.write_text(HEADER + "".join(lines), encoding="utf-8")


def main(command="", argument="", *paths):
    if command == "limits":
        for stem in (pathlib.Path(path).stem for path in paths):
            seconds = file_limit(stem.removeprefix("test_")) if argument == "integration" else limit(argument, stem)
            print(stem, round(seconds))
    elif command == "quick":
        for path in (argument, *paths):
            if recorded().get(("unit", pathlib.Path(path).name), Duration(0, 0)).cpu < QUICK_CPU_SECONDS:
                print(path)
    elif command == "record":
        record(pathlib.Path(argument))
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main(*sys.argv[1:])
