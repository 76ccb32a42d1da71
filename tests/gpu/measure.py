#!/usr/bin/env python3
"""Measures on one GPU what a job adds to a script's time and memory, and the loss of a job of four learners.

`cost` runs the rows of COSTS, and `loss` compares the losses. Each is sized for ten minutes on an H200."""
import argparse
import concurrent.futures
import dataclasses
import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

import jobs
import processes

BENCH = pathlib.Path(__file__).resolve().with_name("bench")
SECONDS_MAX = 500  # For one run.


@dataclasses.dataclass
class Run:
    """`learners` 0 runs the script without a job. `length` is that of a sequence, or the side of an image."""
    model: str
    batch: int
    length: int
    rate: float
    steps: int
    learners: int = 1
    windows: int = 2
    more: str = ""
    training: dict = dataclasses.field(default_factory=dict)
    sync: dict = dataclasses.field(default_factory=dict)


# A job finds out by itself that it pretrains, and orthogonalizes its pushes from then on. Short runs are told so.
PRETRAINING = {"stage": "pretraining"}
BILLION = Run("1b", 8, 2048, 6e-4, 100, training=PRETRAINING)
COSTS = {
    "resnet": Run("resnet50", 256, 224, 0.1, 240, windows=5, training={**PRETRAINING, "unit": "samples"}),
    "tight": dataclasses.replace(BILLION, more="--tight"),
    "bfloat16": dataclasses.replace(BILLION, more="--bfloat16"),
    "lora": Run("7b", 2, 2048, 1e-4, 84, more="--lora 16"),
    "torchft": dataclasses.replace(BILLION, learners=0, steps=54, more="--torchft cpu"),
    "float32": dataclasses.replace(BILLION, steps=1000, windows=4, training={}),
}
EXTRAS = {"short": BILLION, "tight-bfloat16": dataclasses.replace(BILLION, more="--tight --bfloat16"),
          "torchft-gpu": dataclasses.replace(COSTS["torchft"], more="--torchft cuda")}
FOUR = Run("100m", 8, 1024, 0, 800, learners=4, windows=0)
NESTEROV = {"outerOptimizer": {"type": "nesterov", "learningRate": 0.6}, "merge": {"method": "mean"},
            "warmup": {"steps": 0}}
METHODS = {"data-parallel": dataclasses.replace(FOUR, learners=0, batch=4 * FOUR.batch), "defaults": FOUR,
           "nesterov": dataclasses.replace(FOUR, sync=NESTEROV)}
RATES = (1e-3, 2.5e-3)


