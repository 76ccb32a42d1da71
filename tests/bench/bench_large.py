#!/usr/bin/env python3
"""Measures what the exchange costs a large sharded learner, beside torchft.

A Transformer is sharded by FSDP2 over four CPU ranks, with gradients and AdamW state. A sleep replaces the GPU's
compute, and weights move by synthetic steps. The job has no `sync` settings. Stalls are timed after its warm-up, in
which learners may wait by design. Figures go to build/results/large.json:

    stall_over_copy      time from the first rank's call of learner.step to the last one's return, per exchange, over
                         the time in which all ranks copy their shard of a fragment out and back
    stall_cpu_over_copy  the same in CPU time of the busiest training thread, which leaves out waiting for a free core
    rank0_memory         peak resident memory of rank 0 in the whole run, over the other ranks' mean
    donor_memory         peak of the worst rank while a joiner is served, over its peak in the interval before
    steps_kept           share of the steps that the final weights contain, in a second run with the outer optimizer
                         `sgd`, because the default's momentum amplifies these constant steps"""
import argparse
import datetime
import functools
import json
import os
import pathlib
import re
import statistics
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests" / "integration"), str(ROOT / "worker" / "python")]
from figures import note
from lib.ensemble import check
from lib.warm import WarmJob

# isort: split
import diloco
import torch
import torch._dynamo
from torch import distributed, nn
from torch.distributed.fsdp import fully_shard

