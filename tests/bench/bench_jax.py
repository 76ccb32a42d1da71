#!/usr/bin/env python3
"""Compares JAX learners with data-parallel Optax and with PyTorch learners, on CPUs. Writes build/results/jax.json.

Jobs have default `sync` settings, apart from time limits. The model of the first two parts is a transformer of 81,000
parameters on English text, and losses are means over the seeds.

    loss    jax_loss        validation loss of four JAX learners, to one process with their four batches. That baseline
                            takes the best of RATES on the first seed; the learners always have RATE.
            jax_recompiles  programs that those learners compile after a fragment's first exchange in a codec
    mixed   jax_mixed_loss  two JAX and two PyTorch learners, to four PyTorch learners. In both, one has half the speed.
    stall   jax_stall       100 million parameters: time per exchange until learner.step has returned and the parameters
                            are ready, to PyTorch's. Timed without the warm-up; needs a quiet machine.
            jax_drained     the same until all of the exchange's computation has ended. An accelerator does that between
                            two steps; on a CPU, PyTorch leaves it to a thread.
            jax_cpu         CPU time of the whole process per exchange"""
import argparse
import json
import os
import pathlib
import statistics
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "integration"))
from figures import note
from lib.warm import WarmJob

LEARNERS, STEPS, STEP_SEQUENCES, STEP_TOKENS = 4, 600, 8, 256
RATE, RATES = 0.01, (0.005, 0.01, 0.02)
PROGRAM = ROOT / "tests" / "bench" / "jax_learners.py"


def command(function, **arguments):
    python = sys.executable if function.endswith("jax") else subprocess.check_output([ROOT / "tests" / "pytorch.sh"],
                                                                                     text=True)
    return [python.strip(), PROGRAM, function, json.dumps(arguments)]


def run(build, commands, tokens, **sync):
    """Returns the result of each command as a learner of one job."""
    job = WarmJob(build, tokens, len(commands))
    job.job["spec"]["sync"] = {"timeoutSeconds": 120, "finishSeconds": 120, **sync}
    job.job_file.write_text(json.dumps(job.job))
    with job:
        for number, words in enumerate(commands):
            job.start(f"learner-{number}", [
                "env", "-C", job.folder, f"DILOCO_JOB={job.job['metadata']['name']}",
                                            f"DILOCO_ENDPOINTS={job.endpoints()}",
                f"DILOCO_TOKEN_FILE={job.token_file}", f"DILOCO_JOB_FILE={job.job_file}", f"DILOCO_LEARNER={number}",
                                            *words])
        job.until(lambda: all(job.processes[f"learner-{number}"].poll() == 0 for number in range(len(commands))),
                  "the end", 1800)
        results = [json.loads(job.log(f"learner-{number}").splitlines()[-1]) for number in range(len(commands))]
    print(*(words[2] for words in commands), commands[-1][3], results, flush=True)
    return results


def train(options, seed, functions, slowest=1, **arguments):
    seconds = [options.step_seconds] * (LEARNERS - 1) + [options.step_seconds * slowest]
    return run(options.build, [command(function, seed=seed, rate=RATE, steps=STEPS, seconds=own, **arguments)
                               for function, own in zip(functions, seconds)], LEARNERS * STEPS * STEP_TOKENS)


def ratio(name, ours, theirs, unit, yardstick):
    return {"name": name, "value": statistics.mean(ours), "unit": unit,
            "ratio": statistics.mean(ours) / statistics.mean(theirs),
            "ratio_to": yardstick, "ours": ours, "theirs": theirs}


def loss(options):
    def data_parallel(seed, rate):
        words = command("train_jax", seed=seed, rate=rate, steps=STEPS, batch=LEARNERS * STEP_SEQUENCES)
        found = json.loads(subprocess.check_output(words))["loss"]
        print(f"data-parallel, seed {seed}, rate {rate}: {found}", flush=True)
        return found

    first, rate = min((data_parallel(options.seeds[0], rate), rate) for rate in RATES)
    theirs = [first, *(data_parallel(seed, rate) for seed in options.seeds[1:])]
    runs = [train(options, seed, ["train_jax"] * LEARNERS) for seed in options.seeds]
    recompiles = sum(learner["recompiles"] for learners in runs for learner in learners)
    return [ratio("jax_loss", [learners[0]["loss"] for learners in runs], theirs, "nats", "data-parallel Optax"),
            {"name": "jax_recompiles", "value": recompiles, "unit": "programs", "ratio": recompiles,
             "ratio_to": "one program"}]


def mixed(options):
    def final_loss(seed, other):
        return train(options, seed, ["train_torch", "train_torch", other, other], slowest=2, is_mixed=True)[0]["loss"]

    ours, theirs = zip(*((final_loss(seed, "train_jax"), final_loss(seed, "train_torch")) for seed in options.seeds))
    return [ratio("jax_mixed_loss", ours, theirs, "nats", "four PyTorch learners")]


def stall(options):
    runs = [[run(options.build, [command(function)], 10**9, warmup={"steps": 0})[0]
             for function in ("stall_jax", "stall_torch")]
            for _ in options.seeds]
    return [ratio(f"jax_{name}", *([pair[side][name] for pair in runs] for side in range(2)), "ms", "PyTorch's")
            for name in ("stall", "drained", "cpu")]


def main():
    parts = {part.__name__: part for part in (loss, mixed, stall)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3], help="for stall, the repetitions")
    parser.add_argument("--step-seconds", type=float, default=0.2,
                        help="of the small model; with shorter steps, two cores cannot afford the sync warm-up")
    options = parser.parse_args()
    os.environ.update(JAX_PLATFORMS="cpu", JAX_COMPILATION_CACHE_DIR=str(ROOT / "build" / "jax-cache"),
                      JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS="0",
                      DILOCO_LIBRARY=str(options.build.resolve() / "lib" / "libdiloco.so"))
    for part in options.parts:
        note(options.build, "jax", parts[part](options))


if __name__ == "__main__":
    main()
