#!/usr/bin/env python3
"""Says whether the checkout can be released, from the record of test results (record.py).

    verdict.py run [NAME...]    runs the tests that the record lacks, or the named ones again, and then reports
    verdict.py fill SUITE       runs what the record lacks of a suite, without a report
    verdict.py report           prints what passed, failed, was skipped and did not run
    verdict.py save, load       moves the results to another machine, through a file in the checkout (transfer.py)

It exits with 0 only if every test has passed. A run can be interrupted, and the next one continues it.
With BASE=COMMIT in the environment, only the tests count that a small fix of that commit needs (small_fix.py).
"""
from __future__ import annotations

import collections
import concurrent.futures
import contextlib
import difflib
import itertools
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import catalog
import record
import report
import small_fix
import transfer
from catalog import ROOT, Test
from inputs import Tree, git_files, is_product
from report import NAMES_SHOWN

MAKE_SETTINGS = ("MAKEFLAGS", "MAKEOVERRIDES", "MFLAGS", "MAKELEVEL", "ONLY", "SAN", "CHANGED", "UNIT_PART")
CLEANUP_SECONDS = 120
IS_IN_LANE = sys.argv[1:2] == ["fill"]
INTERRUPTED = threading.Event()


def lacking(tests: list[Test]) -> list[Test]:
    tree = Tree()
    tree.save()
    return [test for test in tests if record.state_of(test, tree.key(test)) in ("skipped", "not run")]


def descendants() -> list[int]:
    """Parents come before their children."""
    children = collections.defaultdict(list)
    for file in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            children[int(file.read_text().rpartition(")")[2].split()[1])].append(int(file.parent.name))
    found = [os.getpid()]
    for process in found:
        found += children[process]
    return found[1:]


def is_running(process: int) -> bool:
    with contextlib.suppress(OSError):
        return pathlib.Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


def interrupt(*_: object) -> None:
    """Ends the runners before their tests, so that none records a test's end as its failure."""
    if INTERRUPTED.is_set():
        return
    INTERRUPTED.set()
    processes, deadline = descendants(), time.monotonic() + CLEANUP_SECONDS
    for process in processes:
        with contextlib.suppress(OSError):
            os.kill(process, signal.SIGTERM)
    while any(map(is_running, processes)) and time.monotonic() < deadline:
        time.sleep(0.1)


def call(command: tuple[str, ...], **options: object) -> bool:
    """In a session of its own, so that Ctrl-C reaches only `interrupt`. A background lane of run_all.sh is such a
    session already, and Linux would give a new one the full priority."""
    return not INTERRUPTED.is_set() and subprocess.call(command, cwd=ROOT, stdin=subprocess.DEVNULL,
                                                        start_new_session=not IS_IN_LANE, **options) == 0


def run_one(test: Test) -> None:
    if test.suite in catalog.RUNNER_SUITES:
        call(test.command)
        return
    log = ROOT / "build/log/verdict" / f"{test.name}.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    began_ns, key = time.time_ns(), Tree().key(test)
    if INTERRUPTED.is_set():
        return
    print(f"== {test.name}: from {time.strftime('%X')}, in {log.relative_to(ROOT)}", flush=True)
    with log.open("w") as out:
        passed = call(test.command, stdout=out, stderr=subprocess.STDOUT)
    if not INTERRUPTED.is_set():
        result = record.result_of(passed, (time.time_ns() - began_ns) / 1e9, log)
        record.store_if_unchanged(Tree(), test, [key], began_ns, result)
        tail = "" if passed else "".join(f"\n{line}" for line in log.read_text(errors="replace").splitlines()[-30:])
        print(f"  {'ok  ' if passed else 'FAIL'} {test.name} ({result.seconds:.0f} s){tail}", flush=True)


def run(tests: list[Test]) -> None:
    for at_once, group in itertools.groupby(tests, key=lambda test: test.at_once):
        if at_once > 1:
            call(catalog.make("-s", "all"))  # Or each of them would build the same files.
        with concurrent.futures.ThreadPoolExecutor(at_once) as pool:
            list(pool.map(run_one, group))


