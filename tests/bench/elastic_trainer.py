"""One rank of bench_elastic.py: the same model, data, optimizer and padded step under each of the three systems.

Rank 0 of each group appends its steps to FOLDER/steps.jsonl, and saves the weights every few seconds."""
import contextlib
import datetime
import functools
import json
import os
import pathlib
import socket
import sys
import time

import torch
import torch.distributed.run
import torchft
from torch import distributed, nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.utils.data import DataLoader, DistributedSampler

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "worker" / "python"), str(ROOT / "docs" / "examples")]
import diloco
from elastic_trace import BATCH, START_SECONDS, STEP_SECONDS
from text import LENGTH, Text
from train import Model

LEARNING_RATE = 0.012  # The best of 0.003, 0.006, 0.012 and 0.024 for data-parallel training of this length.
SNAPSHOT_SECONDS = 4
TIMEOUT = datetime.timedelta(seconds=5)  # Every process group has this timeout.
text = functools.cache(Text)


def make_model(seed):
    torch.manual_seed(seed)
    return Model(width=48, layers=2, heads=2)


def loss_of(model, batch):
    return nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())


def preload():
    """Does in the fork server what a process does only once: reading the text, and the imports of a first step."""
    torch.set_num_threads(1)
    model = make_model(0)
    loss_of(model, text()[0][None]).backward()
    torch.optim.AdamW(model.parameters()).step()


class Rank:
    def __init__(self, folder, seed, group, is_sharded):
        self.folder, self.seed, self.group = folder, seed, group
        self.started, self.steps, self.due = time.monotonic() - START_SECONDS, 0, 0.0
        distributed.init_process_group("gloo", timeout=TIMEOUT)
        self.is_leader, self.size = distributed.get_rank() == 0, distributed.get_world_size()
        self.model = make_model(seed)
        if is_sharded:
            fully_shard(self.model, mesh=init_device_mesh("cpu", (self.size,)), reshard_after_forward=False)
        self.optimizer = torch.optim.AdamW(self.model.parameters(), lr=LEARNING_RATE, fused=True)

    def loader(self, seed):
        return DataLoader(text(), BATCH, sampler=DistributedSampler(text(), seed=seed), drop_last=True)

    def begin_step(self):
        self.due = time.monotonic() + STEP_SECONDS

    def backward(self, model, batch):
        loss = loss_of(model, batch)
        if self.is_leader and self.steps > 1:  # A replica that has just started may not have the job's weights yet.
            self.save_snapshot()
        loss.backward()
        return loss

    def save_snapshot(self):
        """Call between forward and backward, when FSDP2 holds the whole parameters. The first group to come saves."""
        now = time.monotonic()
        path = self.folder / f"snapshot-{now // SNAPSHOT_SECONDS:.0f}"
        if not path.exists():
            save((now, {name: tensor.detach().clone() for name, tensor in self.model.named_parameters()}), path)

    def end_step(self, counts=True, number=None):
        """Sleeps for the rest of the step. Of several steps with one `number`, only the last counts."""
        time.sleep(max(0, self.due - time.monotonic()))
        self.steps += counts
        if self.is_leader and counts:
            with open(self.folder / "steps.jsonl", "a") as log:
                log.write(json.dumps({"group": self.group, "started": self.started, "end": time.monotonic(),
                                      "ranks": self.size, "number": number}) + "\n")


def save(value, path):
    partial = path.with_name(f"partial-{os.getpid()}")
    torch.save(value, partial)
    partial.replace(path)


def train_diloco(folder, seed):
    rank = Rank(folder, seed, int(os.environ["DILOCO_LEARNER"]), is_sharded=True)
    loader = rank.loader(seed)
    learner = diloco.Learner(rank.model, data=loader, optimizer=rank.optimizer)
    for batch in loader:
        rank.begin_step()
        loss = rank.backward(rank.model, batch)
        rank.optimizer.step()
        rank.optimizer.zero_grad()
        rank.end_step()
        if not learner.step(tokens=BATCH * LENGTH, loss=loss):
            break


def train_ddp(folder, seed):
    """Resumes from the checkpoint of the previous step. Writing it is part of the padded step, so it costs nothing."""
    rank, done, checkpoint = Rank(folder, seed, 0, is_sharded=False), 0, folder / "checkpoint"
    with contextlib.suppress(FileNotFoundError):
        done, weights, state = torch.load(checkpoint)
        rank.model.load_state_dict(weights)
        rank.optimizer.load_state_dict(state)
    model = nn.parallel.DistributedDataParallel(rank.model, forward_sync_buffers=False, init_sync=False)
    for number, batch in enumerate(rank.loader(1000 * done + seed), done + 1):
        rank.begin_step()
        if rank.is_leader:
            save((number - 1, rank.model.state_dict(), rank.optimizer.state_dict()), checkpoint)
        rank.backward(model, batch)
        rank.optimizer.step()
        rank.optimizer.zero_grad()
        rank.end_step(number=number)


def train_torchft(folder, seed):
    """Fault-tolerant HSDP: FSDP2 within a replica group, and an all-reduce across groups at every step."""
    rank = Rank(folder, seed, int(os.environ["REPLICA_GROUP_ID"]), is_sharded=True)
    shards = []
    for parameter in rank.model.parameters():
        moments = {name: torch.zeros_like(parameter) for name in ("exp_avg", "exp_avg_sq")}
        state = rank.optimizer.state[parameter] = {"step": torch.tensor(0.0), **moments}
        shards += [state["step"], *(tensor.detach().to_local() for tensor in (parameter, *moments.values()))]

    def heal(received):
        for shard, value in zip(shards, received, strict=True):
            shard.copy_(value)

    socket.gethostname = lambda: "127.0.0.1"  # The address that torchft's checkpoint server advertises.
    manager = torchft.Manager(pg=torchft.ProcessGroupGloo(timeout=TIMEOUT), load_state_dict=heal,
                              state_dict=lambda: shards, min_replica_size=1, replica_id=f"group_{rank.group}",
                              hostname="127.0.0.1", timeout=TIMEOUT, init_sync=False)  # All begin with equal weights.
    rank.model.set_all_reduce_hook(lambda gradients: manager.allreduce(gradients).wait())
    optimizer = torchft.Optimizer(manager, rank.optimizer)
    for batch in rank.loader(1000 * int(os.environ["GROUPS_STARTED"]) + seed):
        rank.begin_step()
        optimizer.zero_grad()
        rank.backward(rank.model, batch)
        is_participating, before = manager.is_participating(), manager.current_step()
        optimizer.step()
        rank.end_step(counts=is_participating and manager.current_step() > before)


def main(arguments):
    program, *rest = arguments
    if program == "torchrun":
        torch.distributed.run.main(rest)
    else:
        train = {"diloco": train_diloco, "ddp": train_ddp, "torchft": train_torchft}[program]
        train(pathlib.Path(rest[0]), int(rest[1]))
