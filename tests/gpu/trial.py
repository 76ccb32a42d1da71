"""Runs one scenario as a job of two learners, with its script alone beside it, and judges the job by its export."""
import contextlib
import json
import math
import pathlib
import re
import socket
import sys
import time

import jobs
from processes import kill, start

SCRIPTS = pathlib.Path(__file__).resolve().with_name("scripts")
GAIN_MIN = 0.6  # The export must gain this share of the loss that the script gains alone.
JUDGE_SECONDS = 30


def read(path):
    with contextlib.suppress(OSError):
        return path.read_text(errors="replace")
    return ""


def free_port():
    with socket.socket() as one:
        one.bind(("127.0.0.1", 0))
        return one.getsockname()[1]


def shape_of(line):
    return re.sub(r"[-0-9.]+|/\S+", "", line)[-160:]


def warnings_in(text):
    lines = (re.sub(r"^\s*\d+:\d\d\s+", "", line).strip() for line in text.splitlines())
    return {shape_of(line): line for line in lines
            if re.search(r"[Ww]arning:|WARNING|^\[?[WE]\d{3,4} |^\[rank\d\]:\[W", line) and "warnings.warn" not in line}


def last_error(text):
    lines = [line.strip() for line in text.splitlines()]
    marked = [line for line in lines if "uncaught exception" in line]
    errors = [
        line for line in lines if re.search(r"\w(Error|Exception)\b.*:|Fatal Python|error:|terminate called", line)
    ]
    return (marked[:1] or errors[-1:] or [""])[0][:260]


