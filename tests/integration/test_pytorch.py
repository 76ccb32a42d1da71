#!/usr/bin/env python3
"""docs/examples/by_hand.py, as a person starts it: two PyTorch programs join an ensemble, train together, and end with
the job; without one the program runs alone.

It runs on the oldest supported Python and PyTorch, which tests/cpu_pytorch.sh installs."""
import os
import pathlib
import re
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import Ensemble, check, main, stretched  # noqa: E402
from lib.safetensors import exported  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "docs" / "examples"


def set_job(e, build, name):
    """What a person exports before the program starts."""
    os.environ.update(DILOCO_JOB=name, DILOCO_ENDPOINTS=e.endpoints(), DILOCO_TOKEN_FILE=str(e.token_file),
                      DILOCO_LIBRARY=str(pathlib.Path(build).resolve() / "lib" / "libdiloco.so"),
                      PYTHONPATH=str(ROOT / "worker" / "python"))


def test_example_runs_alone(_build):
    """The same program without a job: an ordinary one, which needs no libdiloco."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("DILOCO_")}
    run = subprocess.run([sys.executable, EXAMPLES / "by_hand.py", "400"], env=environment | {"PYTHONPATH": str(ROOT / "worker" / "python")},
                         timeout=stretched(120), check=False, capture_output=True, text=True)
    end = re.search(r"loss ([\d.]+) after all steps {}", run.stdout)
    check(run.returncode == 0 and end is not None and float(end[1]) < 2, f"{run.returncode}: {run.stdout} {run.stderr}")


def test_example_trains(build):
    """A trainer of one's own exchanges its tensors; the syncer exports them under the names that it gave."""
    job = {"metadata": {"name": "pytorch"}, "spec": {"syncer": {"shards": 1}}}
    with Ensemble(build, job, text=False) as e:
        text = (EXAMPLES / "pytorch.yaml").read_text(encoding="utf-8")
        check("tokenBudget: 1000000" in text, "the sample's budget has changed")
        e.job_file.write_text(text.replace("tokenBudget: 1000000", "tokenBudget: 150000"))
        e.start_syncers()
        set_job(e, build, "pytorch")
        for name in ("first", "second"):
            e.start(name, [sys.executable, EXAMPLES / "by_hand.py"])
        for name in ("first", "second"):
            e.wait_exit(name, 120)
            end = re.search(r"loss ([\d.]+) the job has succeeded .*'diloco/updates': (\d+), 'diloco/pushes': (\d+)", e.log(name))
            check(end is not None, f"{name} said: {e.log(name)}")
            # It begins at ln 64 = 4.2.
            check(float(end[1]) < 2 and int(end[2]) > 4 and int(end[3]) > 4, f"{name}: {end[0]}")
        e.wait_exit("syncer-0", 30)
        tensors = exported(e)
        check(len(tensors["embed.weight"]) == 2 * 4 * 64 * 32 and "mix.weight_hh_l0" in tensors and "head.bias" in tensors, f"{list(tensors)}")


TWO_RANKS = """import sys, torch, diloco
torch.distributed.init_process_group("gloo", init_method="file://" + sys.argv[1], rank=int(sys.argv[2]), world_size=2)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(8, 8))
optimizer = torch.optim.AdamW(model.parameters(), lr=0.02)
learner = diloco.Learner(model, data=False, optimizer=optimizer)
while not learner.ended:
    loss = model(torch.randn(16, 8)).square().mean()
    loss.backward(); optimizer.step(); optimizer.zero_grad()
    learner.step(tokens=5000, loss=loss)
print("norm", model.module.weight.norm().item(), learner.ended)
"""


def test_two_ranks_train(build):
    job = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "pytorch"},
           "spec": {"syncer": {"shards": 1}, "training": {"tokenBudget": 1000000}, "learners": {"replicas": 1}}}
    with Ensemble(build, job, text=False) as e:
        e.start_syncers()
        set_job(e, build, "pytorch")
        for rank in "01":
            e.start(rank, ["env", "GLOO_SOCKET_IFNAME=lo", sys.executable, "-c", TWO_RANKS, e.folder / "store", rank])
        for rank in "01":
            e.wait_exit(rank, 120)
        norms = {float(re.search(r"norm (\S+) the job has succeeded", e.log(rank))[1]) for rank in "01"}
        check(len(norms) == 1 and max(norms) < 0.5, f"{norms}; it begins at about 1.6")


def test_what_is_wrong_is_said(build):
    """Without a variable, and with another job's name."""
    job = {"metadata": {"name": "pytorch"}, "spec": {"syncer": {"shards": 1}}}
    with Ensemble(build, job, text=False) as e:
        e.job_file.write_text((EXAMPLES / "pytorch.yaml").read_text(encoding="utf-8"))
        e.start_syncers()
        set_job(e, build, "other")
        e.start("other", [sys.executable, EXAMPLES / "by_hand.py"])
        e.wait_exit("other", 60, code=1)
        check('serves job "pytorch", not "other"' in e.log("other"), e.log("other"))
        e.start("supervised", ["env", "DILOCO_INCARNATION=1", sys.executable, EXAMPLES / "by_hand.py"])
        e.wait_exit("supervised", 60, code=3)
        check('not "other"' in e.log("supervised").splitlines()[-1], e.log("supervised"))


if __name__ == "__main__":
    main([test_example_runs_alone, test_example_trains, test_two_ranks_train, test_what_is_wrong_is_said])
