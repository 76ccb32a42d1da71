"""Trains one of the examples in docs/examples, alone or as the learners of a job, and measures it."""
from __future__ import annotations

import gzip
import importlib
import json
import multiprocessing
import pathlib
import sys
import time
from typing import Any

from lib.warm import WarmJob  # Before torch.

import diloco
from builtin_runs import watch
from lib.ensemble import TEXT
from modes import DICTIONARY, Mode

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "docs" / "examples"))

# The script, its arguments, the items in a learner's batch, and the tokens in an item (1 for an image).
TASKS = {
    "moe": ("moe", [], 2, 128),
    "vit": ("vision", ["vit"], 16, 1),
    "resnet": ("vision", ["resnet"], 16, 1),
    "lora": ("lora", ["distilbert/distilgpt2", TEXT], 1, 64),
    "sgd": ("panel", ["sgd"], 32, 1),
    "early_finish": ("panel", ["early_finish"], 64, 1),
    "fresh_head": ("panel", ["fresh_head"], 8, 1),
    "resnet_sgd": ("panel", ["resnet_sgd"], 32, 1),
    "finetune": ("full_finetune", ["distilbert/distilgpt2", TEXT], 1, 64),
}


def paced(learner: Any, seconds: float) -> Any:
    """Pad the time between two calls of `learner.step` with sleep."""
    step, began = learner.step, time.monotonic()

    def padded_step(*arguments: Any, **options: Any) -> bool:
        nonlocal began
        time.sleep(max(began + seconds - time.monotonic(), 0))
        goes_on = step(*arguments, **options)
        began = time.monotonic()
        return goes_on

    learner.step = padded_step
    return learner


def run(build: str, mode: Mode, job: dict[str, Any], limit: float) -> dict[str, Any]:
    """Return the example's validation figures with the syncer's counts. `job` gives seed, rate, length and sync."""
    script, arguments, batch, item_tokens = TASKS[mode.example]
    example, join = importlib.import_module(script), diloco.Learner
    training, processes = job["spec"]["training"], job["spec"]["learners"]["replicas"]
    steps, rate = training["innerOptimizer"]["decaySteps"], training["innerOptimizer"]["learningRate"]
    tokens = steps * mode.learners * batch * item_tokens
    ready = multiprocessing.get_context("fork").Barrier(processes)

    def train() -> dict[str, Any]:
        result = {"tokens": tokens}

        def join_together(model: Any, **options: Any) -> Any:
            """A learner that starts early would take more steps than data-parallel training gets."""
            result["parameters"] = sum(weight.numel() for weight in model.parameters() if weight.requires_grad)
            ready.wait(limit)
            return paced(join(model, **options), 0 if mode.together else mode.pace)

        diloco.Learner = join_together
        return example.main([*arguments, f"--batch={batch * mode.learners // processes}", f"--steps={steps}",
                             f"--rate={rate}", f"--floor={training['innerOptimizer']['minLearningRateRatio']}",
                             f"--seed={training['seed']}"]) | result

    ensemble = WarmJob(build, tokens * mode.budget_factor, processes)
    ensemble.job["spec"]["sync"] = job["spec"]["sync"]  # Without the settings that tests get.
    ensemble.job_file.write_text(json.dumps(ensemble.job))
    with ensemble:
        with gzip.open(DICTIONARY) as dictionary:
            dictionary.seek(10**6)  # Past the preface.
            (ensemble.folder / TEXT).write_text(dictionary.read(200_000).decode(errors="ignore"))
        if mode.together:
            return ensemble.call(train, limit)
        for learner in range(processes):
            ensemble.fork_learner(f"learner-{learner}", learner, train)
        counts = watch(ensemble, limit, share=1 if mode.budget_factor == 1 else 0.9 / mode.budget_factor)
        return ensemble.result("learner-0.0", limit) | counts
