"""Runs each system of bench_elastic.py on the machines that a trace leaves it.

A preemption is a SIGKILL without notice. The syncer, the lighthouse and the checkpoint storage never fail."""
import contextlib
import json
import os
import socket
import subprocess

import warm_start
from elastic_trace import MACHINES, MACHINES_MIN, SITES, START_SECONDS

os.environ.setdefault("RUST_LOG", "error")  # Read on import. The lighthouse would log every step.
from torchft._torchft import LighthouseServer


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


class System(contextlib.ExitStack):
    """Subclasses have `start()`, and `apply(event)` for the trace. Leaving the block ends all processes."""

    def __init__(self, build, server, folder, seed, token_budget):
        super().__init__()
        self.build, self.server, self.folder, self.seed, self.token_budget = build, server, folder, seed, token_budget

    def trainer(self, name):
        return warm_start.command(self.server, START_SECONDS, name, self.folder, self.seed)

    def spawn(self, name, command, **environment):
        environment = {key: str(value) for key, value in (os.environ | environment).items()}
        with open(self.folder / f"{name}.log", "ab") as log:
            process = subprocess.Popen(["setpriv", "--pdeathsig=KILL", *map(str, command)], stdin=subprocess.DEVNULL,
                                       stdout=log, stderr=log, env={**environment, "GLOO_SOCKET_IFNAME": "lo"})
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def supervise(self):
        """Called ten times a second."""

    def finish(self, seconds):
        """Called at the end of the trace, when all machines are back."""


class Diloco(System):
    """`diloco run` at default settings, with one learner per site."""
    NPROC = f"{MACHINES_MIN}:{MACHINES}"

    def start(self):
        job = self.folder / "job.json"
        job.write_text(json.dumps({
            "apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "elastic"},
            "spec": {"training": {"tokenBudget": self.token_budget, "seed": self.seed},
                     "learners": {"replicas": SITES}}}))
        self.machines = [MACHINES] * SITES
        self.process = self.spawn("run", [self.build / "bin" / "diloco", "run", job, "--dir", self.folder / "run",
                                          "--nproc", self.NPROC, "--", *self.trainer("diloco")])

    def apply(self, event):
        self.machines[event.site] += 1 if event.is_back else -1
        subprocess.run([self.build / "bin" / "diloco", "scale", self.folder / "run", "--learner", str(event.site),
                        "--nproc", str(self.machines[event.site])], check=True, stdout=subprocess.DEVNULL, timeout=30)

    def supervise(self):
        if self.process.poll():
            raise RuntimeError(f"diloco run exited with {self.process.returncode}")

    def finish(self, seconds):
        self.process.wait(seconds)
        self.supervise()


class FixedDiloco(Diloco):
    """Learners that wait for all their machines."""
    NPROC = MACHINES

    def finish(self, seconds):
        """Only the goodput of this run is needed."""


class Ddp(System):
    """Every preemption and return at once restarts torchrun on all machines there are, from the last checkpoint.

    That is faster than torchrun's elastic rendezvous, which waits for heartbeats to expire and for further machines."""

    def start(self, machines=SITES * MACHINES):
        self.machines = machines
        self.process = self.spawn("torchrun", warm_start.command(  # Only the workers are charged a start-up time.
            self.server, 0, "torchrun", f"--nproc-per-node={machines}", "--master-addr=127.0.0.1",
            f"--master-port={free_port()}", "--no-python", *self.trainer("ddp")), TMPDIR=self.folder, OMP_NUM_THREADS=1)

    def apply(self, event):
        self.process.kill()
        self.start(self.machines + (1 if event.is_back else -1))

    def supervise(self):
        if self.process.poll() is not None:
            raise RuntimeError(f"torchrun exited with {self.process.returncode}")


class Torchft(System):
    """Replica groups of the smallest size, so that a preemption stops as few machines as possible.

    A group that loses a rank is stopped at once, and any two idle machines of a site at once start a new one."""

    def start(self):
        # With the default, a lost group would be missed after 5 s.
        self.lighthouse = LighthouseServer(bind="127.0.0.1:0", min_replicas=1, join_timeout_ms=1000,
                                           heartbeat_timeout_ms=1000)
        self.callback(self.lighthouse.shutdown)
        self.present = [set(range(MACHINES)) for _ in range(SITES)]
        self.groups, self.started = {}, 0  # (site, index): {machine: process}
        self.supervise()

    def apply(self, event):
        (self.present[event.site].add if event.is_back else self.present[event.site].remove)(event.machine)
        self.supervise()

    def supervise(self):
        for (site, index), group in list(self.groups.items()):
            if not self.present[site].issuperset(group) or any(rank.poll() is not None for rank in group.values()):
                for process in self.groups.pop((site, index)).values():
                    process.kill()
        for site in range(SITES):
            for index in range(MACHINES // MACHINES_MIN):
                idle = self.present[site].difference(*(group for (at, _), group in self.groups.items() if at == site))
                if (site, index) not in self.groups and len(idle) >= MACHINES_MIN:
                    self.groups[site, index] = self.start_group(site * MACHINES + index, sorted(idle)[:MACHINES_MIN])

    def start_group(self, number, machines):
        self.started += 1
        port = free_port()
        return {machine: self.spawn(
            f"group-{number}-{rank}", self.trainer("torchft"), RANK=rank, WORLD_SIZE=len(machines),
            MASTER_ADDR="127.0.0.1", MASTER_PORT=port, REPLICA_GROUP_ID=number, GROUPS_STARTED=self.started,
            no_proxy="*", TORCHFT_LIGHTHOUSE="http://127.0.0.1:" + self.lighthouse.address().rpartition(":")[2])
            for rank, machine in enumerate(machines)}
