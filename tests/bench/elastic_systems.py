"""Runs each system of bench_elastic.py on the machines that a trace leaves it. One process stands for one machine.

A machine that goes is unplugged before its process is killed, so no connection is closed. With notice it first gets
SIGTERM, and stays for NOTICE more. The syncer, the lighthouse and the checkpoint storage never fail."""
import contextlib
import json
import math
import os
import subprocess
import time
import urllib.request

import elastic_trace
import elastic_trainer
import warm_start
from elastic_network import SERVICES, address
from elastic_trace import JOIN, LAN_GBITS, NOTICE, PARAMETERS, START, STEP, STOP, SYNCER_GBITS, TORCHFT_TIMEOUT
from safetensors.torch import load_file
from torchft._torchft import LighthouseServer

PORT = 7000  # Each run has a network of its own.
CRASHES_MAX = 20


class System(contextlib.ExitStack):
    """Subclasses have `start()`, and `supervise()`, which is called ten times a second. Leaving the block ends all
    processes."""

    def __init__(self, options, run, trace, network, folder):
        super().__init__()
        self.options, self.run, self.trace, self.network, self.folder = options, run, trace, network, folder
        self.present, self.processes, self.going = set(range(trace.machines)), {}, {}
        self.starts = self.crashes = 0

    def now(self):
        return time.monotonic() * self.options.speed

    def spawn(self, name, command, **environment):
        environment = {key: str(value) for key, value in (os.environ | environment).items()}
        with open(self.folder / f"{name}.log", "ab") as log:
            process = subprocess.Popen(["setpriv", "--pdeathsig=KILL", *map(str, command)], stdin=subprocess.DEVNULL,
                                       stdout=log, stderr=log, env=environment)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def start_machine(self, machine, interval=math.inf, **environment):
        self.starts += 1
        plan = elastic_trainer.Plan(self.run.system, str(self.folder), self.run.seed, self.options.speed, machine,
                                    self.network.paths[machine], self.starts, interval)
        self.processes[machine] = self.spawn(
            f"machine-{machine}", warm_start.command(self.options.server, START / self.options.speed, json.dumps(plan)),
            GLOO_SOCKET_IFNAME="eth0", no_proxy="*", **environment)

    def is_running(self, machine):
        return machine in self.processes and self.processes[machine].poll() is None

    def note_crash(self, machine):
        self.crashes += 1
        if self.crashes > CRASHES_MAX:
            raise RuntimeError(f"processes keep ending by themselves; see machine-{machine}.log")

    def apply(self, event):
        if event.is_back:
            if event.machine in self.going:
                self.remove(event.machine)
            self.network.plug(event.machine, True)
            self.present.add(event.machine)
        else:
            self.present.remove(event.machine)
            self.going[event.machine] = self.now() + (NOTICE if self.run.has_notice else 0)
            self.on_loss(event.machine)

    def on_loss(self, machine):
        if self.run.has_notice and self.is_running(machine):
            self.processes[machine].terminate()

    def remove(self, machine):
        del self.going[machine]
        self.network.plug(machine, False)
        if machine in self.processes:
            self.processes.pop(machine).kill()

    def tick(self):
        for machine in [machine for machine, at in self.going.items() if at <= self.now()]:
            self.remove(machine)
        self.supervise()

    def kept_steps(self):
        """Returns the steps of single machines that the model holds. These systems count them in their state."""
        return next((step["kept"] for step in reversed(elastic_trainer.read_steps(self.folder)) if "kept" in step), 0)

    def lost_steps(self):
        """Returns the steps that were taken and will never reach the model, or None if the system keeps no count."""

    def save_snapshot(self):
        """Called at every snapshot's time, for a system whose machines do not hold the merged model."""

    def final_weights(self):
        """Called at the end of the trace. Returns None unless the job has a budget."""


