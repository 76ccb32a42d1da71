"""Runs one drawn job under `diloco run`, lets its fault act on it, and measures the result from outside."""
import collections
import contextlib
import dataclasses
import json
import os
import pathlib
import pickle
import re
import shlex
import shutil
import subprocess
import sys
import tempfile

import task
from draws import LENGTH, STEP_SECONDS

# isort: split
from lib.ensemble import Failure, corpus, stretched, wait

HERE = pathlib.Path(__file__).resolve().parent
JOB_SECONDS = 300
# A held syncer is like a pod without a node: its supervisor sees no crash, and nobody listens.
SYNCER = """#!/bin/sh
for word in "$@"; do [ "$before" != --shard ] || shard=$word; before=$word; done
while [ -e {folder}/flags/hold-syncer-"$shard" ]; do sleep 0.1; done
exec {programs}/diloco-syncer "$@"
"""
# Gives each built-in learner the batch and the pace of its machine.
WORKER = """#!/bin/sh
for word in "$@"; do [ "$before" != --learner ] || DILOCO_LEARNER=$word; before=$word; done
[ "$1" = learn ] || exec {programs}/diloco-worker "$@"
exec {programs}/diloco-worker "$@" $(cat {folder}/learner-"$DILOCO_LEARNER".options)
"""


@dataclasses.dataclass(frozen=True)
class Product:
    """A version under test: its build folder, and the folder with its Python package."""
    build: pathlib.Path
    package: pathlib.Path

    @classmethod
    def of_tree(cls, tree, build="build/release"):
        tree = pathlib.Path(tree).resolve()
        return cls(tree / build, tree / "worker" / "python")


@dataclasses.dataclass
class Result:
    """The job's own words, and what the test has measured. None: there is nothing to measure."""
    is_script: bool
    phase: str
    exit_code: int
    last_word: str  # The outcome: its phase, message, error and warnings.
    warnings: list  # All that the job has given, at any time.
    loss: float | None
    good_loss: float | None  # That of the checkpoint `good`.
    tokens: float | None  # Those trained, as a multiple of the budget.
    coverage: float | None  # The share of the items that were trained on.
    steps: dict  # By learner.
    missing: list  # Files that the scripts write after their last loops.
    notes: dict  # What the fault has seen.

    def __str__(self):
        figures = {"loss": self.loss, "good": self.good_loss, "tokens": self.tokens, "coverage": self.coverage}
        known = ", ".join(f"{name} {value:.2f}" for name, value in figures.items() if value is not None)
        return f"{self.phase}, {known}, steps {self.steps}" + (f", missing {self.missing}" if self.missing else "")


class Over(Exception):
    """The job has ended before its fault was through with it."""


