#!/usr/bin/env python3
"""Times the start of a job's first learner and of its replacements, from the container's start to the first step.

`make bench-starts` runs it on the test cluster. The scripts are the manual's examples, with marks that print the time.
pip reads a local folder of wheels, so the first learner is faster than with a real index."""
import json
import os
import re
import shutil
import statistics
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from lib import current_stack, kube
from lib.kube import Release, check, wait
from lib.settings import ROOT

REPEATS = int(os.environ.get("REPEATS", 3))
REQUIREMENTS = ["einops", "hydra-core", "scikit-learn", "tensorboard", "tiktoken"]
PHASES = ("requirements", "imports", "model and join", "first step")
MARK = """
import os, time
def mark(phase):
    began = int(open("/proc/1/stat").read().rpartition(")")[2].split()[19]) / os.sysconf("SC_CLK_TCK")
    print(f"mark {phase}: {time.clock_gettime(time.CLOCK_BOOTTIME) - began:.2f}", flush=True)
mark("requirements")
"""
# Each pair is a part of the example, and what takes its place.
EDITS = {
    "train.py": [
        ("def main():\n", "def main():\n    mark('imports')\n"),
        ("Model().to(device)\n", "Model().to(device)\n    model.compile()\n"),
        ("    for _ in learner.epochs(1):", "    mark('model and join')\n    for _ in learner.epochs(1000):"),
        ("            if step % 50 == 0:\n", "            mark('first step') if step == 1 else time.sleep(0.2)\n"
                                             "            if step % 50 == 0:\n")],
    "train_jax.py": [
        ("def main() -> None:\n", "def main() -> None:\n    mark('imports')\n"),
        ("    batches = iter(", "    mark('model and join')\n    batches = iter("),
        ("        if step % 50 == 0:\n", "        float(loss)\n        time.sleep(0.2) if 'begun' in vars() else "
                                         "mark('first step')\n        begun = True\n        if step % 50 == 0:\n")],
}


def write_script(folder, example):
    text = (ROOT / "docs/examples" / example).read_text()
    for old, new in EDITS[example]:
        check(text.count(old) == 1, f"{example} no longer has {old!r}")
        text = text.replace(old, new)
    (folder / "train.py").write_text(MARK + text)
    shutil.copy(ROOT / "docs/examples/text.py", folder)


def phases_of(team, pod):
    def marks():
        found = dict(reversed(re.findall(r"mark (.*): (.*)", team.kubectl("logs", pod, ok=False).stdout)))
        return [float(found[phase]) for phase in PHASES] if PHASES[-1] in found else None

    ends = wait(f"the first step of {pod}", 900, marks, every=1)
    return {**{phase: end - begin for phase, begin, end in zip(PHASES, [0, *ends], ends, strict=False)},
            "total": ends[-1]}


def one_job(team, stack, folder, name, options):
    template = current_stack.add_to({}, stack)
    template["spec"]["containers"][0]["env"] += [
        {"name": "PATH", "value": f"{stack.python.parent}:/usr/local/bin:/usr/bin:/bin"},
        {"name": "PIP_NO_INDEX", "value": "1"}, {"name": "PIP_FIND_LINKS", "value": str(stack.data / "wheels")}]
    (folder / "job.yaml").write_text(json.dumps({
        "apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": name},
        "spec": {"training": {"tokenBudget": 10**9},
                 "learners": {"pools": [{"name": "main", "replicas": 1, "template": template}]}}}))
    diloco = ["env", "-C", folder, current_stack.RELEASE / "bin/diloco"]
    manifests = kube.run(*diloco, "submit", "job.yaml", "-n", team.name, "--dry-run", *options, "--",
                         "python3", "train.py", stack.data / "notes.txt").stdout
    team.kubectl("apply", "-f", "-", text=manifests)
    rows = []
    for _ in range(2):
        pod = wait("a new pod", 120, lambda: [
            one["metadata"]["name"] for one in team.list("pods", f"diloco.dev/job={name},diloco.dev/role=learner")
            if "deletionTimestamp" not in one["metadata"]])[0]
        rows.append(phases_of(team, pod))
        if len(rows) == 1:
            time.sleep(30)  # It stores what it has built.
        print(team.kubectl("logs", pod).stdout, flush=True)
        team.kubectl("delete", *(("pod", pod) if len(rows) == 1 else ("ddj", name)))
    return rows


def measure(name, example, python=None, options=()):
    stack = current_stack.prepare("starts")
    stack.python = python or stack.python
    prefixes = kube.run(stack.python, "-c", "import sys; print(sys.prefix, sys.base_prefix)").stdout.split()
    compiler = kube.run("g++", "-print-prog-name=cc1plus").stdout.strip()  # Inductor needs it on a CPU.
    stack.folders = sorted({*stack.folders, *prefixes, *map(os.path.realpath, prefixes), "/bin",
                            os.path.realpath(compiler).partition("/lib")[0]})
    folder = stack.data / "project"
    folder.mkdir()
    write_script(folder, example)
    if options:
        (folder / "requirements.txt").write_text("\n".join(REQUIREMENTS))
        kube.run(stack.python, "-m", "pip", "download", "-q", "-d", stack.data / "wheels", *REQUIREMENTS, timeout=600)
    kube.run("chmod", "-R", "a+rX", stack.data)
    with Release.serving("starts", **current_stack.CHART_VALUES), current_stack.namespace("starts") as team:
        jobs = [one_job(team, stack, folder, f"{name}-{repeat}", options) for repeat in range(REPEATS)]
    first, replacement = ({phase: statistics.fmean(job[index][phase] for job in jobs) for phase in jobs[0][0]}
                          for index in range(2))
    figures = {"first": first, "replacement": replacement, "ratio": replacement["total"] / first["total"]}
    (ROOT / "build/results").mkdir(exist_ok=True)
    (ROOT / f"build/results/starts-{name}.json").write_text(json.dumps(figures, indent=1))
    for row in ("first", "replacement"):
        print(f"{name:8} {row:12}", *(f"{phase} {seconds:5.1f} s " for phase, seconds in figures[row].items()))
    print(f"{name:8} ratio {figures['ratio']:.2f}, the mean of {REPEATS} jobs", flush=True)


def pytorch():
    measure("pytorch", "train.py", options=("--requirements", "requirements.txt"))


def jax():
    measure("jax", "train_jax.py", Path(kube.run(ROOT / "tests/jax.sh", timeout=900).stdout.splitlines()[-1]))


if __name__ == "__main__":
    kube.main(pytorch, jax)
