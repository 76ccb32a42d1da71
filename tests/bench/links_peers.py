#!/usr/bin/env python3
"""Measures the time to the same validation loss on slow links, beside PyTorch DDP and torchft's streaming DiLoCo.

All methods run the same PyTorch model, batches and inner optimizer on four hosts behind the same emulated links, with
steps padded by sleep. DDP reduces gradients in bfloat16, and its loss after DDP_STEPS is the target. torchft gets the
best result of a grid whose settings all run for the same time; this project runs without `sync` settings. Time counts
from the first step of learner 0, whose snapshots are evaluated afterwards. bench_links.py runs this program."""
import argparse
import concurrent.futures
import contextlib
import copy
import datetime
import itertools
import math
import multiprocessing
import os
import pathlib
import sys
import time

import torch
from torch import distributed, nn

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / folder) for folder in ("tests/integration", "worker/python", "docs/examples")]
from figures import note
from lib import shaped, wan
from lib.ensemble import Ensemble, check, manifest
from text import LENGTH, Text
from train import Model

LEARNERS, BATCH, STEP_SECONDS, LEARNING_RATE = 4, 4, 0.15, 0.006
DDP_STEPS, STEPS, SNAPSHOT_STEPS = 200, 480, 10
TORCHFT_SECONDS = 160
LINK = wan.Shape(0.7, 0.7, rtt_ms=24)
# Interval, delay, outer learning rate and outer momentum.
TORCHFT_GRID = [f"torchft:{schedule}:{outer}" for schedule in ("24:4", "48:8", "48:23", "96:24", "96:47")
                for outer in ("1:0", "0.7:0.7")]
# Importing PyTorch in every learner would take the CPU from the methods that run meanwhile.
FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload(["torch", "torch._dynamo"])


def make_model():
    torch.manual_seed(1)
    return Model(width=48, layers=2, heads=2)


def halves(model):
    """The model as two fragments, which torchft wants as separate modules."""
    half = len(model.blocks) // 2
    rest = nn.ModuleList([model.embed, *model.blocks[half:], model.norm, model.head])
    rest.register_parameter("place", model.place)
    return [nn.ModuleList(model.blocks[:half]), rest]


def join_torchft(model, optimizer, number, address, interval, delay, rate, momentum):
    """Makes the optimizer's step run torchft's streaming DiLoCo. The caller must keep the result alive."""
    from torch.distributed import TCPStore
    from torchft.local_sgd import DiLoCo
    from torchft.manager import Manager
    from torchft.process_group import ProcessGroupGloo
    limit = datetime.timedelta(seconds=60)
    store = TCPStore(address, 0, is_master=True, wait_for_workers=False)
    manager = Manager(pg=ProcessGroupGloo(timeout=limit), load_state_dict=model.load_state_dict,
                      state_dict=model.state_dict, min_replica_size=1, use_async_quorum=False,
                      replica_id=f"learner_{number}", store_addr=address, store_port=store.port, rank=0, world_size=1,
                      lighthouse_addr=os.environ["LIGHTHOUSE"], timeout=limit, quorum_timeout=limit, hostname=address,
                      heartbeat_interval=datetime.timedelta(seconds=1),
                      init_sync=False)  # All begin with the same weights.
    parts = halves(model)
    outer = [torch.optim.SGD(part.parameters(), lr=rate, momentum=momentum, nesterov=momentum > 0) for part in parts]
    DiLoCo(manager, parts, optimizer, outer, sync_every=interval, pin_memory=False,
           fragment_sync_delay=delay).__enter__()
    return manager, store


def loss_of(model, batch):
    return nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())


def reduce_in_bfloat16(_, bucket):
    """PyTorch's own hook for this accepts NCCL only."""
    reduced = distributed.all_reduce((bucket.buffer() / LEARNERS).bfloat16(), async_op=True).get_future()
    return reduced.then(lambda done: bucket.buffer().copy_(done.value()[0]))


