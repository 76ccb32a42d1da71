"""Lets a library rotate checkpoints in a pod's results, and resumes from what a successor gets during the upload."""
import contextlib
import math
import os
import re
import socket
import subprocess
import sys
import threading

from test_artifacts import PREFIX, Job

from .ensemble import check, stretched, wait

POINTS = 10
# `library` defines train(folder, pause), which saves step 1, pauses, and saves step 2 in its place; and resume(folder),
# which returns the step that it has loaded.
WRITE = """
def pause():
    print("saved")
    while not os.path.exists(os.environ["TMPDIR"] + "/again"):
        out.stat()  # It ends with the test.
        time.sleep(0.05)
train(out, pause)
os.remove(os.environ["TMPDIR"] + "/again")
pause()
"""
RESUME = "\nimport pathlib, sys\nfor one in sys.argv[1:]: print('resumed from', resume(pathlib.Path(one)))"


class Link:
    """A proxy that falls silent after `allowed` bytes of uploads. To the syncer, the pod is then lost."""

    def __init__(self, address):
        self.listener, self.address = socket.create_server(("127.0.0.1", 0)), address
        self.sent, self.allowed, self.changed = 0, math.inf, threading.Condition()
        threading.Thread(target=self.serve, daemon=True).start()

    def allow(self, count):
        with self.changed:
            self.allowed = count
            self.changed.notify_all()

    def copy(self, source, target, is_upload):
        with contextlib.suppress(OSError), source:
            while data := source.recv(1 << 16):
                with self.changed:
                    self.changed.wait_for(lambda: self.sent < self.allowed)
                    self.sent += len(data) * is_upload
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    def serve(self):
        with contextlib.suppress(OSError):
            while True:
                near, far = self.listener.accept()[0], socket.create_connection(self.address)
                for way in ((near, far, True), (far, near, False)):
                    threading.Thread(target=self.copy, args=way, daemon=True).start()


def sizes(folder):
    with contextlib.suppress(FileNotFoundError):
        return {path.relative_to(folder): path.stat().st_size for path in folder.rglob("*") if path.is_file()}


def check_resumes(build, library):
    with Job(build, tls=False) as job:
        link, own = Link(job.endpoints().removeprefix("ws://").split(":")), job.folder / "diloco-writer/results"

        def await_save(count):
            wait(lambda: job.log("writer").count("saved\n") == count or writer.poll() is not None, 240, "a save")
            check(writer.poll() is None, job.log("writer"))
            wait(lambda: sizes(job.stored / "results") == sizes(own), 90, "its upload")

        writer = job.start_pod("writer", PREFIX + library + WRITE, OMP_NUM_THREADS=1,
                               DILOCO_ENDPOINTS=f"ws://127.0.0.1:{link.listener.getsockname()[1]}")
        await_save(1)
        start, size = link.sent, sum(sizes(own).values())
        link.allow(start)
        (job.folder / "again").touch()
        for point in range(POINTS):
            link.allow(start + 0.99 * size * (point + 1) / POINTS)
            wait(lambda: link.sent >= link.allowed, 120, "the next part of the upload")
            job.run_pod(f"next-{point}", PREFIX, learner=1)
        link.allow(math.inf)
        await_save(2)
        job.run_pod(f"next-{POINTS}", PREFIX, learner=1)
        check(not job.status().get("warning") and not (job.stored / "replaced").exists(), job.status().get("warning"))
        folders = [job.folder / f"diloco-next-{point}/results" for point in range(POINTS + 1)]
        done = subprocess.run([sys.executable, "-c", library + RESUME, *folders], cwd=job.folder, capture_output=True,
                              env={**os.environ, "OMP_NUM_THREADS": "1"}, text=True, timeout=stretched(240),
                              check=False)
        check(re.findall(r"resumed from (\d+)", done.stdout) == ["1"] * POINTS + ["2"], done.stdout + done.stderr)
