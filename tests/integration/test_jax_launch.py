#!/usr/bin/env python3
"""JAX scripts as users start them: under `diloco run --nproc`, as the pods of a submitted gang, and beside PyTorch."""
import json
import os
import pathlib
import socket
import subprocess
import sys
import time

from lib.ensemble import check, main, stretched
from lib.jax_jobs import QUICK_COMPILATION, Job, diloco, refusal, whole
from test_submit import command_in_a_pod, learner, project

# isort: split
import jax.numpy as jnp
import numpy as np

ROOT = pathlib.Path(__file__).resolve().parents[2]
# Gloo would listen at the host name's address.
GANG = """
import functools, os, time
from jax._src.lib import _jax
_jax.make_gloo_tcp_collectives = functools.partial(_jax.make_gloo_tcp_collectives, hostname="127.0.0.1")
import diloco.jax, jax, numpy as np, optax
diloco.jax.initialize()
mesh = jax.make_mesh((2,), ("data",))
jax.set_mesh(mesh)
params = jax.jit(lambda: {"w": jax.numpy.ones(4)}, out_shardings=jax.NamedSharding(mesh, jax.P("data")))()
learner = diloco.jax.Learner(params, optax.adam(1).init(params))
params, opt_state = learner.initial()
for step in learner.range(5):
    params, opt_state = learner.step({"w": params["w"] + 0.001}, opt_state, tokens=1, learning_rate=0.001)
    assert step < 5 or os.environ.get("PET_NODE_RANK") != "1", "the planted failure"
    time.sleep(0.02)
"""
TORCH = """
import json, pathlib, time, torch, diloco
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(6, 4), torch.nn.BatchNorm1d(4, affine=False),
                            torch.nn.Linear(4, 2, bias=False))
model[2].weight.requires_grad_(False).copy_(torch.arange(8.0).view(2, 4))
sampler = diloco.Sampler(range(10000), 4)
learner, indices = diloco.Learner(model, data=sampler), iter(sampler)
while not learner.ended:
    [next(indices) for _ in range(4)]
    with torch.no_grad():
        model(torch.randn(4, 6))
        model[0].weight[1, 5] += 0.001
    learner.step(tokens=4)
    time.sleep(0.02)
print(json.dumps({name: tensor.tolist() for name, tensor in model.state_dict().items()}))
"""
NAMES = {"0.weight": ("kernel", (1, 0)), "0.bias": "bias", "1.running_mean": "stats.mean", "1.running_var": "stats.var",
         "1.num_batches_tracked": "stats.count", "2.weight": ("fixed", (1, 0))}


def test_diloco_run_starts_two_processes(build):
    with Job(build, tokens=40, learners=1) as job:
        command = [job.bin / "diloco", "run", job.job_file, "--dir", "run", "--nproc", "2", "--", sys.executable, "-c",
                   GANG]
        done = subprocess.run(command, cwd=job.folder, capture_output=True, text=True, timeout=stretched(600),
                              env={**os.environ, **QUICK_COMPILATION, "PYTHONPATH": str(ROOT / "worker" / "python")})
        output = done.stdout + done.stderr + (job.folder / "run" / "logs" / "learner-0.log").read_text()
        check(done.returncode == 0 and "rate at 100 %" in output, output)
        trained = job.call(lambda: diloco.jax.load("run/final", {"w": np.ones(4, np.float32)})["w"].tolist())
        check(min(trained) > 1.02, f"the export is {trained}")


