#!/usr/bin/env python3
"""`diloco selftest` passes on DEVICE (default: cpu) and finds planted faults. A learner that does not fit is told."""
import ctypes
import ctypes.util
import functools
import os
import pathlib
import re
import subprocess
import sys
from unittest import mock

from lib.ensemble import check, main, skip, stretched
from lib.torch_jobs import Job, diloco, refusal, shard, torch

# isort: split
from diloco import _selftest
from diloco._core import library
from diloco._core import gpus
from diloco._exchange import codec, memory
from diloco._selftest import learners

SMALL = ["--parameters", "0.1"]


def command(build, *arguments, python=sys.executable):
    environment = {**os.environ, "DILOCO_PYTHON": python, "PYTHONPATH": str(pathlib.Path(diloco.__file__).parents[1])}
    done = subprocess.run([f"{build}/bin/diloco", "selftest", *arguments], env=environment, timeout=stretched(600),
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return done.returncode, done.stdout


def test_the_command_passes(build):
    device = os.environ.get("DEVICE", "cpu")
    status, text = command(build, "--device", device, *SMALL)
    check(status == 0 and f"The exchange is correct on {device}" in text, text)
    for length, batches in re.findall(r"len\(loader\) stays (\d+), while .* about (\d+) batches", text):
        check(int(batches) < int(length), f"no loop exceeds a length that stays, but: {text}")
    status, text = command(build, python="/no/python")
    check(status == 1 and "DILOCO_PYTHON" in text, text)


def test_a_gpu_that_cannot_be_used_is_an_error(build):
    """A stand-in for NVIDIA's library reports a driver for CUDA 12.2."""
    def script():
        model = torch.nn.Linear(4, 4)
        for visible, has_driver, fails in (("0", False, False), ("", True, False), ("-1", True, False),
                                           ("0", True, True)):
            if has_driver:
                ctypes.CDLL("./libcuda.so.1")
            os.environ["CUDA_VISIBLE_DEVICES"] = visible
            check(gpus.is_given(True) == fails and not gpus.is_given(False), f"{visible!r}, {has_driver}")
        return refusal(lambda: diloco.Learner(model))

    if ctypes.util.find_library("cuda"):
        skip("this machine has NVIDIA's driver")
    with Job(build) as job:
        subprocess.run(["cc", "-shared", "-Wl,-soname,libcuda.so.1", "-xc", "-", "-o", job.folder / "libcuda.so.1"],
                       input=b"int cuDriverGetVersion(int *version) { *version = 12020; return 0; }", check=True)
        check("cannot use this machine's GPU" in job.train(script), job.result("learner.0"))
        with mock.patch.dict(os.environ, CUDA_VISIBLE_DEVICES="0", LD_LIBRARY_PATH=str(job.folder)):
            status, text = command(build)
        check(status == 1 and "is too old" in text.splitlines()[-1], text)


def lose_a_step(learner, tokens, loss, step=diloco.Learner.step):
    if learner.steps == 3:
        step(learner, tokens, loss)
    return step(learner, tokens, loss)


def test_faults_and_bad_arguments_are_reported(build):
    def run(syncer, fault, arguments):
        learners.STEP_SECONDS = 0.01
        if fault:
            setattr(*fault)
        sys.exit(_selftest.main([str(syncer), "--device", "cpu", "--nproc", "1", *SMALL, *arguments]))

    rows = [((codec, "SMALLEST", 1.0), [], 1, "FAILED codecs"),
            ((diloco.Learner, "step", lose_a_step), [], 1, "1.00 steps off"),
            ((codec, "encode", None), [], 1, "ended with status 1"),
            (None, ["--device", "abacus"], 2, "no device of type 'abacus'"),
            (None, ["--nproc", "0"], 2, "--nproc must be")]
    with Job(build) as job:
        for row, (fault, arguments, status, text) in enumerate(rows):
            job.fork(f"row{row}", functools.partial(run, job.bin / "diloco-syncer", fault, arguments))
            job.wait_exit(f"row{row}", 120, code=status)
            check(text in job.log(f"row{row}"), job.log(f"row{row}"))


def test_the_memory_check_counts_syncers(build):
    def in_flight(syncers):
        exchange = mock.Mock(placement=mock.Mock(size=0), tensors=[mock.Mock(tensor=torch.empty(2400))])
        exchange.holdings.boxes = [[]]
        with mock.patch.dict("os.environ", DILOCO_ENDPOINTS=",".join(["ws://127.0.0.1:1"] * syncers)), \
                mock.patch.object(memory, "host_memory_left"):
            return memory._demands(exchange, mock.Mock(rank=0, is_leader=True), on_device=False)[0].in_flight

    for syncers in (1, 2, 12):
        check(abs(in_flight(syncers) - (12 + 8 * syncers) * 100) <= 1, f"{syncers}: {in_flight(syncers)}")


def test_a_learner_that_does_not_fit_is_told(build):
    def attempts():
        model = shard(torch.nn.Linear(500, 500, bias=False))  # Each of the two ranks holds 0.5 MB.
        check(memory.host_memory_left() > 1 << 20, "the real figure")
        with mock.patch.object(memory, "host_memory_left", return_value=999_999):
            message = refusal(lambda: diloco.Learner(model))
        with mock.patch.object(memory, "host_memory_left", return_value=1_000_000):
            diloco.Learner(model).close()
        return message

    def huge_c_trainer():
        link, data = library.Link(library.job_options(library.LEARNER, "c")), ctypes.c_float()
        link.call("register", b"w", ctypes.addressof(data), 1, (library.U64 * 1)(1 << 40), library.WEIGHT, 0)
        return refusal(lambda: link.call("join", library.Info()))

    with Job(build) as job:
        message = job.train(attempts, ranks=2)
        check("needs 0.001 GB for the base copy" in message and message == job.result("learner.1"), message)
        check("may run out of memory" in job.log("learner.0"), job.log("learner.0"))
        check("base copy needs 4398.05 GB" in job.train(huge_c_trainer, "c"), job.result("c.0"))


if __name__ == "__main__":
    main([test_the_command_passes, test_faults_and_bad_arguments_are_reported,
          test_a_learner_that_does_not_fit_is_told,
          test_the_memory_check_counts_syncers, test_a_gpu_that_cannot_be_used_is_an_error])
