#!/usr/bin/env python3
"""The batch script of docs/sites.md on a real Slurm: a time limit, a preemption and a cancel lose no work of a PyTorch
learner, and leave other tasks alone. Needs root, and Debian's slurmctld, slurmd and slurm-client."""
import contextlib
import os
import pathlib
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
from lib import shaped  # noqa: E402
from lib.ensemble import check, main, wait  # noqa: E402
from lib.sites import Home  # noqa: E402
from lib.slurm import Slurm  # noqa: E402
from test_site_relay import rows  # noqa: E402

ROOT = HERE.parents[1]
JOB = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "test"},
       "spec": {"training": {"tokenBudget": "100G"}, "learners": {"replicas": 1, "max": 8}, "syncer": {"shards": 1},
                "sync": {"warmup": {"steps": 0}}}}
SCRIPT = """
import os, time
import torch, torch.distributed as dist
import diloco

torch.manual_seed(0)
model = torch.nn.Sequential(*(torch.nn.Linear(256, 256, bias=False) for _ in range(4)))
if "RANK" in os.environ:
    from torch.distributed.fsdp import fully_shard
    dist.init_process_group("gloo")
    fully_shard(model, mesh=dist.init_device_mesh("cpu", (dist.get_world_size(),)))
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
learner = diloco.Learner(model, optimizer=optimizer, data=False)
name = "steps-{SLURM_JOB_ID}-{SLURM_RESTART_COUNT}-{RANK}"
with open(name.format_map({"SLURM_JOB_ID": 0, "SLURM_RESTART_COUNT": 0, "RANK": 0, **os.environ}), "a", 1) as log:
    while True:
        print(os.environ["DILOCO_UID"], file=log)
        x = torch.randn(8, 256)
        loss = (model(x) - x).square().mean()
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        time.sleep(0.2)
        if not learner.step(tokens=8, loss=loss):
            break
"""


class Cluster:
    def __init__(self, home):
        self.home, self.slurm = home, Slurm(home)
        self.program = [subprocess.check_output([ROOT / "tests/pytorch.sh"], text=True).strip(), "train.py"]
        (home.folder / "train.py").write_text(SCRIPT)
        os.environ.update(PATH=f"{os.path.dirname(home.diloco)}:{os.environ['PATH']}", MASTER_ADDR="127.0.0.1",
                          PYTHONPATH=str(ROOT / "worker/python"), GLOO_SOCKET_IFNAME="lo")
        home.listen("--", *self.program)
        home.invite("lab", "--learners", 4)

    def submit(self, *options, launcher=()):
        return self.slurm("sbatch", "--parsable", "--output=job-%j.out", *options, ROOT / "docs/examples/join_slurm.sh",
                          "lab.invitation", "--", *launcher, *self.program)

    def steps(self, job, life=0):
        """The learner's uid, once for each step."""
        path = self.home.folder / f"steps-{job}-{life}-0"
        return path.read_text().split() if path.exists() else []

    def await_steps(self, job, life=0):
        wanted = len(self.steps(job, life)) + 15
        wait(lambda: len(self.steps(job, life)) >= wanted, 180, f"steps of job {job}", every=0.2)
        check(len(set(self.steps(job, life))) == 1, f"the learner of job {job} was restarted")

    @contextlib.contextmanager
    def leaving(self, *jobs, life=0):
        """Checks that the block makes these jobs leave, with all their steps merged and their optimizers saved."""
        def saved(job):
            return {path.stat().st_mtime for path in (self.home.folder / f"diloco-{job}").rglob("optimizers-*.bin")}

        for job in jobs:
            self.await_steps(job, life)
        before = {job: saved(job) for job in jobs}
        yield
        for job in jobs:
            wait(lambda job=job: self.home.read(f"job-{job}.out").count("has left") > life, 90, "its leaving")
            check(saved(job) - before[job], f"job {job} has not saved its optimizer")
            steps = self.steps(job, life)
            query = f"SELECT sum(steps) FROM participants WHERE uid = '{steps[0]}' GROUP BY fragment"
            wait(lambda query=query, steps=steps: rows(self.home, query) == [(len(steps),)] * 4, 30,
                 f"the merge of all {len(steps)} steps of job {job}", every=0.5)

    def preempt(self):
        self.slurm("sbatch", "-p", "high", "--nodes=4", "--gpus=4", "--wrap", "true")


def meet_every_end(cluster, job):
    with cluster.leaving(job):
        cluster.slurm("scontrol", "update", f"JobId={job}", "TimeLimit=2")
    cluster.slurm("scontrol", "update", f"JobId={job}", "TimeLimit=60")
    with cluster.leaving(job, life=1):
        cluster.preempt()
    with cluster.leaving(job, life=2):
        cluster.slurm("scancel", job)
    wait(lambda: not cluster.slurm("squeue", "-h"), 60, "an empty queue", every=0.5)


def test_a_single_job(build):
    with Home(build, JOB) as home:
        cluster = Cluster(home)
        meet_every_end(cluster, cluster.submit())


def test_a_learner_of_two_nodes(build):
    with Home(build, JOB) as home:
        cluster = Cluster(home)
        launcher = ["srun", ROOT / "docs/examples/slurm_rank.sh"]
        meet_every_end(cluster, cluster.submit("--nodes=2", "--gpus=2", launcher=launcher))


def test_an_array(build):
    """Its last task has the id of the whole array."""
    with Home(build, JOB) as home:
        cluster = Cluster(home)
        last = cluster.submit("--array=1-2")
        first = str(int(last) + 1)
        cluster.await_steps(first)
        with cluster.leaving(last):
            cluster.slurm("scancel", "--batch", "--signal=USR1", f"{last}_2")
        with cluster.leaving(last, life=1), cluster.leaving(first):
            cluster.preempt()
        with cluster.leaving(last, life=2), cluster.leaving(first, life=1):
            cluster.slurm("scancel", last)


def test_a_task_after_the_end_frees_its_node(build):
    with Home(build, JOB) as home:
        cluster = Cluster(home)
        home.await_merge(0)
        home.finish()
        job = cluster.submit()
        wait(lambda: not cluster.slurm("squeue", "-h"), 300, "the end of the task", every=2)
        check("ExitCode=4:0" in cluster.slurm("scontrol", "show", "job", job), home.read(f"job-{job}.out"))


if __name__ == "__main__":
    os.environ.setdefault("TEST_SECONDS", "600")
    shaped.enter()
    main([test_a_single_job, test_a_learner_of_two_nodes, test_an_array, test_a_task_after_the_end_frees_its_node])
