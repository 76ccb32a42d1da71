"""Carries out results_plan.py's decisions on a pod's folder and the first syncer.

diloco-agent embeds this module, so it may not import the rest of the package."""
from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import math
import os
import secrets
import shutil
import signal
import stat
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, BinaryIO

from .artifacts import CHUNK_BYTES, Client, RefusedError
from .results_plan import EMPTY, FILE, LOST, REFUSED, Entry, Held, Plan, Stamp, Urgency

POLL_SECONDS = 10.0  # Shorter than the lease (syncer/artifacts/lead.h), so that a failover is noticed within it.
CLOCK_TICK_SECONDS = 0.02  # Two writes within one tick of the kernel's clock leave the same stamp.
LINES_MAX = 4096  # Entries in one request.
LOGGED_MAX = 20
LAST_PASSES = 3


class ChangedError(OSError):
    """The script has written to the file meanwhile, which the next pass sees."""


def stamp_of(info: os.stat_result) -> Stamp:
    return Stamp(info.st_ino, info.st_size, info.st_mtime_ns)


def replace_text(path: Path, text: str) -> None:
    path.with_suffix(".partial").write_text(text)
    path.with_suffix(".partial").replace(path)


def _is_open_for_writing(file: BinaryIO) -> bool:
    """Linux grants a read lease only otherwise. If a process opens the file during it, the signal must be harmless."""
    try:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _read(file: BinaryIO, offset: int, end: int) -> bytes:
    chunk = os.pread(file.fileno(), min(CHUNK_BYTES, end - offset), offset)
    if len(chunk) < min(CHUNK_BYTES, end - offset):
        raise ChangedError
    return chunk


def _hash(file: BinaryIO, size: int) -> Any:
    digest = hashlib.sha256()
    for offset in range(0, size, CHUNK_BYTES):
        digest.update(_read(file, offset, size))
    return digest


def _is_unchanged(file: BinaryIO, stamp: Stamp, digest: str) -> bool:
    """Return whether the file still begins with what was read from it. It may have grown."""
    return stamp_of(os.fstat(file.fileno())) == stamp or _hash(file, stamp.size).hexdigest() == digest


def _is_about_one_file(error: OSError) -> bool:
    return isinstance(error, RefusedError) or error.errno is not None


