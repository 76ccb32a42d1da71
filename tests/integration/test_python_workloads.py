#!/usr/bin/env python3
"""The examples for experts and images train as learners, and a job can count samples."""
import gzip
import json
import pathlib
import random
import sys

sys.path[:0] = [str(pathlib.Path(__file__).parent), str(pathlib.Path(__file__).resolve().parents[2] / "docs/examples")]
from lib.warm import WarmJob  # Before torch.

import diloco
import moe
import vision
from lib.ensemble import TEXT, check, corpus, main


def train(job, function):
    for learner in range(2):
        job.fork_learner(f"learner-{learner}", learner, function)
    results = [result for learner in range(2) if (result := job.result(f"learner-{learner}.0"))]
    check(len(results) == 1, f"one learner should report, whichever joined first: {results}")
    return results[0]


def write_images(folder):
    """Images in the format of Fashion-MNIST, in which the class is the brightness."""
    chance = random.Random(1)
    for part in ("train", "t10k"):
        labels = bytes(chance.randrange(2) for _ in range(200))
        pixels = bytes(100 * label + noise // 2 for label in labels for noise in chance.randbytes(28 * 28))
        (folder / f"{part}-labels-idx1-ubyte.gz").write_bytes(gzip.compress(bytes(8) + labels))
        (folder / f"{part}-images-idx3-ubyte.gz").write_bytes(gzip.compress(bytes(16) + pixels))


def test_experts(build):
    with WarmJob(build, tokens=400 * 128, mode="synchronous", quorum=2) as job:
        corpus(job.folder / TEXT)
        result = train(job, lambda: moe.main(["--text", TEXT, "--batch=1", "--rate=0.003"]))
        # A router that has collapsed onto two of the eight experts has loads of 0 and 4.
        check(result["loss"] < 3 and 0.1 < result["expert_load_min"] < 1 < result["expert_load_max"] < 3, result)


def test_images_are_counted_as_samples(build):
    job = WarmJob(build, tokens=120 * 16, mode="synchronous", quorum=2)
    job.job["spec"]["training"]["unit"] = "samples"
    job.job_file.write_text(json.dumps(job.job))
    with job:
        check(job.status()["unit"] == "samples", job.status())
        job.fork("callback", lambda: diloco.TrainerCallback(), DILOCO_JOB_FILE=job.job_file)
        job.wait_exit("callback", 120, code=1)
        check("say how many a batch has" in job.log("callback"), "a callback would count pixels as samples")
        write_images(job.folder)
        result = train(job, lambda: vision.main(["resnet", "--data=."]))
        check(result["accuracy"] > 0.9, result)


if __name__ == "__main__":
    main([test_experts, test_images_are_counted_as_samples])