def test_a_submitted_gang_joins_and_ends_together(build):
    """Each pod has the variables of test_pod_of_a_gang in tests/unit/test_objects.c."""
    with project(build, {"train.py": GANG}) as me, Job(build) as job, socket.socket() as free:
        rendered = me.render("--image", "registry.example.com/jax:1")
        check(learner(rendered[0])["image"] == "registry.example.com/jax:1", "the image")
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
        free.close()
        for rank in range(2):
            (pod := job.folder / f"pod-{rank}").mkdir()
            variables = {"PET_NNODES": 2, "PET_NODE_RANK": rank, "PET_MASTER_ADDR": "127.0.0.1",
                         "PET_MASTER_PORT": port, "PATH": f"{pathlib.Path(sys.executable).parent}:{os.defpath}",
                         **QUICK_COMPILATION, **job.variables("gang", 0)}
            command = command_in_a_pod(build, pod, *rendered)
            job.start(f"pod-{rank}",
                      ["env", "-C", pod / "work", *(f"{key}={value}" for key, value in variables.items()), *command])
        job.wait(lambda: "the planted failure" in job.log("pod-1") or job.processes["pod-1"].poll(), 600, "the failure")
        for rank in (1, 0):  # JAX alone would wait for five minutes.
            check(job.wait_exit(f"pod-{rank}", 40, code=None) != 0, f"pod {rank} has succeeded")
        check("the planted failure" in job.log("pod-1"), "another failure")


def train_beside_pytorch():
    params = {"kernel": jnp.zeros((6, 4)), "bias": jnp.zeros(4), "fixed": jnp.arange(8.0).reshape(2, 4).T,
              "stats": {"mean": jnp.zeros(4), "var": jnp.ones(4), "count": jnp.int32(0)}}
    declared = {"buffers": ["stats"], "frozen": ["fixed"]}
    for change, text in (({"0.weight": ("kernel", (0, 1))}, "tensor 0.weight: dimension 0"),
                         ({"2.weight": ("fixed", (0, 1))}, "frozen")):
        check(text in (message := refusal(diloco.jax.Learner, params, names={**NAMES, **change}, **declared)), message)
    sampler = diloco.jax.Sampler(10000, 4)
    with diloco.jax.Learner(params, data=sampler, names=NAMES, **declared) as own:
        params = first = own.initial()[0]
        for _ in zip(own.range(0), sampler.batches()):
            params = own.step({**params, "kernel": params["kernel"].at[2, 3].add(0.001)}, tokens=4)[0]
            if min(params["kernel"][at] - first["kernel"][at] for at in ((2, 3), (5, 1))) > 0.005:
                pathlib.Path("merged").touch()
            time.sleep(0.02)
    return dict(zip(("bias", "fixed", "kernel", "count", "mean", "var"), (leaf.tolist() for leaf in whole(params))))


def test_pytorch_and_jax_learners_train_one_model(build):
    python = subprocess.check_output([ROOT / "tests" / "pytorch.sh"], text=True).strip()
    with Job(build, timeoutSeconds=120, finishSeconds=120, broadcastCompression="none") as job:
        variables = {"PYTHONPATH": ROOT / "worker" / "python", **job.variables("torch", 0)}
        job.start("torch", ["env", *(f"{key}={value}" for key, value in variables.items()), python, "-c", TORCH])
        job.until(lambda: job.status()["round"] > 1, "the PyTorch learner", 300)
        job.start_jax("jax", 1, train_beside_pytorch)
        job.until((job.folder / "merged").exists, "each learner's steps in the other's weights", 300)
        job.post("/finish")
        ours = job.result("jax.0", 300)
        job.wait_exit("torch", 120)
        theirs = json.loads(job.log("torch").splitlines()[-1])
        check(np.array(ours["kernel"]).T.tolist() == theirs["0.weight"] and ours["bias"] == theirs["0.bias"],
              f"{ours}, {theirs}")
        check(np.allclose(ours["var"], theirs["1.running_var"]) and ours["var"] != [1] * 4, f"{ours}, {theirs}")
        check(ours["count"] == theirs["1.num_batches_tracked"], f"{ours}, {theirs}")


if __name__ == "__main__":
    main([test_diloco_run_starts_two_processes, test_a_submitted_gang_joins_and_ends_together,
          test_pytorch_and_jax_learners_train_one_model])
