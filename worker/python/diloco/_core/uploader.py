"""Stores a pod's results and the end of its output on the first syncer.

diloco-agent runs this beside the script (worker/agent/recorder.c), so it also sees failed imports, segfaults, and files
written after training. Its arguments are the pod's folder and the name of the current log. The folder has

    results/      the script's files
    logs/         the output of each start of the container
    held.json     what the pod knows of the stored results (results_plan.py)
    ready         exists once the stored results are here, or says why they cannot be
    revision.json, offers/, cache.fetched   see warm_start.py
    signs/        the files by which results.py asks for more, and gets the answer:
      partial       exists while the large results are not here
      wanted        asks for them
      main          has the process ID of a learner that the job has made its main one, and a number for that term
      current       has the same once the folder is current
      step          changes while a learner trains
      trained       has the main learner's working folder, once training has succeeded (working_folder.py)
      signaled      lists the results that were open for writing whenever the pod got a signal (common/open_files.h)
      PID.process   stands for a process of the script, and says "ended" or "failed" once it shuts down

When the script has ended, its exit code arrives on standard input."""
from __future__ import annotations

import contextlib
import io
import math
import os
import resource
import select
import sys
import threading
import time
from pathlib import Path

from . import working_folder
from .artifacts import Client, RefusedError, UnsupportedError
from .results_folder import Results, replace_text, stamp_of
from .results_plan import Stamp, Urgency
from .warm_start import WarmStart

LOG_BYTES = 128 << 10
SMALL_BYTES = 1 << 30  # Every pod starts with so much of the results. It gets the rest only if it needs them.
SCAN_SECONDS, SIGN_SECONDS = 1.0, 0.1
RENEW_SECONDS = 2.0
CHANGING_SECONDS = 30.0  # The interval for the log.
PAUSE_SECONDS_MAX = 10.0
REST = 4  # The pause after a pass, in multiples of its CPU time.
LAST_SECONDS = 20.0  # How long an unreachable syncer delays the container's end, unless results would be lost.


def _is_running(pid: str) -> bool:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2][:1] != b"Z"
    return False


class Lease:
    """This pod's side of syncer/artifacts/lead.h. A thread renews it, since a pass can take minutes."""

    def __init__(self, writer: str) -> None:
        self._writer, self._client, self._lock = writer, Client(patience=RENEW_SECONDS), threading.Lock()
        self.is_held = False
        threading.Thread(target=self._renew, daemon=True).start()

    def _ask(self) -> None:
        self.is_held = self._client.call("lead", writer=self._writer, renewal=int(self.is_held)) == b"lead"

    def _renew(self) -> None:
        while True:
            time.sleep(RENEW_SECONDS)
            with self._lock, contextlib.suppress(OSError):
                if self.is_held:
                    self._ask()

    def acquire(self) -> bool:
        with self._lock:
            self._ask()
            return self.is_held

    def release(self) -> None:
        with self._lock, contextlib.suppress(OSError):  # It also expires.
            if self.is_held:
                self.is_held = False
                self._client.call("lead", writer=self._writer, release=1)


