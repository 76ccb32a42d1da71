#!/usr/bin/env python3
"""A load balancer cuts every connection before one fragment can cross it. Joins, pushes and updates finish anyway."""
import contextlib
import select
import signal
import socket
import threading

from lib.ensemble import TEXT, Ensemble, check, main, manifest
from lib.tape import read_tape

CARRIED_BYTES = 3 << 20  # The model's only fragment has 10 MB.


class Balancer:
    """Cuts a connection after CARRIED_BYTES. Every other time, it leaves the syncer's side open."""

    def __init__(self, target):
        host, port = target.rsplit(":", 1)
        self.target, self.cuts, self.abandoned = (host, int(port)), 0, []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            threading.Thread(target=self._carry, args=(self.listener.accept()[0],), daemon=True).start()

    def _carry(self, near):
        with near, contextlib.suppress(OSError), socket.create_connection(self.target) as far:
            left = CARRIED_BYTES
            while left > 0:
                source = select.select([near, far], [], [])[0][0]
                if not (data := source.recv(min(left, 1 << 16))):
                    return
                (far if source is near else near).sendall(data)
                left -= len(data)
            self.cuts += 1
            if self.cuts % 2 == 0 and (abandoned := self.abandoned) is not None:
                abandoned.append(far.dup())


def train(build, tls):
    job = manifest(TEXT, training={"batchSequences": 1, "evaluationSeconds": 0,
                                   "model": {"width": 256, "layers": 3, "sequenceLength": 8}},
                   sync={"fragments": 1, "interval": 4, "compression": "none", "broadcastCompression": "none",
                         "timeoutSeconds": 30})
    with Ensemble(build, job, tls=tls) as e:
        e.start_syncers()
        balancer = Balancer(e.addresses[0])
        for n in range(2):  # The first one uploads the model, and the second one downloads it.
            e.start_learner(n, e.endpoints([balancer.address]), extra=["--step-seconds", 0.4, "--serve-listen", "off"])
            e.wait(lambda n=n: e.learner(n)["pushesMerged"] >= 2, 120, f"two merged pushes of learner {n}")
        status = e.status()
        check(balancer.cuts > 20 and status["joins"] <= 6, f"{status['joins']} joins after {balancer.cuts} cuts")
        check(not status["verdicts"]["checksum"] and not status["verdicts"]["duplicate"], status["verdicts"])
        abandoned, balancer.abandoned = balancer.abandoned, None
        for far in abandoned:
            far.close()
        killed_at = len(e.log("syncer-0"))
        e.signal("learner-1", signal.SIGKILL)
        e.wait(lambda: "why=lost" in e.log("syncer-0")[killed_at:], 40, "the end of the killed learner's session")
        if tls:  # The syncer ends while it has a session.
            e.signal("syncer-0", signal.SIGTERM)
        else:
            e.stop_job()
            e.wait_exit("learner-0", 120)
        e.wait_exit("syncer-0", 60, code=None if tls else 0)
        check(e.processes["syncer-0"].returncode >= 0, "the syncer has crashed")
        pushes = [(one.uid, one.base_version) for one in read_tape(e.folder / "state-0").participants]
        check(len(set(pushes)) == len(pushes) >= 4, f"merged: {pushes}")


def test_transfers_outlast_their_connections(build):
    train(build, tls=False)


def test_transfers_outlast_tls_connections(build):
    train(build, tls=True)


if __name__ == "__main__":
    main([test_transfers_outlast_their_connections, test_transfers_outlast_tls_connections])