class Results:
    """Keeps a pod's folder and the stored results in step. A method raises OSError if the syncer does not answer."""

    def __init__(self, folder: Path, client: Client, name: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._folder, self._client, self._clock = folder, client, clock
        self._session = self._serial = 0
        self._polled = -math.inf
        self._logged: set[str] = set()
        self._is_dirty = True
        self.is_old_syncer = False  # It is of 0.4.0, and has no index.
        self.plan = Plan(f"{name}-{secrets.token_hex(4)}")
        with contextlib.suppress(OSError, ValueError, KeyError):
            known = json.loads((folder / "held.json").read_text())
            self.plan.writer = known["writer"]
            self.plan.learn(Entry(*row) for row in known["entries"])
            self.plan.held = {path: Held(Stamp(*row[0]), *row[1:]) for path, row in known["held"].items()}

    def _save(self) -> None:
        if self._is_dirty:
            known = {"writer": self.plan.writer, "entries": list(self.plan.entries.values()), "held": self.plan.held}
            with contextlib.suppress(OSError):  # After a restart without it, files are compared by their content.
                replace_text(self._folder / "held.json", json.dumps(known))
                self._is_dirty = False

    def scan(self) -> None:
        found: dict[str, Stamp] = {}
        unusable: dict[str, str] = {}
        skipped = len(str(self._folder)) + 1

        def on_error(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                unusable[f"{error.filename[skipped:]}/"] = f"the folder cannot be read: {error.strerror}"

        for parent, folders, files in os.walk(self._folder / "results", onerror=on_error):
            for path in (f"{parent}/{name}" for name in (*folders, *files)):
                try:
                    info = os.lstat(path)
                except OSError as error:
                    error.filename = parent
                    on_error(error)
                    continue
                if stat.S_ISREG(info.st_mode):
                    found[path[skipped:]] = stamp_of(info)
                elif not stat.S_ISDIR(info.st_mode):
                    unusable[path[skipped:]] = "it is a link or a special file: copy its content instead"
        self.plan.observe(found, unusable, self._clock())

    # --- the index ---

    def _send(self, verb: str, entries: Iterable[Entry], session: int) -> None:
        lines = [entry.line() for entry in entries]
        for first in range(0, len(lines), LINES_MAX):
            self._client.call(verb, body=b"".join(lines[first:first + LINES_MAX]), session=session)

    def _list_old_syncer(self) -> None:
        """A file that such a syncer lacks may be lost or deleted. The pod stores again what it wrote itself."""
        plan, listed = self.plan, self._client.list("results")
        known, plan.entries = plan.entries, {}
        for name, stored in listed.items():
            entry = known.get((FILE, name))
            plan.learn([entry if entry and entry.version == stored.version
                        else self._old_entry(name, stored.size, stored.version)])
        for (_, name), entry in known.items():
            if name not in listed and entry.writer == plan.writer and name in plan.found:
                plan.held.pop(name, None)
        plan.observe(plan.found, plan.unusable, self._clock())

    @staticmethod
    def _old_entry(name: str, size: int, version: int) -> Entry:
        return Entry(FILE, stored=time.time_ns(), size=size, version=version, name=name)

    def _refresh(self) -> None:
        """Read the changes of the index. A syncer in a new session first gets what this pod knows, since it may have
        lost its volume."""
        while True:
            try:
                head, *lines = self._client.call("index", session=self._session, offset=self._serial).splitlines()
            except RefusedError as error:
                self.is_old_syncer = str(error) == "unknown request"
                if not self.is_old_syncer:
                    raise
                self._list_old_syncer()
                break
            session, serial, is_whole = map(int, head.split())
            if session != self._session and self.plan.entries:
                with contextlib.suppress(FileNotFoundError):
                    self._send("recall", (entry for entry in self.plan.entries.values() if entry.hash or
                                          entry.kind.upper() == REFUSED), session)
                    self._session, self._serial = session, 0
                continue
            self.plan.entries = {} if is_whole else self.plan.entries
            self.plan.learn(map(Entry.parse, lines))
            self._session, self._serial, self.is_old_syncer = session, serial, False
            self._is_dirty |= bool(lines)
            break
        self._polled = self._clock()
        self.plan.hold_placeholders()

    # --- uploads ---

    def _transfer(self, file: BinaryIO, name: str, stamp: Stamp, digest: Any, **numbers: int) -> Entry:
        """The last chunk commits the file, so it is sent only if the script has not changed what was read."""
        if stamp.size - numbers["keep"] > CHUNK_BYTES and not numbers["held"] and not self.is_old_syncer:
            self._send("report", [Entry(REFUSED, size=stamp.size, writer=self.plan.writer, name=name,
                                        reason="its upload has not finished")], self._session)
        upload, answer = secrets.randbits(63), b""
        for offset in range(numbers["keep"], max(stamp.size, 1), CHUNK_BYTES):
            chunk = _read(file, offset, stamp.size)
            digest.update(chunk)
            is_last = offset + len(chunk) == stamp.size
            if is_last and not _is_unchanged(file, stamp, digest.hexdigest()):
                raise ChangedError
            change = self.plan.changes.get(name)
            age = int((self._clock() - change.stamp_since) * 1e9) if change else 0
            answer = self._client.call("write", name, chunk, upload=upload, offset=offset, size=stamp.size, age=age,
                                       session=self._session, writer=self.plan.writer,
                                       hash=digest.hexdigest() if is_last else "", **numbers)
        version, _, line = answer.partition(b"\n")
        return Entry.parse(line.rstrip(b"\n")) if line else self._old_entry(name, stamp.size, int(version))._replace(
            hash=digest.hexdigest(), writer=self.plan.writer)

    def _upload_file(self, file: BinaryIO, name: str, freed: list[Entry], urgency: Urgency) -> None:
        plan, now, stamp = self.plan, self._clock(), stamp_of(os.fstat(file.fileno()))
        stored, again = plan.entry(FILE, name), plan.lost_version(name)
        is_whole = bool(again) or plan.is_whole(name, _is_open_for_writing(file), now, urgency)
        if not (is_whole or plan.may_append(name, now, urgency)) or (again and stamp != plan.found[name]):
            return
        is_whole = is_whole and stamp == plan.found[name]
        digest, keep, version = hashlib.sha256(), 0, stored.version if stored and plan.has_seen(stored) else 0
        is_comparable = stored is not None and stored.size <= stamp.size and not self.is_old_syncer
        if stored and is_comparable and (start := _hash(file, stored.size)).hexdigest() == stored.hash:
            if stored.size < stamp.size:
                digest, keep, version = start, stored.size, stored.version
            elif not plan.entry(LOST, name):  # The syncer has this content.
                if _is_unchanged(file, stamp, stored.hash):
                    plan.hold(name, Held(stamp, stored.hash, stored.stored))
                return
        if stored and stored.size > 0 and keep == 0 and not is_whole and not self.is_old_syncer:
            return  # A save in progress must not replace a whole one.
        obstacles = [entry for entry in plan.entries.values() if entry.kind == FILE and (
            entry.name.startswith(f"{name}/") or name.startswith(f"{entry.name}/"))] if freed else []
        # A save that was cut short may be smaller. The syncer then keeps the version that it replaces.
        is_cut = urgency == Urgency.DIED and stored is not None and stamp.size < stored.size
        entry = self._transfer(file, name, stamp, digest, keep=keep, held=again, version=0 if is_cut else version,
                               freed=sum(one.size for one in freed), files=len(freed),
                               clears=int(bool(obstacles) and all(one in freed for one in obstacles)))
        plan.learn([entry])
        if entry.kind == FILE:
            plan.hold(name, Held(stamp, entry.hash, entry.stored))

    def _upload(self, name: str, freed: list[Entry], urgency: Urgency) -> None:
        try:
            with open(os.open(self._folder / name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
                self._upload_file(file, name, freed, urgency)
        except (FileNotFoundError, NotADirectoryError, ChangedError):
            pass  # The file, the upload or the session is gone.
        except OSError as error:
            if not _is_about_one_file(error):
                raise
            is_long = str(error).startswith("the name must be text")
            self.plan.refuse(name, "its path is too long: rename the file" if is_long else
                             error.strerror or str(error), self._clock())

    def _remove(self, name: str) -> None:
        if (entry := self.plan.removable(name)) is not None:
            stored = self.plan.entry(FILE, name)
            self._client.call("remove", name, version=stored.version if stored else 0, held=entry.stored,
                              session=self._session)
            self.plan.learn([entry._replace(kind=FILE.lower(), stored=entry.stored + 1)])
            self.plan.entries.pop((LOST, name), None)
            self.plan.retry_soon()  # There may be room now.
        del self.plan.held[name]

    def _report(self) -> None:
        problems = self.plan.problems(self._clock())
        for name in sorted(problems.keys() - self._logged)[:max(0, LOGGED_MAX - len(self._logged))]:
            print(f"error diloco: {name!r} is not stored: {problems[name]}", file=sys.stderr, flush=True)
            self._logged.add(name)
        self._logged &= problems.keys()
        if not self.is_old_syncer and (reports := self.plan.reports(problems)):
            self._send("report", reports, self._session)
            self._refresh()

    def store(self, urgency: Urgency = Urgency.NONE) -> bool:
        """Send what the script has changed, and what the syncer has lost. Return whether nothing is left to send."""
        plan = self.plan
        self.scan()
        if urgency and plan.changes:
            time.sleep(CLOCK_TICK_SECONDS)
        try:
            if urgency or plan.changes or plan.gone() or self._clock() - self._polled >= POLL_SECONDS:
                self._refresh()
            session = self._session
            freed = [entry for name in plan.gone() if plan.removable(name) and (entry := plan.entry(FILE, name))]
            uploads = plan.uploads(self._clock(), urgency)
            for name in uploads:
                self._upload(name, freed, urgency)
            kept = plan.successors()
            removals = [name for name in plan.gone() if name not in kept]
            self._is_dirty |= bool(uploads or removals)
            if uploads:
                self._refresh()
            for name in removals:
                self._remove(name)
            if removals:
                self._refresh()
            self._report()
        except FileNotFoundError:  # The syncer has a new session.
            return False
        finally:
            self._save()
        is_done = self._session == session  # A new session may lack what was just stored.
        return is_done and all(name in plan.refused for name in plan.uploads(self._clock(), Urgency.HANDOVER))

    def flush(self, urgency: Urgency) -> None:
        """Store the script's last writes. At its end, name those that fail, since the pod will not try again."""
        if not any(self.store(urgency) for _ in range(LAST_PASSES)) and urgency >= Urgency.ENDED:
            for name in self.plan.changes.keys() - self.plan.refused.keys():
                self.plan.refuse(name, "it kept changing until its pod ended", self._clock())
            self._report()

    # --- downloads ---

    def _receive(self, entry: Entry, offset: int, digest: Any, file: BinaryIO, on_chunk: Callable[[], None]) -> bool:
        file.seek(0)
        file.truncate()
        for at in range(offset, entry.size, CHUNK_BYTES):
            chunk = self._client.call("read", entry.name, version=entry.version, offset=at)
            digest.update(chunk)
            file.write(chunk)
            on_chunk()
        file.flush()
        return entry.hash in ("", digest.hexdigest())

    def _download(self, entry: Entry, on_chunk: Callable[[], None]) -> None:
        """A file that has only grown, or that the script has open, keeps its inode."""
        path, partial, held = self._folder / entry.name, self._folder / "download", self.plan.held.get(entry.name)
        with contextlib.ExitStack() as files:
            files.callback(partial.unlink, missing_ok=True)
            file = files.enter_context(partial.open("w+b"))
            own = files.enter_context(path.open("rb")) if held else None
            if held and own and held.stamp.size < entry.size and (entry.hash or held.stamp.size == 0):
                digest = _hash(own, held.stamp.size)
                if self._receive(entry, held.stamp.size, digest, file, on_chunk):
                    self._continue(file, entry, held, held.stamp.size, digest.hexdigest())
                    return
            if not self._receive(entry, 0, digest := hashlib.sha256(), file, on_chunk):
                raise RefusedError("the stored copy is damaged")
            if held and own and _is_open_for_writing(own):
                self._continue(file, entry, held, 0, digest.hexdigest())
                return
            if held and stamp_of(path.lstat()) != held.stamp:
                raise ChangedError
            self._make_way(path)
            stamp = stamp_of(os.fstat(file.fileno()))
            (os.replace if held else os.link)(partial, path)  # A link leaves a file that the script has just made.
            self.plan.hold(entry.name, Held(stamp, digest.hexdigest(), entry.stored))

    @staticmethod
    def _make_way(path: Path) -> None:
        """Create a file's folders, and remove the empty ones that have its name."""
        path.parent.mkdir(parents=True, exist_ok=True)
        for parent, _, files in () if path.is_symlink() else os.walk(path, topdown=False):
            if files:
                raise ChangedError
            os.rmdir(parent)

    def _continue(self, source: BinaryIO, entry: Entry, held: Held, offset: int, digest: str) -> None:
        """Replace the pod's file from `offset` on."""
        path = self._folder / entry.name
        if stamp_of(path.lstat()) != held.stamp:
            raise ChangedError
        source.seek(0)
        try:
            with path.open("r+b") as target:
                target.truncate(offset)
                target.seek(offset)
                shutil.copyfileobj(source, target)
            held = Held(held.stamp, digest, entry.stored)
        except OSError:  # Half of it would count as the script's change.
            os.truncate(path, offset)
            held = held if offset > 0 else Held(held.stamp, EMPTY, 0)
            raise
        finally:
            self.plan.hold(entry.name, held._replace(stamp=stamp_of(path.lstat())))

    def _delete(self, name: str) -> None:
        path = self._folder / name
        with contextlib.suppress(OSError):
            if stamp_of(path.lstat()) == self.plan.held[name].stamp:
                path.unlink()
                del self.plan.held[name], self.plan.found[name]
                for parent in list(Path(name).parents)[:-2]:
                    (self._folder / parent).rmdir()

    def fetch(self, budget: float = math.inf, on_chunk: Callable[[], None] = lambda: None) -> bool:
        """Bring the folder up to date with the smallest files that fit the budget, in bytes. Return whether it has all.

        Raises:
            FileNotFoundError: If a file was replaced during its download. Repeat the call."""
        self.scan()
        self._refresh()
        replaced = None
        try:
            for name in self.plan.deletions():
                self._delete(name)
            for entry in self.plan.downloads():
                if (budget := budget - entry.size) < 0:
                    break
                try:
                    self._download(entry, on_chunk)
                except (ChangedError, FileExistsError, NotADirectoryError):
                    pass  # The script's own file stays.
                except FileNotFoundError as error:
                    replaced = error
                except OSError as error:
                    if not _is_about_one_file(error):
                        raise
                    self.plan.unfetched[entry.name] = f"a pod could not download it: {error.strerror or error}"
        finally:
            self._is_dirty = True
            self._save()
        if replaced is not None:
            raise replaced
        return budget >= 0