class Ours(System):
    """One learner per machine, at default settings."""

    def start(self):
        job, secret = self.folder / "job.json", self.folder / "secret"
        budget = round(self.trace.available_steps()) * elastic_trainer.STEP_TOKENS
        job.write_text(json.dumps({
            "apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "elastic"},
            "spec": {"training": {"tokenBudget": budget, "seed": self.run.seed},
                     "learners": {"replicas": self.trace.machines, "max": self.trace.machines}}}))
        secret.touch(0o600)
        secret.write_text(os.urandom(24).hex())
        self.job = {"DILOCO_JOB": "elastic", "DILOCO_JOB_FILE": job, "DILOCO_TOKEN_FILE": secret,
                    "DILOCO_ENDPOINTS": f"ws://{SERVICES}:{PORT}", "DILOCO_GRACE_SECONDS": NOTICE / self.options.speed,
                    "DILOCO_LIBRARY": self.options.build / "lib" / "libdiloco.so",
                    "DILOCO_STATE_DIR": self.folder / "learners"}
        (self.folder / "state").mkdir()
        self.syncer = self.spawn("syncer", [self.options.build / "bin" / "diloco-syncer", "--job", job, "--shard", 0,
                                            "--listen", f"{SERVICES}:{PORT}", "--token-file", secret,
                                            "--state-dir", self.folder / "state"])

    def supervise(self):
        if self.syncer.poll():
            raise RuntimeError(f"the syncer exited with {self.syncer.returncode}")
        for machine in sorted(self.present):
            if machine in self.processes and self.processes[machine].poll():
                self.note_crash(machine)
                del self.processes[machine]
            if machine not in self.processes:
                self.start_machine(machine, **self.job, DILOCO_LEARNER=machine, DILOCO_INCARNATION=self.starts + 1,
                                   DILOCO_UID=f"start-{self.starts + 1}", JOIN_DELAY=self.join_delay(machine),
                                   DILOCO_SITE=f"region-{self.trace.region_of(machine)}")

    def join_delay(self, machine):
        """Returns the wall-clock seconds by which a join outlasts the transfer of the weights on the emulated links."""
        gbits = min(SYNCER_GBITS, self.run.wan_gbits) if self.trace.region_of(machine) else SYNCER_GBITS
        return max(JOIN - 32 * PARAMETERS / (1e9 * gbits), 0) / self.options.speed

    def steps_in_status(self, field):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{SERVICES}:{PORT}/status", timeout=30) as answer:
            return json.load(answer)[field] / elastic_trainer.STEP_TOKENS

    def kept_steps(self):
        return self.steps_in_status("tokensMerged")

    def lost_steps(self):
        return self.steps_in_status("tokensLost")

    def export(self):
        folder = self.folder / "export"
        subprocess.run([self.options.build / "bin" / "diloco-export", "--state-dir", self.folder / "state",
                        "--out", folder], check=True, capture_output=True, timeout=60)
        return {name: tensor.clone() for name, tensor in load_file(folder / "model.safetensors").items()}

    def save_snapshot(self):
        elastic_trainer.save_snapshot(self.folder, self.options.speed, self.export)

    def final_weights(self):
        """All machines come back and train the rest of the budget."""
        for machine in set(range(self.trace.machines)) - self.present:
            self.apply(elastic_trace.Event(self.trace.seconds, machine, True))
        deadline = self.now() + self.trace.seconds + 10 * START
        while self.syncer.poll() is None:
            if self.now() > deadline:
                raise TimeoutError("the job did not end")
            self.tick()
            time.sleep(0.1)
        return self.export()


