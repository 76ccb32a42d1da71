#!/usr/bin/env python3
"""What a PyTorch learner's steps cost beside the training: a model of 100 million parameters, sharded by FSDP2 over two
processes on this machine, and a syncer.

    bench_pytorch.py --build DIR [--steps 60]

Figures go to build/results/pytorch.json. Each is the median time that `learner.step` takes, and its share of a whole
step. The processes meet before it, so that it does not count who was slower at training.
    idle_step_overhead   nothing is due: one small message to the other process
    due_step_stall       a fragment is handed in, or a new one taken"""
import argparse
import json
import os
import pathlib
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "integration"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"))
from figures import note  # noqa: E402
from lib.ensemble import Ensemble, manifest  # noqa: E402

WIDTH, LAYERS, VOCABULARY, LENGTH, BATCH = 768, 12, 16384, 64, 2
PROCESSES, FRAGMENTS, INTERVAL = 2, 24, 120  # An exchange spreads over three steps, and some must be idle.


def train(out, meet, steps):
    """One process: notes for each step (seconds of it, seconds in learner.step, whether a fragment was due)."""
    import torch
    import torch.distributed as dist
    from torch.distributed.fsdp import fully_shard

    import diloco
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=f"file://{meet}", rank=int(os.environ["RANK"]), world_size=PROCESSES)
    torch.manual_seed(1)
    embed = torch.nn.Embedding(VOCABULARY, WIDTH)
    blocks = [torch.nn.TransformerEncoderLayer(WIDTH, 12, 4 * WIDTH, 0.0, batch_first=True, norm_first=True) for _ in range(LAYERS)]
    model = torch.nn.Sequential(embed, *blocks, torch.nn.Linear(WIDTH, VOCABULARY, bias=False))
    model[-1].weight = embed.weight
    for block in blocks:
        fully_shard(block)
    fully_shard(model)
    learner = diloco.Learner(model)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
    due = []
    obey = learner._exchange.obey
    learner._exchange.obey = lambda *order: (due.append(1), obey(*order))[1]
    notes = []
    for _ in range(steps):
        begin = time.perf_counter()
        tokens = torch.randint(VOCABULARY, (BATCH, LENGTH + 1))
        loss = torch.nn.functional.cross_entropy(model(tokens[:, :-1]).flatten(0, 1), tokens[:, 1:].flatten())
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        trained = time.perf_counter()
        dist.barrier()
        due.clear()
        met = time.perf_counter()
        learner.step(tokens=BATCH * LENGTH, loss=loss)
        end = time.perf_counter()
        notes.append((trained - begin, end - met, len(due)))
    learner.close()
    pathlib.Path(out).write_text(json.dumps({"parameters": sum(p.numel() for p in model.parameters()), "notes": notes}))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("--steps", type=int, default=60)
    parser.add_argument("--train", nargs=2)
    options = parser.parse_args()
    if options.train:
        train(*options.train, options.steps)
        return
    job = manifest("unused", "torch", training={"tokenBudget": 10**12}, sync={"fragments": FRAGMENTS, "interval": INTERVAL})
    del job["spec"]["training"]["model"], job["spec"]["training"]["data"]
    with Ensemble(options.build, job, text=False) as e:
        e.start_syncers()
        os.environ.update(DILOCO_JOB="torch", DILOCO_ENDPOINTS=e.endpoints(), DILOCO_TOKEN_FILE=str(e.token_file),
                          DILOCO_LIBRARY=str(options.build.resolve() / "lib" / "libdiloco.so"), WORLD_SIZE=str(PROCESSES))
        for rank in range(PROCESSES):
            os.environ["RANK"] = str(rank)
            e.start(f"rank-{rank}", [sys.executable, __file__, "--steps", options.steps, "--train", e.folder / f"out-{rank}",
                                     e.folder / "meet"])
        for rank in range(PROCESSES):
            e.wait_exit(f"rank-{rank}", 60 + 10 * options.steps)
        found = json.loads((e.folder / "out-0").read_text())
    notes = found["notes"][2:]  # The first steps take memory.
    step = statistics.median(training for training, _, _ in notes)
    lines = [{"name": "pytorch_step", "value": 1000 * step, "unit": "ms"}]
    for name, wanted in (("idle_step_overhead", False), ("due_step_stall", True)):
        times = [spent for _, spent, due in notes if (due > 0) == wanted]
        print(f"{name}: {len(times)} steps, {found['parameters'] / 1e6:.0f} million parameters, {1000 * max(times):.1f} ms at most")
        spent = statistics.median(times)
        lines.append({"name": name, "value": 1000 * spent, "min": 1000 * min(times), "max": 1000 * max(times), "unit": "ms",
                      "ratio": spent / step, "ratio_to": "pytorch_step"})
    note(options.build, "pytorch", lines)


if __name__ == "__main__":
    main()
