#!/usr/bin/env python3
"""A hung learner prints its stack and exits, and so does one whose device has failed. Other pauses are left alone."""
import ctypes
import multiprocessing
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time

from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, torch

# isort: split
from diloco._core import member, watchdog
from diloco._exchange import devices

LIMIT = 2  # Seconds. An overloaded machine does not trip it, because waiting for a CPU counts as activity.
EXIT_HUNG = 4


def start():
    os.environ["DILOCO_HANG_SECONDS"] = str(LIMIT)
    learner = diloco.Learner(torch.nn.Linear(8, 8))
    for _ in range(5):
        learner.step(tokens=1)
    return learner


def spin(seconds):
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        pass


def wait_for_a_batch():
    ctypes.PyDLL(None).sleep(3600)  # It keeps the interpreter lock.


def test_only_the_hang_ends_a_learner(build):
    def script():
        learner = start()
        spin(2 * LIMIT)
        learner.step(tokens=1)
        with learner.paused():
            time.sleep(2 * LIMIT)
        print("both pauses are over", flush=True)
        wait_for_a_batch()

    with Job(build) as job:
        job.fork_learner("a", 1, script)
        job.wait_exit("a.0", 120, code=EXIT_HUNG)
        log = job.log("a.0")
        check("both pauses are over" in log and "in wait_for_a_batch" in log, log)
        check("learner/1 is hung" in log.splitlines()[-1], log)


def trickle(connection, is_sender):
    """Moves 100 kB a second for twice the limit."""
    for _ in range(20 * LIMIT):
        if is_sender:
            connection.sendall(bytes(10000))
            time.sleep(0.1)
        else:
            connection.recv(10000, *([] if isinstance(connection, ssl.SSLSocket) else [socket.MSG_WAITALL]))


def test_transfers_and_compilers_outside_the_training_thread_are_no_hang(build):
    listener = socket.create_server(("127.0.0.1", 0))
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with tempfile.TemporaryDirectory() as folder:
        key, certificate = f"{folder}/key.pem", f"{folder}/certificate.pem"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=localhost", "-keyout",
                        key, "-out", certificate], check=True, capture_output=True)
        server.load_cert_chain(certificate, key)
        client.load_verify_locations(certificate)

    def download():
        trickle(socket.create_connection(listener.getsockname()), is_sender=False)

    def upload():
        with client.wrap_socket(socket.create_connection(listener.getsockname()), server_hostname="localhost") as tls:
            trickle(tls, is_sender=True)
            tls.recv(1)

    def compile_in_a_pool():  # Like torch.compile, whose workers start the compiler.
        subprocess.run([sys.executable, "-c", f"import time\nwhile time.time() < {time.time() + 2 * LIMIT}: pass"],
                       check=True)

    def script():
        learner, child = start(), multiprocessing.get_context("fork").Process
        for kind, work in ((child, download), (threading.Thread, upload), (child, compile_in_a_pool)):
            worker = kind(target=work)
            worker.start()
            worker.join()
            learner.step(tokens=1)
        print("all three are over", flush=True)
        socket.create_connection(listener.getsockname()).recv(1)  # A download that stalls is a hang.

    with listener, Job(build) as job:
        job.fork_learner("a", 0, script)
        listener.settimeout(120)
        with listener.accept()[0] as connection:
            trickle(connection, is_sender=True)
        with server.wrap_socket(listener.accept()[0], server_side=True) as connection:
            trickle(connection, is_sender=False)
        job.wait_exit("a.0", 120, code=EXIT_HUNG)
        check("all three are over" in job.log("a.0"), job.log("a.0"))


def test_a_trainer_without_a_stack_handler_gets_its_native_stack(build):
    def script():
        member.Watchdog = lambda *_: None
        _learner = start()
        wait_for_a_batch()

    with Job(build) as job:
        job.fork_learner("a", 0, script)
        job.wait_exit("a.0", 120, code=EXIT_HUNG)
        check("(sleep+0x" in job.log("a.0"), job.log("a.0"))


def test_a_spinning_wait_for_the_device_is_a_hang(build):
    def wait_for_the_gpu():
        libc, lock = ctypes.CDLL(None), ctypes.c_int()
        libc.pthread_spin_init(ctypes.byref(lock), 0)
        for _ in range(2):
            libc.pthread_spin_lock(ctypes.byref(lock))

    def script():
        watchdog.POLL_SECONDS = 0.1
        devices.Device.busy_check = lambda _device: lambda: True
        learner = start()
        spin(2 * LIMIT)  # An evaluation also keeps the device busy, but it returns to Python.
        learner.step(tokens=1)
        wait_for_the_gpu()

    with Job(build) as job:
        job.fork_learner("a", 0, script)
        job.wait_exit("a.0", 120, code=EXIT_HUNG)
        check("in wait_for_the_gpu" in job.log("a.0"), job.log("a.0"))
        check("learner 0 may be hung" in job.log("a.0"), job.log("a.0"))


def test_a_device_error_ends_the_wait_for_a_copy(build):
    def fail(_device):
        raise RuntimeError("CUDA error: an illegal memory access was encountered")

    def script():
        learner = start()
        devices.CHECK_SECONDS = 0.1
        devices.Device._done, devices.Device._check = lambda _device: -1, fail
        try:
            while learner.step(tokens=1):
                pass
        except RuntimeError as error:
            learner.close()
            return str(error)
        sys.exit("the job has ended")

    with Job(build) as job:
        check("illegal memory access" in job.train(script), job.log("learner.0"))


if __name__ == "__main__":
    main([test_only_the_hang_ends_a_learner, test_transfers_and_compilers_outside_the_training_thread_are_no_hang,
          test_a_spinning_wait_for_the_device_is_a_hang,
          test_a_trainer_without_a_stack_handler_gets_its_native_stack, test_a_device_error_ends_the_wait_for_a_copy])