class Ddp(System):
    """All machines restart from the last checkpoint when one goes. Before an orderly restart, rank 0 saves."""

    def start(self):
        self.group, self.stop_by, self.idle_seconds, self.seen_at = [], math.inf, 0.0, self.now()
        rollbacks = 0 if self.run.has_notice else self.trace.losses()
        self.interval = elastic_trace.checkpoint_interval(self.trace.seconds, rollbacks)

    def stop_in_order(self):
        if self.stop_by == math.inf and self.is_running(self.group[0]):
            self.processes[self.group[0]].terminate()
        self.stop_by = min(self.stop_by, self.now() + NOTICE)

    def on_loss(self, machine):
        if machine in self.group and self.run.has_notice:
            self.stop_in_order()
        elif machine in self.group:
            self.stop_by = min(self.stop_by, self.now() + STOP)

    def supervise(self):
        wanted = elastic_trace.synchronous_machines(self.trace, self.present, set(self.group), self.run.wan_gbits)
        self.idle_seconds += (len(wanted) - len(self.group)) * (self.now() - self.seen_at)
        self.seen_at = self.now()
        if self.group and elastic_trace.restart_pays(self.idle_seconds, len(wanted)):
            self.stop_in_order()
        ended = [machine for machine in self.group if machine in self.processes and not self.is_running(machine)]
        if ended and self.stop_by == math.inf:
            self.note_crash(ended[0])
        if self.group and not ended and self.now() < self.stop_by:
            return
        for machine in set(self.group) & set(self.processes):
            self.processes.pop(machine).kill()
        self.group, self.stop_by, self.idle_seconds, port = sorted(wanted), math.inf, 0.0, PORT + self.starts
        for rank, machine in enumerate(self.group):
            self.start_machine(machine, self.interval, RANK=rank, WORLD_SIZE=len(self.group),
                               MASTER_ADDR=address(self.group[0]), MASTER_PORT=port)


class TorchftDiloco(System):
    """One replica group per machine. Checkpoints matter only when all groups go."""
    STATE_COPIES = 5  # The weights, AdamW's moments, the merged weights and the outer momentum.
    SHARE_REDUCED = 1 / elastic_trainer.FRAGMENTS  # In one all-reduce, of the bytes of the model in float32.

    def start(self):
        milliseconds = round(1000 * (STEP + TORCHFT_TIMEOUT) / self.options.speed)
        # With a shorter wait, those who heal miss the next quorum, and have to heal again without end.
        wait = round(1000 * self.times()["HEALING"] / self.options.speed)
        self.lighthouse = LighthouseServer(bind=f"{SERVICES}:{PORT}", min_replicas=1, join_timeout_ms=wait,
                                           heartbeat_timeout_ms=milliseconds, quorum_tick_ms=20)
        self.callback(self.lighthouse.shutdown)
        joining = START + self.times()["HEALING"]
        rollbacks = 0 if self.run.has_notice else elastic_trace.total_losses(self.trace, self.choose, joining)
        self.interval, self.wanted = elastic_trace.checkpoint_interval(self.trace.seconds, rollbacks), set()

    def choose(self, present, _current):
        return set(present)

    def times(self):
        """Returns how long an all-reduce of the model in float32 takes, and the timeouts of collectives."""
        first = self.choose(set(range(self.trace.machines)), set())
        is_wide = len({self.trace.region_of(m) for m in first}) > 1
        copy = 32 * PARAMETERS / (1e9 * (self.run.wan_gbits if is_wide else LAN_GBITS))
        collective = STEP + TORCHFT_TIMEOUT + 2 * copy * self.SHARE_REDUCED
        return {"RING_SECONDS": 2 * copy, "COLLECTIVE": collective, "FIRST_GROUP": len(first),
                "HEALING": collective + self.STATE_COPIES * copy * len(first)}

    def supervise(self):
        wanted = self.choose(self.present, self.wanted)
        for machine in (self.wanted - wanted) & self.present & set(self.processes):
            self.processes.pop(machine).terminate()
        self.wanted = wanted
        for machine in sorted(wanted):
            if not self.is_running(machine):
                if machine in self.processes:
                    self.note_crash(machine)
                self.start_machine(machine, self.interval, TORCHFT_LIGHTHOUSE=f"http://{SERVICES}:{PORT}",
                                   **self.times())


class TorchftHsdp(TorchftDiloco):
    STATE_COPIES, SHARE_REDUCED = 3, 1 / 2

    def choose(self, present, current):
        return elastic_trace.synchronous_machines(self.trace, present, current, self.run.wan_gbits)


SYSTEMS = {"ours": Ours, "ddp": Ddp, "hsdp": TorchftHsdp, "diloco": TorchftDiloco, "undisturbed": Ours}
