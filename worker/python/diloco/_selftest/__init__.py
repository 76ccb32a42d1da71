"""`diloco selftest`: runs two small jobs on this machine's accelerators and reports whether the exchange works there.

This module starts a syncer and the learners of learners.py or defaults.py on loopback, and prints what they report."""
from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import multiprocessing
import os
import pathlib
import platform
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch

from .. import __version__
from .._core.library import Error
from .._exchange import devices
from . import defaults, learners

CHECK_SECONDS_MAX = 300
KEPT_VARIABLES = ("DILOCO_LIBRARY", "DILOCO_BASE_COPY")
MANIFEST = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "selftest"}}
SPEC = {"training": {"tokenBudget": 10**12}, "learners": {"replicas": 2}}
# The expected weights are sums of steps, which the default outer step does not preserve. Fixed codecs keep the result
# independent of the machine's load.
EXACT = {"fragments": learners.FRAGMENTS, "interval": learners.FRAGMENTS, "warmup": {"steps": 0}, "trust": "full",
         "timeoutSeconds": 120, "outerOptimizer": {"type": "sgd"}, "compression": "int8",
         "broadcastCompression": "none"}


class _Job:
    """The processes of the test. They end with `stack`."""

    def __init__(self, syncer: pathlib.Path, setup: learners.Setup, sync: object, stack: contextlib.ExitStack) -> None:
        self._setup, self._stack, self._token = setup, stack, secrets.token_hex(16)
        self._processes: list[Any] = []
        self._reports: dict[str, learners.Report] = {}
        self._context: Any = multiprocessing.get_context("fork" if setup.device == "cpu" else "spawn")
        self._inbox, self._outbox = self._context.Pipe(duplex=False)
        job, token, port = (setup.folder / name for name in ("job.json", "token", "port"))
        job.write_text(json.dumps({**MANIFEST, "spec": {**SPEC, "sync": sync}}))
        token.write_text(self._token)
        self._syncer = stack.enter_context(subprocess.Popen([
            syncer, "--job", job, "--shard", "0", "--listen", "127.0.0.1:0", "--token-file", token, "--port-file", port,
            "--log-level", "error"]))
        stack.callback(self._syncer.kill)
        self._wait(port.exists, "syncer")
        self._address = port.read_text().strip()
        for name in list(os.environ):  # The test may run inside a pod of another job.
            if name in ("RANK", "WORLD_SIZE") or (name.startswith("DILOCO_") and name not in KEPT_VARIABLES):
                del os.environ[name]
        os.environ.update(DILOCO_JOB="selftest", DILOCO_JOB_FILE=str(job), DILOCO_ENDPOINTS=f"ws://{self._address}",
                          DILOCO_TOKEN_FILE=str(token), GLOO_SOCKET_IFNAME="lo", no_proxy="127.0.0.1")
        if (built := syncer.parents[1] / "lib" / "libdiloco.so").exists():
            os.environ.setdefault("DILOCO_LIBRARY", str(built))

    def start(self, function: Callable[..., None], *arguments: int) -> None:
        process = self._context.Process(target=function, args=(self._setup, self._outbox, *arguments))
        process.start()
        self._processes.append(process)
        self._stack.callback(process.join)
        self._stack.callback(process.kill)

    def report(self, check: str) -> learners.Report:
        self._wait(lambda: check in self._reports, check)
        return self._reports[check]

    def request(self, method: str, path: str) -> bytes:
        with contextlib.closing(http.client.HTTPConnection(self._address, timeout=CHECK_SECONDS_MAX)) as connection:
            connection.request(method, path, headers={"Authorization": f"Bearer {self._token}"})
            return connection.getresponse().read()

    def _wait(self, condition: Callable[[], bool], check: str) -> None:
        deadline = time.monotonic() + CHECK_SECONDS_MAX
        while not condition():
            if self._inbox.poll(0.05):
                report = self._inbox.recv()
                self._reports[report.check] = report
            elif status := self._syncer.poll() or next((one.exitcode for one in self._processes if one.exitcode), 0):
                raise Error(f"{check}: a process of the test ended with status {status}; see its output above")
            elif time.monotonic() > deadline:
                raise Error(f"{check}: no result in {CHECK_SECONDS_MAX} s")


