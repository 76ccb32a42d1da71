#!/usr/bin/env python3
"""Measures a site of four learners 100 ms from its job, with real TCP and TLS. Writes build/results/regions.json.

    traffic     bytes over the link, beside a site of one learner, and the relay's memory
    copies      the same for four machines, for a model with buffers, and 500 steps after a congestion
    throughput  the site's download of the model, beside iperf3 with eight streams for as many bytes (run it alone)
    long        the same at 400 ms
    kills       the site's merged share while its relay is killed again and again
    loss        the built-in trainer's final loss at the site, beside the same learners at home

Except for the loss, learners sleep instead of computing, and the job has no sync warm-up. Other settings are the
defaults."""
from __future__ import annotations

import argparse
import array
import ctypes
import json
import operator
import os
import pathlib
import random
import sqlite3
import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

TESTS = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "integration"), str(TESTS / "experiment")]
import figures
import modes
from lib import shaped, trainer, wan
from lib.ensemble import wait
from lib.sites import Home
from sleeping import peak_bytes

Figure = dict[str, Any]
RTT_MS, LONG_RTT_MS, LOSS = 100, 400, 0.0001
WIDTH, FRAGMENTS, LEARNERS = 256, 24, 4
ROUNDS_BETWEEN_KILLS, KILL_PARAMETERS = 20, 2_000_000
COPIES_PARAMETERS, COPIES_STEP_SECONDS, BUFFERS = 3_145_728, 0.3, 4
NARROW = wan.Shape(up=4, down=4, rtt_ms=RTT_MS)  # About four times what that model needs.
RELAY_ADDRESS = "127.0.0.1:7000"  # In the site's own network namespace.
JOB = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "regions"},
       "spec": {"training": {"tokenBudget": "1000G"}, "learners": {"replicas": 1, "max": 16}, "syncer": {"shards": 1},
                "sync": {"warmup": {"steps": 0}}}}


