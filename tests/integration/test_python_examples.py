#!/usr/bin/env python3
"""The examples for PyTorch's users: ordinary programs without the few lines that were added, and learners with them."""
import ast
import importlib.util
import os
import pathlib
import re
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).parent))
sys.path.insert(1, str(pathlib.Path(__file__).resolve().parents[1] / "bench"))
from figures import note  # noqa: E402
from lib.ensemble import TEXT, check, corpus, main, stretched  # noqa: E402
from test_run import Run  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "docs" / "examples"
ADDED = re.compile(r"^.*# \(\+\)$\n", re.M)
MOST_ADDED = 5


def job(tokens):
    """The examples' job, shorter and with two learners."""
    text = (EXAMPLES / "train.yaml").read_text(encoding="utf-8")
    for old, new in (("tokenBudget: 1500000", f"tokenBudget: {tokens}"), ("replicas: 4", "replicas: 2")):
        check(old in text, f"train.yaml does not say {old}")
        text = text.replace(old, new)
    return text


def train(build, example, options=(), evaluator=False, tokens=150000):
    """Trains by `diloco run` on a small text, as the first lines of an example say. Returns what the run said."""
    command = [sys.executable, str(EXAMPLES / example), TEXT]
    if evaluator:
        options = [*options, "--evaluator", f"{sys.executable} {EXAMPLES / 'evaluate.py'} {TEXT}"]
    os.environ["PYTHONPATH"] = str(ROOT / "worker" / "python")
    run = Run(build, None, [*options, "--", *command])
    (run.folder / "job.json").write_text(job(tokens))
    with run:
        run.exit(300)
        report = run.report()
        check(report["phase"] == "Succeeded", f"{example}: {report['phase']} {report['reason']}")
        check(all(learner["starts"] == 1 for learner in report["learners"]), f"{example}: {report['learners']}")
        check((run.dir / "final" / "model.safetensors").stat().st_size > 10**6, f"{example}: no weights")
        return run.text()


def without_diloco(text):
    return ADDED.sub("", text).replace("learner.epochs", "range")


def test_few_lines_are_added(build):
    """Without them a program knows nothing of diloco, and runs."""
    counts = {}
    for example in ("train.py", "train_fsdp.py", "train_trainer.py", "finetune.py", "finetune_stream.py"):
        text = (EXAMPLES / example).read_text(encoding="utf-8")
        counts[example] = len(ADDED.findall(text)) + text.count("learner.epochs")
        names = {node.id for node in ast.walk(ast.parse(without_diloco(text))) if isinstance(node, ast.Name)}
        check(0 < counts[example] <= MOST_ADDED and not names & {"diloco", "learner"}, f"{example}: {counts[example]} lines, {names}")
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        corpus(folder / TEXT, kilobytes=60)
        (folder / "text.py").write_text((EXAMPLES / "text.py").read_text(encoding="utf-8"))
        (folder / "train.py").write_text(without_diloco((EXAMPLES / "train.py").read_text(encoding="utf-8")))
        alone = subprocess.run([sys.executable, "train.py", TEXT], cwd=folder, env=os.environ | {"OMP_NUM_THREADS": "1"},
                               timeout=stretched(120), check=False, capture_output=True, text=True)
        check(alone.returncode == 0 and "step 50  loss" in alone.stdout, f"{alone.stdout} {alone.stderr}")
    note(build, "pytorch", [{"name": "added_lines", "value": max(counts.values()), "unit": "lines"}])


def test_training_loop(build):
    said = re.findall(r"validation ([\d.]+) -> ([\d.]+)", train(build, "train.py", evaluator=True, tokens=80000))
    check(said and float(said[-1][1]) < float(said[-1][0]) - 1, f"validation losses: {said}")


def test_fsdp(build):
    train(build, "train_fsdp.py", ["--nproc", "2"], tokens=40000)


def test_trainer(build):
    """transformers imports what else is installed, and a file beside the script hides any module of its name."""
    for package in ("torchvision", "datasets", "peft"):
        check(importlib.util.find_spec(package), f"users have {package}, so the tests need it too")
    hidden = [path.name for path in EXAMPLES.glob("*.py") if path.stem == "pytorch" or importlib.util.find_spec(path.stem)]
    check(not hidden, f"{hidden} would be imported in place of a package")
    train(build, "train_trainer.py", tokens=40000)


if __name__ == "__main__":
    main([test_few_lines_are_added, test_training_loop, test_fsdp, test_trainer])
