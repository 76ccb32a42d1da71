#!/usr/bin/env python3
"""`diloco run` divides eight GPUs among learners. Shell scripts stand in for the launchers."""
import json
import os
import re
import time
from unittest import mock

from lib.ensemble import check, main, wait
from lib.runs import Runs, small_job

HALVES = ["0,1,2,3", "4,5,6,7"]
CUDA_ERROR = """torch.AcceleratorError: CUDA error: invalid device ordinal
GPU device may be out of range, do you have enough GPUs?
CUDA kernel errors might be asynchronously reported at some other API call, so the stacktrace below might be incorrect.
For debugging consider passing CUDA_LAUNCH_BLOCKING=1
Compile with `TORCH_USE_CUDA_DSA` to enable device-side assertions.
"""
# The command, each learner's GPUs, and the warning.
ROWS = [("./torchrun train.py --nproc-per-node 1", HALVES, ""),
        ("env A=b/torchrun ./accelerate launch train.py", HALVES, ""),
        ("./deepspeed train.py", ["0,1", "2,3", "4,5"], "2 of 8 GPUs"),
        ("./python -m torch.distributed.run --nproc_per_node=gpu train.py", HALVES, ""),
        ("./torchrun --nproc-per-node 2 train.py", ["0,1", "2,3"], "4 of 8 GPUs"),
        ("./accelerate launch --num_processes=3 train.py", ["0,1,2", "3,4,5"], "2 of 8 GPUs"),
        ("./deepspeed --num_gpus 4 train.py", HALVES, "with --num_gpus"),
        ("./python -m train --strategy deepspeed --fast", ["0", "1"], "6 of 8 GPUs")]


def test_launchers_get_their_share(build):
    with mock.patch.dict(os.environ, CUDA_VISIBLE_DEVICES=",".join(HALVES)), Runs(build, small_job()) as runs:
        runs.paced = []
        for name in ("torchrun", "accelerate", "deepspeed", "python", "train.py"):
            (runs.folder / name).write_text('#!/bin/sh\necho "$CUDA_VISIBLE_DEVICES ${PET_NPROC_PER_NODE:-1} $*" '
                                            '>> "$DILOCO_RUN/seen"\nexec sleep 600\n')
            (runs.folder / name).chmod(0o755)
        for number, (command, shares, warning) in enumerate(ROWS):
            name, count = f"run-{number}", len(shares)
            runs.launch(name, "--", *command.split(), learners={"replicas": count}, bucket={"url": ""})
            seen = runs.folder / name / "seen"
            wait(lambda seen=seen, count=count: seen.exists() and seen.read_text().count("\n") == count, 60, command)
            lines = sorted(seen.read_text().splitlines())
            wait(lambda name=name, warning=warning: warning in runs.read(f"{name}.out"), 60, warning)
            runs.kill(name)
            check([line.split()[:2] for line in lines] == [[one, str(one.count(",") + 1)] for one in shares], lines)
            check(len(re.findall(r"_port=\d+ .*train.py", "\n".join(lines))) == (count - 1) * (".py" in command), lines)
            check(warning or "GPUs" not in runs.read(f"{name}.out"), runs.read(f"{name}.out"))


def start_script(runs, name, options, text, replicas):
    """Start a run whose learners are a shell script. Return the file that the script knows as $seen."""
    script = runs.folder / f"{name}.sh"
    script.write_text(f'#!/bin/sh\nseen="$DILOCO_RUN/seen"\n{text}\nexec sleep 600\n')
    script.chmod(0o755)
    runs.paced = []
    runs.launch(name, *options.split(), "--", str(script), learners={"replicas": replicas}, bucket={"url": ""})
    return runs.folder / name / "seen"


def lines_of(seen, count):
    wait(lambda: seen.exists() and seen.read_text().count("\n") == count, 60, f"{count} lines in {seen}")
    return sorted(seen.read_text().splitlines())


