#!/usr/bin/env python3
"""The version of everything that is released together.

    release/version.py             says it; fails when a file names another one
    release/version.py 0.2.0       changes it everywhere

It stands in common/version.h, which all programs read. The public header, the chart and the documents repeat it, since they are also used
without the sources.
"""
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
SOURCE = "common/version.h"
PLACES = {  # Each pattern has to match at least once, and every match has to name the version.
    SOURCE: r'#define DL_VERSION "([^"]+)"',
    "worker/link/diloco.h": r'#define DILOCO_VERSION "([^"]+)"',
    "worker/python/diloco/__init__.py": r'^__version__ = "([^"]+)"$',
    "helm/diloco/Chart.yaml": r'^(?:version|appVersion): "?([\d.]+)"?$',
    "helm/install.yaml": r'(?:version: "|diloco-(?:operator|syncer|worker):)(\d+\.\d+\.\d+)',
    "docs/kubernetes.md": r"diloco-(?:operator|syncer|worker):(\d+\.\d+\.\d+)",
    "docs/walkthroughs/upgrade.md": r"^TAG=(\d+\.\d+\.\d+)$",
    "release/images/README.md": r"diloco-worker:(\d+\.\d+\.\d+)",
}


def versions(name):
    return set(re.findall(PLACES[name], (ROOT / name).read_text(encoding="utf-8"), re.M))


def replace(name, version):
    def changed(match):
        start, end = match.start(1) - match.start(), match.end(1) - match.start()
        return match.group()[:start] + version + match.group()[end:]

    path = ROOT / name
    path.write_text(re.sub(PLACES[name], changed, path.read_text(encoding="utf-8"), flags=re.M), encoding="utf-8")


def main():
    if len(sys.argv) > 1:
        if not re.fullmatch(r"\d+\.\d+\.\d+", sys.argv[1]):
            sys.exit(f"version: {sys.argv[1]}: expected three numbers, like 0.2.0")
        for name in PLACES:
            replace(name, sys.argv[1])
    version = versions(SOURCE).pop()
    wrong = [name for name in PLACES if versions(name) != {version}]
    if wrong:
        sys.exit(f"version: {SOURCE} says {version}, but not {', '.join(wrong)}: run release/version.py {version}")
    protocol, schema = (re.search(rf"#define {name} (\d+)", (ROOT / header).read_text(encoding="utf-8"))[1] for name, header in
                        (("DL_WIRE_VERSION", "common/wire/wire.h"), ("DL_TAPE_SCHEMA", "common/tape_schema.h")))
    row = f"| {version} | This one | {protocol} | {schema} |"
    table = (ROOT / "docs/compatibility.md").read_text(encoding="utf-8")
    if row not in table:
        sys.exit(f"version: the table of versions in docs/compatibility.md lacks the row {row}")
    for commit, *formats in re.findall(rf"^\| {re.escape(version)} \| `(\w+)` \| (\d+) \| (\d+) \|$", table, re.M):
        if formats != [protocol, schema]:
            sys.exit(f"version: {version} was released at {commit} with protocol {formats[0]} and state schema {formats[1]}. "
                     f"Protocol {protocol} with schema {schema} needs a new number: run release/version.py NUMBER")
    print(version)


if __name__ == "__main__":
    main()
