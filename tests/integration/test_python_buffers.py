#!/usr/bin/env python3
"""The cases of test_buffers.py with PyTorch learners, which encode and apply fragments themselves."""
import test_buffers
from lib.ensemble import main

PROGRAM = ["env", f"PYTHONPATH={test_buffers.HERE.parents[1]}/worker/python", *test_buffers.LEARNER, "pytorch"]


def test_a_site_shares_fragments_with_buffers(build):
    test_buffers.test_a_site_shares_fragments_with_buffers(build, PROGRAM)


def test_updates_from_a_mirror(build):
    test_buffers.test_updates_from_a_mirror(build, PROGRAM)


if __name__ == "__main__":
    main([test_a_site_shares_fragments_with_buffers, test_updates_from_a_mirror])
