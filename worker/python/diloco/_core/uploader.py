"""Stores a pod's results and the end of its output on the first syncer.

diloco-agent runs this beside the script (images/recorder.c), so it also sees failed imports, segfaults, and files that
are written after training. Its arguments are the pod's folder and the name of the current log. The folder has

    results/      the script's files
    logs/         the output of each start of the container
    held.json     what the pod knows of the stored results (results_plan.py)
    ready         exists once the stored results are here, or says why they cannot be
    signs/        the files by which results.py asks for more, and gets the answer:
      partial       exists while the large results are not here
      wanted        asks for them
      main          has the process ID of a learner that the job has made its main one, and a number for that term
      current       has the same once the folder is current

When the script has ended, its exit code arrives on standard input."""
from __future__ import annotations

import contextlib
import io
import math
import os
import select
import sys
import threading
import time
from pathlib import Path

from .artifacts import Client, RefusedError, UnsupportedError
from .results_folder import Results, replace_text, stamp_of
from .results_plan import Stamp, Urgency

LOG_BYTES = 128 << 10
SMALL_BYTES = 1 << 30  # Every pod starts with so much of the results. It gets the rest only if it needs them.
SCAN_SECONDS, SIGN_SECONDS = 1.0, 0.1
RENEW_SECONDS = 2.0
CHANGING_SECONDS = 30.0  # The interval for the log.
PAUSE_SECONDS_MAX = 10.0
REST = 4  # The pause after a pass, in multiples of its duration.
LAST_SECONDS = 20.0  # How long an unreachable syncer delays the container's end, unless results would be lost.


class Lease:
    """This pod's side of syncer/artifacts/lead.h. A thread renews it, since a pass can take minutes."""

    def __init__(self, writer: str) -> None:
        self._writer, self._client, self._lock = writer, Client(patience=RENEW_SECONDS), threading.Lock()
        self.is_held = False
        threading.Thread(target=self._renew, daemon=True).start()

    def _ask(self) -> None:
        try:
            self.is_held = self._client.call("lead", writer=self._writer, renewal=int(self.is_held)) == b"lead"
        except RefusedError:  # A syncer of 0.4.0 has no lease.
            self.is_held = True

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
        self._report, self._report_version = b"", 0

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

    def report(self, refusals: dict[str, str]) -> None:
        """Store the list of refused results on a syncer of 0.4.0, whose exports point to it."""
        name = f"crashes/{self._current.stem}.not-stored.txt"
        text = "".join(f"{path!r}: {why}\n" for path, why in sorted(refusals.items())).encode()[:LOG_BYTES]
        if text and text != self._report:
            self._report_version = self._client.write(name, io.BytesIO(text), len(text))
        elif self._report and not text:
            self._client.remove(name, self._report_version)
        self._report = text


class Pod:
    """Answers the script's signs, and stores its changes in between."""

    def __init__(self, folder: Path, log_name: str) -> None:
        self._folder, self._signs, self._client = folder, folder / "signs", Client(patience=5 * SCAN_SECONDS)
        self._results = Results(folder, self._client, ".".join(log_name.split(".")[:-3]))
        self._logs, self._lease = Logs(folder / "logs" / log_name, self._client), Lease(self._results.plan.writer)
        self._is_ready, self._is_partial, self._term, self._due = False, False, "", 0.0

    def _wanted_term(self) -> str:
        """A trainer that dies cannot take back its sign."""
        with contextlib.suppress(OSError, ValueError):
            term = (self._signs / "main").read_text()
            os.kill(int(term.partition(" ")[0]), 0)
            return term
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

    def _report_to_old_syncer(self) -> None:
        if self._results.is_old_syncer:
            self._logs.report(self._results.plan.problems(time.monotonic()))

    def turn(self) -> float:
        """Do what is due, and return the seconds until the next turn."""
        began = time.monotonic()
        try:
            with contextlib.suppress(FileNotFoundError):  # A file was replaced during its download.
                self._answer()
            if began >= self._due:
                self._results.store()
                self._logs.store(None)
                self._report_to_old_syncer()
                pause = min(max(SCAN_SECONDS, REST * (time.monotonic() - began)), PAUSE_SECONDS_MAX)
                self._due = time.monotonic() + pause
        except UnsupportedError as error:
            replace_text(self._folder / "ready", str(error))
            return CHANGING_SECONDS
        except OSError as error:
            return PAUSE_SECONDS_MAX if isinstance(error, RefusedError) else SCAN_SECONDS
        return SIGN_SECONDS

    def end(self, code: int) -> None:
        """The log comes first, since a preemption may leave little time."""
        results, self._client.patience, is_reachable = self._results, LAST_SECONDS, True
        try:
            self._logs.store(code)
        except OSError as error:
            is_reachable = isinstance(error, RefusedError)
            if code == 0:  # Otherwise the last line of the output must stay the script's error.
                print(f"diloco: the end of this log is not stored: {error}", file=sys.stderr)
        self._client.patience = 6 * LAST_SECONDS
        self._client.close()
        results.scan()
        try:
            if is_reachable or results.plan.changes:
                results.flush(Urgency.ENDED if code in (0, 143) else Urgency.DIED)
                self._report_to_old_syncer()
        except OSError as error:
            print(f"error diloco: {len(results.plan.changes)} result files are not stored: {error}", file=sys.stderr)
        self._lease.release()


def main() -> None:
    pod, pause = Pod(Path(sys.argv[1]), sys.argv[2]), 0.0
    while not select.select([sys.stdin], [], [], pause)[0]:
        pause = pod.turn()
    pod.end(int(sys.stdin.read() or 1))