def complete(tests: list[Test], tier: str = "verdict") -> None:
    if any(test.suite in catalog.RUNNER_SUITES for test in lacking(tests)):
        call(("tests/run_all.sh", tier), env={**os.environ, "CHANGED": "1"})
    run([test for test in lacking(tests) if test.suite not in catalog.RUNNER_SUITES])


def complete_fix(tests: list[Test]) -> None:
    """The comparison of the interfaces goes first, because nothing else matters if it fails."""
    first = [test for test in tests if test.name == small_fix.SAME_INTERFACE]
    run(lacking(first))
    if not all(result.passed for result in report.look_up(first).values()):
        return
    kinds, plan = {"integration-full": "integration", "cluster": "cluster"}, ROOT / "build/log/test-plan.log"
    plan.parent.mkdir(parents=True, exist_ok=True)
    plan.write_text("".join(f"run {kinds[test.suite]} {test.name.partition('/')[2]}\n"
                            for test in lacking(tests) if test.suite in kinds))
    complete(tests, "fix")
    run(lacking([test for test in tests if test.suite in catalog.RUNNER_SUITES
                 and test.suite not in (*small_fix.WHOLE_SUITES, *kinds)]))


def named(tests: list[Test], names: tuple[str, ...]) -> list[Test]:
    known = {test.name: test for test in tests}
    for name in set(names) - known.keys():
        near = ([other for other in known if name in other.split("/")][:NAMES_SHOWN]
                or difflib.get_close_matches(name, known))
        sys.exit(f"verdict: no test is called {name!r}; " + (f"there are {' '.join(near)}" if near else
                                                             "the report has the names, such as unit/core"))
    return [known[name] for name in names]


def fix_since(base: str | None) -> small_fix.Fix | None:
    try:
        return small_fix.since(base) if base else None
    except small_fix.Refusal as refusal:
        sys.exit(f"verdict: {refusal}\nverdict: not ready; for the whole verdict, run make verdict without BASE")


def decide(base: str | None, may_add_base: bool) -> bool:
    tests = catalog.everything()  # The tests and the fix may have changed during a long run.
    if fix := fix_since(base):
        return report.of_fix(fix, small_fix.needed(fix, tests), tests)
    found = report.look_up(tests)
    counts = report.count(tests, found)
    if may_add_base and counts["passed"] + counts["flaky"] == len(tests):
        print("==", small_fix.add_base(len(tests), counts["flaky"]))
    return report.whole(tests, found)


def main(command: str = "", *names: str) -> None:
    if command not in ("run", "fill", "report", "save", "load"):
        sys.exit(__doc__)
    try:
        settings = Tree().setting_names
    except (OSError, subprocess.CalledProcessError):
        sys.exit("verdict: this needs git and a clone with its history, from which the earlier releases are built")
    base = os.environ.pop("BASE", None)
    for name in (*settings, *MAKE_SETTINGS):  # Fewer seeds or another PyTorch would be another test.
        os.environ.pop(name, None)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)
    tests, began = catalog.everything(), time.monotonic()
    if command in ("save", "load"):
        print("verdict:", transfer.save(tests) if command == "save" else transfer.load(tests))
        return
    if command == "fill":
        run(lacking([test for test in tests if test.suite in names]))
        return
    if command == "run":
        needed = small_fix.needed(fix, tests) if (fix := fix_since(base)) else []
        if untracked := list(filter(is_product, git_files("--others"))):
            print("== untracked files count as part of the product, so changing or removing one voids every result:",
                  *untracked[:NAMES_SHOWN], flush=True)
        for path in Tree().backdated():
            os.utime(ROOT / path)
        if names:
            run(named(tests + needed, names))
        elif fix:
            complete_fix(needed)
        else:
            complete(tests)
        print(f"== this run {'was interrupted after' if INTERRUPTED.is_set() else 'took'} "
              f"{(time.monotonic() - began) / 60:.1f} minutes")
    sys.exit(0 if decide(base, may_add_base=command == "run") else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