def learn(method, number, host, address, folder, environment):
    wan.enter_host(host)
    os.environ.update(environment)
    os.dup2(os.open(folder / f"learner-{number}.log", os.O_WRONLY | os.O_CREAT), sys.stderr.fileno())
    torch.set_num_threads(1)
    model = trained = make_model()
    optimizer, text = torch.optim.AdamW(model.parameters(), lr=LEARNING_RATE), Text()
    store = distributed.FileStore(f"{folder}/store", LEARNERS)
    store.set(str(number), "ready")
    store.wait([str(other) for other in range(LEARNERS)])
    if method == "ddp":
        distributed.init_process_group("gloo", store=store, rank=number, world_size=LEARNERS)
        trained = nn.parallel.DistributedDataParallel(model, broadcast_buffers=False, init_sync=False)
        trained.register_comm_hook(None, reduce_in_bfloat16)
    elif method == "diloco":
        import diloco
        learner = diloco.Learner(model)
    else:
        interval, delay, rate, momentum = map(float, method.split(":")[1:])
        _kept = join_torchft(model, optimizer, number, address, int(interval), int(delay), rate, momentum)
    chance, snapshots, began = torch.Generator().manual_seed(number), [], time.monotonic()
    for step in itertools.count(1):
        due = time.monotonic() + STEP_SECONDS
        batch = torch.stack([text[index] for index in torch.randint(len(text), (BATCH,), generator=chance)])
        loss_of(trained, batch).backward()
        time.sleep(max(0, due - time.monotonic()))  # DDP's all-reduce overlaps the whole padded step.
        optimizer.step()
        optimizer.zero_grad()
        if method == "diloco":
            learner.step(tokens=BATCH * LENGTH)
        if number == 0 and step % SNAPSHOT_STEPS == 0:
            snapshots.append((time.monotonic() - began, copy.deepcopy(model.state_dict())))
            if method.startswith("torchft") and snapshots[-1][0] >= TORCHFT_SECONDS:
                break
        if step == {"ddp": DDP_STEPS, "diloco": STEPS}.get(method):
            break
    if number == 0:
        torch.save(snapshots, f"{folder}/snapshots")
        store.set("done", "yes")
    store.wait(["done"], datetime.timedelta(minutes=10))
    os._exit(0)  # torchft's threads would wait for the others.


def train(build, method):
    """Returns the snapshots of learner 0 with their times."""
    spec = manifest("unused", "peers")
    spec["spec"].update(sync={}, learners={"replicas": LEARNERS},
                        training={"tokenBudget": (STEPS + 20) * LEARNERS * BATCH * LENGTH})
    with contextlib.ExitStack() as stack:
        hosts = [stack.enter_context(wan.Host(LINK)) for _ in range(LEARNERS)]
        job = stack.enter_context(Ensemble(build, spec, text=False))
        environment = {"GLOO_SOCKET_IFNAME": wan.DEVICE}
        if method == "diloco":
            job.start_syncer(listen=f"{wan.HUB}:0")
            environment.update(DILOCO_JOB="peers", DILOCO_ENDPOINTS=job.endpoints(),
                               DILOCO_TOKEN_FILE=str(job.token_file), DILOCO_LIBRARY=f"{build}/lib/libdiloco.so")
        elif method != "ddp":
            from torchft._torchft import LighthouseServer
            lighthouse = LighthouseServer(bind=f"{wan.HUB}:0", min_replicas=LEARNERS)
            stack.callback(lighthouse.shutdown)
            environment["LIGHTHOUSE"] = f"http://{wan.HUB}:{lighthouse.address().rpartition(':')[2]}"
        learners = [FORKS.Process(target=learn, args=(method, number, host.name, host.address, job.folder, environment))
                    for number, host in enumerate(hosts)]
        for learner in learners:
            learner.start()
            stack.callback(learner.kill)
        learners[0].join(1800)
        check(learners[0].exitcode == 0, f"{method} did not finish")
        return torch.load(job.folder / "snapshots")


@torch.no_grad()
def loss_curve(snapshots, batch):
    model, curve = make_model(), []
    for seconds, state in snapshots:
        model.load_state_dict(state)
        curve.append((seconds, loss_of(model, batch).item()))
    return curve


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("--torchft", nargs="+", default=TORCHFT_GRID, metavar="torchft:INTERVAL:DELAY:RATE:MOMENTUM")
    parser.add_argument("--target", type=float, help="DDP's loss from an earlier run, to leave DDP out")
    options = parser.parse_args()
    ddp = [] if options.target else ["ddp"]
    shaped.enter()
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        runs = {method: pool.submit(train, options.build, method) for method in (*ddp, "diloco", *options.torchft)}
    validation = Text(validation=True)
    batch = torch.stack([validation[index] for index in range(0, len(validation), len(validation) // 64)])
    curves = {method: loss_curve(run.result(), batch) for method, run in runs.items()}
    target = options.target or curves["ddp"][-1][1]
    times = {method: min((seconds for seconds, loss in curve if loss <= target), default=math.inf)
             for method, curve in curves.items()}
    for method, curve in curves.items():
        print(f"{method:24} loss {target:.3f} at {times[method]:.1f} s, {curve[-1][1]:.3f} at {curve[-1][0]:.1f} s "
              f"after {len(curve) * SNAPSHOT_STEPS} steps")
    times["torchft"] = min(times[method] for method in options.torchft)
    check(times["diloco"] < math.inf, "this project did not reach DDP's loss: raise STEPS")
    check(times["torchft"] < math.inf, "torchft did not reach DDP's loss: raise TORCHFT_SECONDS")
    note(options.build, "links", [
        *({"name": f"links_seconds_{method}", "value": times[method], "unit": "s"}
          for method in ("diloco", *ddp, "torchft")),
        *({"name": f"links_speedup_{peer}", "value": times[peer] / times["diloco"], "unit": "times",
           "ratio": times[peer] / times["diloco"], "ratio_to": "links_seconds_diloco"} for peer in (*ddp, "torchft"))])


if __name__ == "__main__":
    main()
