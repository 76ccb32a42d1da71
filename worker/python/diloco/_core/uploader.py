"""Stores a pod's results and the end of its output on the first syncer.

diloco-agent runs this beside the script (images/recorder.c), so it also sees failed imports, segfaults, and files that
are written after training. Its arguments are the pod's folder and the name of the current log. The folder has

    results/      the script's files
    logs/         the output of each start of the container
    known.json    the stored version of each result
    ready         exists once the stored results are here, or says why they cannot be

When the script has ended, its exit code arrives on standard input."""
from __future__ import annotations

import contextlib
import io
import json
import math
import os
import select
import stat
import sys
import time
from pathlib import Path
from typing import NamedTuple

from .artifacts import Client, RefusedError, Stored, UnsupportedError

LOG_BYTES = 128 << 10
SCAN_SECONDS = 1.0
CHANGING_SECONDS = 30.0  # The interval for the log, and for a file that never stops changing.
REVIEW_SECONDS = 60.0
REST = 4  # The pause after a pass, in multiples of its duration.
LAST_SECONDS = 20.0  # How long an unreachable syncer delays the container's end, unless results would be lost.
REFUSALS_MAX = 20


class Known(NamedTuple):
    stamp: str  # Identifies the file in this pod.
    version: int
    is_own: bool  # This pod wrote it.


def _stamp(info: os.stat_result) -> str:
    return f"{info.st_ino}-{info.st_size}-{info.st_mtime_ns}"


def _replace(path: Path, text: str) -> None:
    path.with_suffix(".partial").write_text(text)
    path.with_suffix(".partial").replace(path)


class Results:
    """Keeps the stored results in step with this pod's changes to them."""

    def __init__(self, folder: Path, client: Client) -> None:
        self._folder, self._client = folder, client
        self._known: dict[str, Known] = {}
        self._changed: dict[str, tuple[str, float]] = {}  # The last stamp, and when the file first differed.
        self._reviewed = time.monotonic()
        self._is_restored = False
        self.refusals: dict[str, str] = {}
        with contextlib.suppress(OSError, ValueError):
            self._known = {name: Known(*row) for name, row in json.loads((folder / "known.json").read_text()).items()}

    def _scan(self) -> dict[str, str]:
        found = {}
        for parent, folders, files in os.walk(self._folder / "results"):
            for path in (Path(parent, name) for name in (*folders, *files)):
                with contextlib.suppress(FileNotFoundError):
                    if not stat.S_ISDIR((info := path.lstat()).st_mode):
                        found[str(path.relative_to(self._folder))] = _stamp(info)
        return found

    def _differs(self, name: str, stamp: str) -> bool:
        return name not in self._known or self._known[name].stamp != stamp

    def unsent(self) -> list[str]:
        return [name for name, stamp in self._scan().items() if self._differs(name, stamp)]

    def _download(self, name: str, stored: Stored) -> None:
        path, partial = self._folder / name, self._folder / "download"
        partial.unlink(missing_ok=True)
        with partial.open("wb") as file:
            file.writelines(self._client.read(name, stored))
        with contextlib.suppress(FileExistsError, NotADirectoryError):  # The script's own file stays.
            path.parent.mkdir(parents=True, exist_ok=True)
            known = Known(_stamp(partial.stat()), stored.version, is_own=False)
            os.link(partial, path)
            self._known[name] = known
        partial.unlink()

    def restore(self) -> None:
        if not self._is_restored:
            for name, stored in self._client.list("results").items():
                if name not in self._known and not os.path.lexists(self._folder / name):
                    self._download(name, stored)
            _replace(self._folder / "known.json", json.dumps(self._known))
            _replace(self._folder / "ready", "")
            self._is_restored = True

    def _upload(self, name: str) -> None:
        path = self._folder / name
        try:
            if not stat.S_ISREG(path.lstat().st_mode):
                raise RefusedError("it is a link or a special file: copy its content instead")
            with path.open("rb") as file:
                info, version = os.fstat(file.fileno()), self._known[name].version if name in self._known else 0
                self._known[name] = Known(_stamp(info), self._client.write(name, file, info.st_size, version), True)
            self.refusals.pop(name, None)
        except (FileNotFoundError, EOFError):
            pass  # It has changed again, which the next pass sees.
        except (RefusedError, PermissionError) as error:
            if name not in self.refusals and len(self.refusals) < REFUSALS_MAX:
                print(f"error diloco: {name!r} is not stored: {error}", file=sys.stderr, flush=True)
            self.refusals[name] = str(error)

    def _review(self) -> None:
        """Forget this pod's files that the syncer lacks, as after a failover."""
        if own := {name for name, known in self._known.items() if known.is_own}:
            for name in own - self._client.list("results").keys():
                del self._known[name]
        self._reviewed = time.monotonic()

    def store(self, is_last: bool) -> None:
        before, now = dict(self._known), time.monotonic()
        if reviews := is_last or now - self._reviewed >= REVIEW_SECONDS:
            self._review()
        found, earlier, self._changed = self._scan(), self._changed, {}
        gone = self._known.keys() - found.keys()
        for name, stamp in sorted(found.items()):
            if self._differs(name, stamp) and (reviews or name not in self.refusals):
                last, since = earlier.get(name, ("", now))
                # A renamed file is stored before its old name is removed.
                if reviews or gone or stamp == last or now - since >= CHANGING_SECONDS:
                    self._upload(name)
                else:
                    self._changed[name] = stamp, since
        for name in gone:
            self._client.remove(name, self._known[name].version)
            del self._known[name]
        self.refusals = {name: why for name, why in self.refusals.items() if name in found}
        for name in list(self.refusals) if gone else ():  # There may be room now.
            self._upload(name)
        if self._known != before:
            _replace(self._folder / "known.json", json.dumps(self._known))


