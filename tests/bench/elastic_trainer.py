"""One machine of bench_elastic.py: the same model, data, optimizer and padded step under each of the systems.

A step computes first and then sleeps, so an all-reduce overlaps with all of it. Steps are appended to
FOLDER/steps.jsonl, and the merged weights are saved every few seconds."""
import contextlib
import datetime
import functools
import json
import math
import os
import pathlib
import signal
import socket
import sys
import time
import typing

import torch
import torchft
from torch import distributed, nn
from torch.utils.data import DataLoader, DistributedSampler
from torchft.local_sgd import DiLoCo

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "worker" / "python"), str(ROOT / "docs" / "examples")]
import diloco
import elastic_network
from diloco._core import handover
from elastic_trace import STALL, STEP, STORAGE
from text import LENGTH, VOCABULARY, Text

BATCH, CONTEXT = 1, 8
STEP_TOKENS = BATCH * LENGTH
LEARNING_RATE = 0.004  # For 1,100 data-parallel steps on five machines, 0.008 is as good, and 0.002 is 1.3 % worse.
SNAPSHOT, PATIENCE = 60, 1200  # Seconds of the scenario. The latter is for what a supervisor ends, or must not fail.
INTERVAL, FRAGMENTS, OUTER_RATE, OUTER_MOMENTUM = 24, 3, 0.7, 0.7  # For torchft's DiLoCo.
text = functools.cache(Text)


class Plan(typing.NamedTuple):
    system: str
    folder: str
    seed: int
    speed: float
    machine: int
    network: str
    start: int  # Counts the processes of the run.
    checkpoint_interval: float


class Model(nn.Module):
    """Predicts a byte from the last CONTEXT. Few operations make a step cheap, so that two cores keep many in time."""

    def __init__(self):
        super().__init__()
        self.embed = nn.Embedding(VOCABULARY, 16)
        self.body = nn.Sequential(nn.Linear(16 * CONTEXT, 192, bias=False), nn.ReLU(), nn.Linear(192, 96, bias=False),
                                  nn.LayerNorm(96, elementwise_affine=False))
        self.head = nn.Linear(96, VOCABULARY, bias=False)

    def forward(self, tokens):
        windows = nn.functional.pad(tokens, (CONTEXT - 1, 0)).unfold(1, CONTEXT, 1)
        return self.head(self.body(self.embed(windows).flatten(2)))


def make_model(seed):
    torch.manual_seed(seed)
    return Model()


def count_parameters():
    return sum(weight.numel() for weight in make_model(0).parameters())


def loss_of(model, batch):
    return nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())


def preload():
    """Does in the fork server what a process does only once: reading the text, and the imports of a first step."""
    torch.set_num_threads(1)
    model = make_model(0)
    loss_of(model, text()[0][None]).backward()
    torch.optim.AdamW(model.parameters()).step()


def read_steps(folder):
    path = folder / "steps.jsonl"
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []


def save(value, path):
    partial = path.with_name(f"partial-{os.getpid()}")
    torch.save(value, partial)
    partial.replace(path)


def save_snapshot(folder, speed, weights):
    """The first to come after each SNAPSHOT seconds saves what `weights` returns."""
    now = time.monotonic() * speed
    if not (path := folder / f"snapshot-{now // SNAPSHOT:.0f}").exists():
        save((now, weights()), path)


class Machine:
    """Its times are seconds of the scenario."""

    def __init__(self, plan):
        self.plan, self.folder, self.due = plan, pathlib.Path(plan.folder), 0.0
        self.model = make_model(plan.seed)
        self.optimizer = torch.optim.AdamW(self.model.parameters(), lr=LEARNING_RATE, fused=True)

    def now(self):
        return time.monotonic() * self.plan.speed

    def sleep(self, seconds):
        time.sleep(max(seconds, 0) / self.plan.speed)

    def limit(self, seconds):
        return datetime.timedelta(seconds=seconds / self.plan.speed)

    def batches(self):
        """Yields random batches without an end, since these systems keep no record of the data."""
        chance = torch.Generator().manual_seed(1000003 * self.plan.seed + self.plan.start)
        while True:
            chosen = torch.randint(len(text()), (BATCH,), generator=chance).tolist()
            yield torch.stack([text()[index] for index in chosen])

    def backward(self, model, batch):
        self.due = self.now() + STEP
        loss = loss_of(model, batch)
        loss.backward()
        return loss

    def pad(self):
        self.sleep(self.due - self.now())

    def log(self, **fields):
        with open(self.folder / "steps.jsonl", "a") as log:
            log.write(json.dumps({"end": self.now(), **fields}) + "\n")