def shrink(run):
    """Return a run that a CPU finishes quickly."""
    is_text = run.model != "resnet50"
    return dataclasses.replace(
        run,
        model="tiny" if is_text else run.model,
        batch=max(run.batch // 8, 1) if is_text else 2,
        length=32,
        steps=min(run.steps, 64),
        windows=min(run.windows, 1),
    )


def execute(command, folder):
    """Run a command to its end. Return the figures that the script has written, with the command's times."""
    began = time.time()
    process = processes.start(command, folder, "output", {"CUDA_VISIBLE_DEVICES": "0", **os.environ})
    try:
        process.wait(SECONDS_MAX)
    except subprocess.TimeoutExpired:
        processes.kill(process)
    if process.returncode != 0:
        logs = [folder / "output", *sorted(folder.glob("run/logs/learner-0.log"))]
        raise RuntimeError(f"exit code {process.returncode}\n" + "\n".join(log.read_text()[-2500:] for log in logs))
    return {**json.loads((folder / "figures.json").read_text()), "began": began, "exited": time.time(),
            "output": (folder / "output").read_text()}


def measure(name, run, options):
    run, folder = shrink(run) if options.cpu else run, options.work / name
    folder.mkdir()
    script = [sys.executable, str(BENCH / "train.py"), "--corpus", str(options.work / "corpus"), *run.more.split(),
              *(f"--{key}={getattr(run, key)}" for key in ("model", "batch", "length", "rate", "steps", "windows"))]
    script += ["--profile"] * bool(options.profile and run.learners and run.windows)
    budget = run.learners * run.steps * run.batch * (1 if run.training.get("unit") == "samples" else run.length)
    spec = {
        "learners": {"replicas": run.learners},
        "training": {"tokenBudget": budget, **run.training},
        "sync": run.sync,
    }
    try:
        figures = execute(jobs.command(folder, spec, script) if run.learners else script, folder)
        if run.learners and not run.windows:
            figures["held_out"] = execute([*script, "--evaluate", "run/final/model.safetensors"], folder)["held_out"]
        return figures
    except RuntimeError as error:
        print(f"{name}: FAILED with {error}", flush=True)
        return None
    finally:
        shutil.rmtree(folder)


def describe_cost(name, run, figures):
    windows = figures["windows"]
    plain = statistics.mean(one["plain"] for one in windows)
    added = [100 * (one["step"] / one["plain"] - 1) for one in windows]
    memory = (figures["memory"] - figures["memory_alone"]) / figures["parameters"]
    yield (f"{name}: {figures['parameters'] / 1e6:.0f} M trained parameters, steps of {1e3 * plain:.1f} ms alone on "
           f"{figures['device']}")
    yield f"  added to a step: {statistics.mean(added):.2f} % (windows: {' '.join(f'{one:.2f}' for one in added)})"
    yield f"  added to the peak of GPU memory: {memory:.2f} bytes per parameter"
    if not run.learners:
        yield f"  torchft has committed {figures['commits']} fragments"
        return
    yield (
        f"  on the training stream within learner.step: "
        f"{1e3 * statistics.mean(figures['inside'][slice(*figures['measured'])]):.2f} ms; pushes per window: "
        f"{' '.join(str(one['pushes']) for one in windows)}; "
        f"copies on the {'GPU' if figures['copies_on_gpu'] else 'host'}"
    )
    alone = plain * figures["steps"]
    phases = {"join": figures["joined"] - figures["prepared"], "last step": figures["inside"][-1],
              "steps": figures["ended"] - figures["joined"] - figures["inside"][-1] - alone,
              "exit and export": figures["exited"] - figures["ended"]}
    yield (f"  added to {figures['steps']} steps: {100 * sum(phases.values()) / alone:.1f} % ("
           + ", ".join(f"{phase} {value:.1f} s" for phase, value in phases.items())
           + f"); last loss {figures['loss']:.2f}")
    if kernels := figures.get("kernels"):
        yield (f"  {sum(count for count, _ in kernels.values()):.0f} launches per step; ms: "
               + ", ".join(f"{key.removeprefix('aten::')} {ms:.2f}" for key, (_, ms) in list(kernels.items())[:12]))
    yield from (f"  {line.strip()[:240]}" for line in figures["output"].splitlines() if "warning" in line)


def compare_losses(options, record):
    """The methods of one rate share the GPU, since no time is measured."""
    best = {}
    for rate in RATES:
        with concurrent.futures.ThreadPoolExecutor(len(METHODS)) as pool:
            runs = {name: pool.submit(measure, name, dataclasses.replace(run, rate=rate), options)
                    for name, run in METHODS.items()}
        for name, future in runs.items():
            if figures := record(f"{name} {rate}", future.result()):
                best[name] = min(best.get(name, figures["held_out"]), figures["held_out"])
                print(f"{name}: held-out loss {figures['held_out']:.4f} at the rate {rate}", flush=True)
    for name in best.keys() - {"data-parallel"} if "data-parallel" in best else ():
        print(f"{name}: {100 * (best[name] / best['data-parallel'] - 1):+.1f} % over data-parallel training")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", choices=["cost", "loss", *COSTS, *EXTRAS], help="default: cost")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path("results"), help="gets bench.json")
    parser.add_argument("--profile", action="store_true", help="list the exchange's kernels; this slows the whole run")
    parser.add_argument("--cpu", action="store_true", help="rehearse with tiny models on the CPU")
    options, results = parser.parse_args(), {}
    if not options.cpu and not jobs.has_gpu():
        parser.error("this machine has no NVIDIA GPU; --cpu rehearses without one")
    if options.cpu:
        os.environ["CUDA_VISIBLE_DEVICES"] = "-1"
    processes.kill_all_on_signals()
    options.out.mkdir(parents=True, exist_ok=True)

    def record(name, figures):
        results[name] = figures
        (options.out / "bench.json").write_text(json.dumps(results))
        return figures

    with tempfile.TemporaryDirectory(prefix="diloco-gpu-") as work:
        options.work = pathlib.Path(work)
        subprocess.run([sys.executable, BENCH / "corpus.py", options.work / "corpus", "1" if options.cpu else "120"],
                       check=True, timeout=SECONDS_MAX)
        for name in (one for given in options.names or ["cost"] for one in (COSTS if given == "cost" else [given])):
            if name == "loss":
                compare_losses(options, record)
            elif figures := record(name, measure(name, run := {**COSTS, **EXTRAS}[name], options)):
                print(*describe_cost(name, run, figures), sep="\n", flush=True)
    return int(not all(results.values()))


if __name__ == "__main__":
    sys.exit(main())
