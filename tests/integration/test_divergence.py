#!/usr/bin/env python3
"""A job whose model diverges stops long before its budget, and names a checkpoint that it can continue from."""
import json
import os
import pathlib
import re
import subprocess
import tempfile

from lib.ensemble import TEXT, check, corpus, main, manifest
from lib.patience import stretched

STEP_TOKENS = 2 * 4 * 32
# Inner and outer learning rates. The latter ones grow the weights about 5.5 times, and 3 times counts as an explosion.
SOUND, EXPLOSIVE = (0.02, 1), (0.05, 10)


def test_a_diverged_job_fails_and_resumes_from_the_named_checkpoint(build, shards=1):
    os.environ["DILOCO_STEP_SECONDS"] = "0.01"  # So that there is time for checkpoints.
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        corpus(folder / TEXT)

        def diloco(*arguments, code=0):
            done = subprocess.run([pathlib.Path(build).resolve() / "bin" / "diloco", *arguments], cwd=folder, text=True,
                                  capture_output=True, timeout=stretched(120), check=False)
            check(done.returncode == code, f"{arguments}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
            return done.stdout + done.stderr

        def train(steps, rates, *arguments, code=0):
            inner = {"learningRate": rates[0], "decaySteps": 2000}
            job = manifest(TEXT, training={"tokenBudget": steps * STEP_TOKENS, "innerOptimizer": inner},
                           sync={"outerOptimizer": {"learningRate": rates[1]}},
                           syncer={"checkpointSeconds": 0.5, "shards": shards})
            (folder / "job.yaml").write_text(json.dumps(job))
            return diloco("run", "job.yaml", "--no-tty", *arguments, code=code)

        def final_loss():
            return json.loads((folder / "run/final/evaluations.jsonl").read_text().splitlines()[-1])["loss"]

        train(200, SOUND, "--dir", "run")
        weights = folder / "run/final/model.safetensors"
        before, finished = final_loss(), weights.read_bytes()
        output = train(1000, EXPLOSIVE, "--resume", "run", code=1)
        named = re.search(r"the model has diverged: .* roll back to checkpoint ([\w.-]*\w)", output)
        check(named and "no checkpoint is older" not in output, output)
        check(json.loads((folder / "run/status.json").read_text())["tokens"] < 900 * STEP_TOKENS, "it trained on")
        check(re.search(rf"roll back: diloco run --resume \S*run --checkpoint {named[1]}$", output, re.M), output)
        check(not re.search("the job failed.*has diverged.*has diverged", output), output)
        check(weights.read_bytes() == finished, "the finished weights are replaced")
        is_exported = (folder / "run/final/run-unfinished/model.safetensors").exists()
        check(is_exported == ("unfinished weights, which may be damaged" in output), f"{is_exported}: {output}")
        train(400, SOUND, "--resume", "run", "--checkpoint", named[1])
        check(final_loss() < before, f"the loss is {final_loss()} after the rollback, and was {before}")


def test_with_two_shards(build):
    test_a_diverged_job_fails_and_resumes_from_the_named_checkpoint(build, shards=2)


if __name__ == "__main__":
    main([test_a_diverged_job_fails_and_resumes_from_the_named_checkpoint, test_with_two_shards])