class Checkpoints:
    """Asynchronous ones: training stalls for the copy, and the checkpoint counts once it is uploaded. After SIGTERM the
    upload overlaps with the start of the next process."""

    def __init__(self, machine):
        self.machine, self.path, self.uploading, self.has_notice = machine, machine.folder / "checkpoint", None, False

    def load(self, is_needed):
        """Returns the state, or None. A replica that will heal from a running one does not pay for it."""
        state = None
        with contextlib.suppress(FileNotFoundError):
            state = torch.load(self.path)
            self.machine.sleep(STORAGE * is_needed)
        self.saved_at = self.machine.now()
        signal.signal(signal.SIGTERM, lambda *_: setattr(self, "has_notice", True))
        return state

    def step(self, state):
        now, pending = self.machine.now(), self.path.with_name(f"uploading-{os.getpid()}")
        if self.uploading is not None and now >= self.uploading:
            pending.replace(self.path)
            self.uploading = None
        elif self.uploading is None and now >= self.saved_at + self.machine.plan.checkpoint_interval:
            torch.save(state(), pending)
            self.machine.sleep(now + STALL - self.machine.now())
            self.saved_at, self.uploading = now, now + STALL + STORAGE

    def save_last(self, state):
        self.machine.sleep(STALL)
        save(state(), self.path)


def train_ours(machine):
    handover.WINDOW_BYTES = 8 * count_parameters() // 32  # As many windows of optimizer state as a large model has.
    loader = DataLoader(text(), BATCH, sampler=DistributedSampler(text(), 1, 0, seed=machine.plan.seed), drop_last=True)
    time.sleep(float(os.environ["JOIN_DELAY"]))
    with diloco.Learner(machine.model, data=loader, optimizer=machine.optimizer) as learner:
        for batch in loader:
            loss = machine.backward(machine.model, batch)
            machine.optimizer.step()
            machine.optimizer.zero_grad()
            machine.pad()
            machine.log()
            if not learner.step(tokens=STEP_TOKENS, loss=loss):
                break


def reduce_in_bf16(_state, bucket):
    values = (bucket.buffer() / distributed.get_world_size()).bfloat16()
    return distributed.all_reduce(values, async_op=True).get_future().then(lambda _: bucket.buffer().copy_(values))


def train_ddp(machine):
    distributed.init_process_group("gloo", timeout=machine.limit(PATIENCE))
    checkpoints, kept = Checkpoints(machine), 0
    if (saved := checkpoints.load(is_needed=True)) is not None:
        kept, weights, moments = saved
        machine.model.load_state_dict(weights)
        machine.optimizer.load_state_dict(moments)
    model = nn.parallel.DistributedDataParallel(machine.model, forward_sync_buffers=False, init_sync=False)
    model.register_comm_hook(None, reduce_in_bf16)

    def state():
        return kept, machine.model.state_dict(), machine.optimizer.state_dict()

    for batch in machine.batches():
        machine.backward(model, batch)
        machine.optimizer.step()
        machine.optimizer.zero_grad()
        machine.pad()
        kept += distributed.get_world_size()
        if distributed.get_rank() == 0:
            machine.log(kept=kept)
            save_snapshot(machine.folder, machine.plan.speed, machine.model.state_dict)
            if checkpoints.has_notice:
                checkpoints.save_last(state)
                os._exit(0)
            checkpoints.step(state)


class ProcessGroup(torchft.ProcessGroupGloo):
    """Gives torchft the best of both timeouts. A new group's first all-reduce waits for all joiners to heal, and later
    ones only as long as it takes to notice a failure."""

    def __init__(self, machine):
        self.first, self.later = (machine.limit(float(os.environ[name])) for name in ("HEALING", "COLLECTIVE"))
        self.is_new = True
        super().__init__(self.first)

    def configure(self, *arguments):
        self.is_new = True
        super().configure(*arguments)

    def allreduce(self, tensors, options):
        options.timeout, self.is_new = self.first if self.is_new else self.later, False
        return super().allreduce(tensors, options)


