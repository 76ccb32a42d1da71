#!/usr/bin/env python3
"""A model that is sharded with FSDP2. Run it alone, or as the learners of a job, with two ranks each:

    torchrun --nproc-per-node 2 train_fsdp.py
    diloco run --nproc 2 train.yaml -- python3 train_fsdp.py

Arguments: a text file, and optionally a folder for the weights. crds/samples/sharded.yaml starts it on a cluster.
The lines marked with (+) make it a learner. Outside a job they do nothing."""
import itertools
import math
import os
import sys

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.checkpoint.state_dict import StateDictOptions, get_model_state_dict
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.utils.data import DataLoader, DistributedSampler

import diloco  # (+)
from text import Text
from train import Model


def save(model, folder):
    """Gathers the model on rank 0 and saves it. All learners end with the same weights, so it does not matter whose
    file stays. The job's export has them too, so omit the folder for a large model."""
    whole = get_model_state_dict(model, options=StateDictOptions(full_state_dict=True, cpu_offload=True))
    if dist.get_rank() == 0:
        part = os.path.join(folder, f"model.{os.uname().nodename}")
        torch.save(whole, part)
        os.replace(part, os.path.join(folder, "model.pt"))


def passes(loader, sampler):
    """Yields batches without end. A job chooses their order itself, and covers the data once in each pass."""
    for number in itertools.count():
        sampler.set_epoch(number)
        yield from loader


def main():
    device = "cuda" if torch.cuda.is_available() else "cpu"
    if device == "cuda":
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group("nccl" if device == "cuda" else "gloo")
    mesh = init_device_mesh(device, (dist.get_world_size(),))
    torch.manual_seed(1)  # All ranks shard the same model.
    model = Model().to(device)
    for block in model.blocks:
        fully_shard(block, mesh=mesh)
    fully_shard(model, mesh=mesh)
    dataset, folder = Text(*sys.argv[1:2]), sys.argv[2] if len(sys.argv) > 2 else None
    sampler = DistributedSampler(dataset)
    loader = DataLoader(dataset, batch_size=4, sampler=sampler, drop_last=True)
    steps = len(loader)  # The length of a run without a job.
    if steps == 0:
        sys.exit("the text is too short for one batch")
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.003)
    learner = diloco.Learner(model, data=loader, optimizer=optimizer)  # (+)
    for step, batch in enumerate(passes(loader, sampler), 1):
        progress = (step - 1) / steps
        progress = learner.progress if learner.in_job else progress  # (+)
        optimizer.param_groups[0]["lr"] = 0.003 * (0.55 + 0.45 * math.cos(math.pi * progress))
        batch = batch.to(device)
        loss = nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        if step % 50 == 0 and dist.get_rank() == 0:
            print(f"step {step}  loss {loss.item():.3f}", flush=True)
        goes_on = step < steps
        goes_on = learner.step(tokens=batch[:, 1:].numel(), loss=loss) and (learner.in_job or goes_on)  # (+)
        if not goes_on:
            break
    if folder:
        save(model, folder)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
