#!/usr/bin/env python3
"""Under `diloco run`, a PyTorch script keeps its code, opens no port, and runs its last lines after a preemption."""
import json
import os
import pathlib
import sys
from unittest import mock

from lib.ensemble import check, main, wait
from test_run import ENDLESS, STOPPED, Run
from test_run_program import own_job

PACKAGE = pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"
HEAD = """
import os, pathlib, signal, time
import diloco, torch
import helper
if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.Linear(8, 8)
model = torch.nn.parallel.DistributedDataParallel(model) if "RANK" in os.environ else model
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
items = torch.randn(200, 8)
sampler = torch.utils.data.DistributedSampler(items) if "RANK" in os.environ else None
loader = torch.utils.data.DataLoader(items, batch_size=4, sampler=sampler)
learner = diloco.Learner(model, data=loader, optimizer=optimizer)
"""
LOOP = """
for epoch in learner.epochs(EPOCHS):
    for batch in loader:
        model(batch).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        learner.step(tokens=len(batch))
        time.sleep(0.02)
"""
COPY = "{name: value.clone() for name, value in model.state_dict().items()}"
SAVE = """
if learner.is_main:
    if not os.path.exists("preempted"):
        pathlib.Path("preempted").touch()
        os.kill(os.getpid(), signal.SIGKILL)
    pathlib.Path("saved").write_bytes(bytes(model.weight.detach().view(torch.uint8).flatten().tolist()))
"""


def prepared(build, script, budget, *options):
    run = Run(build, own_job(training={"tokenBudget": budget}, learners={"replicas": 1}),
              [*options, "--", sys.executable, "train.py"])
    (run.folder / "train.py").write_text(script.replace("EPOCHS", str(min(budget // 200, 10**6))))
    (run.folder / "helper.py").write_text("RATE = 1\n")
    return run


def test_edited_code_is_refused_until_a_resume(build):
    with prepared(build, HEAD + LOOP, ENDLESS["training"]["tokenBudget"]) as run:
        first = run.training(1, 120)[0]["pid"]
        run.ask("kill", "run", "learner", "0")
        wait(lambda: run.training(1, 120)[0]["pid"] != first, 120, "a restart with the same code")
        (run.folder / "helper.py").write_text("RATE = 2\n")
        run.ask("kill", "run", "learner", "0")
        run.exit(120, code=3)
        check("helper.py was edited" in run.text() and "diloco run --resume" in run.text(), run.text())
        run.command = [run.diloco, "run", "--resume", "run"]
        run.__enter__()
        run.training(1, 120)
        run.ask("stop", "run")
        run.exit(60, code=STOPPED)


def test_a_main_learner_that_is_killed_after_training_still_saves(build):
    """Its frozen reference copy and its teacher are the same in every process."""
    head = HEAD.replace("learner =", f"reference, teacher = {COPY}, torch.nn.Linear(8, 8)\nlearner =")
    with prepared(build, head + LOOP + SAVE, 400) as run:
        run.exit(180)
        saved = (run.folder / "saved").read_bytes()
        check(saved in (run.dir / "final/model.safetensors").read_bytes(), "it saved other weights than the job's")
        check(not run.report()["outcome"]["warnings"], json.dumps(run.report()["outcome"]))


def test_a_script_that_keeps_its_best_weights_never_saves_other_ones(build):
    """Its second run takes no step, so it does not have them. The first copy may be made before training or in it."""
    for first in (COPY, "None"):
        head = HEAD.replace("learner =", f"best = {first}\nlearner =")
        tail = f"    best = {COPY} if epoch == 0 else best\nif best:\n    model.load_state_dict(best)\n{SAVE}"
        with prepared(build, head + LOOP + tail, 400) as run:
            run.exit(180, code=1)
            check(not (run.folder / "saved").exists() and "outside state=" in run.text(), run.text())
            check((run.dir / "final/model.safetensors").exists(), "the job's weights are not exported")


def listening_addresses(pids):
    links = {os.readlink(path) for pid in pids for path in pathlib.Path(f"/proc/{pid}/fd").glob("*")
             if path.is_symlink()}
    rows = [line.split() for name in ("tcp", "tcp6")
            for line in pathlib.Path("/proc/net", name).read_text().splitlines()]
    return [row[1].partition(":")[0] for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in links]


def test_ranks_listen_only_on_loopback(build):
    with prepared(build, HEAD + LOOP, ENDLESS["training"]["tokenBudget"], "--nproc", "2") as run:
        run.training(1, 120)
        addresses = wait(lambda: listening_addresses(run.pids()), 30, "the sockets")
        check(len(addresses) >= 4 and set(addresses) == {"0100007F"}, addresses)


if __name__ == "__main__":
    with mock.patch.dict(os.environ, PYTHONPATH=str(PACKAGE)):
        os.environ.pop("GLOO_SOCKET_IFNAME", None)
        main([test_edited_code_is_refused_until_a_resume, test_a_main_learner_that_is_killed_after_training_still_saves,
              test_a_script_that_keeps_its_best_weights_never_saves_other_ones,
              test_ranks_listen_only_on_loopback])