class Replica:
    """A replica group of torchft. `outer` are further optimizers whose state the checkpoints hold."""

    def __init__(self, machine, outer=(), **options):
        self.machine, self.outer, self.checkpoints = machine, outer, Checkpoints(machine)
        host, steps = elastic_network.address(machine.plan.machine), read_steps(machine.folder)
        saved = self.checkpoints.load(is_needed=not steps or steps[-1]["end"] < machine.now() - STORAGE)
        socket.gethostname = lambda: host  # The address that torchft's checkpoint server advertises.
        self.store = distributed.TCPStore(host, 0, is_master=True, wait_for_workers=False)
        self.manager = torchft.Manager(
            ProcessGroup(machine), self.restore, self.capture,
            min_replica_size=1, timeout=machine.limit(PATIENCE), quorum_timeout=machine.limit(PATIENCE), rank=0,
            world_size=1, store_addr=host, store_port=self.store.port, replica_id=f"machine_{machine.plan.machine}",
            hostname=host, init_sync=False, **options)  # All begin with equal weights.
        if saved is not None:
            self.restore(saved[:2])
            for owner, state in zip([self.manager, *outer], saved[2:], strict=True):
                owner.load_state_dict(state)
        (machine.folder / f"ready-{machine.plan.start}").touch()
        while len(list(machine.folder.glob("ready-*"))) < int(os.environ["FIRST_GROUP"]):  # So that none has to heal.
            machine.sleep(1)

    def capture(self):
        return self.machine.model.state_dict(), self.machine.optimizer.state_dict()

    def restore(self, state):
        self.machine.model.load_state_dict(state[0])
        self.machine.optimizer.load_state_dict(state[1])

    def stepped(self, has_committed, weights, steps_per_commit):
        def state():
            return weights(), *(one.state_dict() for one in [self.machine.optimizer, self.manager, *self.outer])

        if has_committed and self.manager.participating_rank() == 0:
            self.machine.log(kept=steps_per_commit * self.manager.batches_committed())
            save_snapshot(self.machine.folder, self.machine.plan.speed, weights)
            self.checkpoints.step(state)
        if self.checkpoints.has_notice and has_committed:
            self.manager.shutdown(wait=False)
            self.checkpoints.save_last(state)
            os._exit(0)


def train_hsdp(machine):
    """Sharding within a machine is not modeled. Across machines there is an all-reduce in bfloat16 at every step."""
    replica, weights = Replica(machine), list(machine.model.parameters())
    optimizer = torchft.Optimizer(replica.manager, machine.optimizer)
    for batch in machine.batches():
        optimizer.zero_grad()
        machine.backward(machine.model, batch)
        values = torch.cat([weight.grad.flatten() for weight in weights]).bfloat16()
        replica.manager.allreduce(values).wait()
        for weight, mean in zip(weights, values.split([weight.numel() for weight in weights])):
            weight.grad.copy_(mean.view_as(weight))
        machine.pad()
        before = replica.manager.current_step()
        optimizer.step()
        replica.stepped(replica.manager.current_step() > before, machine.model.state_dict, 1)


def train_diloco(machine):
    """Streaming DiLoCo. It overwrites the steps that overlap with a fragment's all-reduce, so those are not kept."""
    parts = [[] for _ in range(FRAGMENTS)]
    for name, weight in sorted(machine.model.named_parameters(), key=lambda entry: -entry[1].numel()):
        min(parts, key=lambda part: sum(own.numel() for _, own in part)).append((name, weight))
    fragments = [nn.ParameterList(weight for _, weight in part) for part in parts]
    outer = [torch.optim.SGD(one.parameters(), OUTER_RATE, OUTER_MOMENTUM, nesterov=True) for one in fragments]
    replica = Replica(machine, outer, use_async_quorum=False)
    delay = min(math.ceil(float(os.environ["RING_SECONDS"]) / FRAGMENTS / STEP), INTERVAL // FRAGMENTS - 1)
    with DiLoCo(replica.manager, fragments, machine.optimizer, outer, INTERVAL, pin_memory=False,
                use_bucketization=True, fragment_sync_delay=delay) as method:
        def merged():
            return {name: tensor for part, fragment in zip(parts, method._fragments)
                    for (name, _), tensor in zip(part, fragment.original_parameters.values())}

        for batch in machine.batches():
            machine.backward(machine.model, batch)
            machine.pad()
            before = replica.manager.batches_committed()
            machine.optimizer.step()
            machine.optimizer.zero_grad()
            machine.log()
            has_committed = method._local_step == 0 and replica.manager.batches_committed() > before
            replica.stepped(has_committed, merged, (INTERVAL - delay) / FRAGMENTS)


def main(arguments):
    plan = Plan(*json.loads(arguments[0]))
    elastic_network.enter(plan.network)
    {"ours": train_ours, "undisturbed": train_ours, "ddp": train_ddp, "hsdp": train_hsdp,
     "diloco": train_diloco}[plan.system](Machine(plan))