RANKS, LAYERS, FRAGMENTS, WORDS = 4, 24, 24, 16384
SIZES = {"40m": (352, 0.15), "400m": (1152, 0.8)}  # The model's width, and the seconds of a step.
STEPS, STEP_TOKENS = 256, 1024
SETTLING = 8  # Steps in which the exchange fills its buffers.
MEASURED = slice(STEPS * 5 // 8 + SETTLING, STEPS * 5 // 8 + SETTLING + FRAGMENTS)  # The warm-up takes 5/8 of a job.
TICK = 2.0 ** -12  # Each step adds it to the first element of every shard.
METHODS = ("current", "sgd", "torchft")
YARDSTICKS = {"stall_over_copy": "the copy", "stall_cpu_over_copy": "the copy", "rank0_memory": "the other ranks",
              "donor_memory": "the usual peak", "steps_kept": "all steps"}


def transformer(width):
    with torch.device("meta"):
        return nn.Sequential(nn.Embedding(WORDS, width),
                             *(nn.TransformerEncoderLayer(width, 8, 4 * width) for _ in range(LAYERS)))


def shards(module):
    return [parameter.detach().to_local().view(-1) for parameter in module.parameters()]


def sharded(width):
    distributed.init_process_group("gloo")
    model, mesh = transformer(width), distributed.init_device_mesh("cpu", (RANKS,))
    for module in (*model, model):
        fully_shard(module, mesh=mesh)
    for shard in shards(model.to_empty(device="cpu")):
        shard.uniform_(-0.03, 0.03)[0] = 0
    return model


def timed(function):
    """Calls a function on all ranks at once. Returns its start, its end and the thread's CPU time."""
    distributed.barrier()
    began, cpu = time.monotonic(), time.thread_time()
    function()
    return began, time.monotonic(), time.thread_time() - cpu


def seconds(ranks):
    """Sums the results of `timed`, by rank and call, to wall-clock time and the largest CPU time."""
    wall = sum(max(end for _, end, _ in call) - min(began for began, _, _ in call) for call in zip(*ranks))
    return wall, max(sum(cpu for _, _, cpu in calls) for calls in ranks)


def time_copies(model):
    """Copies the whole model out and back, a layer at a time."""
    buffer = torch.zeros(max(sum(map(len, shards(layer))) for layer in model))

    def copy(pairs):
        for shard, place in pairs:
            place.copy_(shard)
        for shard, place in pairs:
            shard.copy_(place)

    times = []
    for own in map(shards, model):
        sizes = [len(shard) for shard in own]
        time.sleep(0.02)
        times.append(timed(functools.partial(copy, list(zip(own, buffer[:sum(sizes)].split(sizes))))))
    return times


def train(width, pause):
    model = sharded(width)
    optimizer, copies, own = torch.optim.AdamW(model.parameters()), time_copies(model), shards(model)
    with diloco.Learner(model, optimizer=optimizer) as learner:
        gradients, steps, updates = [torch.empty_like(shard).uniform_(-1e-3, 1e-3) for shard in own], [], []
        while learner.ended is None:
            due = time.monotonic() + pause
            time.sleep(pause / 4)  # The synthetic update must not take a core from ranks that are still in the call.
            for i, (shard, gradient) in enumerate(zip(own, gradients)):
                shard[0] += TICK
                if (i + len(steps)) % FRAGMENTS == 0:  # Keeps the outer gradients dense.
                    shard[1:] += gradient[1:]
            time.sleep(max(due - time.monotonic(), 0))
            steps.append(timed(lambda: learner.step(tokens=STEP_TOKENS // RANKS)))
            updates.append(learner.info.updates_applied)
        check(learner.has_result, learner.ended)
    return {"copies": copies, "steps": steps[MEASURED], "exchanges": sum(updates[MEASURED]), "peak": peak(os.getpid()),
            "kept": statistics.mean(float(shard[0]) for shard in own) / TICK / len(steps)}


def join(width):
    """Takes the donor's state and leaves. Tensors of one shape share their memory, so that the machine holds both."""
    os.environ["DILOCO_WAIT_FOR_STATE"] = "1"
    model, zeros = transformer(width), functools.cache(lambda _key, shape: torch.zeros(shape))
    model.load_state_dict({name: zeros("", own.shape) for name, own in model.state_dict().items()}, assign=True)
    optimizer = torch.optim.AdamW(model.parameters())
    for own in model.parameters():
        moments = {key: zeros(key, own.shape) for key in ("exp_avg", "exp_avg_sq")}
        optimizer.state[own] = {"step": torch.zeros(()), **moments}
    with diloco.Learner(model, optimizer=optimizer) as learner:
        return learner.info.recovered_from


def peak(pid):
    """Returns a process's peak resident memory in GB since the last call."""
    found = re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    pathlib.Path(f"/proc/{pid}/clear_refs").write_text("5")
    return int(found[1]) * 1024 / 1e9


def measure(build, width, pause, sgd=False):
    """Returns {figure: (value, unit, ratio or None)}."""
    job = WarmJob(build, STEPS * STEP_TOKENS, learners=1)
    job.job["spec"]["sync"] = {"outerOptimizer": {"type": "sgd"}} if sgd else {}
    job.job["spec"]["training"].update(batchSequences=1, model={"sequenceLength": STEP_TOKENS})
    job.job_file.write_text(json.dumps(job.job))
    with job:
        job.fork_learner("donor", 0, functools.partial(train, width, pause), RANKS)
        pids, peaks = [job.processes[f"donor.{rank}"].pid for rank in range(RANKS)], []
        for step in (MEASURED.start, MEASURED.stop):
            job.until(lambda step=step: job.learner(0)["step"] > step, f"step {step}", 600)
            peaks.append([*map(peak, pids)])
        job.fork_learner("joiner", 1, functools.partial(join, width))
        check(job.result("joiner.0", 600) == 0, "the joiner did not get the donor's state")
        peaks.append([*map(peak, pids)])
        syncer = peak(job.processes["syncer-0"].pid)
        ranks = [job.result(f"donor.{rank}", 600) for rank in range(RANKS)]
    wall, cpu = (1000 * total / ranks[0]["exchanges"] for total in seconds([rank["steps"] for rank in ranks]))
    copy_wall, copy_cpu = (1000 * total / FRAGMENTS for total in seconds([rank["copies"] for rank in ranks]))
    first, *others = map(max, *peaks, [rank["peak"] for rank in ranks])
    growth, serving = max((now / usual, now) for usual, now in zip(peaks[1], peaks[2]))
    kept = statistics.mean(rank["kept"] for rank in ranks)
    return {"stall_over_copy": (wall, "ms", wall / copy_wall), "stall_cpu_over_copy": (cpu, "ms", cpu / copy_cpu),
            "copy": (copy_wall, "ms", None), "exchanges": (ranks[0]["exchanges"], "per 24 steps", None),
            "rank0_memory": (first, "GB", first / statistics.mean(others)), "donor_memory": (serving, "GB", growth),
            "syncer_memory": (syncer, "GB", None), **({"steps_kept": (kept, "share", kept)} if sgd else {})}


def train_with_torchft(width, pause):
    """Streaming DiLoCo with a fragment per step. Its one replica sends nothing, which favors it."""
    from torchft._torchft import LighthouseServer
    from torchft.local_sgd import DiLoCo
    from torchft.manager import Manager
    from torchft.process_group import ProcessGroupGloo
    model, limit = sharded(width), datetime.timedelta(seconds=120)
    copies, lighthouse = time_copies(model), LighthouseServer(bind="127.0.0.1:0", min_replicas=1)  # Rank 0's is used.
    manager = Manager(pg=ProcessGroupGloo(timeout=limit), load_state_dict=None, state_dict=None, min_replica_size=1,
                      use_async_quorum=False, timeout=limit, hostname="127.0.0.1", init_sync=False,
                      lighthouse_addr="http://127.0.0.1:" + lighthouse.address().rpartition(":")[2])
    parts, steps = [model[:2], *model[2:]], []
    inner = torch.optim.SGD([nn.Parameter(torch.zeros(1))])  # Its step runs only torchft's hooks.
    with DiLoCo(manager, parts, inner, [torch.optim.SGD(part.parameters(), lr=1) for part in parts],
                sync_every=FRAGMENTS, pin_memory=False):
        for _ in range(SETTLING + FRAGMENTS):
            time.sleep(pause)
            steps.append(timed(inner.step))
    check(manager.current_step() == len(steps), f"torchft committed {manager.current_step()} exchanges")
    distributed.barrier()
    manager.shutdown(wait=False)
    return {"copies": copies, "steps": steps[SETTLING:]}


def measure_torchft(build, width, pause):
    with WarmJob(build) as job:
        job.fork_learner("torchft", 0, functools.partial(train_with_torchft, width, pause), RANKS)
        ranks = [job.result(f"torchft.{rank}", 600) for rank in range(RANKS)]
    stalls, copies = (seconds([rank[key] for rank in ranks]) for key in ("steps", "copies"))
    return {name: (1000 * stall / FRAGMENTS, "ms", stall / copy)
            for name, stall, copy in zip(("stall_over_copy", "stall_cpu_over_copy"), stalls, copies)}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("--sizes", nargs="+", choices=SIZES, default=SIZES)
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=METHODS)
    options, stalls = parser.parse_args(), {}
    methods = {"current": functools.partial(measure, options.build),
               "sgd": functools.partial(measure, options.build, sgd=True),
               "torchft": functools.partial(measure_torchft, options.build)}
    print("CPU ranks; a sleep replaces the GPU's compute")
    for method in options.methods:
        suffix = "" if method == "current" else f"_{method}"
        for size in options.sizes:
            figures, ending = methods[method](*SIZES[size]), suffix if size == "400m" else f"{suffix}_{size}"
            note(options.build, "large", [
                {"name": f"large_{name}{ending}", "value": value, "unit": unit,
                 **({} if ratio is None else {"ratio": ratio, "ratio_to": YARDSTICKS[name]})}
                for name, (value, unit, ratio) in figures.items()])
            stalls[size] = figures["stall_over_copy"][0]
        if len(stalls) == len(SIZES):
            growth = stalls["400m"] / stalls["40m"]
            note(options.build, "large", [{"name": f"large_stall_growth{suffix}", "value": growth, "unit": "times"}])


if __name__ == "__main__":
    main()
