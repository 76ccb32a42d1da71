"""Record the training state that a PyTorch learner leaves at a planned stop, as a fixture of this tree's version.

    $(tests/pytorch.sh) tests/compat/stored_optimizer.py BUILD COMMIT    writes fixtures/optimizer-COMMIT.tar.xz

The fixture has two jobs: `pod` keeps the state on its syncers, and `local` in the run's folder.
"""
import functools
import hashlib
import json
import os
import signal
import sys
import tarfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from lib.pods import pod_environment
from lib.torch_jobs import diloco, torch
from stored_run import FIXTURES, call
from test_python_stored_state import Pods

PLACES = ("pod", "local")
TABLE_ITEMS = 1_200_000  # More than one chunk, so that both shards hold a stripe.


def train(environment):
    """Returns the state after joining and at the end. The fixtures depend on this model, optimizer and `state=`."""
    os.environ.update(environment)
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(4, 16), torch.nn.Linear(16, 4))
    optimizer = torch.optim.AdamW(model.parameters())
    schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.99)
    table = torch.nn.Module()
    table.register_buffer("items", torch.zeros(TABLE_ITEMS))

    def digest(*tensors):
        return hashlib.sha256(b"".join(one.numpy().tobytes() for one in tensors)).hexdigest()

    def describe():
        states = optimizer.state.values()
        return {"adam": max((int(state["step"]) for state in states), default=0), "steps": learner.steps,
                "rate": schedule.get_last_lr(), "table": digest(table.items),
                "moments": digest(*(state[key] for state in states for key in ("exp_avg", "exp_avg_sq")))}

    extra = {"schedule": schedule, "table": table}
    with diloco.Learner(model, data=False, optimizer=optimizer, state=extra) as learner:
        joined = describe()
        while learner.ended is None:
            model(torch.randn(2, 4)).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            schedule.step()
            table.items += torch.arange(TABLE_ITEMS) // 10000  # This compresses well, and shows a misplaced chunk.
            learner.step(tokens=2)
            if learner.steps == joined["steps"] + 20:
                print("has stepped", flush=True)
            time.sleep(0.02)
        return joined, describe()


def train_and_stop(job: Pods, place: str) -> list[dict]:
    """Run one learner until a planned stop, stop the syncers, and return what `train` returned."""
    job.fork_learner(place, 0, functools.partial(train, pod_environment(job) if place == "pod" else {}))
    job.until(lambda: "has stepped" in job.log(f"{place}.0"), "steps")
    if place == "pod":
        job.until(lambda: job.keeping()["phase"] == "ready", "a keeper")
        job.post("/keep-state?learner=0")
    else:
        job.signal("local.0", signal.SIGTERM)
    states = job.result(f"{place}.0")
    if place == "pod":
        job.until(lambda: job.keeping()["phase"] == "stored", "the upload")
    job.stop_syncers()
    return states


def export(job: Pods, name: str) -> None:
    call(job.bin / "diloco-export", "--state-dir", "state-0", "--state-dir", "state-1", "--out", name, cwd=job.folder)


def record(build: Path, fixture: Path) -> None:
    with tarfile.open(fixture, "w:xz") as archive:
        for place in PLACES:
            with Pods(build) as job:
                _, ended = train_and_stop(job, place)
                export(job, "expected")
                (job.folder / "expected" / "state.json").write_text(json.dumps(ended))
                for path in (job.job_file, job.folder / "expected", *job.folder.glob("state*")):
                    archive.add(path, f"{place}/{path.name}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    record(Path(sys.argv[1]).resolve(), FIXTURES / f"optimizer-{sys.argv[2]}.tar.xz")
