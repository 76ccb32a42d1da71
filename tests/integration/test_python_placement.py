#!/usr/bin/env python3
"""Where a learner keeps its copies of the weights, on a simulated CUDA device (lib/cuda) of limited size."""
import contextlib
import ctypes
import functools
import os
import random
import time
from unittest import mock

from lib import cuda

cuda.preload()

from lib.ensemble import check, main, wait
from lib.torch_jobs import Job, diloco, torch

# isort: split
import test_python_exchange as exchange_tests

from diloco import parameters, ranks
from diloco._core.library import APPLY, MERGED, PUSH, REBASE, STAGE
from diloco._exchange import devices, memory, shard_exchange
from lib.cuda.kernels import runtime

LAYERS, WIDTH = 24, 1024
PARAMETERS = LAYERS * WIDTH * WIDTH
MEMORY, USED, PINNED = (ctypes.c_uint64.in_dll(runtime, f"fake_{name}") for name in ("memory", "used", "pinned"))


def train(dtype, room, spare=40 * PARAMETERS, tidies=False, steps=12):
    """Train with steps that leave `room(step)` bytes per parameter of the device. Return where the copies were after
    each step, and the pinned bytes per parameter."""
    model = torch.nn.ParameterList([torch.zeros(WIDTH, WIDTH, dtype=dtype, device="cuda") for _ in range(LAYERS)])
    optimizer, places, pinned = torch.optim.SGD(model.parameters(), 1.0), [], []
    MEMORY.value = USED.value + spare
    with diloco.Learner(model, optimizer=optimizer) as learner:
        for step in range(steps):
            with contextlib.suppress(torch.OutOfMemoryError) if room(step) < 0 else contextlib.nullcontext():
                torch.empty(int(spare - room(step) * PARAMETERS), dtype=torch.uint8, device="cuda")  # Activations.
            torch._foreach_add_([one.detach() for one in model], 2**-4)
            if tidies:
                torch.cuda.empty_cache()
                torch.cuda.reset_peak_memory_stats()
            learner.step(tokens=1)
            places.append("device" if learner._exchange.placement.on_device else "host")
            pinned.append(PINNED.value / PARAMETERS)
        wait(lambda: learner.step(tokens=1) and learner.info.updates_total > LAYERS + 4, 60, "merged pushes")
        for one in model:
            check((one[::64].cpu().float() - steps * 2**-4).abs().max() < 0.01, "the weights have lost steps")
        return places, pinned


def in_job(build, script):
    with Job(build, learners=1, fragments=LAYERS, interval=LAYERS, warmup={"steps": 0},
             outerOptimizer={"type": "sgd"}) as job:
        result = job.train(script)
        check("warning" not in job.log("learner.0").lower(), job.log("learner.0"))
        return result


def test_a_script_that_fills_the_device_fits_in_a_job(build):
    for dtype in (torch.bfloat16, torch.float32):
        places, _ = in_job(build, functools.partial(train, dtype, lambda _: 2))
        check(set(places) == {"host"}, f"{dtype}: {places}")


def test_a_script_that_hides_its_peak_fits_too(build):
    places, _ = in_job(build, functools.partial(train, torch.float32, lambda _: 2, tidies=True))
    check(set(places) == {"host"}, f"{places}")


def test_the_copies_use_the_room_that_the_script_leaves(build):
    places, pinned = in_job(build, functools.partial(train, torch.float32, lambda _: 16))
    check(places == ["host"] + ["device"] * 11, f"{places}")
    check(pinned[0] - pinned[1] > 2, f"the move has not given the base copy's host memory back: {pinned}")


def test_the_copies_make_room_when_the_script_grows(build):
    """It takes most of what is left, or recovers from an allocation that fails. Then it takes nearly everything."""
    for growth in (6, -100):
        rooms = [16] * 5 + [growth, 2, 2] + [16] * 4
        places, _ = in_job(build, functools.partial(train, torch.float32, rooms.__getitem__))
        check(places == ["host"] + ["device"] * 4 + ["host"] * 7, f"{growth}: {places}")


def test_large_copies_leave_room_for_a_sudden_peak(build):
    rooms = [16] * 8 + [2] * 4
    places, _ = in_job(build, functools.partial(train, torch.float32, rooms.__getitem__, 20 * PARAMETERS))
    check(set(places) == {"host"}, f"{places}")


