"""Moves the results of an unfinished verdict to another machine, through a file that can be committed.

A result keeps its key, so it counts only for the same contents, architecture and release of the operating system.
Failures move too, so that a change of machine hides none.
"""
from __future__ import annotations

import json
import sys

import record
from catalog import ROOT, Test
from inputs import SAVED, Tree

LOADED = f"loaded from {SAVED}"  # Stands in place of the result's log, which stays on its machine.


def save(tests: list[Test]) -> str:
    """Replaces the file by the results that stand on the present files. Returns what to tell."""
    tree = Tree()
    keys = {test.name: tree.key(test) for test in tests}
    rows = [[test.name, keys[test.name], result.passed, result.has_failed, result.seconds, result.skips]
            for test in tests if (result := record.results(test).get(keys[test.name]))]
    saved = {row[0] for row in rows}
    if unloaded := [name for name, key, _ in _read() if keys.get(name) == key and name not in saved]:
        sys.exit(f"verdict: {SAVED} has {len(unloaded)} results that this machine lacks; load them first")
    (ROOT / SAVED).write_text("".join(f"{json.dumps(row)}\n" for row in rows), encoding="utf-8")
    return f"saved {len(rows)} results in {SAVED}"


def load(tests: list[Test]) -> str:
    """Adds the saved results that stand on the present files. A result of this machine stays. Returns what to tell."""
    if not (ROOT / SAVED).exists():
        sys.exit(f"verdict: there is no {SAVED}; write it on the other machine with verdict.py save")
    tree, known, rows = Tree(), {test.name: test for test in tests}, _read()
    standing = [(known[name], key, result) for name, key, result in rows
                if name in known and key == tree.key(known[name])]
    for test, key, result in standing:
        own = record.results(test).get(key)
        if own is None:
            record.store(test, [key], result)
        elif result.has_failed and own.passed:
            record.store(test, [key], own._replace(has_failed=True))
    return f"{len(standing)} of the {len(rows)} results in {SAVED} stand for these files and this system"


def _read() -> list[tuple[str, str, record.Result]]:
    try:
        rows = map(json.loads, (ROOT / SAVED).read_text(encoding="utf-8").splitlines())
        return [(name, key, record.Result(passed, seconds, LOADED, skips, has_failed))
                for name, key, passed, has_failed, seconds, skips in rows]
    except FileNotFoundError:
        return []
    except (TypeError, ValueError):
        sys.exit(f"verdict: {SAVED} has a line that verdict.py save did not write; restore the file with git")