class Job:
    def __init__(self, product, plan, fault):
        self.product, self.plan, self.fault = product, plan, fault
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="diloco-outcome-"))
        self.dir = self.folder / "run"
        self.process = None
        self.notes = {}
        self.environment = os.environ | {"PYTHONPATH": str(product.package), "OMP_NUM_THREADS": "1",
                                         "GLOO_SOCKET_IFNAME": "lo",
                                         "KUBECONFIG": str(self.folder / "absent")}
        self.environment.pop("DILOCO_LIBRARY", None)
        self.spec = {"training": {"tokenBudget": plan.budget}, "sync": {}, "learners": {"replicas": len(plan.fleet)},
                     "syncer": {"shards": plan.shards, "checkpointSeconds": 1}}
        if not plan.is_script:
            self.spec["training"] |= {
                "seed": plan.seed, "threads": 1, "evaluationSeconds": 1, "batchSequences": plan.fleet[-1].batch,
                "model": {"width": 32, "layers": 1, "heads": 2, "sequenceLength": LENGTH},
                "data": {"paths": [str(self.folder / "text.txt")], "validationSequences": 64},
                "innerOptimizer": {"learningRate": 0.005, "warmupSteps": 20}}

    # -- starting and ending

    def _lay_out(self):
        for name in ("bin", "flags", "ready", "steps"):
            (self.folder / name).mkdir()
        corpus(self.folder / "text.txt", kilobytes=self.plan.items * (LENGTH + 1) // 1024 + 64)
        corpus(self.folder / "held-out.txt", kilobytes=16, seed=2)
        (self.folder / "draw.pickle").write_bytes(pickle.dumps((self.plan, self.fault)))
        (self.folder / "lib").symlink_to(self.product.build / "lib")
        wrappers = {"diloco-syncer": SYNCER, "diloco-worker": WORKER}
        for program in (self.product.build / "bin").iterdir():
            own = self.folder / "bin" / program.name
            if program.name in wrappers:
                own.write_text(wrappers[program.name].format(folder=shlex.quote(str(self.folder)),
                                                             programs=shlex.quote(str(program.parent))))
                own.chmod(0o755)
            else:
                own.symlink_to(program)

    def _write_manifest(self, name, spec):
        manifest = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "drawn"},
                    "spec": spec}
        (self.folder / name).write_text(json.dumps(manifest))
        return self.folder / name

    def start(self, *options):
        """Start the job with its current `spec`, or resume it. The options go to `diloco run`."""
        program = [sys.executable, str(HERE / "script.py"), str(self.folder)]
        command = [self.product.build / "bin" / "diloco", "run", self._write_manifest("job.json", self.spec),
                   "--resume" if self.dir.exists() else "--dir", "run", "--no-tty",
                   "--bin-dir", self.folder / "bin", *options]
        if self.plan.is_script:
            command += ["--nproc", self.plan.ranks] if self.plan.ranks > 1 else []
            command += ["--evaluator", shlex.join([*program, "evaluate"])] if self.plan.has_evaluator else []
            command += ["--", *program, "train"]
        for number, machine in enumerate(() if self.plan.is_script else self.plan.fleet):
            own = self._write_manifest(f"learner-{number}.json",
                                       self.spec | {"training": self.spec["training"]
                                                    | {"batchSequences": machine.batch}})
            (self.folder / f"learner-{number}.options").write_text(
                f"--job {own} --settings manifest --step-seconds {STEP_SECONDS * machine.slowness}")
        for ready in (self.folder / "ready").iterdir():
            ready.unlink()
        with open(self.folder / "output", "ab") as output:
            self.process = subprocess.Popen(list(map(str, command)), cwd=self.folder, env=self.environment,
                                            stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def await_end(self):
        wait(lambda: self.process.poll() is not None, JOB_SECONDS, "the end of the job", every=0.1)

    def run(self, keep=False):
        """Return the Result. With `keep`, or after an error, the job's folder stays."""
        self._lay_out()
        self.fault.prepare(self)
        self.start()
        try:
            with contextlib.suppress(Over):
                self.fault.act(self)
            self.await_end()
            result = self._measure()
        except Exception as error:
            raise Failure(f"{error!r}; see {self.folder}") from error
        finally:
            self.process.kill()  # Its processes end with it.
            self.process.wait()
        if not keep:
            self.remove()
        return result

    def remove(self):
        shutil.rmtree(self.folder, ignore_errors=True)

    # -- for faults

    def diloco(self, *arguments):
        """Run a command in the job's folder, where the run is called `run`. Return the CompletedProcess."""
        return subprocess.run([self.product.build / "bin" / "diloco", *map(str, arguments)], cwd=self.folder,
                              env=self.environment,
                              capture_output=True, text=True, errors="replace", timeout=stretched(120), check=False)

    def set_flag(self, name, is_set=True):
        """Scripts see it with `trainer.has_flag`. While `hold-syncer-N` is set, that syncer cannot start."""
        if is_set:
            (self.folder / "flags" / name).touch()
        else:
            (self.folder / "flags" / name).unlink(missing_ok=True)

    def pid_of(self, name):
        """Return the newest process that `diloco run` has started under a name such as learner-0 or evaluator."""
        starts = [event["text"] for event in self.events() if event["event"] == "started" and event["who"] == name]
        return int(re.search(r"pid (\d+)", starts[-1])[1])

    def signal(self, name, number):
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid_of(name), number)

    def until(self, condition, what):
        """Wait for a condition. Raise Over if the job ends first."""
        def holds():
            if self.process.poll() is not None:
                raise Over
            return condition()

        return wait(holds, JOB_SECONDS, what, every=0.1)

    def reach(self, share):
        """Wait until this share of the budget is trained."""
        def trained():
            if self.plan.is_script:
                return sum(len(step) for steps in self._script_steps().values() for step in steps) * LENGTH
            return json.loads((self.dir / "status.json").read_text())["tokens"]

        self.until(lambda: trained() >= share * self.plan.budget, f"{share:.0%} of the budget")

    def events(self):
        lines = (self.dir / "events.jsonl").read_text().splitlines(keepends=True)
        return [json.loads(line) for line in lines if line[-1] == "\n"]

    # -- measuring

    def _script_steps(self):
        """{(learner, rank): the items of each of its steps}"""
        steps = collections.defaultdict(list)
        for log in (self.folder / "steps").iterdir():
            learner, rank, _ = log.name.split(".")
            steps[int(learner), int(rank)] += [line.split() for line in log.read_text().splitlines()]
        return steps

    def _work(self):
        """Return the tokens, the coverage, and each learner's steps."""
        if self.plan.is_script:
            logs = self._script_steps()
            items = [item for steps in logs.values() for step in steps for item in step]
            steps = {learner: len(steps) for (learner, rank), steps in sorted(logs.items()) if rank == 0}
            return len(items) * LENGTH / self.plan.budget, len(set(items)) / self.plan.items, steps
        steps = {}
        for number in range(len(self.plan.fleet)):
            log = (self.dir / "logs" / f"learner-{number}.log").read_text(errors="replace")
            counts = re.findall(r" trained steps=(\d+)", log)
            if len(counts) < log.count(" joined learner="):  # A killed process, or 0.7.0, has not logged its total.
                return None, None, {}
            steps[number] = sum(map(int, counts))
        items = sum(count * self.plan.fleet[number].batch for number, count in steps.items())
        return items * LENGTH / self.plan.budget, None, steps

    def loss_of(self, export):
        return task.loss_of_export(export, task.held_out(self.folder), self.plan.is_script)

    def loss_of_checkpoint(self, name):
        """Return None if the command refuses to export it."""
        out = pathlib.Path(tempfile.mkdtemp(dir=self.folder)) / "export"
        self.diloco("export", "run", "--checkpoint", name, "--out", out)
        return self.loss_of(out)

    def _measure(self):
        outcome = json.loads((self.dir / "report.json").read_text())["outcome"]
        standing = [warning["text"] for warning in outcome["warnings"]]
        told = [event["text"] for event in self.events() if event["event"] in ("warning", "degraded")]
        files = ["last.pt"] * self.plan.is_script + ["evaluated.txt"] * self.plan.has_evaluator
        tokens, coverage, steps = self._work()
        return Result(is_script=self.plan.is_script, phase=outcome["phase"], exit_code=self.process.returncode,
                      last_word="\n".join([f"{outcome['phase']}: {outcome['message']}", outcome["error"], *standing]),
                      warnings=list(dict.fromkeys(told + standing)), loss=self.loss_of(self.dir / "final"),
                      good_loss=self.loss_of_checkpoint("good"), tokens=tokens, coverage=coverage, steps=steps,
                      missing=[name for name in files if not any((self.dir / "results").rglob(name))], notes=self.notes)
