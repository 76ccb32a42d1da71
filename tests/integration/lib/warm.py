"""Runs PyTorch learners as forks of the test process, which pays for importing torch and transformers only once.

Import this module first and the libraries after it. The test process must not start threads before it forks, so
whatever computes or reads Parquet belongs in a forked function.
"""
import importlib
import json
import multiprocessing
import os
import pathlib
import socket
import sys

from lib.ensemble import Ensemble, manifest

os.environ.update(OMP_NUM_THREADS="1", TOKENIZERS_PARALLELISM="false")
HERE = pathlib.Path(__file__).resolve().parent
sys.path[:] = [path for path in sys.path if pathlib.Path(path).resolve() != HERE]  # It has a safetensors.py.
sys.path.insert(0, str(HERE.parents[2] / "worker" / "python"))


class Fork(multiprocessing.get_context("fork").Process):
    """A forked process with the methods of Popen that Ensemble uses."""

    def poll(self):
        return self.exitcode

    returncode = property(poll)

    def wait(self, seconds):
        self.join(seconds)

    def send_signal(self, number):
        os.kill(self.pid, number)


def fork(job, name, function, **environment):
    """Calls `function` in a new process, in the job's folder. `WarmJob.result` returns what it returns."""
    def run():
        os.chdir(job.folder)
        os.environ.update({key: str(value) for key, value in environment.items()})
        log = os.open(f"{name}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.dup2(log, 1)
        os.dup2(log, 2)
        (job.folder / f"{name}.result").write_text(json.dumps(function()))

    job.processes[name] = Fork(target=run)
    job.processes[name].start()


class WarmJob(Ensemble):
    """A job for custom trainers. Entering it starts the syncer.

    Its learners outlive a stop or a notice to return their results, unless `ends_scripts` is set."""

    ends_scripts = False

    def __init__(self, build, tokens=10**9, learners=2, data=None, **sync):
        job = manifest("unused", learners={"replicas": learners}, sync={"fragments": 1, "timeoutSeconds": 30, **sync})
        job["spec"]["training"] = {"tokenBudget": tokens, "data": data or {}}
        super().__init__(build, job, text=False)
        os.environ["DILOCO_LIBRARY"] = str(self.bin.parent / "lib" / "libdiloco.so")
        self._starts, self._reserved = 0, []

    def __enter__(self):
        self.start_syncers()
        return self

    def __exit__(self, *error):
        for reserved in self._reserved:
            reserved.close()
        return super().__exit__(*error)

    def _reserve_port(self):
        """While the socket is bound, the kernel assigns its port to nobody, but a server may still listen on it."""
        self._reserved.append(reserved := socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("", 0))
        return reserved.getsockname()[1]

    fork = fork

    def fork_learner(self, uid, learner, function, ranks=1):
        """Starts the processes UID.0, UID.1, ... with the environment that `diloco run` would give them."""
        def run():
            if "diloco" in sys.modules and not self.ends_scripts:
                importlib.import_module("lib.outliving").outlive_interruptions()
            return function()

        self._starts += 1
        port = self._reserve_port()
        for rank in range(ranks):
            torchrun = {"RANK": rank, "LOCAL_RANK": rank, "WORLD_SIZE": ranks, "LOCAL_WORLD_SIZE": ranks,
                        "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port, "GLOO_SOCKET_IFNAME": "lo"}
            self.fork(f"{uid}.{rank}", run, DILOCO_JOB=self.job["metadata"]["name"], DILOCO_RUN=self.folder,
                      DILOCO_ENDPOINTS=self.endpoints(), DILOCO_TOKEN_FILE=self.token_file, DILOCO_UID=uid,
                      DILOCO_LEARNER=learner, DILOCO_INCARNATION=self._starts, **(torchrun if ranks > 1 else {}))

    def result(self, name, seconds=120):
        self.wait_exit(name, seconds)
        return json.loads((self.folder / f"{name}.result").read_text())

    def call(self, function, seconds=120):
        """Returns the result of `function` in a process outside the job."""
        self.fork("call", function)
        return self.result("call", seconds)

    def until(self, condition, what, seconds=120):
        """Waits for a condition, and fails at once if a process ends with an error."""
        def holds():
            failed = [name for name, process in self.processes.items() if (process.poll() or 0) > 0]
            assert not failed, f"{failed} failed before {what}"
            return condition()

        return self.wait(holds, seconds, what, every=0.1)