def learn(parameters: int, step_seconds: float, buffers: int) -> None:
    """Be a learner that moves one row of each matrix in a step."""
    library, handle, error = ctypes.CDLL(os.environ["DILOCO_LIBRARY"]), ctypes.c_void_p(), trainer.Error()
    token = pathlib.Path(os.environ["DILOCO_TOKEN_FILE"]).read_bytes().strip()
    options = trainer.Options(ctypes.sizeof(trainer.Options), os.environb[b"DILOCO_JOB"],
                              os.environb[b"DILOCO_ENDPOINTS"], token, learner=int(os.environ["DILOCO_LEARNER"]),
                              log=ctypes.cast(trainer.say, ctypes.c_void_p))
    result = library.diloco_open(ctypes.byref(options), ctypes.byref(handle), ctypes.byref(error))
    shape = (ctypes.c_uint64 * 2)(parameters // (FRAGMENTS * WIDTH), WIDTH)
    matrices = [array.array("f", [0.02, -0.02]) * (shape[0] * WIDTH // 2) for _ in range(FRAGMENTS)]
    for layer, matrix in enumerate(matrices):
        address = ctypes.c_void_p(matrix.buffer_info()[0])
        result = result or library.diloco_register(handle, b"block.%d.weight" % layer, address, 2, shape, 0, layer,
                                                   ctypes.byref(error))
    biases = [(ctypes.c_float * 64)() for _ in range(buffers)]  # As the routers of a mixture of experts have.
    for layer, bias in enumerate(biases):
        result = result or library.diloco_register(handle, b"block.%d.bias" % layer, bias, 1, (ctypes.c_uint64 * 1)(64),
                                                   2, layer, ctypes.byref(error))
    result = result or library.diloco_join(handle, None, ctypes.byref(error))
    while result == 0:
        time.sleep(step_seconds)
        for matrix in matrices:
            for i in range(WIDTH):
                matrix[i] += 1e-5 * (1 + random.random())
        for bias in biases:
            bias[0] += 1e-4
        result = library.diloco_step(handle, ctypes.c_uint64(65536), ctypes.c_float(3), None, ctypes.byref(error))
    library.diloco_close(handle)
    sys.exit(error.text.decode() if result < 0 else 0)


def sleeper(parameters: int, step_seconds: float) -> list[str]:
    return ["--", sys.executable, str(pathlib.Path(__file__).resolve()), "--learn", "--parameters", str(parameters),
            "--step-seconds", str(step_seconds)]


def figure(name: str, ratio: float, ratio_to: str, **more: Any) -> Figure:
    return {"name": name, "value": ratio, "unit": "ratio", "ratio": ratio, "ratio_to": ratio_to, **more}


def await_rounds(home: Home, count: int) -> None:
    until = home.status()["round"] + count
    wait(lambda: home.status()["round"] >= until, 600, f"{count} rounds", every=0.2)


def await_pushes(home: Home, numbers: range, count: int = FRAGMENTS) -> None:
    wait(lambda: all(home.learner(number)["pushesMerged"] >= count for number in numbers), 900, "pushes", every=0.5)


def traffic(options: argparse.Namespace) -> list[Figure]:
    program = sleeper(options.parameters, options.step_seconds)
    with Home(options.build, JOB) as home:
        hosts = [home.enter_context(wan.FarHost(options.build, RTT_MS)) for _ in range(2)]

        def bytes_during(action: Callable[[], None]) -> list[dict[str, int]]:
            before = [host.count() for host in hosts]
            action()
            return [{way: host.count()[way] - old[way] for way in old} for host, old in zip(hosts, before)]

        def merged() -> list[int]:
            return [home.learner(number)["pushesMerged"] for number in range(500, 501 + LEARNERS)]

        def replace() -> None:
            home.ask("kill", "site", "learner", 501)
            wait(lambda: home.learner(501)["uid"].endswith(".2"), 120, "the replacement", every=0.5)
            home.await_merge(501)

        home.listen(*program, host=wan.HUB)
        await_pushes(home, range(1), 1)
        home.invite("lone")
        home.invite("site", "--learners", LEARNERS)
        home.join("lone", *program, prefix=hosts[0].prefix)
        home.join("site", "--learners", str(LEARNERS), *program, prefix=hosts[1].prefix)
        await_pushes(home, range(500, 501 + LEARNERS))
        before = merged()
        one, four = bytes_during(lambda: await_rounds(home, 2 * FRAGMENTS))
        print("merged pushes of the lone learner and the site's:", *map(operator.sub, merged(), before), flush=True)
        meanwhile, rejoining = bytes_during(replace)
        # Updates go on meanwhile. The lone learner's link shows what those take.
        extra = max(rejoining["down"] - meanwhile["down"], 0)
        return [figure("site_copies_up", four["up"] / one["up"], "a lone learner's bytes"),
                figure("site_copies_down", four["down"] / one["down"], "a lone learner's bytes"),
                figure("site_rejoin_copies", extra / (4 * options.parameters), "the model in float32"),
                figure("relay_bytes_per_parameter", peak_bytes(home.processes["site"].pid) / options.parameters,
                       "one byte per parameter")]


def bytes_per_round(options: argparse.Namespace, machines: list[int], shape: wan.Shape, buffers: int = 0,
                    is_congested: bool = False) -> dict[str, float]:
    """Measure a site whose machines have so many learners each."""
    program = [*sleeper(COPIES_PARAMETERS, COPIES_STEP_SECONDS), "--buffers", str(buffers)]
    with Home(options.build, JOB) as home:
        host = home.enter_context(wan.Host(shape))
        home.listen(*program, host=wan.HUB)
        await_pushes(home, range(1), 1)
        home.invite("site", "--learners", sum(machines))
        for number, learners in enumerate(machines):
            home.join("site", "--learners", str(learners), *program, name=f"machine-{number}", prefix=host.prefix)
        await_pushes(home, range(500, 500 + sum(machines)), 3 * FRAGMENTS)
        if is_congested:
            host.shape = wan.Shape(up=shape.up / 4, down=shape.down / 4, rtt_ms=shape.rtt_ms)
            time.sleep(100 * COPIES_STEP_SECONDS)
            host.shape = shape
            time.sleep(500 * COPIES_STEP_SECONDS)
        before, first = dict(host.bytes), home.status()["round"]
        await_rounds(home, 3 * FRAGMENTS)
        rounds = home.status()["round"] - first
        return {way: (host.bytes[way] - before[way]) / rounds for way in before}


def copies(options: argparse.Namespace) -> list[Figure]:
    wide = wan.Shape(up=200, down=200, rtt_ms=RTT_MS)
    lone = {shape: bytes_per_round(options, [1], shape) for shape in (wide, NARROW)}

    def measure(name: str, machines: list[int], shape: wan.Shape, **situation: Any) -> Figure:
        site = bytes_per_round(options, machines, shape, **situation)
        print(f"{name}: {site}, and a lone learner {lone[shape]}", flush=True)
        worse = max(site[way] / lone[shape][way] for way in site)
        return figure(f"site_copies_{name}", worse, "a lone learner's bytes")

    return [measure("machines", [1] * LEARNERS, wide), measure("buffers", [LEARNERS], wide, buffers=BUFFERS),
            measure("congested", [LEARNERS], NARROW, is_congested=True)]


def download_rate(host: wan.FarHost, size: int, begin: Callable[[], object]) -> float:
    """Return the Mbit/s from the first thousandth of `size` bytes to 98 % of them, so TCP's slow start counts."""
    before = host.count()["down"]
    begin()
    times = []
    for share in (0.001, 0.98):
        wait(lambda share=share: host.count()["down"] - before > share * size, 300, "the download", every=0.02)
        times.append(time.monotonic())
    return 8e-6 * size / (times[1] - times[0])


def downloads(options: argparse.Namespace, rtt_ms: int, losses: dict[str, float]) -> list[Figure]:
    program, size = sleeper(options.parameters, options.step_seconds), 4 * options.parameters

    def measure(home: Home, site: str, loss: float) -> tuple[float, float]:
        with wan.FarHost(options.build, rtt_ms, loss) as host:
            server = home.start("iperf3", ["iperf3", "--server", "--one-off", "--bind", wan.HUB, "--forceflush"])
            wait(lambda: "listening" in home.read("iperf3.out"), 10, "iperf3")
            client = [*host.prefix, "iperf3", "--client", wan.HUB, "--reverse", "--parallel", "8", "--bytes", str(size)]
            theirs = download_rate(host, size, lambda: home.start("iperf3-client", client))
            server.wait(60)
            time.sleep(1)  # For the packets that are still on the line.
            home.invite(site, "--learners", LEARNERS)
            ours = download_rate(host, size, lambda: home.join(site, "--learners", str(LEARNERS), *program,
                                                               prefix=host.prefix))
            home.ask("revoke", "run", site)
            home.processes[site].wait(120)
        print(f"loss {loss}: {ours:.0f} Mbit/s, iperf3 {theirs:.0f}", flush=True)
        return ours, theirs

    found = []
    wan.prepare_hub()
    with Home(options.build, JOB) as home:
        home.listen(*program, host=wan.HUB)
        await_pushes(home, range(1), 1)
        for name, loss in losses.items():
            pairs = [measure(home, f"site-{len(found)}-{seed}", loss) for seed in options.seeds]
            ours, theirs = (statistics.fmean(side) for side in zip(*pairs))
            found.append(figure(name, ours / theirs, "iperf3 with eight streams", value=ours, unit="Mbit/s"))
    return found


def throughput(options: argparse.Namespace) -> list[Figure]:
    return downloads(options, RTT_MS, {"far_throughput": 0, "far_throughput_lossy": LOSS})


def long(options: argparse.Namespace) -> list[Figure]:
    return downloads(options, LONG_RTT_MS, {"far_throughput_long": 0})


def kills(options: argparse.Namespace) -> list[Figure]:
    """The relay is the program that a cluster runs, since that can be killed without its learners."""
    program = sleeper(KILL_PARAMETERS, options.step_seconds / 2)
    with Home(options.build, JOB) as home:
        site = home.enter_context(wan.FarHost(options.build, RTT_MS))
        home.listen(*program, host=wan.HUB)
        await_pushes(home, range(1), 1)
        home.invite("site", "--learners", LEARNERS)
        relay = home.start_relay("site", RELAY_ADDRESS, prefix=site.prefix)
        home.join("site", "--learners", str(LEARNERS), *program,
                  prefix=[*site.prefix, "env", f"DILOCO_RELAY=wss://{RELAY_ADDRESS}"])
        await_pushes(home, range(500, 500 + LEARNERS))
        for _ in range(6):
            relay.kill()
            relay.wait()
            relay = home.start_relay("site", RELAY_ADDRESS, prefix=site.prefix)
            await_rounds(home, ROUNDS_BETWEEN_KILLS)
        home.finish("site")
        sites = json.loads(home.read("run/report.json"))["status"]["sites"]
        share = next(row["mergedShare"] for row in sites if row["site"] == "site")
        return [figure("site_merged_relay_kills", share, "the site's trained tokens")]


def final_loss(options: argparse.Namespace, seed: int, is_far: bool) -> float:
    """Train the row `default` of the quality experiments."""
    mode = modes.MODES["default"]
    job = modes.job_of(mode, mode.steps, seed, modes.Point(mode.rate, mode.floor, mode.beta1))
    job["spec"]["learners"]["replicas"] = 0 if is_far else LEARNERS
    job["spec"]["training"]["evaluationSeconds"] = 3600
    for name in ("warmupSteps", "decaySteps") if is_far else ():  # Without replicas, they count steps of one learner.
        job["spec"]["training"]["innerOptimizer"][name] *= LEARNERS
    with Home(options.build, job, options.step_seconds / 4) as home:
        site = home.enter_context(wan.FarHost(options.build, RTT_MS))
        home.listen(host=wan.HUB)
        if is_far:
            home.invite("site", "--learners", LEARNERS)
            home.join("site", "--learners", str(LEARNERS), prefix=site.prefix)
        home.await_exit("run", 0, seconds=1800)
        loss = float(json.loads(home.read("run/final/evaluations.jsonl").splitlines()[-1])["loss"])
        summed, = sqlite3.connect(home.folder / "run/state/shard-0/tape.db").execute(
            "SELECT avg(sum > 0) FROM participants").fetchone()
    place = "at the site" if is_far else "at home"
    print(f"seed {seed}, {place}: {loss:.4f}, {summed:.0%} of pushes in sums", flush=True)
    return loss


def loss(options: argparse.Namespace) -> list[Figure]:
    far, near = ([final_loss(options, seed, is_far) for seed in options.seeds] for is_far in (True, False))
    return [figure("site_loss", statistics.fmean(far) / statistics.fmean(near), "the same learners at home",
                   ours=far, theirs=near)]


def main() -> None:
    parts = {part.__name__: part for part in (traffic, copies, throughput, long, kills, loss)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=pathlib.Path, default="build/release")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3], help="for throughput, the repetitions")
    parser.add_argument("--parameters", type=int, default=100_000_000)
    parser.add_argument("--step-seconds", type=float, default=2, help="half for the kills, a quarter for the loss")
    parser.add_argument("--learn", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--buffers", type=int, default=0, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.learn:
        learn(options.parameters, options.step_seconds, options.buffers)
    shaped.enter()
    for part in options.parts:
        figures.note(options.build, "regions", parts[part](options))


if __name__ == "__main__":
    main()
