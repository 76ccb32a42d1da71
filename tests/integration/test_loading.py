#!/usr/bin/env python3
"""Remote sites see how far a restarted shard has loaded its state, through whichever gateway they reach."""
import contextlib
import os
import socket
import sqlite3
import urllib.error
import urllib.request

from lib.ensemble import TEXT, Ensemble, check, main, manifest, stretched

HOSTS = ["127.0.0.2", "127.0.0.3"]  # As in a cluster, the shards have the same ports.


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOSTS[0], 0))).getsockname()[1] for _ in range(count)]


def stall_reading(state, fragment):
    """Replace the fragment's files by pipes that nobody writes to."""
    with contextlib.closing(sqlite3.connect(state / "tape.db")) as tape:
        files = tape.execute("SELECT file FROM commits WHERE fragment = ? AND kept = 1 AND file <> ''", [fragment])
        for (name,) in files.fetchall():
            (state / name).unlink()
            os.mkfifo(state / name)


def test_every_gateway_tells_the_progress_of_a_loading_shard(build):
    job = manifest(TEXT, training={"tokenBudget": 10**9}, syncer={"shards": 2}, learners={"replicas": 1})
    with Ensemble(build, job, tls=True) as e:
        port, gateway_port = free_ports(2)
        e.addresses = [f"{host}:{port}" for host in HOSTS]

        def ask(gateway, shard):
            request = urllib.request.Request(f"http://{HOSTS[gateway]}:{gateway_port}/shards/{shard}/status",
                                             headers={"Authorization": f"Bearer {e.token}"})
            try:
                with urllib.request.urlopen(request, timeout=stretched(30)) as response:
                    return response.status, ""
            except urllib.error.HTTPError as error:
                return error.code, error.read().decode()

        for shard, host in enumerate(HOSTS):
            e.start_syncer(shard, prefix=["env", f"DILOCO_GATEWAY_LISTEN={host}:{gateway_port}",
                                          f"DILOCO_GATEWAY_SHARDS={e.endpoints()}"])
        learner = e.start_learner(0, extra=["--step-seconds", "0.02"])
        e.wait(lambda: e.status(1)["round"] >= 2, 60, "both fragments of shard 1")
        learner.kill()
        check(ask(1, 1)[0] == 200, "a shard that has started is not reached")

        syncer = e.processes["syncer-1"]
        syncer.kill()
        syncer.wait()
        check(ask(0, 1) == (503, "the syncer is not running\n"), "a dead shard is not named as such")
        stall_reading(e.folder / "state-1", fragment=3)
        e.start("syncer-1", syncer.args)
        progress = (503, "shard 1 is restoring the state: 1 of 2 fragments\n")
        for gateway in (1, 0):
            e.wait(lambda gateway=gateway: ask(gateway, 1) == progress, 60, f"the progress at gateway {gateway}")
        check(ask(1, 0)[0] == 200, "the loading shard's gateway does not forward to the other shard")


if __name__ == "__main__":
    main([test_every_gateway_tells_the_progress_of_a_loading_shard])
