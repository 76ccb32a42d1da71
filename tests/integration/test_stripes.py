#!/usr/bin/env python3
"""Optimizer state moves to and from all shards at once, for many readers, and only if a notice leaves time for it."""
import concurrent.futures
import contextlib
import ctypes
import io
import itertools
import math
import os
import pathlib
import random
import socket
import sys
import threading
from unittest import mock

from lib.ensemble import Ensemble, check, main, manifest, stretched, wait
from lib.pods import KEEPS_ARTIFACTS, pod_environment

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"))
from diloco._core import artifacts, stored_state, stripes  # noqa: E402

SHARDS, CHUNK = 3, artifacts.CHUNK_BYTES
REQUEST = artifacts.Client.request


@contextlib.contextmanager
def syncers(build):
    job = manifest("unused")
    job["spec"].update(training={"tokenBudget": "1T"}, sync={"fragments": SHARDS}, syncer={"shards": SHARDS})
    with Ensemble(build, job, text=False) as e:
        for shard in range(SHARDS):
            e.start_syncer(shard, prefix=KEEPS_ARTIFACTS)
        with mock.patch.dict(os.environ, pod_environment(e)):
            yield e
        wait(lambda: all(one.name != "diloco-stripe" for one in threading.enumerate()), 30, "the threads' end")


def store(name, data):
    cuts = sorted([0, len(data), *(random.Random(seed).randrange(len(data)) for seed in range(4))])
    stripes.write(f"training/{name}", 1, len(data), (data[a:b] for a, b in zip(cuts, cuts[1:])), lambda _: None)


def load(name):
    with stripes.Reader(f"training/{name}") as file:
        return io.BufferedReader(file).read(100 * CHUNK)


def test_all_shards_work_at_once(build):
    def together(client, verb, name, body, numbers, *turn):
        if verb in ("read", "write") and numbers["offset"] == 0:
            barrier.wait()
        return REQUEST(client, verb, name, body, numbers, *turn)

    def refuse(client, *arguments):
        if client._url.netloc in e.endpoints().split(",")[1]:
            raise artifacts.RefusedError("no room")
        return REQUEST(client, *arguments)

    data, barrier = random.Random(0).randbytes(7 * CHUNK + 5), threading.Barrier(SHARDS, timeout=stretched(30))
    with syncers(build) as e:
        for size in (1, CHUNK - 1, CHUNK, CHUNK + 1, SHARDS * CHUNK):
            store(size, data[:size])
            check(load(size) == data[:size], f"{size} bytes came back changed")
        with mock.patch.object(artifacts.Client, "request", together):
            store("all", data)
            check(load("all") == data, "the file came back changed")
        with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("at interpreter shutdown")):
            store("late", data)
        check(load("late") == data, "the file came back changed after an upload without threads")
        for work in (lambda: store("refused", 2 * data), lambda: load("all")):
            with mock.patch.object(artifacts.Client, "request", refuse), contextlib.suppress(artifacts.RefusedError):
                work()
                check(False, "a shard's failure went unnoticed")
        (e.folder / "state-1/artifacts/training/all").unlink()
        check(load("all") == data[:CHUNK], "the reader skipped a missing stripe")


def test_many_readers_wait_and_none_is_refused(build):
    def read(_):
        with contextlib.closing(artifacts.Client()) as client:
            stored = client.list("training")["training/x"]
            barrier.wait()
            return sum(map(len, client.read("training/x", stored)))

    barrier = threading.Barrier(32, timeout=stretched(30))
    with syncers(build), concurrent.futures.ThreadPoolExecutor(32) as pool:
        store("x", bytes(CHUNK))
        with mock.patch.object(artifacts, "time", wraps=artifacts.time) as clock:
            check(list(pool.map(read, range(32))) == [CHUNK] * 32, "a reader got too little")
        check(not clock.sleep.called, f"{clock.sleep.call_count} requests were refused")


def test_readers_that_stop_reading_hold_up_nobody_for_long(build):
    with syncers(build) as e, contextlib.closing(artifacts.Client()) as client, contextlib.ExitStack() as others:
        store("x", bytes(CHUNK))
        stored, token = client.list("training")["training/x"], pathlib.Path(os.environ["DILOCO_TOKEN_FILE"]).read_text()
        host, port = e.endpoints().split(",")[0].removeprefix("ws://").split(":")
        for _ in range(6):
            silent = others.enter_context(socket.socket())
            silent.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            silent.connect((host, int(port)))
            silent.sendall(f"POST /artifacts/read?name={b'training/x'.hex()}&version={stored.version}&offset=0 HTTP/1.1"
                           f"\r\nHost: x\r\nAuthorization: Bearer {token.strip()}\r\n"
                           "Content-Length: 0\r\n\r\n".encode())
            silent.settimeout(stretched(30))
            check(b" 200 " in silent.recv(64), "a read failed")
        check(b"".join(client.read("training/x", stored)) == bytes(CHUNK), "the file came back changed")


def test_nothing_is_uploaded_that_a_notice_leaves_no_time_for(build):
    def save(size, seconds_left, steps, seconds_per_call=0.0):
        """Returns the bytes that were read, and the stored step count."""
        def read(ranges):
            sizes.extend(one.size for one in ranges)
            ctypes.memset(ranges[0].bytes, steps, 1)

        def call(client, verb, *arguments):
            return b"store" if verb == "claim" else REQUEST(client, verb, *arguments)

        sizes, state = [], stored_state.StoredState([("moments", size)])
        clock = mock.Mock(monotonic=itertools.count(0, seconds_per_call).__next__)
        with mock.patch.object(stored_state, "time", clock), mock.patch.object(artifacts.Client, "request", call):
            state.save(read, lambda: {"steps": steps}, 1, False, lambda: seconds_left)
        return sum(sizes), state.load_position(1)["steps"]

    with syncers(build) as e:
        check(save(CHUNK, math.inf, 1, 100) == (CHUNK, 1), "a slow upload without a notice was given up")
        check(save(CHUNK, -1, 2) == (CHUNK, 2), "a small state was not even tried")
        check(save(5 * CHUNK, 15, 3, 1) == (5 * CHUNK, 3), "an upload that had the time was given up")
        check(save(64 * 10**9, 5, 4) == (0, 3), "a hopeless upload began")
        check(save(10**9, 15, 5, 1) == (8 * CHUNK, 3), "an upload that was too slow went on")
        check(len(list(e.folder.glob("state-*/artifacts/training/optimizers-*"))) == SHARDS, "the old copy is gone")


if __name__ == "__main__":
    main([test_all_shards_work_at_once, test_many_readers_wait_and_none_is_refused,
          test_readers_that_stop_reading_hold_up_nobody_for_long,
          test_nothing_is_uploaded_that_a_notice_leaves_no_time_for])
