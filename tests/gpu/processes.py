"""Starts the processes of the GPU tests and benchmarks, and ends them with everything that they have started."""
import contextlib
import os
import signal
import subprocess

import psutil

STARTED = []


def start(command, folder, log, env=None):
    """Start a command in `folder`, with its output appended to the file `log` there."""
    with open(folder / log, "ab") as file:
        process = subprocess.Popen(command, env=env, cwd=folder, stdin=subprocess.DEVNULL, stdout=file, stderr=file,
                                   start_new_session=True)
    STARTED.append(process)
    return process


def kill(process):
    if process.poll() is None:
        for child in psutil.Process(process.pid).children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()
        process.kill()
    process.wait(60)


def kill_all_on_signals():
    def interrupt(number, _frame):
        for process in STARTED[:]:
            kill(process)
        os._exit(128 + number)

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, interrupt)