class Logs:
    """Stores the end of the current log, and those that earlier starts of the container left behind."""

    def __init__(self, current: Path, client: Client) -> None:
        self._current, self._client = current, client
        self._stamp, self._stored_at = Stamp(0, 0, 0), -math.inf

    def _upload(self, path: Path, area: str) -> None:
        with path.open("rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - LOG_BYTES))
            end = file.read(LOG_BYTES)
        self._client.write(f"{area}/{path.name}", io.BytesIO(end), len(end))

    def _retire(self, path: Path, has_failed: bool) -> None:
        self._upload(path, "crashes" if has_failed else "logs")
        if has_failed and (earlier := self._client.list("logs").get(f"logs/{path.name}")):
            self._client.remove(f"logs/{path.name}", earlier.version)
        path.unlink()

    def store(self, code: int | None) -> None:
        for path in sorted(self._current.parent.glob("*.log")):
            if path != self._current:  # The container was killed, or no syncer answered.
                self._retire(path, has_failed=True)
        if code is not None:
            self._retire(self._current, has_failed=code not in (0, 143))
        elif time.monotonic() - self._stored_at >= CHANGING_SECONDS:
            info = self._current.stat()
            if info.st_size > 0 and stamp_of(info) != self._stamp:
                self._stored_at = time.monotonic()
                self._upload(self._current, "logs")
                self._stamp = stamp_of(info)


class Pod:
    """Answers the script's signs, and stores its changes in between."""

    def __init__(self, folder: Path, log_name: str) -> None:
        self._folder, self._signs, self._client = folder, folder / "signs", Client(patience=5 * SCAN_SECONDS)
        self._results = Results(folder, self._client, ".".join(log_name.split(".")[:-3]), self._has_failed)
        self._logs, self._lease = Logs(folder / "logs" / log_name, self._client), Lease(self._results.plan.writer)
        self._is_ready, self._is_partial, self._term, self._due = False, False, "", 0.0
        self._has_ended_well, self._step_ns, self._signaled_bytes = False, 0, 0
        self._was_killed = len(list(folder.glob("logs/*.log"))) > 1  # An earlier start has left its log.
        self.code: int | None = None

    def _has_failed(self) -> bool:
        """A launcher may outlive a failed process for long, so the exit code alone comes too late."""
        plan, has_failed, self._was_killed = self._results.plan, self._was_killed, False
        with contextlib.suppress(OSError):
            if (step_ns := (self._signs / "step").stat().st_mtime_ns) != self._step_ns:
                plan.stepped, self._step_ns = time.monotonic(), step_ns
        if self.code is None and select.select([sys.stdin], [], [], 0)[0]:
            self.code, plan.has_ended = int(sys.stdin.read() or 1), True
        self._read_signals()
        for sign in self._signs.glob("*.process"):
            is_running, word = _is_running(sign.stem), sign.read_text()
            if word or not is_running:
                sign.unlink()
                self._has_ended_well = word == "ended"
                has_failed |= word == "failed" or (not word and self.code != 0)
        return has_failed or self.code not in (None, 0, 143 if self._has_ended_well else 0)

    def _read_signals(self) -> None:
        """A step after a signal shows that the script's handler has returned to whatever it was saving."""
        plan = self._results.plan
        with contextlib.suppress(OSError), (self._signs / "signaled").open("rb") as file:
            file.seek(self._signaled_bytes)
            names = file.read().split(b"\0")[:-1]
            self._signaled_bytes += sum(len(name) + 1 for name in names)
            plan.interrupted.update({f"results/{os.fsdecode(name)}": time.monotonic() for name in names})
            if self._step_ns > os.fstat(file.fileno()).st_mtime_ns:
                plan.interrupted = {}

    def _wanted_term(self) -> str:
        """A trainer that dies cannot take back its sign."""
        with contextlib.suppress(OSError):
            term = (self._signs / "main").read_text()
            return term if _is_running(term.partition(" ")[0]) else ""
        return ""

    def _fetch_all(self) -> None:
        self._results.fetch(on_chunk=lambda: (self._signs / "partial").touch() if self._is_partial else None)
        (self._signs / "partial").unlink(missing_ok=True)
        self._is_partial = False

    def _answer(self) -> None:
        if not self._is_ready:
            self._is_partial = not self._results.fetch(SMALL_BYTES)
            if self._is_partial:
                (self._signs / "partial").touch()
            replace_text(self._folder / "ready", "")
            self._is_ready = True
        if self._is_partial and (self._signs / "wanted").exists():
            self._fetch_all()
        term = self._wanted_term()
        if term and (term != self._term or not self._lease.is_held) and self._lease.acquire():
            self._fetch_all()
            replace_text(self._signs / "current", term)
            self._term = term
        elif self._lease.is_held and not term:
            self._results.flush(Urgency.HANDOVER)
            self._lease.release()

    def turn(self) -> float:
        """Do what is due, and return the seconds until the next turn."""
        began, used = time.monotonic(), time.process_time()
        try:
            with contextlib.suppress(FileNotFoundError):  # A file was replaced during its download.
                self._answer()
            if began >= self._due:
                self._results.store()
                self._logs.store(None)
                pause = min(max(SCAN_SECONDS, REST * (time.process_time() - used)), PAUSE_SECONDS_MAX)
                self._due = time.monotonic() + pause
        except UnsupportedError as error:
            replace_text(self._folder / "ready", str(error))
            return CHANGING_SECONDS
        except OSError as error:
            return PAUSE_SECONDS_MAX if isinstance(error, RefusedError) else SCAN_SECONDS
        return SIGN_SECONDS

    def end(self) -> None:
        """The log comes first, since a preemption may leave little time."""
        results, self._client.patience, is_reachable = self._results, LAST_SECONDS, True
        working_folder.collect(self._folder)
        results.scan()  # This reads the exit code.
        try:
            self._logs.store(self.code)
        except OSError as error:
            is_reachable = isinstance(error, RefusedError)
            if self.code == 0:  # Otherwise the last line of the output must stay the script's error.
                print(f"diloco: the end of this log is not stored: {error}", file=sys.stderr)
        self._client.patience = 6 * LAST_SECONDS
        self._client.close()
        try:
            if is_reachable or results.plan.changes:
                results.flush(Urgency.ENDED)
        except OSError as error:
            print(f"error diloco: {len(results.plan.changes)} result files are not stored: {error}", file=sys.stderr)
        self._lease.release()


def main() -> None:
    with contextlib.suppress(OSError, ValueError):  # A snapshot keeps its large files open.
        resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    warm_start = WarmStart.begin(Path(sys.argv[1]))
    pod, pause = Pod(Path(sys.argv[1]), sys.argv[2]), 0.0
    while not select.select([sys.stdin], [], [], pause)[0]:
        pause = pod.turn()
    pod.end()
    if warm_start:
        warm_start.end(has_failed=pod.code not in (0, 143))
