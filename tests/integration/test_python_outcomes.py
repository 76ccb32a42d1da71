#!/usr/bin/env python3
"""A few seeds of the test of outcomes (tests/outcomes/README.md), without the comparison with the last release."""
import pathlib
import sys

from lib.ensemble import check, main

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/outcomes"))
from job import Product
from run import Checker


def keeps_the_rules(build, *draws):
    checker = Checker(Product(pathlib.Path(build).resolve(), ROOT / "worker/python"))
    breaches = [f"{name}: {breach}" for name in draws for breach in checker.check(name)]
    check(not breaches, "; ".join(breaches))


def test_an_undisturbed_job_gets_no_warning(build):
    keeps_the_rules(build, "equal:0")


def test_a_script_outlasts_an_absent_shard(build):
    keeps_the_rules(build, "absent-shard:5")


def test_one_learner_completes_an_absent_shard(build):
    keeps_the_rules(build, "one-survivor:0", "late-survivor:0")


def test_lost_work_is_trained_again(build):
    keeps_the_rules(build, "full-disk:0", "early-outage:1")


def test_a_broken_learner_is_named(build):
    keeps_the_rules(build, "other-tokenizer:1")


TESTS = [value for name, value in list(globals().items()) if name.startswith("test_")]
if __name__ == "__main__":
    main(TESTS)
