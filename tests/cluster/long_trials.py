"""On three tasks at default settings, a rollout halts at a learning rate 100 times too high, and not at a comment."""
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib import kube, stock_image, trainer
from lib.kube import Namespace, Release, check, wait
from lib.settings import STATE
from test_rollout import IMAGE, apply, learners

TASKS = ("text", "regression", "classes")
SCRIPT = """
import argparse, pathlib, time
import torch
import diloco
from torch import nn

torch.set_num_threads(1)
torch.manual_seed(0)
text, teacher = torch.tensor(list(pathlib.Path(argparse.__file__).read_bytes())), torch.randn(16, 8) / 4
model = nn.Sequential(nn.Embedding(256, 32) if TASK == "text" else nn.Linear(16, 32), nn.GELU(),
                      nn.Linear(32, 256 if TASK == "text" else 8))
optimizer = torch.optim.AdamW(model.parameters(), lr=RATE)
learner = diloco.Learner(model, data=False, optimizer=optimizer)
torch.seed()
while True:
    x, at = torch.randn(64, 16), torch.randint(len(text) - 1, (64,))
    y = x @ teacher + 0.3 * torch.randn(64, 8)
    if TASK == "regression":
        loss = nn.functional.mse_loss(model(x), y)
    else:
        x, y = (text[at], text[at + 1]) if TASK == "text" else (x, y.argmax(1))
        loss = nn.functional.cross_entropy(model(x), y)
    loss.backward()
    optimizer.step()
    optimizer.zero_grad()
    if not learner.step(tokens=64, loss=loss):
        break
    time.sleep(0.2)
"""


def only_a_bad_rate_halts():
    stock_image.make(IMAGE)
    package = STATE / "trials"
    kube.run(kube.ROOT / "release/images/stage_package.sh", kube.ROOT / "build/release/lib/libdiloco.so", package)
    with (Release.serving("trials"), Namespace("trials", text=False) as namespace,
          trainer.volume(namespace, "package", package / "python")):
        def edit(rate):
            for task in TASKS:
                apply(namespace, task, "", 1, command=["python3", "-c", f"TASK, RATE = {task!r}, {rate}{SCRIPT}"])

        def halts(task):
            return namespace.condition(task, "Degraded")[1] == "RolloutHalted"

        def try_out(rate):
            edit(rate)
            wait("the trials", 120,
                 lambda: all(learners(namespace, task)["outdated"] and not halts(task) for task in TASKS))
            wait("the verdicts", 400,
                 lambda: all(halts(task) or not learners(namespace, task)["outdated"] for task in TASKS))
            for task in TASKS:
                print(task, rate, namespace.condition(task, "Degraded"), flush=True)
            return [halts(task) for task in TASKS]

        edit("0.005")
        wait("the jobs train", 400, lambda: all(
            learners(namespace, task).get("connected") and namespace.page(task)["step"] > 250 for task in TASKS),
            every=2)
        check(all(try_out("0.5")), "a rate 100 times too high was rolled out")
        check(not any(try_out("0.005  # A comment.")), "a comment halted a rollout")


if __name__ == "__main__":
    kube.main(only_a_bad_rate_halts)
