#!/usr/bin/env python3
"""CI's plan stays within its time, begins with the tests that a change affects, and reaches every test in turn."""
import fnmatch
import pathlib
import sys

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path[:0] = [str(HERE), str(HERE.parent / "ci")]
import plan
from lib.ensemble import check, main

PRODUCT = ("cli", "common", "crds", "helm", "operator", "release/images", "sim", "syncer", "worker")
COMMITS = [f"commit-{number}" for number in range(40)]
SECONDS = 600  # A cold machine has about this much left after the fixed steps.
COST, RULES = plan.costs(), plan.rules()


def chosen(changed, commit, seconds=SECONDS):
    return plan.fill(plan.ranking(changed, f"{commit}~", commit, RULES, COST), COST, seconds)


def files(*folders):
    return [str(path.relative_to(ROOT)) for folder in folders for path in (ROOT / folder).rglob("*") if path.is_file()]


def test_the_table_matches_the_tree(build):
    paths = files(*PRODUCT, "docs", "release", "tests") + [path.name for path in ROOT.iterdir()]
    unknown = {test for rule in RULES for test in rule.tests} - set(COST) | set(plan.ALWAYS) - set(COST)
    check(not unknown, f"affects.txt or ALWAYS names tests that do not exist: {unknown}")
    unused = [pattern for rule in RULES for pattern in rule.patterns if not fnmatch.filter(paths, pattern)]
    check(not unused, f"these patterns of affects.txt match no file: {unused}")
    orphans = [path for path in files(*PRODUCT) if not any(rule.matches(path) for rule in RULES)]
    check(not orphans, f"affects.txt has no rule for {orphans}")


def test_a_change_selects_its_own_tests(build):
    for path, tests in {"syncer/failover/election.c": {"integration/failover", "cluster/failover"},
                        "syncer/core/guard.c": {"integration/hostile"},
                        "worker/python/diloco/_data/order.py": {"integration/python_scripts"},
                        "tests/cluster/test_chart.py": {"cluster/chart"}}.items():
        for commit in COMMITS:
            check(tests <= set(chosen([path], commit)), f"{path} selects {chosen([path], commit)}")


def test_the_plan_fits_its_time(build):
    for seconds in (-5, 0, 100, SECONDS, 2000):
        for commit in COMMITS[:3]:
            tests = chosen(files("syncer", "operator"), commit, seconds)
            without_deadline = sum(COST[test] for test in tests if not test.startswith("integration/"))
            total = sum(COST[test] for test in tests)
            check(without_deadline <= max(seconds, 0), f"{without_deadline} s in {seconds}: {tests}")
            check(0.8 * seconds <= total <= 1.25 * max(seconds, 0), f"{total} s in {seconds}: {tests}")


def test_the_rotation_reaches_every_test(build):
    check(chosen([], "a") == chosen([], "a") != chosen([], "b"), "the commit does not decide the rotation")
    reached = {test for commit in COMMITS for test in chosen([], commit, 2 * SECONDS)}
    missed = {test for test, seconds in COST.items() if seconds} - reached - set(plan.ALWAYS)
    check(not missed, f"never chosen: {missed}")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