def _run_exact(job: _Job, ranks: int) -> Iterator[learners.Report]:
    for rank in range(ranks):
        job.start(learners.run_device_learner, rank)
    yield from map(job.report, ("codecs", "orthogonalization", "steps", "stall"))
    loss = json.loads(job.request("GET", "/status"))["learners"][0]["loss"]
    yield learners.Report.of("loss", loss == learners.LOSS, f"the syncer has heard {loss} for {learners.LOSS}")
    job.start(learners.run_joiner)
    yield from map(job.report, ("joining", "merging"))
    job.request("POST", "/finish")
    hashes = {job.report(f"hash {learner}").text for learner in (0, 1)}
    yield learners.Report.of("result", len(hashes) == 1, f"the learners' final weights hash to {' and '.join(hashes)}")


def _run_defaults(job: _Job, _ranks: int) -> Iterator[learners.Report]:
    for number, check in enumerate(("warm-up", "notice")):
        job.start(defaults.run, number)
        yield job.report(check)
    job.request("POST", "/finish")
    yield job.report("training")


def _run(options: argparse.Namespace, passed: list[learners.Report]) -> None:
    for sync, run in ((EXACT, _run_exact), ({}, _run_defaults)):
        with tempfile.TemporaryDirectory(prefix="diloco-selftest-") as folder, contextlib.ExitStack() as stack:
            setup = learners.Setup(options.device, options.nproc, int(options.parameters * 1e6), pathlib.Path(folder))
            for report in run(_Job(options.syncer, setup, sync, stack), setup.ranks):
                if report.verdict == learners.FAILED:
                    raise Error(f"{report.check}: {report.text}")
                print(f"{report.verdict:7}{report.check}: {report.text}", flush=True)
                passed.append(report)


def _describe_machine() -> Iterator[str]:
    yield f"diloco {__version__}, Python {platform.python_version()}, {platform.platform()}"
    yield f"PyTorch {torch.__version__}, base copy: {os.environ.get('DILOCO_BASE_COPY') or 'default'}"
    with contextlib.suppress(OSError):
        yield pathlib.Path("/proc/driver/nvidia/version").read_text().partition("\n")[0]
    with contextlib.suppress(RuntimeError, AssertionError):
        yield f"{torch.cuda.device_count()} x {torch.cuda.get_device_name(0)}"


def _device_count(kind: str) -> int:
    runtime: Any = getattr(torch, kind, None)
    return int(runtime.device_count()) if hasattr(runtime, "device_count") and runtime.is_available() else 0


def _parse(arguments: list[str]) -> argparse.Namespace:
    """The help text is in cli/commands/cmd_selftest.c, so that it needs no PyTorch."""
    parser = argparse.ArgumentParser(prog="diloco selftest", usage="see `diloco selftest --help`", add_help=False)
    parser.add_argument("syncer", type=pathlib.Path)
    parser.add_argument("--device")
    parser.add_argument("--nproc", type=int)
    parser.add_argument("--parameters", type=float)
    options = parser.parse_args(arguments)
    if options.device in (None, "cuda"):
        devices.check_gpu()
    if options.device is None:
        found = torch.accelerator.current_accelerator()
        options.device = found.type if found is not None and _device_count(found.type) else "cpu"
    is_cpu = options.device == "cpu"
    most = learners.RANKS_MAX if is_cpu else min(_device_count(options.device), learners.RANKS_MAX)
    if most == 0:
        parser.error(f"PyTorch {torch.__version__} finds no device of type {options.device!r}")
    if options.nproc is None:
        options.nproc = 2 if is_cpu else most
    if options.parameters is None:
        options.parameters = 4 if is_cpu else 64
    if not 1 <= options.nproc <= most:
        parser.error(f"--nproc must be between 1 and {most} on {options.device}")
    if not 0.1 <= options.parameters <= 4000:
        parser.error("--parameters counts millions, and must be between 0.1 and 4000")
    return options


def main(arguments: list[str]) -> int:
    """Run the test and return the exit status. The first argument is the path of diloco-syncer."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda caught, _: sys.exit(128 + caught))
    passed: list[learners.Report] = []
    lines, status = [], 0
    try:
        options = _parse(arguments)
        if is_cpu := options.device == "cpu":  # The learners are forks then, and share what an optimizer imports.
            torch.optim.SGD([torch.zeros(1)], lr=1)
        lines.append(f"{options.nproc} x {options.device}, {options.parameters:g} million parameters")
        print(f"PyTorch {torch.__version__}, {lines[0]}", flush=True)
        _run(options, passed)
        verdict = f"The exchange is correct on {options.device}." + " No accelerator was tested." * is_cpu
    except (Error, OSError) as error:
        verdict, status = f"{learners.FAILED:7}{error}", 1
    lines += [f"stall: {one.text}" for one in passed if one.check == "stall"]
    print("\nA report that you can send to the project:", *_describe_machine(), *lines, f"{len(passed)} checks passed",
          verdict, sep="\n", flush=True)
    return status
