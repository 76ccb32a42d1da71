#!/usr/bin/env python3
"""Places that are not like a laptop: a file system without locks, a limit on the size of files, a network that is left
through a proxy alone. What is wrong is said where the job is checked already, and what passes is waited for."""
import base64
import contextlib
import os
import pathlib
import resource
import shutil
import signal
import socket
import subprocess
import sys
import threading

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, Ensemble, check, main, manifest  # noqa: E402
from test_durable import PACED, fault_library, job  # noqa: E402
from test_run import Run  # noqa: E402


def test_no_file_locks(build):
    """SQLite calls it "database is locked"; nobody else is there."""
    run = Run(build, manifest(TEXT))
    environment = {**os.environ, "LD_PRELOAD": str(fault_library(run.folder)), "FAULT_MODE": "nolock"}
    for command in (["check", "job.json"], ["run", "job.json"]):
        done = subprocess.run([run.diloco, *command], cwd=run.folder, env=environment, capture_output=True, text=True, check=False)
        check(done.returncode == 2 and "has no file locks" in done.stderr, f"{command}: {done.returncode} {done.stderr}")
    check(not (run.folder / "runs").exists(), "something was begun")
    syncer = [run.diloco + "-syncer", "--job", "job.json", "--shard", "0", "--listen", "127.0.0.1:0", "--state-dir", "s"]
    (run.folder / "token").write_text("secret")
    done = subprocess.run([*syncer, "--token-file", "token"], cwd=run.folder, env=environment, capture_output=True, text=True,
                          check=False, timeout=30)
    check(done.returncode == 2 and "has no file locks" in done.stderr, f"syncer: {done.returncode} {done.stderr}")


def test_limit_on_file_size_is_found_before_the_run(build):
    run = Run(build, manifest(TEXT))
    for command, code in (("ulimit -f 100; exec", 2), ("exec <&- >&-", 0)):  # And without standard input and output.
        done = subprocess.run(["bash", "-c", f"{command} {run.diloco} check job.json"], cwd=run.folder, capture_output=True,
                              text=True, check=False)
        check(done.returncode == code and ("ulimit -f" in done.stderr) == (code != 0), f"{done.returncode} {done.stderr}")
    shutil.rmtree(run.folder)


def test_limit_on_file_size(build):
    """Like a full disk: commits wait, the log says why, and all goes on once the limit is gone."""
    with Ensemble(build, job()) as e:
        e.start_syncers()
        e.start_learner(0, extra=PACED)
        before = e.wait(lambda: e.status()["round"], 60, "rounds")
        pid = e.processes["syncer-0"].pid
        _, hard = resource.prlimit(pid, resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (4096, hard))
        e.wait(lambda: "ulimit -f" in e.log("syncer-0"), 60, "the reason in the log")
        check(e.processes["syncer-0"].poll() is None, "the syncer has ended")
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (hard, hard))
        at = e.status()["round"]
        e.wait(lambda: e.status()["round"] > max(at, before) + 4, 60, "rounds without the limit")
        e.signal("learner-0", signal.SIGTERM)


def tunnels(server, target, asked, login=None):
    """An HTTP proxy that knows CONNECT alone, and leads to `target` whatever it is asked for."""
    def pump(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def serve(client):
        head = b""
        while b"\r\n\r\n" not in head:
            head += client.recv(4096)
        asked.append(head.split(b"\r\n")[0].decode())
        if login is not None and b"Basic " + base64.b64encode(login.encode()) + b"\r\n" not in head:
            client.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
            client.close()
            return
        syncer = socket.create_connection(target)
        client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        threading.Thread(target=pump, args=(client, syncer), daemon=True).start()
        pump(syncer, client)

    with contextlib.suppress(OSError):
        while True:
            threading.Thread(target=serve, args=(server.accept()[0],), daemon=True).start()


def test_syncer_behind_a_forward_proxy(build):
    """A compute node that reaches other sites through an HTTP proxy alone, as the usual variables say."""
    with Ensemble(build, job()) as e, socket.create_server(("127.0.0.1", 0)) as server:
        e.start_syncers()
        host, port = e.addresses[0].rsplit(":", 1)
        asked = []
        threading.Thread(target=tunnels, args=(server, (host, int(port)), asked), daemon=True).start()
        e.start_learner(0, endpoints=f"ws://syncer.site-b.example:{port}", extra=PACED,
                        prefix=["env", f"http_proxy=http://127.0.0.1:{server.getsockname()[1]}"])
        e.wait(lambda: e.status()["round"] > 3, 60, "rounds")
        check(asked == [f"CONNECT syncer.site-b.example:{port} HTTP/1.1"], f"the proxy was asked {asked}")


if __name__ == "__main__":
    main([test_syncer_behind_a_forward_proxy, test_no_file_locks, test_limit_on_file_size_is_found_before_the_run,
          test_limit_on_file_size])