def test_jax_reserves_no_memory_on_a_shared_gpu(build):
    # The GPUs, the options, the user's variables, and what each of two learners gets.
    rows = [("0", "", {}, "false"), ("0,1", "", {}, "unset"), ("-1", "", {}, "unset"),
            ("0,1", "--evaluator true", {}, "false"), ("0", "", {"XLA_PYTHON_CLIENT_PREALLOCATE": "true"}, "true"),
            ("0", "", {"XLA_PYTHON_CLIENT_MEM_FRACTION": ".4"}, "unset")]
    with Runs(build, small_job()) as runs:
        for number, (gpus, options, own, expected) in enumerate(rows):
            with mock.patch.dict(os.environ, own, CUDA_VISIBLE_DEVICES=gpus):
                seen = start_script(runs, f"run-{number}", options,
                                    'echo "${XLA_PYTHON_CLIENT_PREALLOCATE:-unset}" >> "$seen"', 2)
            check(lines_of(seen, 2) == [expected] * 2, f"{rows[number]}: {seen.read_text()}")
            runs.kill(f"run-{number}")


def test_more_ranks_than_gpus_are_refused_unless_the_script_copes(build):
    note = 'echo "$LOCAL_RANK/$WORLD_SIZE" >> "$seen"'
    one_gpu_each = note + '; [ "$LOCAL_RANK" -lt 2 ] || { cat error; exit 1; }'
    with mock.patch.dict(os.environ, CUDA_VISIBLE_DEVICES="0,1"), Runs(build, small_job()) as runs:
        (runs.folder / "error").write_text(CUDA_ERROR)
        seen = start_script(runs, "refused", "--nproc 3", one_gpu_each, 1)
        runs.await_exit("refused", 2)
        check("more ranks than GPUs, so lower --nproc to 2" in runs.read("refused.out"), runs.read("refused.out"))
        check(seen.read_text().count("2/3") == 1, f"the learner was started again: {seen.read_text()}")
        for name, options, text, ranks in (("sharing", "--nproc 3", note, ["0/3", "1/3", "2/3"]),
                                           ("elastic", "--nproc 1:4", one_gpu_each, ["0/2", "1/2"])):
            check(lines_of(start_script(runs, name, options, text, 1), len(ranks)) == ranks, name)
            runs.kill(name)
            check("GPU" not in runs.read(f"{name}.out"), runs.read(f"{name}.out"))
        start_script(runs, "other", "--nproc 3",
                     '[ "$LOCAL_RANK" != 2 ] || { echo "OSError: no data"; exit 1; }', 1)
        runs.await_exit("other", 1)
        check("--nproc" not in runs.read("other.out"), runs.read("other.out"))


def test_gpu_hours_count_a_shared_gpu_once_and_outlast_a_resume(build):
    def held():
        outcome = json.loads((runs.folder / "run/status.json").read_text())["outcome"]
        return sum(pool["held"] for pool in outcome.get("gpuHours", {}).get("pools", []))

    with mock.patch.dict(os.environ, CUDA_VISIBLE_DEVICES="0"), Runs(build, small_job()) as runs:
        began = time.monotonic()
        seen = start_script(runs, "run", "", 'echo >> "$seen"', 4)
        lines_of(seen, 4)
        wait(lambda: (runs.folder / "run/status.json").exists() and held() * 3600 > 3, 60, "three GPU seconds")
        check("GPU hours of pool" in runs.ask("status", "run"), "the status lacks them")
        runs.kill("run")
        before = held()
        check(before * 3600 < time.monotonic() - began, "the four learners have more than the one GPU")
        start_script(runs, "run", "", 'echo >> "$seen"', 4)
        lines_of(seen, 8)
        runs.stop("run")
        check(held() > before and "## GPU hours" in runs.read("run/report.md"), f"{held()} after {before}")


if __name__ == "__main__":
    main([test_launchers_get_their_share, test_jax_reserves_no_memory_on_a_shared_gpu,
          test_more_ranks_than_gpus_are_refused_unless_the_script_copes,
          test_gpu_hours_count_a_shared_gpu_once_and_outlast_a_resume])
