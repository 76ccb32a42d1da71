#!/usr/bin/env python3
"""A joiner gets the optimizer state in windows, from a donor that keeps training and is sharded differently.
Ranks on two hosts find each other. Runs in network namespaces of its own."""
import concurrent.futures
import ctypes
import functools
import os
import queue
import socket
import time

from lib.ensemble import check, main
from lib.shaped import Link, enter

enter()  # It starts this program again, so it comes before the expensive imports.

from lib.torch_jobs import LOSSLESS, Job, diloco, shard, torch

# isort: split
from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module

from diloco._model import unexchanged
from diloco._runtime import control
from diloco._core import handover, state_files

SHAPES = [(301, 67), (2,), (40, 3, 5), (97, 101)]
CLONE_NEWUTS = 0x04000000


class Stamping(torch.optim.Optimizer):
    """Each element of its state tells its position and the step at which it was copied."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.0})

    def step(self):
        for own in self.param_groups[0]["params"]:
            state = self.state[own]
            stamp = state.get("stamp", torch.zeros_like(own)) + 1
            state.update(stamp=stamp, position=own.detach() * 1024 + stamp, step=state.get("step", torch.zeros(())) + 1)


def learn(is_donor):
    """Returns the steps that the state came from."""
    handover.WINDOW_BYTES, state_files.CHUNK_BYTES = 32 << 10, 36 << 10
    model = torch.nn.Module()
    for i, shape in enumerate(SHAPES):
        positions = torch.arange(torch.Size(shape).numel()).view(shape)
        model.register_parameter(f"weight{i}", torch.nn.Parameter(positions / 1024))
    model = shard(model) if "RANK" in os.environ else model
    optimizer, steps = Stamping(model.parameters()), set()
    scaler = torch.amp.GradScaler("cpu", init_scale=8 if is_donor else 2)
    with diloco.Learner(model, optimizer=optimizer) as learner:
        check(scaler.get_scale() == 8, "this rank did not get the donor's scale")
        for state in optimizer.state.values():
            stamp, position = (unexchanged.whole(state[key]).flatten() for key in ("stamp", "position"))
            check(torch.equal(position - stamp, torch.arange(len(stamp))), "an element's values are from two steps")
            check(state["step"] == stamp[0], f"the count {state['step']} belongs to step {stamp[0]}")
            steps.update(stamp.tolist())
        while is_donor and not learner.ended:
            optimizer.step()
            time.sleep(0.05)
            learner.step(tokens=1)
    return sorted(steps)


def test_state_is_streamed_between_shardings(build):
    with Job(build, learners=3, quorum=1, broadcastCompression="none", warmup={"steps": 0}) as job:
        job.fork_learner("donor", 0, functools.partial(learn, True), ranks=3)
        job.until(lambda: job.learner(0)["step"] > 2, "the donor's first steps")
        for ranks in (1, 2):
            job.fork_learner(f"joiner{ranks}", ranks, functools.partial(learn, False), ranks)
        for name in ("joiner1.0", "joiner2.0", "joiner2.1"):
            steps = job.result(name)
            check(len(steps) == 9 and steps[0] > 2, f"{name}: each window is from another step: {steps}")
        job.stop_job()
        job.result("donor.0")
        job.wait_exit("syncer-0", 60)
        job.start_syncers()
        saved = job.train(functools.partial(learn, False), "resumed")
        check(len(saved) == 1 and saved[0] >= steps[-1], f"the file is written and read in chunks of one step: {saved}")


def on_two_hosts():
    """Both hosts' names resolve to loopback, and so does the rendezvous address on the first one."""
    libc, is_far = ctypes.CDLL(None), os.environ["RANK"] == "1"
    check(libc.unshare(CLONE_NEWUTS) == 0, "no namespace for the host name")
    socket.sethostname("localhost")
    if is_far:
        check(libc.setns(os.open("/run/netns/far", os.O_RDONLY), 0) == 0, "cannot enter the other network")
        os.environ["MASTER_ADDR"] = Link.near
    os.environ["GLOO_SOCKET_IFNAME"] = "far0" if is_far else "near0"  # Stands in for NCCL, which finds its interface.
    torch.distributed.init_process_group("gloo")
    del os.environ["GLOO_SOCKET_IFNAME"]
    mesh = torch.distributed.init_device_mesh("cpu", (2,))
    model = parallelize_module(torch.nn.Linear(8, 8), mesh, ColwiseParallel())
    with diloco.Learner(model) as learner:
        while learner.step(tokens=10):
            time.sleep(0.01)


def test_tensor_parallel_ranks_on_two_hosts(build):
    """They connect without a setting, and the batch that both see counts once."""
    with Link("1gbit"), Job(build, learners=1, **LOSSLESS) as job:
        job.fork_learner("learner", 0, on_two_hosts, ranks=2)
        seen = job.until(lambda: (now := job.learner(0))["step"] > 3 and now, "some steps")
        check(seen["tokens"] == 10 * seen["step"], f"{seen}")


def test_control_connections_admit_only_the_learners_ranks(_build):
    offers = queue.Queue()

    def offer(own):
        with socket.create_connection(own[0]) as stranger:
            stranger.sendall(control.GREETING.pack(bytes(16), 1))
        socket.create_connection(own[0]).close()
        for _ in range(2):
            offers.put([own])

    def connect(rank):
        return control.Control(rank, 3, "127.0.0.1", 60, offer if rank == 0 else lambda _: offers.get(timeout=60))

    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        controls = list(pool.map(connect, range(3)))
        gathered = list(pool.map(lambda rank: controls[rank].gather(b"%d" % rank), (2, 0, 1)))
        check(gathered == [b"012"] * 3, f"{gathered}")
        long_message = os.urandom(16 << 20)
        received = pool.map(control.Control.receive, controls[1:])
        controls[0].send(long_message)
        check(list(received) == [[long_message]] * 2, "a message longer than the sockets' buffers was damaged")
    del controls[1]
    try:
        controls[0].receive()
    except ConnectionError:
        return
    check(False, "rank 0 did not notice that a rank has ended")


if __name__ == "__main__":
    main([test_state_is_streamed_between_shardings, test_tensor_parallel_ranks_on_two_hosts,
          test_control_connections_admit_only_the_learners_ranks])
