"""Runs a command as a container's first process must: it reaps orphans, and passes on the termination notice.

Forwarding SIGTERM to the command is not enough, because shells and many launchers do not pass it on. Sending it to all
processes would end `tee` or a launcher under the trainer, and a launcher that does pass it on would deliver a second
one, which ends a trainer at once. So the diloco package registers each process that trains. These get the notice first,
and all others get it when they have left. Standard library only.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
FORWARDED = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
POLL_SECONDS = 0.1
FLUSH_SECONDS = 2.0  # Time for a wrapper to end by itself, and for a pipe to deliver the trainer's last lines.


def descendants() -> set[int]:
    """Return the living processes below this one."""
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, ValueError):  # It has ended meanwhile.
            state, parent = (path / "stat").read_bytes().rpartition(b")")[2].split()[:2]
            if state != b"Z":
                children.setdefault(int(parent), []).append(int(path.name))
    found = children.pop(os.getpid(), [])
    for pid in found:
        found.extend(children.pop(pid, []))
    return set(found)


def terminate(pids: set[int]) -> None:
    for pid in pids:
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGTERM)


class Command:
    """A started command. Signals are blocked in this process, which takes them in `pause`."""

    def __init__(self, words: Sequence[str], trainers: Path) -> None:
        self.signals = {signal.SIGCHLD, signal.SIGTERM, *FORWARDED}
        self.trainers = trainers
        self.code: int | None = None
        signal.pthread_sigmask(signal.SIG_BLOCK, self.signals)
        self.process = subprocess.Popen(
            words,
            env={**os.environ, "DILOCO_TRAINERS_DIR": str(trainers)},
            preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_UNBLOCK, self.signals),  # noqa: PLW1509
        )

    def pause(self, seconds: float) -> bool:
        """Wait for a signal, reap what has ended, and return whether the signal was SIGTERM."""
        taken = signal.sigtimedwait(self.signals, seconds)
        number = taken.si_signo if taken else 0
        if number in FORWARDED and self.code is None:
            os.kill(self.process.pid, number)
        with contextlib.suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self.process.pid:
                    self.process.returncode = code = os.waitstatus_to_exitcode(ended[1])
                    self.code = code if code >= 0 else 128 - code
        return number == signal.SIGTERM

    def stop(self) -> None:
        """Deliver the notice, and wait for all processes. The kubelet's grace period limits this."""
        trainers = {int(path.name) for path in self.trainers.glob("[0-9]*")} & descendants()
        terminate(trainers)
        while trainers & descendants():
            if self.pause(POLL_SECONDS):
                terminate(descendants())
        until = time.monotonic() + (FLUSH_SECONDS if trainers else 0)
        while descendants() and time.monotonic() < until:
            self.pause(POLL_SECONDS)
        told: set[int] = set()
        while (living := descendants()) or self.code is None:
            terminate(living - told)
            told |= living
            self.pause(POLL_SECONDS)


def run(words: Sequence[str], scratch: Path) -> tuple[int, bool]:
    """Run a command, and return its exit code as a shell reports it and whether a termination notice came.

    Raises:
        OSError: If the command cannot be started.
    """
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))  # A pod may share another's process 1.
    with tempfile.TemporaryDirectory(dir=scratch, prefix="trainers-") as trainers:
        command, is_stopped = Command(words, Path(trainers)), False
        while command.code is None:
            if command.pause(3600):
                is_stopped = True
                command.stop()
        return command.code, is_stopped
