#!/usr/bin/env python3
"""Runs the manifests, `diloco` commands and training loops of the getting-started pages as printed."""
import ast
import contextlib
import functools
import json
import math
import os
import pathlib
import re
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterator

import numpy as np
from safetensors.numpy import load_file

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import Failure, check, main, stretched, wait  # noqa: E402
from test_run import Run  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
# What the pages leave to the reader. The model learns to count modulo 32, and the budget lasts for many epochs.
SCRIPT_HEAD = """
import types
import torch

class Bigram(torch.nn.Embedding):
    def forward(self, batch):
        logits = super().forward(batch[:, :-1])
        return types.SimpleNamespace(loss=torch.nn.functional.cross_entropy(logits.mT, batch[:, 1:]))

model = Bigram(32, 32)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.05)
loader = torch.utils.data.DataLoader([torch.arange(i, i + 129) % 32 for i in range(512)], batch_size=16, shuffle=True)
"""


def printed(page: str, pattern: str) -> list[str]:
    found = re.findall(pattern, (ROOT / page).read_text(encoding="utf-8"), re.M)
    check(found, f"{page} has nothing that matches {pattern}")
    return found


def commands(page: str) -> list[list[str]]:
    return [shlex.split(line, comments=True) for line in printed(page, r"^    diloco (.+)")]


def manifest(page: str) -> str:
    return textwrap.dedent(printed(page, r"^    apiVersion:.*\n(?:    .*\n)+")[0])


def prepare(build: str, page: str, command: list[str]) -> Run:
    """Returns a run of the page's manifest, in the folder that the page names."""
    run = Run(build, None)
    (run.folder / "job.yaml").write_text(manifest(page))
    run.dir = run.folder / printed(page, r"`(runs/[\w-]+)/final`")[0]
    (run.folder / "run").symlink_to(run.dir)  # Run.status() looks there.
    run.command = [run.diloco, *command]
    return run


@contextlib.contextmanager
def running(run: Run) -> Iterator[None]:
    """Starts the run, and keeps its folder afterwards unless the block fails."""
    with contextlib.ExitStack() as cleanup:
        cleanup.enter_context(run)
        yield
        cleanup.pop_all()


def wait_for_tokens(run: Run, count: int) -> None:
    wait(lambda: run.status()["tokens"] > count, 120, f"{count} trained tokens", every=0.3, also=(Failure,))


def test_quickstart(build: str) -> None:
    page = "docs/quickstart.md"
    run = prepare(build, page, commands(page)[0])
    script, load_model = printed(page, r"^```python\n([^`]+)```")
    (run.folder / "train.py").write_text(script)
    (run.folder / "text.txt").unlink()
    subprocess.run(printed(page, r"^    (python3 .* > text\.txt)$")[0], shell=True, cwd=run.folder, check=True,
                   timeout=stretched(60))
    with run:
        run.exit(180)
        check(run.has_event("killed", "learner-1"), f"learner 1 was not killed: {run.events()}")
        masked = functools.partial(re.sub, r"[\d\s]+", " ")
        for line in printed(page, r"^\d+:\d\d  (.*)"):
            check(masked(line) in masked(run.text()), f"the run has not printed: {line}")
        shown = subprocess.check_output([sys.executable, "-c", load_model], cwd=run.folder, text=True,
                                        timeout=stretched(120))
        check(float(shown.removeprefix("loss")) < 3, f"the page's last program prints {shown}")
        weights = load_file(run.dir / "final/model.safetensors")
        text = np.frombuffer((run.folder / "text.txt").read_bytes()[:5000], np.uint8)
        logits = weights["0.weight"][text[:-1]] @ weights["1.weight"].T + weights["1.bias"]
        loss = np.mean(np.log(np.exp(logits).sum(axis=1)) - logits[np.arange(len(logits)), text[1:]])
        check(loss < 3, f"the exported model has a loss of {loss}")


def test_built_in_trainer(build: str) -> None:
    """The resumed run is stopped early, because its whole budget takes minutes."""
    page = "docs/built-in-trainer.md"
    validate, start, status, scale, kill, stop, resume, generate = commands(page)
    run = prepare(build, page, start)
    check("parameters" in run.ask(*validate), "check does not print the model's size")
    with running(run):
        wait_for_tokens(run, 10_000)
        check("training" in run.ask(*status), "status shows no training learner")
        run.ask(*scale)
        run.training(3)
        run.ask(*kill)
        wait(lambda: run.has_event("started again", "learner-0"), 30, "the restart of learner 0")
        run.ask(*stop)
        run.exit(60, code=5)
    tokens = run.status()["tokens"]
    run.command = [run.diloco, *resume]
    with run:
        wait_for_tokens(run, tokens + 10_000)
        run.ask(*stop)
        run.exit(60, code=5)
        loss = json.loads((run.dir / "final/evaluations.jsonl").read_text().splitlines()[-1])["loss"]
        check(loss < math.log(256) - 0.2, f"a validation loss of {loss} is no better than guessing")
        check(len(run.ask(*generate)) > 100, "generate prints no text")
        check((run.dir / "report.md").is_file(), "no report")


