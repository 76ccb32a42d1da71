#!/usr/bin/python3
"""The C ABI, Python API, flags, routes, metrics, CRD fields and Helm values of the last release still hold. Its
snapshot is tests/compat/interface.txt. Edit that only for a deliberate break, with an upgrade step in the changelog."""
import functools
import re
import shutil
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests" / "integration" / "lib"), str(ROOT / "tests" / "compat")]
import interface
from ensemble import check, main
from stored_run import call

# File, pattern, replacement, and what the comparison must report.
PLANTED = (
    ("worker/link/diloco.h", r"uint64_t token_budget;", r"uint64_t extra, token_budget;", "token_budget: offset"),
    ("worker/link/diloco.h", r"float loss", "double loss", "diloco_step: prototype"),
    ("worker/link/diloco.h", r"DILOCO_MISSED = 3", "DILOCO_MISSED = 9", "DILOCO_MISSED: value"),
    ("worker/python/diloco/_core/evaluator.py", r"def report\(self,", "def report(self, extra,", "now includes extra"),
    ("worker/python/diloco/learner.py", r"\bdata_parallel\b", "replicas", "keywords lost data_parallel"),
    ("common/status/fields.c", r'"verdict"', '"outcome"', "labels lost verdict"),
    ("crds/decoupleddilocojobs.yaml", r"- int4", "- int3", "enum lost int4"),
    ("crds/decoupleddilocojobs.yaml", r"maximum: 512\b", "maximum: 511", "layers: maximum"),
    ("helm/diloco/values.yaml", r"watchNamespaces:", "namespaces:", "watchNamespaces: default is gone"),
)


@functools.cache
def current(build):
    return interface.describe(ROOT, Path(build).resolve())


def test_earlier_interfaces_hold(build):
    released = interface.load(ROOT / "tests" / "compat" / "interface.txt")
    faults = list(interface.breaks(released, current(build)))
    check(released and not faults, "\n".join(faults) or "the snapshot is empty")


def test_planted_breaks_are_found(build):
    with tempfile.TemporaryDirectory() as folder:
        tree = Path(folder)
        for part in ("common", "worker", "syncer", "crds", "helm"):
            shutil.copytree(ROOT / part, tree / part)
        for name, pattern, replacement, _ in PLANTED:
            (tree / name).write_text(re.sub(pattern, replacement, (tree / name).read_text()))
        broken = (current(build) | interface.c_facts(tree, Path(build)) | interface.python_facts(tree)
                  | interface.metric_facts(tree) | interface.kubernetes_facts(tree))
    found = "\n".join(interface.breaks(current(build), broken))
    for *_, expected in PLANTED:
        check(expected in found, f"'{expected}' is not in:\n{found}")


def test_the_references_are_complete(build):
    """The pages come from parsed sources, so compare them with what the library exports and a syncer serves."""
    expected = {"c": re.findall(r" T (\w+)", call("nm", "-D", f"{build}/lib/libdiloco.so")),
                "metrics": current(build)["route GET /metrics"]["families"],
                "python": ["Learner.step", "Learner.progress", "TrainerCallback"],
                "commands": ["diloco run", "diloco-syncer"]}
    with tempfile.TemporaryDirectory() as folder:
        call(sys.executable, ROOT / "docs" / "site" / "reference.py", f"{build}/bin", folder)
        for page, names in expected.items():
            text = Path(folder, f"{page}.md").read_text()
            missing = [name for name in names if f"# {name}\n" not in text and f"| `{name}` |" not in text]
            check(names and not missing, f"{page}.md lacks {missing}")


if __name__ == "__main__":
    main([test_earlier_interfaces_hold, test_planted_breaks_are_found, test_the_references_are_complete])
