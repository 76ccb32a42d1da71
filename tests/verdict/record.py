#!/usr/bin/env python3
"""Keeps the results of tests under the keys of their inputs (inputs.py), for `make verdict` and `make test-quick`.

    record.py begin FOLDER KIND BUILD PATH...   writes the paths that must run to FOLDER/to-run: all, or with CHANGED=1
                                                those without a result; KIND is unit, integration or cluster
    record.py note FOLDER                       stores lines of "PATH passed|failed SECONDS LOG", separated by tabs

The runners call both (runner.sh). A result is stored only if no input has changed since make started
(TESTS_BEGAN), so the programs were built from the files that the key describes.
"""
from __future__ import annotations

import contextlib
import fcntl
import functools
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
from typing import NamedTuple

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import catalog
from catalog import ROOT, Test, tiers
from durations import UNIT_KINDS
from inputs import Tree

FOLDER = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache", "diloco-verdict")
KEPT = 40  # Keys of each test.
SKIP_LINE = re.compile(r"^ *(?:SKIP|NOT RUN:?) (.*)", re.M)
# No machine could run these cases in the verdict, or only one that lacks something.
EXPECTED_SKIPS = ("this sanitizer brings its own malloc", "own gang scheduling needs", "has NVIDIA's driver")


class Result(NamedTuple):
    passed: bool
    seconds: float
    log: str
    skips: list[str]
    has_failed: bool = False  # Under the same key.

    @property
    def state(self) -> str:
        if not self.passed:
            return "failed"
        if not all(any(expected in skip for expected in EXPECTED_SKIPS) for skip in self.skips):
            return "skipped"  # The machine may be able to run it next time, so this does not stand.
        return "flaky" if self.has_failed else "passed"


def result_of(passed: bool, seconds: float, log: str | pathlib.Path) -> Result:
    skips = SKIP_LINE.findall(pathlib.Path(log).read_text(errors="replace"))
    return Result(passed, round(seconds, 1), os.path.abspath(log), [skip[:200] for skip in skips[:20]])


@functools.cache
def tell_once(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


def results(test: Test) -> dict[str, Result]:
    file = FOLDER / f"{test.name}.json"
    try:
        return {key: Result(*row) for key, row in json.loads(file.read_text()).items()}
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError, AttributeError):
        tell_once(f"{file} is damaged, so {test.name} counts as not run")
        return {}


def failure_log(test: Test) -> pathlib.Path:
    """A copy of the log of its latest failure, since a rerun overwrites the original."""
    return FOLDER / f"{test.name}.failed.log"