def test_the_papers_recipe_trains(build: str) -> None:
    run = Run(build, None)
    run.command[2] = str(ROOT / "crds/samples/paper.yaml")
    with run:
        run.exit(300)
        loss = json.loads((run.dir / "final/evaluations.jsonl").read_text().splitlines()[-1])["loss"]
        print(f"validation loss {loss}")
        check(loss < 2.4, f"a loss of {loss} is no better than counting pairs of bytes")


def test_readme_and_pytorch_guide(build: str) -> None:
    """Both print the same loop and command, so one run covers them."""
    page, guide = "README.md", "docs/pytorch.md"
    loop, guide_loop = (printed(name, r"^```python\n([^`]+)```")[0] for name in (page, guide))
    check(ast.dump(ast.parse(loop)) == ast.dump(ast.parse(guide_loop)), "the pages print different loops")
    check(commands(page)[0] == commands(guide)[0], "the pages print different commands")
    run = prepare(build, page, commands(page)[0])
    (run.folder / "train.py").write_text(SCRIPT_HEAD + loop)
    # The script also ends outside a job.
    subprocess.run([sys.executable, run.folder / "train.py"], check=True, timeout=stretched(180))
    with run:
        run.exit(180)
        report = run.report()
        check(report["phase"] == "Succeeded", f"{report['phase']}: {report['reason']}")
        check([learner["starts"] for learner in report["learners"]] == [1, 1], f"restarts: {report['learners']}")
        odds = np.exp(load_file(run.dir / "final/model.safetensors")["weight"])
        correct = np.roll(odds, -1, axis=1).diagonal() / odds.sum(axis=1)
        check(correct.min() > 0.9, f"the exported model gives the next token a probability of {correct}")
        run.ask("check", "--cluster", "job.yaml")
        (run.folder / "idle.yaml").write_text(printed(page, r"^```yaml\n([^`]+)```")[0])
        run.ask("check", "--cluster", "idle.yaml")
        (run.folder / "guide.yaml").write_text(manifest(guide))
        run.ask("check", "guide.yaml", "--", "python3", "train.py")


def test_the_loop_that_counts_steps(build: str) -> None:
    """It ends by itself outside a job. In a job whose budget pays for three passes, it trains on each item as often."""
    loop = printed("docs/pytorch.md", r"^```python\n([^`]+learner.in_job[^`]+)```")[0]
    head = SCRIPT_HEAD + textwrap.dedent("""
        import itertools
        import diloco

        def note(_, inputs):
            with open("seen", "a") as file:
                file.write("".join(f"{row[0] + 32 * row[1]}\\n" for row in inputs[0].tolist()))

        model.register_forward_pre_hook(note)
        loader = torch.utils.data.DataLoader(torch.tensor([[i % 32, i // 32] for i in range(1024)]), 16, shuffle=True)
        max_steps, get_lr = 100, lambda progress: 0.05 * (1 - progress)
        """)
    job = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "steps"},
           "spec": {"training": {"tokenBudget": 3 * 1024 * 2}, "learners": {"replicas": 2}}}
    run = Run(build, None, ["--", sys.executable, "train.py"])
    (run.folder / "job.json").write_text(json.dumps(job))
    (run.folder / "train.py").write_text(head + loop)
    subprocess.run([sys.executable, "train.py"], cwd=run.folder, check=True, timeout=stretched(180))
    check(len((seen := run.folder / "seen").read_text().split()) == 100 * 16, "it has not ended after max_steps")
    seen.unlink()
    (run.folder / "model.pt").unlink()
    with run:
        run.exit(180)
        counts = np.bincount(list(map(int, seen.read_text().split())), minlength=1024)
        check(run.report()["phase"] == "Succeeded" and (run.folder / "model.pt").exists(), run.text())
        check(counts.min() >= 3 and "warning" not in run.text(), f"{np.bincount(counts)}: {run.text()}")


if __name__ == "__main__":
    os.environ["PATH"] = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    os.environ["PYTHONPATH"] = str(ROOT / "worker/python")
    main([test_quickstart, test_built_in_trainer, test_readme_and_pytorch_guide, test_the_loop_that_counts_steps,
          test_the_papers_recipe_trains])
