#!/usr/bin/env python3
"""Submitted PyTorch scripts under the launchers that people use, started as in a pod, with a real syncer."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import torch

sys.path.insert(0, str(Path(__file__).resolve().parent))
from lib.ensemble import check, main, wait
from test_submit import command_in_a_pod, learner, project, start_as_in_a_pod

os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # As in an image.
TRAIN = """
import os, time, torch, diloco
model = torch.nn.Linear(4, 1)
learner = diloco.Learner(model)
print("joined", flush=True)
try:
    while learner.step(tokens=1, loss=1.0):
        time.sleep(0.3)  # A second signal would arrive meanwhile, and end the process.
except diloco.Interrupted:
    learner.close()
    print("left in order", flush=True)
"""
WRAPPERS = {
    "a pipe": "set -e\npython3 train.py | cat\necho done\n",
    "a shell that forwards": "python3 train.py &\ntrap 'sleep 0.05; kill $!' TERM\nwait\nwait\n",
    "torchrun in a shell": "torchrun --nproc-per-node 1 --master-addr 127.0.0.1 --master-port 0 train.py\nsleep 600\n",
}


def test_the_default_image_has_the_tested_pytorch(build):
    with project(build) as me:
        image = learner(me.render()[0])["image"]
        version = ".".join(torch.__version__.split(".")[:2])
        check(image.startswith(f"pytorch/pytorch:{version}."), f"{image}, but the tests use PyTorch {version}")
        reference = Path(__file__).resolve().parents[2] / "docs/pytorch-reference.md"
        check(f"FROM {image}\n" in reference.read_text(), f"the Dockerfile in {reference} does not begin with {image}")


def test_the_notice_reaches_the_trainer_once_through_any_wrapper(build):
    for name, wrapper in WRAPPERS.items():
        with project(build, {"train.py": TRAIN, "run.sh": wrapper}) as me:
            pod, run = me.folder.parent, me.folder.parent / "run"
            command = command_in_a_pod(build, pod, *me.render(command=["bash", "run.sh"]))
            (pod / "job.yaml").write_text((me.folder / "job.yaml").read_text().replace("replicas: 3", "replicas: 1"))
            first_process = ["sh", "-c", 'test -e ../pid && exec sleep 600; echo $$ > ../pid; exec "$@"', "sh"]
            local = subprocess.Popen(
                [me.diloco, "run", "../job.yaml", "--dir", run, "--", *first_process, *command],
                cwd=pod / "work",
                stdout=subprocess.DEVNULL,
            )

            def output(process="learner-0", run=run):
                path = run / f"logs/{process}.log"
                return path.read_text() if path.exists() else ""

            try:
                wait(lambda: "joined\n" in output(), 120, f"{name}: the learner joins")
                pid = int((pod / "pid").read_text())
                os.kill(pid, signal.SIGTERM)
                wait(lambda pid=pid: not Path(f"/proc/{pid}").exists(), 60, f"{name}: the container ends")
                check("left in order" in output(), f"{name}: {output()}")
                check("terminated" in output("syncer-0"), f"{name}: no goodbye: {output('syncer-0')}")
            finally:
                local.kill()
                local.wait()


def test_editable_requirements_work_under_torchrun(build):
    files = {
        "src/myproj/__init__.py": "VALUE = 7",
        "pyproject.toml": '[project]\nname = "myproj"\nversion = "0.1"\n',
        "needs.txt": "--no-index\n-e .\n",
        "train.py": "import myproj\nprint('value', myproj.VALUE)",
    }
    torchrun = ["torchrun", "--master-addr", "127.0.0.1", "--master-port", "0"]
    os.environ["PIP_NO_BUILD_ISOLATION"] = "0"  # pip reads this as "use the installed setuptools".
    with project(build, files) as me:
        for program in (["python3"], torchrun):
            rendered = me.render("--requirements", "needs.txt", command=[*program, "train.py"])
            done = start_as_in_a_pod(build, me.folder.parent, *rendered)
            check(done.stdout.endswith("value 7\n"), f"{program}: {done.stdout}{done.stderr}")


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
