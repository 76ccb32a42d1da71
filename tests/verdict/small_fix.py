"""The rule by which a small fix stands on a base: a commit that has passed the whole verdict.

Only a whole verdict makes a base, so small fixes add up until the next one. The rule takes the tests that a change can
reach from CI's table (ci/affects.txt).
"""
from __future__ import annotations

import fnmatch
import subprocess
import sys
from typing import NamedTuple

import catalog
import record
from catalog import ROOT, Test
from inputs import BASES, SAVED, git_files, is_product

sys.path.append(str(ROOT / "tests/ci"))
import plan

LINES_MAX = 50  # Added and removed lines of the product.
# A change of these files needs a whole verdict. The test SAME_INTERFACE finds a change of an interface in any file.
RESERVED = {
    "the protocol": ("common/wire/*", "common/auth/credential.*", "common/auth/ticket.*", "common/tensor/codec*",
                     "common/tensor/layout*", "common/tensor/packing.*", "common/tensor/quantize.h",
                     "worker/python/diloco/_core/handover.py"),
    "a stored format": ("common/tape_*", "common/auth/invitation.*", "common/grants_file.*", "common/spec/frozen.c",
                        "syncer/store/*", "syncer/backup/*", "syncer/history/text.c", "syncer/artifacts/index.*",
                        "syncer/export/own_format.*", "operator/reconcile/plan_saved.c",
                        "worker/python/diloco/_core/state_files.py", "worker/python/diloco/_core/stored_state.py"),
    "the merge rule": ("syncer/merge/*",),
    "how everything is built": ("Makefile", "*.toml", "release/*", "worker/python/wheel_backend.py"),
}
SAME_INTERFACE = "same-interface"
WHOLE_SUITES = ("unit", "integration-basic")  # What `make test` runs, with all seeds.
SLOW_LINT = ("lint/cppcheck", "lint/tidy", "lint/selftest")


class Refusal(Exception):
    """Why the change needs a whole verdict."""


class Base(NamedTuple):
    commit: str
    tests: int
    flaky: int


class Fix(NamedTuple):
    base: Base
    changes: dict[str, int]  # The added and removed lines of each file that differs from the base.

    @property
    def product(self) -> dict[str, int]:
        return {path: lines for path, lines in self.changes.items() if is_product(path)}


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout


def commit_of(name: str) -> str | None:
    try:
        return git("rev-parse", "--verify", "--end-of-options", f"{name}^{{commit}}").strip()
    except subprocess.CalledProcessError:
        return None


def bases() -> list[Base]:
    lines = (line.split() for line in (ROOT / BASES).read_text(encoding="utf-8").splitlines())
    try:
        return [Base(words[0], *map(int, words[1:])) for words in lines if words and not words[0].startswith("#")]
    except (TypeError, ValueError):
        sys.exit(f"verdict: {BASES} has a line that is not COMMIT TESTS FLAKY; restore the file with git")


def changes_since(commit: str) -> dict[str, int]:
    """Includes what is not committed. Git counts no lines of a binary file, so such a file is too large."""
    rows = (row.split("\t", 2) for row in git("diff", "--numstat", "--no-renames", "-z", commit, "--").split("\0")[:-1])
    changes = {path: LINES_MAX + 1 if added == "-" else int(added) + int(removed) for added, removed, path in rows}
    changes |= {path: len((ROOT / path).read_bytes().splitlines()) if (ROOT / path).is_file() else 0
                for path in git_files("--others")}
    return {path: lines for path, lines in changes.items() if path not in (BASES, SAVED)}


def objections(fix: Fix) -> list[str]:
    found, rules = [], plan.rules()
    if (lines := sum(fix.product.values())) > LINES_MAX:
        found.append(f"{lines} lines of the product have been added or removed, and at most {LINES_MAX} may")
    for path in sorted(fix.product):
        kinds = [kind for kind, patterns in RESERVED.items()
                 if any(fnmatch.fnmatchcase(path, pattern) for pattern in patterns)]
        if kinds:
            found.append(f"{path} can change {kinds[0]}")
        elif not any(rule.matches(path) for rule in rules):
            found.append(f"tests/ci/affects.txt names no tests for {path}")
    return found


def since(name: str) -> Fix:
    """The checkout as a small fix of that commit. Raises Refusal if it is none."""
    known, commit = bases(), commit_of(name)
    base = next((base for base in known if base.commit == commit), None)
    if base is None:
        cause = "has not passed a whole verdict" if commit else "is not in this clone (try git fetch --unshallow)"
        last = f"the last base is {known[-1].commit[:8]}" if known else "there is no base yet"
        raise Refusal(f"BASE={name} {cause}; {last} ({BASES})")
    fix = Fix(base, changes_since(base.commit))
    if found := objections(fix):
        more = [f"and {len(found) - 8} more"] if len(found) > 8 else []
        raise Refusal("\n    ".join([f"the change since {base.commit[:8]} is no small fix:", *found[:8], *more]))
    return fix


def has_changed(test: Test, fix: Fix) -> bool:
    """Whether its script has. A changed C program runs among the unit tests."""
    return any(path in fix.changes and path.endswith((".py", ".sh")) for path in test.files[:1])


def has_failed_last(test: Test) -> bool:
    """Also on other files, or the next edit would hide the failure."""
    return any(not result.passed for result in list(record.results(test).values())[-1:])


def needed(fix: Fix, tests: list[Test]) -> list[Test]:
    """The tests that must pass on the fix, some of which are not among those of a whole verdict."""
    reached = {test for queue in plan.affected(fix.changes, plan.rules())[0].values() for test in queue}
    reached |= {test for test in plan.ALWAYS if test.startswith("integration/")}
    names = {test.replace("integration/", "integration-full/") for test in reached}
    sources = [path for path in sorted(fix.changes) if path.endswith(".c") and (ROOT / path).exists()]
    analysis = catalog.make("lint", "ONLY=cppcheck tidy", f"LINT_FILES={' '.join(sources)}")
    return [Test(SAME_INTERFACE, ("tests/compat/same_interface.sh", fix.base.commit),
                 ("tests/compat/same_interface.sh",), catalog.PROCESSES),
            *(test for test in tests if test.suite in WHOLE_SUITES or test.name in names
              or (test.suite == "lint" and test.name not in SLOW_LINT) or has_changed(test, fix)
              or has_failed_last(test)),
            *([Test("lint/changed-sources", analysis, tuple(sources), ("tests/lint/",))] if sources else [])]


def add_base(tests: int, flaky: int) -> str:
    """Call when the whole verdict has passed. Returns what to tell."""
    known = bases()
    if known and commit_of(known[-1].commit) and not Fix(known[-1], changes_since(known[-1].commit)).product:
        return f"small fixes can stand on {known[-1].commit[:8]}"
    if not (head := commit_of("HEAD")) or changes_since(head):
        return "to let small fixes stand on this verdict, commit the files and run make verdict again"
    with (ROOT / BASES).open("a", encoding="utf-8") as file:
        file.write(f"{head} {tests} {flaky}\n")
    return f"small fixes can stand on {head[:8]}; commit {BASES}, which now says so"
