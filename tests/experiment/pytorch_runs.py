"""Trains one of the examples in docs/examples, alone or as the learners of a job, and measures it."""
from __future__ import annotations

import gzip
import importlib
import json
import multiprocessing
import pathlib
import signal
import sys
import time
from collections.abc import Callable
from typing import Any

from lib.warm import WarmJob  # Before torch.

from safetensors.torch import load_file, save_file

import diloco
from builtin_runs import HALFWAY, export, watch
from diloco._core import handover
from lib.ensemble import TEXT, check, merge
from modes import DICTIONARY, Mode, is_scavenging

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "docs" / "examples"))

SMALL_WINDOW_BYTES = 32 << 10  # Joiners then skip moments of over 128 KiB, and not 128 MiB.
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
    "english": ("language", ["english"], 8, 32),
    "continued": ("language", ["continued"], 8, 32),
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


def trained(model: Any) -> dict[str, Any]:
    """The tensors that training changes, under the names that an export gives them."""
    state = model.state_dict(keep_vars=True)
    changing = {id(tensor) for tensor in (*model.buffers(), *(one for one in model.parameters() if one.requires_grad))}
    return {name: tensor.detach() for name, tensor in state.items() if id(tensor) in changing}


def saving(learner: Any, model: Any, tokens: int, folder: pathlib.Path) -> Any:
    """Outside a job, save the model after so many tokens."""
    step = learner.step

    def step_and_save(size: int, *arguments: Any) -> bool:
        nonlocal tokens
        goes_on = step(size, *arguments)
        tokens -= size
        if tokens <= 0 and not folder.exists():
            folder.mkdir()
            save_file({name: tensor.clone() for name, tensor in trained(model).items()}, folder / "model.safetensors")
        return goes_on

    learner.step = step_and_save
    return learner


def loading(learner: Any, model: Any, folder: pathlib.Path) -> Any:
    """End the script's loop after one step with the saved weights, so that it evaluates those."""
    def load(*_arguments: Any, **_options: Any) -> bool:
        saved, tensors = load_file(folder / "model.safetensors"), trained(model)
        loaded = {tensors[name].copy_(saved[name]).data_ptr() for name in tensors.keys() & saved.keys()}
        check(loaded == {tensor.data_ptr() for tensor in tensors.values()},
              f"{list(saved)} lacks some of {list(tensors)}")
        return False

    learner.step = load
    return learner


def scavenging(ensemble: WarmJob, mode: Mode, train: Callable[[], Any]) -> Callable[[float], None]:
    """Return a function of the job's progress that starts the mode's scavengers, and preempts them with a notice."""
    present: list[str] = []

    def on_progress(progress: float) -> None:
        if not is_scavenging(progress):
            while present:
                ensemble.signal(f"{present.pop()}.0", signal.SIGTERM)
        elif not present:
            for learner in range(mode.learners, mode.learners + mode.scavengers):
                present.append(f"scavenger-{len(ensemble.processes)}")
                ensemble.fork_learner(present[-1], learner, train)

    return on_progress


def replacing(ensemble: WarmJob, mode: Mode, train: Callable[[], Any]) -> Callable[[float], None]:
    """Return a function of the job's progress that preempts the learners in turn, and starts their replacements."""
    running, done = [f"learner-{learner}" for learner in range(mode.learners)], 0

    def on_progress(progress: float) -> None:
        nonlocal done
        if done < min(mode.replacements, int(progress * (mode.replacements + 1))):
            learner, done = done % mode.learners, done + 1
            ensemble.signal(f"{running[learner]}.0", signal.SIGTERM)
            ensemble.wait_exit(f"{running[learner]}.0", 60)
            running[learner] = f"replacement-{done}"
            ensemble.fork_learner(running[learner], learner, train)

    return on_progress


def run(build: str, mode: Mode, job: dict[str, Any], changes: dict[str, Any], limit: float) -> dict[str, Any]:
    """Return the example's validation figures with the syncer's counts.

    `job` gives seed, rate, length and sync. The example has a manifest of its own, which gets `changes` too.
    """
    script, arguments, batch, item_tokens = TASKS[mode.example]
    example, join = importlib.import_module(script), diloco.Learner
    training, processes = job["spec"]["training"], job["spec"]["learners"]["replicas"]
    inner = training["innerOptimizer"]
    steps = inner["decaySteps"]
    tokens = steps * mode.learners * batch * item_tokens
    if mode.together and mode.scavengers:
        arguments = [*arguments, f"--swing={1 + mode.scavengers // mode.learners}"]
    ready = multiprocessing.get_context("fork").Barrier(processes)

    def run_script(learner: Callable[..., Any]) -> dict[str, Any]:
        diloco.Learner = learner
        handover.WINDOW_BYTES = SMALL_WINDOW_BYTES if mode.skips_moments else 0
        return example.main([*arguments, f"--batch={batch * mode.learners // processes}", f"--steps={steps}",
                             f"--rate={inner['learningRate']}", f"--floor={inner['minLearningRateRatio']}",
                             f"--beta1={inner['beta1']}", f"--seed={training['seed']}"])

    def train() -> dict[str, Any]:
        result = {"tokens": tokens}

        def join_together(model: Any, **options: Any) -> Any:
            """A learner that starts early would take more steps than data-parallel training gets."""
            result["parameters"] = sum(weight.numel() for weight in model.parameters() if weight.requires_grad)
            ready.wait(limit)
            if mode.together:
                return saving(join(model, **options), model, tokens // 2, ensemble.folder / HALFWAY)
            return paced(join(model, **options), mode.pace)

        return run_script(join_together) | result

    def join_later() -> dict[str, Any]:
        return run_script(lambda model, **options: paced(join(model, **options), mode.pace))

    def evaluate(folder: str) -> dict[str, Any]:
        def load(model: Any, **options: Any) -> Any:
            return loading(join(model, **options), model, ensemble.folder / folder)

        return ensemble.call(lambda: run_script(load), limit)

    ensemble = WarmJob(build, tokens * mode.budget_factor, processes)
    ensemble.job["spec"]["sync"] = job["spec"]["sync"]  # Without the settings that tests get.
    ensemble.job["spec"]["learners"]["max"] = job["spec"]["learners"]["max"]
    ensemble.job["spec"]["training"]["stage"] = training["stage"]
    merge(ensemble.job["spec"], changes)
    ensemble.job_file.write_text(json.dumps(ensemble.job))
    with ensemble:
        with gzip.open(DICTIONARY) as dictionary:
            dictionary.seek(10**6)  # Past the preface.
            (ensemble.folder / TEXT).write_text(dictionary.read(200_000).decode(errors="ignore"))
        if mode.together:
            figures = ensemble.call(train, limit)
        else:
            for learner in range(processes):
                ensemble.fork_learner(f"learner-{learner}", learner, train)
            disturb = (replacing if mode.replacements else scavenging)(ensemble, mode, join_later)
            counts = watch(ensemble, limit, disturb, 1 / mode.budget_factor)
            starts = counts["moments"]["fresh" if mode.skips_moments else "copied"]
            check(starts >= mode.replacements, f"not every replacement got the mode's moments: {counts['moments']}")
            for learner in range(processes):
                ensemble.wait_exit(f"learner-{learner}.0", limit)
            export(ensemble, "exported")
            figures = evaluate("exported") | counts
        return figures | {"halfway": evaluate(HALFWAY)["loss"]}
