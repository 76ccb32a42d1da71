"""Prints what has passed, failed, was skipped and did not run, and the verdict that follows from it."""
from __future__ import annotations

import collections
import textwrap

import record
from catalog import Test
from inputs import Tree
from small_fix import LINES_MAX, WHOLE_SUITES, Fix
from transfer import LOADED

STATES = ("passed", "flaky", "failed", "skipped", "not run")
NAMES_SHOWN = 12
Found = dict[str, record.Result]  # By name, for the tests that have a result on these files.


def look_up(tests: list[Test]) -> Found:
    tree = Tree()
    tree.save()
    return {test.name: result for test in tests if (result := record.results(test).get(tree.key(test)))}


def count(tests: list[Test], found: Found) -> collections.Counter[str]:
    return collections.Counter(found[test.name].state if test.name in found else "not run" for test in tests)


def by_suite(tests: list[Test]) -> dict[str, list[Test]]:
    suites: dict[str, list[Test]] = {}
    for test in tests:
        suites.setdefault(test.suite, []).append(test)
    return suites


def print_table(tests: list[Test], found: Found) -> None:
    print(f"\n{'':20}", *(f"{title:>8}" for title in (*STATES, "minutes")))
    for suite, group in {**by_suite(tests), "all": tests}.items():
        minutes = sum(found[test.name].seconds for test in group if test.name in found) / 60
        counts = count(group, found)
        print(f"{suite:20}", *(f"{counts[state]:8}" for state in STATES), f"{minutes:8.1f}")


def print_names(label: str, tests: list[Test]) -> None:
    for suite, group in by_suite(tests).items():
        names = [test.name.partition("/")[2] for test in group]
        more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
        print(textwrap.fill(f"{label} {suite}: {' '.join(names[:NAMES_SHOWN])}{more}".rstrip(": "), 120,
                            subsequent_indent="    ", break_on_hyphens=False))


def print_details(tests: list[Test], found: Found, again: str) -> None:
    results = [(test, found[test.name]) for test in tests if test.name in found]
    for test, result in results:
        for skip in result.skips:
            print(f"SKIP {test.name}, {skip}")
    for test, result in results:
        if result.state == "flaky":
            print(f"FLAKY {test.name} (its failure: {record.failure_log(test)})")
    print_names("RAN ON ANOTHER MACHINE", [test for test, result in results if result.log == LOADED])
    print_names("NOT RUN", [test for test in tests if test.name not in found])
    for test, result in results:
        if not result.passed:
            print(f"FAIL {test.name} (again: {again} ONLY={test.name}; log: {record.failure_log(test)})")


def conclude(tests: list[Test], found: Found, ready: str) -> bool:
    counts = count(tests, found)
    missing = len(tests) - counts["passed"] - counts["flaky"]
    print(f"verdict: not ready, {missing} of {len(tests)} tests have not passed" if missing else f"verdict: {ready}",
          f"({counts['flaky']} flaky)")
    return not missing


def whole(tests: list[Test], found: Found) -> bool:
    print_table(tests, found)
    print_details(tests, found, "make verdict")
    return conclude(tests, found, f"ready, all {len(tests)} tests have passed")


def of_fix(fix: Fix, needed: list[Test], tests: list[Test]) -> bool:
    """A test that the fix does not need counts too if it has run on these files, so its failure stands."""
    others = [test for test in tests if test not in needed]
    found, base = look_up(needed + others), fix.base.commit[:8]
    counted = needed + [test for test in others if test.name in found and found[test.name].state != "skipped"]
    left = [test for test in others if test not in counted]
    print(f"\nbase: all {fix.base.tests} tests have passed at {base} ({fix.base.flaky} flaky)")
    print(f"since then: {sum(fix.product.values())} of at most {LINES_MAX} lines of the product have changed")
    for path, lines in sorted(fix.product.items()):
        print(f"{lines:8} {path}")
    print_table(counted, found)
    print_names("RAN ON THESE FILES",
                [test for test in counted if test.name in found and test.suite not in WHOLE_SUITES])
    print_names("NOT RUN AGAIN", left)
    print_details(counted, found, f"make verdict BASE={base}")
    return conclude(counted, found, f"ready as a small fix of {base}, {len(left)} tests have not run again and "
                                    f"{len(counted)} have passed")