def store(test: Test, keys: list[str], result: Result) -> None:
    file = FOLDER / f"{test.name}.json"
    file.parent.mkdir(parents=True, exist_ok=True)
    with open(FOLDER / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not result.passed and os.path.exists(result.log):
            shutil.copyfile(result.log, failure_log(test))
        rows = results(test)
        earlier = [rows.pop(key) for key in keys if key in rows]
        has_failed = any(one.has_failed or not one.passed for one in (*earlier, result))
        rows.update(dict.fromkeys(keys, result._replace(has_failed=has_failed)))
        with open(file.with_suffix(".new"), "w") as new:
            json.dump(dict(list(rows.items())[-KEPT:]), new)
            new.flush()
            os.fsync(new.fileno())
        os.replace(new.name, file)


def state_of(test: Test, key: str) -> str:
    result = results(test).get(key)
    return result.state if result else "not run"


def store_if_unchanged(tree: Tree, test: Test, keys: list[str], began_ns: int, result: Result) -> None:
    changed = tree.changed_since(test, began_ns)
    if changed or tree.key(test) != keys[0]:
        cause = f"{changed[0]} has changed" if changed else "an input was removed"
        tell_once(f"not recorded for make verdict: {cause} during the run")
    elif backdated := tree.backdated():
        tell_once(f"not recorded for make verdict: {backdated[0]} has an older time than its contents, so touch it")
    else:
        store(test, keys, result)


def tests_of(kind: str, build: str, path: str) -> list[Test]:
    """The tests of the catalog that a runner covers when it runs this file or program."""
    folder, variant = pathlib.Path(path).resolve().parent, pathlib.Path(build).name
    if kind == "unit":
        is_own = variant in UNIT_KINDS and folder == (ROOT / "build" / variant / "unit").resolve()
        suites = [UNIT_KINDS[variant]] if is_own else []
    elif folder != ROOT / "tests" / kind or variant != {"integration": "release", "cluster": "san-address"}[kind]:
        suites = []
    elif kind == "integration":
        suites = [f"integration-{tier}" for tier in tiers.TIERS if os.environ.get("TIER", "") in ("", tier)]
    else:
        suites = ["cluster"]
    names = [(suite, f"{suite}/{catalog.name_of(path)}") for suite in suites]
    return [catalog.of_suite(suite)[name] for suite, name in names if name in catalog.of_suite(suite)]


class Run:
    """The record's part in one call of a runner."""

    def __init__(self, keys: dict[str, list] | None = None) -> None:
        self.keys = keys or {}  # For each path, its tests and their keys at the start.
        self.environment = dict(os.environ)

    def begin(self, kind: str, build: str, paths: list[str]) -> dict[str, str]:
        """Returns "run", "passed" or "failed" for each path."""
        states = dict.fromkeys(paths, "run")
        if not os.environ.get("TESTS_BEGAN") or not any(tests_of(kind, build, path) for path in paths):
            return states
        with contextlib.suppress(OSError, subprocess.CalledProcessError):  # An unpacked release keeps no record.
            tree = Tree(self.environment)
            for path in paths:
                tests = [(test, [tree.key(test), *([tree.program_key(test, path)] if kind == "unit" else [])])
                         for test in tests_of(kind, build, path)]
                self.keys[path] = tests
                if tests and os.environ.get("CHANGED"):
                    states[path] = self.standing(tree, tests)
            tree.save()
        return states

    def standing(self, tree: Tree, tests: list[tuple[Test, list[str]]]) -> str:
        for test, keys in tests:
            known = results(test)
            if keys[0] not in known and keys[-1] in known:  # The change has not reached its program.
                store_if_unchanged(tree, test, keys, int(os.environ["TESTS_BEGAN"]), known[keys[-1]])
        # A result from another machine has no key for the program.
        states = {state_of(test, keys[-1] if keys[-1] in results(test) else keys[0]) for test, keys in tests}
        return "failed" if "failed" in states else "passed" if states <= {"passed", "flaky"} else "run"

    def note(self, results_by_path: dict[str, Result]) -> None:
        try:
            tree = Tree(self.environment) if self.keys.keys() & results_by_path.keys() else None
            for path, result in results_by_path.items():
                for test, keys in self.keys.get(path, []):
                    store_if_unchanged(tree, test, keys, int(os.environ["TESTS_BEGAN"]), result)
        except OSError as error:
            tell_once(f"not recorded for make verdict: {error}")


def tell_standing(states: dict[str, str]) -> tuple[int, int]:
    """Prints the results that stand, and returns how many have passed and failed."""
    passed, failed = ([path for path in states if states[path] == state] for state in ("passed", "failed"))
    if passed:
        print(f"  {len(passed)} tests have passed before and are unchanged", flush=True)
    for path in failed:
        name = catalog.name_of(path)
        print(f"  FAIL {name} has failed before and is unchanged; to try again, run its suite with ONLY={name}",
              flush=True)
    return len(passed), len(failed)


def main(command: str = "", folder: str = "", kind: str = "", build: str = "", *paths: str) -> None:
    file = pathlib.Path(folder, "keys.json")
    if command == "begin":
        run = Run()
        states = run.begin(kind, build, list(paths))
        file.with_name("unchanged").write_text(str(tell_standing(states)[0]))
        file.with_name("to-run").write_text("".join(f"{path}\n" for path in paths if states[path] == "run"))
        file.write_text(json.dumps(run.keys))
    elif command == "note":
        keys = {path: [(Test(*(tuple(part) if isinstance(part, list) else part for part in test)), keys)
                       for test, keys in tests] for path, tests in json.loads(file.read_text()).items()}
        rows = (line.split("\t") for line in sys.stdin.read().splitlines())
        Run(keys).note({path: result_of(state == "passed", float(seconds), log) for path, state, seconds, log in rows})
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main(*sys.argv[1:])
