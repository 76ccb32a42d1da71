#!/usr/bin/env python3
"""Every warning of the package and the audit has a script that triggers it, and process-wide patches are listed.

The correct scripts, which get no warning, are in lib/idioms.py and lib/loader_idioms.py."""
import ast
import functools
import logging
import pathlib
import re

from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco
from lib.warning_scripts import SCRIPTS

# isort: split
from diloco._core import loader_lengths, patches

ROOT = pathlib.Path(__file__).resolve().parents[2]
# The warnings that other tests trigger, by the words that those look for.
ELSEWHERE = {
    "test_python_audit.py": ["wrote the same file", "does not follow the job", "rate of zero",
                             "differs from an earlier learner's", "the job has counted only"],
    "test_python_rereading.py": ["a replacement will reread", "has been rereading"],
    "test_audit.c": ["never trained on", "training.stage: pretraining"],
    "test_python_loop.py": ["joined the running job without"],
    "lib/scenarios.py": ["coverage is not checked"], "optimizer_rows.py": ["neither handed to joiners nor saved"],
    "test_python_checks.py": ["data_parallel=N", "ranks hold different values"],
    "test_python_model.py": ["looks like a mask", "after the end of the job"],
    "test_python_resize.py": ["but the job's budget lasts about", "drifted"],
    "test_python_state.py": ["use learner.steps", "starts over at about step"],
    "test_python_streams.py": ["no data lease"], "test_python_selftest.py": ["may run out of memory"],
    "test_python_libraries.py": ["is untested"], "test_python_adapters.py": ["will not open in PEFT"],
    "test_python_formats.py": ["other names"], "test_python_cuda.py": ["has moved to"],
    "test_python_scripts.py": ["gives another order", ", is not handed over"],
    "test_python_decisions.py": ["was not stored completely"], "test_python_parallel.py": ["is trained differently"],
    "test_jax_scripts.py": ["batch statistics as weights"],
    "test_python_shared_paths.py": ["has not finished saving to", "removed the main learner's copy"],
    "test_jax_stored_state.py": ["that arrived contains NaN"],
    "test_torchtitan.py": ["the data start over", "began at the start of the data"],
    "test_tracker_outages.py": ["cannot log to", "may lack this learner's last rows"]}


def all_warnings():
    for path in (ROOT / "worker/python/diloco").rglob("*.py"):
        for call in (node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)):
            name = ast.unparse(call.func).rpartition(".")[2]
            if name in ("warning", "warn_once", "_object"):
                text = call.args[name == "_object"]
                yield from () if isinstance(text, ast.Name) else [ast.literal_eval(text)]
    audit = (ROOT / "syncer/core/report/audit.c").read_text()
    for text in re.findall(r"WARN\(out, DL_AUDIT_(.*?)\);", audit, re.DOTALL):
        yield re.sub(r'"\s+"', "", text)


def test_each_warning_has_a_trigger(_build):
    triggered = [text.replace("10", "%d") for _, texts, *_ in SCRIPTS for text in texts]
    for name, texts in ELSEWHERE.items():
        source = next((ROOT / "tests").rglob(name)).read_text()
        triggered += [text for text in texts if text in source]
    warnings = list(all_warnings())
    check(not (left := [one for one in warnings if not any(text in one for text in triggered)]), f"no trigger: {left}")
    check(not (left := [text for text in triggered if not any(text in one for one in warnings)]), f"no warning: {left}")


def test_each_script_gets_its_warnings(build):
    def run(script):
        logging.getLogger("diloco").addHandler(logging.FileHandler("said.txt"))
        loader_lengths.watch()
        try:
            script()
        except diloco.Refused as refusal:  # The rate's judge has one text for both.
            pathlib.Path("refused.txt").write_text(str(refusal))

    missing = []
    for script, texts, budget, learners, ranks, starts, sync in SCRIPTS:
        with Job(build, budget, learners, **sync) as job:
            for start in range(starts):
                job.fork_learner(f"l{start}", start, functools.partial(run, script), ranks)
                job.result(f"l{start}.0")
            if learners > 1 and not (job.folder / "refused.txt").exists():
                job.wait_exit("syncer-0", 60)
            said = "".join(path.read_text() for name in ("said.txt", "refused.txt", "*/status.json")
                           for path in job.folder.glob(name))
        missing += [text for text in texts if text not in said]
    check(not missing, f"{missing}")


def test_the_reference_lists_the_patches(_build):
    page = (ROOT / "docs/pytorch-reference.md").read_text().split("## Process-wide changes")[1].split("\n## ")[0]
    listed = {name for cell in re.findall(r"^\| (.*?) \|", page, re.MULTILINE) for name in re.findall("`(.*?)`", cell)}
    check(listed == set(patches.PATCHES), f"{listed ^ set(patches.PATCHES)}")


if __name__ == "__main__":
    main([test_each_warning_has_a_trigger, test_each_script_gets_its_warnings, test_the_reference_lists_the_patches])
