#!/usr/bin/env python3
"""`diloco run` divides eight GPUs among learners. Shell scripts stand in for the launchers."""
import os
import re
from unittest import mock

from lib.ensemble import check, main, wait
from lib.runs import Runs, small_job

HALVES = ["0,1,2,3", "4,5,6,7"]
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


if __name__ == "__main__":
    main([test_launchers_get_their_share])