def test_an_evaluator_uses_the_room_that_it_leaves(build):
    def evaluate():
        evaluator, places = diloco.Evaluator(torch.nn.Linear(8, 8).cuda()), []
        while len(places) < 3 and evaluator.wait():
            evaluator.report(1.0)
            places.append(evaluator._exchange.placement.on_device)
        return places

    def learn():
        model = torch.nn.Linear(8, 8)
        with diloco.Learner(model) as learner:
            while learner.step(tokens=1):
                model.bias.detach().add_(1e-3)
                time.sleep(0.01)

    with Job(build, learners=1) as job:
        job.fork_learner("learner", 0, learn)
        job.until(lambda: job.status()["round"] > 0, "a round")
        job.fork_learner("evaluator", -1, evaluate)
        check(job.result("evaluator.0") == [False, True, True], job.result("evaluator.0"))


def test_the_copies_begin_on_the_device_if_the_host_is_short(build):
    def script():
        with mock.patch.object(memory, "host_memory_left", return_value=3 * PARAMETERS):
            return train(torch.float32, lambda _: 16)

    places, _ = in_job(build, script)
    check(set(places) == {"device"}, f"{places}")


def exchange_randomly(seed, place):
    """Return the pushes and the weights of a model of mixed types. `place` None moves the copies between tasks."""
    os.environ["DILOCO_BASE_COPY"], rng, moves = place or "", random.Random(seed), random.Random(seed)
    torch.manual_seed(seed)
    shapes = [((32, 64), torch.bfloat16), ((300,), torch.float32), ((16, 48), torch.float16), ((7,), torch.bfloat16)]
    model = torch.nn.ParameterList([torch.randn(shape).to("cuda", dtype) for shape, dtype in shapes])
    exchange = shard_exchange.ShardExchange(parameters.exchanged(model, in_place=set(map(id, model))), ranks.Ranks())
    runs, pushes = [(index, 0, one.numel()) for index, one in enumerate(model)], []
    count = sum(-(-one.numel() // 256) * 256 for one in model)

    def run(kind, data, **fields):
        exchange.lead(exchange_tests.make_task(runs, kind, data.view(torch.uint8), **fields))
        for one in model:
            one.detach().add_(torch.randn(one.shape).to(one) / 64)
        if moves.random() < 0.5 and not exchange.placement.on_device:
            exchange._prefetch()
        if place is None and pushes and moves.random() < 0.5:
            exchange._move_copies(exchange.device)

    for flags in (0, *[REBASE | MERGED] * 6):
        if flags:
            pushes.append(torch.empty(count))
            run(PUSH, pushes[-1], side=rng.choice((0, 128)))
        update = torch.randn(count)
        run(STAGE, update, flags=flags)
        run(APPLY, update, flags=flags)
    return [one.tolist() for one in (*pushes, *model)]


def test_the_place_of_the_copies_changes_no_bit(build):
    with Job(build) as job:
        for seed in range(2):
            device, host, moving = (job.call(functools.partial(exchange_randomly, seed, place))
                                    for place in ("device", "host", None))
            check(device == host == moving, f"seed {seed}: {device == host}, {device == moving}")


def test_offloaded_weights_keep_their_copies_off_the_device(build):
    def device_of_exchange():
        model = torch.nn.Linear(4, 4)
        model.register_buffer("mask", torch.ones(4, device="cuda"))
        return isinstance(shard_exchange.ShardExchange(parameters.exchanged(model), ranks.Ranks()).device, devices.Cuda)

    with Job(build) as job:
        check(job.call(device_of_exchange) is False, "a buffer has drawn the copies onto the device")


if __name__ == "__main__":
    main([test_the_place_of_the_copies_changes_no_bit, test_a_script_that_fills_the_device_fits_in_a_job,
          test_the_copies_use_the_room_that_the_script_leaves, test_the_copies_make_room_when_the_script_grows,
          test_large_copies_leave_room_for_a_sudden_peak, test_an_evaluator_uses_the_room_that_it_leaves,
          test_a_script_that_hides_its_peak_fits_too, test_the_copies_begin_on_the_device_if_the_host_is_short,
          test_offloaded_weights_keep_their_copies_off_the_device])
