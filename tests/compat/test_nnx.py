"""Runs docs/examples/train_nnx.py, with the Python of tests/jax.sh: test_nnx.py --build DIR."""
import functools
import os
import sys
from pathlib import Path

from recipes import BATCH, LEARNERS, LENGTH, ROOT, STEPS, RecipeJob, documents, record

os.environ.update(JAX_COMPILATION_CACHE_DIR=str(ROOT / "build" / "jax-cache"),
                  JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS="0")
sys.path.append(str(ROOT / "docs" / "examples"))

# isort: split
from lib.ensemble import check, main
from lib.jax_jobs import QUICK_COMPILATION, diloco, jax

# isort: split
import numpy as np
import orbax.checkpoint as ocp
import train_nnx
from flax import nnx

os.environ.update(QUICK_COMPILATION)
TRAINING, HELD_OUT = documents(LENGTH + 1)


def run(batch, checkpoints):
    """Runs the example, and returns the schedule's position at its first and its last step."""
    train_step, positions = train_nnx.train_step, []

    def watched(model, optimizer, rows):
        record(row.tobytes().decode() for row in np.asarray(rows.addressable_data(0)))
        positions.append(int(optimizer.opt_state[1][2].count[...].addressable_data(0)))
        return train_step(model, optimizer, rows)

    train_nnx.train_step = watched
    sys.argv = ["train_nnx.py", "text.txt", f"--batch={batch}", f"--steps={STEPS}", f"--checkpoints={checkpoints}"]
    train_nnx.main()
    return positions[0], positions[-1]


def validate(export):
    """Returns the losses of the export, and of the checkpoints as Orbax restores them."""
    rows = np.array([list(text.encode()) for text in HELD_OUT], np.uint8)
    model, loss_of = nnx.jit(lambda: train_nnx.Model(nnx.Rngs(1)))(), nnx.jit(train_nnx.loss_of)
    losses = {"export": float(loss_of(diloco.jax.load(export, model, layers=train_nnx.STACKS), rows))}
    for name in ("checkpoint", "alone"):
        newest = max(Path(name).resolve().iterdir(), key=os.path.getmtime)
        nnx.update(model, ocp.StandardCheckpointer().restore(newest, nnx.state(model)))
        losses[name] = float(loss_of(model, jax.device_put(rows)))
    return losses


def test_a_disturbed_job_matches_nnx_alone(build):
    with RecipeJob(build) as job:
        (job.folder / "text.txt").write_text("".join(TRAINING))
        job.fork("alone", functools.partial(run, BATCH, "alone"))
        export, learners = job.train(functools.partial(run, BATCH // LEARNERS, "checkpoint"))
        check(job.result("alone", 600) == [0, STEPS - 1], "outside a job, --steps ends the training")
        losses = job.call(functools.partial(validate, export), 600)
        job.judge("nnx", TRAINING, losses["export"], losses["alone"])
        check(losses["checkpoint"] == losses["export"], f"Orbax's last checkpoint is not the export: {losses}")
        check(all(first > STEPS / 2 and last > 0.97 * STEPS for first, last in learners), f"the schedules: {learners}")


if __name__ == "__main__":
    main([test_a_disturbed_job_matches_nnx_alone])
