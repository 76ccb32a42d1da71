#!/usr/bin/env python3
"""PyTorch learners at a site count towards the job's steps, like those at home."""
import pathlib
import sys

from lib.ensemble import TEXT, check, main, manifest, wait
from lib.sites import Home

ROOT = pathlib.Path(__file__).resolve().parents[2]
STEPS = 1200
SCRIPT = f"""
import pathlib, time
import torch
import diloco

torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(32, 32), torch.nn.Linear(32, 32))
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, {STEPS})
learner = diloco.Learner(model, optimizer=optimizer)
pathlib.Path(f"started-{{learner.info.learner}}").touch()
while True:
    x = torch.randn(4, 32)
    loss = (model(x) - x).square().mean()
    loss.backward(), optimizer.step(), scheduler.step(), optimizer.zero_grad(), time.sleep(0.1)
    if not learner.step(tokens=4, loss=loss):
        break
pathlib.Path(f"rate-{{learner.info.learner}}").write_text(str(optimizer.param_groups[0]["lr"] / 1e-3))
"""


def test_a_schedule_ends_with_the_budget_although_one_learner_is_at_home(build):
    job = manifest(TEXT, syncer={"shards": 1}, learners={"min": 0, "max": 4, "replicas": 1})
    job["spec"].update(training={"tokenBudget": 4 * STEPS}, sync={})
    program = ["--", "env", f"PYTHONPATH={ROOT / 'worker/python'}", sys.executable, "train.py"]
    with Home(build, job) as home:
        (home.folder / "train.py").write_text(SCRIPT)
        home.listen(*program)
        wait((home.folder / "started-0").exists, 60, "the learner at home")
        home.invite("lab", "--learners", 2)
        home.join("lab", "--learners", "2", *program)
        home.await_exit("lab", 0, "has finished", seconds=180)
        home.await_exit("run", 0)
        rates = [float(path.read_text()) for path in home.folder.glob("rate-*")]
        check(len(rates) == 3 and max(rates) < 0.05, f"the final rates are {rates} of the peak")


if __name__ == "__main__":
    main([test_a_schedule_ends_with_the_budget_although_one_learner_is_at_home])
