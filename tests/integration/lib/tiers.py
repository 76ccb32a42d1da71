#!/usr/bin/env python3
"""Divides the integration cases between `make test` (tier "basic") and `make test-full` (tier "full") by tiers.txt.
Those that need the release build are a further step of `make test-full` (tier "release").

    tiers.py check FOLDER       fails if FOLDER/tiers.txt names a file or case that does not exist
    tiers.py TIER FILE...       prints the files that have a case in the tier

The full tier has whatever the others lack, so each case is in exactly one.
"""
import ast
import functools
import pathlib
import sys

TIERS = ("basic", "full", "release")
WHOLE = "(the whole program)"  # The only case of a file that defines no test functions.


def defined(file):
    """The cases of a test file, in the order of their definitions."""
    return cases_in(file.read_text(encoding="utf-8") if file.suffix == ".py" else "")


@functools.cache
def cases_in(source):
    functions = [node.name for node in ast.parse(source).body if isinstance(node, ast.FunctionDef)]
    return [name for name in functions if name.startswith("test_")] or [WHOLE]


def rows(folder):
    """Yields (file name without its suffix, words) for each line of tiers.txt."""
    for line in (folder / "tiers.txt").read_text(encoding="utf-8").splitlines():
        name, _, words = line.partition("#")[0].partition(":")
        if name.strip():
            yield f"test_{name.strip()}", words.split()


def basic(file):
    """The cases of a file that are in the basic tier."""
    words = dict(rows(file.parent)).get(file.stem)
    if words is None:
        return defined(file)[:1]
    if words == ["all"]:
        return defined(file)
    return [] if words in (["none"], ["release"]) else [f"test_{word}" for word in words]


def select(file, tier, cases):
    """Those of a file's `cases` that are in the tier."""
    if tier not in TIERS:
        sys.exit(f"there is no tier {tier!r}, only {', '.join(TIERS)}")
    is_release = dict(rows(file.parent)).get(file.stem) == ["release"]
    if is_release or tier == "release":
        return list(cases) if is_release and tier == "release" else []
    chosen = set(basic(file))
    if chosen >= set(defined(file)):  # The full tier does not start this file, so generated cases go along.
        chosen = set(cases)
    return [case for case in cases if (case in chosen) == (tier == "basic")]


def has_case(file, tier):
    return bool(select(file, tier, defined(file)))


def problems(folder):
    """Yields what is wrong with tiers.txt."""
    files = {file.stem: file for file in folder.glob("test_*") if file.suffix in (".py", ".sh")}
    seen = set()
    for name, words in rows(folder):
        if name in seen:
            yield f"{name} is listed twice"
        elif name not in files:
            yield f"there is no file {name}"
        elif not words:
            yield f'{name} needs its cases, "all", "none" or "release"'
        else:
            yield from (f"{name} has no case {case}" for case in basic(files[name]) if case not in defined(files[name]))
        seen.add(name)


def main(command, *arguments):
    paths = [pathlib.Path(argument) for argument in arguments]
    if command == "check":
        sys.exit("\n".join(f"{paths[0]}/tiers.txt: {problem}" for problem in problems(paths[0])) or 0)
    for file in paths:
        if has_case(file, command):
            print(file)


if __name__ == "__main__":
    main(*sys.argv[1:])