class Logs:
    """Stores the end of the current log, and those that earlier starts of the container left behind."""

    def __init__(self, current: Path, client: Client) -> None:
        self._current, self._client = current, client
        self._stamp, self._stored_at = "", -math.inf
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
            if info.st_size > 0 and _stamp(info) != self._stamp:
                self._stored_at = time.monotonic()
                self._upload(self._current, "logs")
                self._stamp = _stamp(info)

    def report(self, refusals: dict[str, str]) -> None:
        """Store the list of refused results, which every export then points to."""
        name = f"crashes/{self._current.stem}.not-stored.txt"
        text = "".join(f"{path!r}: {why}\n" for path, why in sorted(refusals.items())).encode()[:LOG_BYTES]
        if text and text != self._report:
            self._report_version = self._client.write(name, io.BytesIO(text), len(text))
        elif self._report and not text:
            self._client.remove(name, self._report_version)
        self._report = text


def _store_last(results: Results, logs: Logs, client: Client, code: int) -> None:
    """The log comes first, since a preemption may leave little time."""
    client.patience = LAST_SECONDS
    is_reachable = True
    try:
        logs.store(code)
    except OSError as error:
        is_reachable = isinstance(error, RefusedError)
        if code == 0:  # Otherwise the last line of the output must stay the script's error.
            print(f"diloco: the end of this log is not stored: {error}", file=sys.stderr)
    client.patience = 6 * LAST_SECONDS
    client.close()
    try:
        if is_reachable or results.unsent():
            results.store(is_last=True)
            logs.report(results.refusals)
    except OSError as error:
        print(f"error diloco: {len(results.unsent())} result files are not stored: {error}", file=sys.stderr)


def main() -> None:
    folder, client = Path(sys.argv[1]), Client(patience=5 * SCAN_SECONDS)
    results, logs = Results(folder, client), Logs(folder / "logs" / sys.argv[2], client)
    pause = 0.0
    while not select.select([sys.stdin], [], [], pause)[0]:
        began = time.monotonic()
        try:
            results.restore()
            results.store(is_last=False)
            logs.store(None)
            logs.report(results.refusals)
            pause = min(max(SCAN_SECONDS, REST * (time.monotonic() - began)), REVIEW_SECONDS)
        except UnsupportedError as error:
            _replace(folder / "ready", str(error))
            pause = REVIEW_SECONDS
        except OSError as error:
            pause = CHANGING_SECONDS if isinstance(error, RefusedError) else SCAN_SECONDS
    _store_last(results, logs, client, int(sys.stdin.read() or 1))