class Trial:
    """One scenario's job, and its script alone."""

    def __init__(self, scenario, options, deadline):
        self.scenario, self.options, self.processes = scenario, options, []
        self.folder = options.work / scenario.name
        self.began = time.time()
        self.deadline, self.limit = deadline, min(self.began + scenario.timeout * options.patience, deadline - 5)
        self.steps = scenario.steps
        self.batch = (128 if options.has_gpu else 16) if scenario.counts_samples else 32 if options.has_gpu else 16
        script, *arguments = scenario.command.split()
        self.command = [sys.executable, str(SCRIPTS / script), *arguments]

    def environment(self, role):
        env = {**self.options.env, "SUITE_DIR": str(self.folder), "SUITE_ROLE": role, "SUITE_STEPS": str(self.steps),
               "SUITE_BATCH": str(self.batch), "SUITE_LIVES": json.dumps(self.scenario.lives),
               "SUITE_STACKS_AT": str(self.limit - 2 if role != "judge" else 4e9)}
        for key, value in self.scenario.env.items():
            if value is not None:
                env[key] = value.format(work=self.options.work)
            elif role == "job":
                env.pop(key, None)
        return env

    def start(self, command, env, log):
        self.processes.append(start(command, self.folder, log, env))
        return self.processes[-1]

    def start_alone(self):
        env, size, port = self.environment("alone"), self.scenario.ranks, free_port()
        group = {"WORLD_SIZE": str(size), "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(port)}
        return [self.start(self.command, {**env, **group, "RANK": str(rank), "LOCAL_RANK": str(rank)} if size else env,
                           "alone.log") for rank in range(size or 1)]

    def wait(self, process, limit, until=lambda: False):
        while process.poll() is None and time.time() < limit and not until():
            time.sleep(0.1)
        return process.poll()

    def run_job(self):
        scenario = self.scenario
        item = 1 if scenario.counts_samples else 128 if self.options.has_gpu else 16
        spec = {"training": {"tokenBudget": self.steps * self.batch * item}, "learners": {"replicas": 2}}
        if scenario.counts_samples:
            spec["training"]["unit"] = "samples"
        for key, fields in scenario.spec.items():
            spec.setdefault(key, {}).update(fields)
        flags = ["--chaos", scenario.chaos] * bool(scenario.chaos) + ["--nproc", str(scenario.ranks)] * bool(
            scenario.ranks
        )
        env = self.environment("job")
        job = self.start(jobs.command(self.folder, spec, self.command, *flags), env, "job.log")
        if scenario.resumes and self.wait(job, self.limit, (self.folder / "midway").exists) is None:
            job.terminate()
            if self.wait(job, self.limit) == 5:
                for path in self.folder.glob("weights-*"):  # Those of the stop.
                    path.unlink()
                job = self.start(["diloco", "run", "--resume", "run", "--no-tty"], env, "job.log")
        code = self.wait(job, self.limit)
        kill(job)
        return code

    def run(self):
        self.folder.mkdir(parents=True)
        try:
            alone = self.start_alone()
            code = self.run_job()
            seconds = time.time() - self.began
            (self.folder / "over").touch()
            self.wait(
                alone[0], min(max(self.limit, time.time() + JUDGE_SECONDS * self.options.patience), self.deadline)
            )
            is_alone_late = alone[0].poll() is None
            for process in alone:
                kill(process)
            if code == 0 and not self.load("alone") and not is_alone_late:
                judge = self.start(self.command, self.environment("judge"), "judge.log")
                self.wait(judge, min(time.time() + JUDGE_SECONDS * self.options.patience, self.deadline))
        finally:
            for process in self.processes:
                kill(process)
        return self.assess(code, seconds, is_alone_late)

    def load(self, name):
        return json.loads(read(self.folder / f"{name}.json") or "{}")

    def logs(self):
        return sorted((self.folder / "run" / "logs").glob("learner*.log"))

    def assess(self, code, seconds, is_alone_late):
        alone, judge = self.load("alone"), self.load("judge")
        lives = sorted((self.load(path.stem) for path in self.folder.glob("life-*.json")), key=lambda one: one["began"])
        alone_log, job_log = read(self.folder / "alone.log"), read(self.folder / "job.log")
        learner_logs = "\n".join(map(read, self.logs()))
        problems, gain = self.problems(code, lives, judge), None
        if alone and "loss" in judge and judge["start"] > alone["loss"]:
            gain = (judge["start"] - judge["loss"]) / (judge["start"] - alone["loss"])
            if not gain >= GAIN_MIN:
                problems.append("the export's loss is far above that of the script alone")
        if problems and (error := last_error(learner_logs) or last_error(job_log)):
            problems.append(error)
        if code == 0 and "loss" not in judge and (error := last_error(alone_log + read(self.folder / "judge.log"))):
            problems.append(f"judge: {error}")
        verdict = "TIMEOUT" if code is None else "FAIL" if problems else "ok"
        if not alone or not alone["loss"] < judge.get("start", math.inf):
            reason = (
                "learns nothing" if alone else "out of time" if is_alone_late else last_error(alone_log) or "crashed"
            )
            verdict, problems = "SCRIPT", [f"alone: {reason}", *(problems or ["the job itself held"])]
        if (code is None or is_alone_late) and time.time() >= self.deadline - 5:
            verdict = "CUT"
        found = warnings_in(job_log + "\n" + learner_logs)
        found.update((shape_of(line), line) for line in read(self.folder / "run/logs/warnings.txt").splitlines()
                     if not any(line[:60] in other for other in found.values()))
        own = warnings_in(alone_log)
        return {"name": self.scenario.name, "verdict": verdict, "exit": code, "seconds": round(seconds), "gain": gain,
                "problems": problems, "alone": alone, "judge": judge, "lives": lives,
                "warnings": [line for shape, line in found.items() if shape not in own]}

    def problems(self, code, lives, judge):
        scenario, size, found = self.scenario, self.scenario.ranks or 1, []
        leaders, wanted = [one for one in lives if one["rank"] == 0], scenario.lives[-1][1]
        trained = [one for one in lives if "device" in one]
        if code != 0:
            found.append(
                f"exit code {code}"
                if code is not None
                else f"no end; the learners' steps are {[one['steps'] for one in leaders]}"
            )
        if len(leaders) > wanted or (code == 0 and len(trained) != wanted * size):
            found.append(f"{len(leaders)} learners started and {len(trained) // size} trained, instead of {wanted}")
        if self.options.has_gpu and any(one["device"] == "cpu" for one in trained):
            found.append("a learner trained on the CPU")
        if self.options.has_gpu and scenario.base and any(one["base"] != scenario.base for one in trained):
            found.append(f"the base copy is not in {scenario.base} memory")
        if scenario.wants_moments and not all(one.get("has_moments", True) for one in leaders[2:]):
            found.append("a late learner has no optimizer moments")
        if not all(one.get("step_moves_weights", True) for one in lives):
            found.append("a learner's steps do not change its weights")
        if any(one.get("refused") for one in lives):
            found.append("pushes were refused")
        if code != 0:
            return found
        if "loss" not in judge:
            return [*found, "the export could not be judged"]
        if len(judge["differences"]) != scenario.finishers * size:
            found.append(
                f"{len(judge['differences'])} processes have the result, instead of {scenario.finishers * size}"
            )
        if (worst := max(judge["differences"].values(), default=[0]))[0] > 0:
            found.append(f"a learner's {worst[1]} differs from the export by {worst[0]:.2g}")
        if scenario.env.get("SUITE_FAULT") == "sigterm" and not any(one.get("has_result") is False for one in lives):
            found.append("the preempted learner did not leave its loop")
        losses = [one["loss"] for one in lives if "loss" in one and f"weights-{one['pid']}" in judge["differences"]]
        if odd := [loss for loss in losses if not abs(loss - judge["loss"]) < 0.05]:
            found.append(f"after the loop, a learner's model has the loss {odd[0]:.3f}")
        return found

    def details(self, lines):
        paths = [self.folder / "job.log", *self.logs(), self.folder / "run/logs/syncer-0.log",
                 self.folder / "alone.log", self.folder / "judge.log"]
        for path in paths:
            text = [line[:400] for line in read(path).splitlines() if not line.startswith("dashboard:")]
            if len(text) > lines:
                text = [*text[:lines // 3], "[...]", *text[lines // 3 - lines:]]
            if text:
                yield f"--- {self.scenario.name}: {path.name}\n" + "\n".join(text)
