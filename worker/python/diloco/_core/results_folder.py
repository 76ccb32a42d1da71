"""Carries out results_plan.py's decisions on a pod's folder and the first syncer.

diloco-agent embeds this module, so it may not import the rest of the package."""
from __future__ import annotations

import contextlib
import fcntl
import hashlib
import io
import json
import math
import os
import resource
import secrets
import shutil
import signal
import stat
import sys
import time
from collections.abc import Callable, Container, Iterable
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from . import results_plan as rules
from .artifacts import CHUNK_BYTES, Client, RefusedError
from .results_plan import CUT, EMPTY, FILE, OPEN, REFUSED, Entry, Held, Plan, Stamp, Urgency

POLL_SECONDS = 10.0  # Shorter than the lease (syncer/artifacts/lead.h), so that a failover is noticed within it.
CLOCK_TICK_SECONDS = 0.02  # Two writes within one tick of the kernel's clock leave the same stamp.
LINES_MAX = 4096  # Entries in one request.
LOGGED_MAX = 20
LAST_PASSES = 3
SNAPSHOT_TRIES = 8
COPIED_BYTES = 64 << 20  # A snapshot copies its smallest files into so much memory, and keeps the others open.


def _new_batch() -> int:
    return 1 + secrets.randbits(62)


class ChangedError(OSError):
    """The script has written to the file meanwhile, which the next pass sees."""


class Version(NamedTuple):
    """A file of a snapshot. It outlasts a rename or a deletion, and a copy also a rewrite."""
    file: BinaryIO
    stamp: Stamp
    flaw: str  # Why it may be incomplete.
    end: bytes  # Its last bytes, which tell a later append from a rewrite.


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


def _open(path: str | Path) -> BinaryIO:
    return open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb", buffering=0)


def _read(file: BinaryIO, offset: int, end: int) -> bytes:
    file.seek(offset)
    chunk = file.read(min(CHUNK_BYTES, end - offset))
    if len(chunk) < min(CHUNK_BYTES, end - offset):
        raise ChangedError
    return chunk


def _hash(file: BinaryIO, size: int) -> Any:
    digest = hashlib.sha256()
    for offset in range(0, size, CHUNK_BYTES):
        digest.update(_read(file, offset, size))
    return digest


def _end(file: BinaryIO, size: int) -> bytes:
    return _read(file, max(0, size - io.DEFAULT_BUFFER_SIZE), size)


def _is_unchanged(version: Version, digest: str) -> bool:
    """Return whether what was read from the file is that version. It may have grown."""
    file, stamp, _, end = version
    return isinstance(file, io.BytesIO) or (now := stamp_of(os.fstat(file.fileno()))) == stamp or (
        now.size > stamp.size and _end(file, stamp.size) == end and _hash(file, stamp.size).hexdigest() == digest)


def _is_database(name: str, version: Version) -> bool:
    """SQLite recovers from any snapshot of a database with its journal. Its header shows a copy that is cut short."""
    head = _read(version.file, 0, min(32, version.stamp.size))
    size = int.from_bytes(head[16:18], "big") * int.from_bytes(head[28:], "big")
    return name.endswith(("-wal", "-shm", "-journal")) or (
        head.startswith(b"SQLite format 3\0") and version.stamp.size >= size)


def _is_harmless_link(path: str, root: Path) -> bool:
    """The same rule as in syncer/artifacts/files.c."""
    return os.path.islink(path) and (not os.path.exists(path) or path.endswith("/debug-core.log")
                                     or f"{os.path.realpath(path)}/".startswith(f"{root.resolve()}/"))


def _is_about_one_file(error: OSError) -> bool:
    return isinstance(error, RefusedError) or error.errno is not None


class Results:
    """Keeps a pod's folder and the stored results in step. A method raises OSError if the syncer does not answer."""

    def __init__(self, folder: Path, client: Client, name: str, has_failed: Callable[[], bool] = bool) -> None:
        """`has_failed` returns whether a process of the script has failed since its last call."""
        self._folder, self._client, self._has_failed = folder, client, has_failed
        self._session = self._serial = 0
        self._polled = self._scan_due = self._logs_due = -math.inf
        self._batch = _new_batch()  # Names the syncer's folder of staged files.
        self._staged: dict[tuple[int, str], tuple[Stamp, str]] = {}  # They outlast an interrupted pass.
        self._torn: set[str] = set()  # The files that were rewritten during their last upload.
        self._logged: set[str] = set()
        self._is_dirty = True
        self.plan = Plan(f"{name}-{secrets.token_hex(4)}")
        with contextlib.suppress(OSError, ValueError, KeyError):
            known = json.loads((folder / "held.json").read_text())
            self.plan.writer = known["writer"]
            self.plan.learn(Entry(*row) for row in known["entries"])
            self.plan.held = {path: Held(Stamp(*row[0]), *row[1:]) for path, row in known["held"].items()}
            self.plan.whole = {path: Stamp(*row) for path, row in known["whole"].items()}

    def _save(self) -> None:
        if self._is_dirty:
            known = {"writer": self.plan.writer, "entries": list(self.plan.entries.values()), "held": self.plan.held,
                     "whole": self.plan.whole}
            with contextlib.suppress(OSError):  # After a restart without it, files are compared by their content.
                replace_text(self._folder / "held.json", json.dumps(known))
                self._is_dirty = False

    def scan(self) -> None:
        found: dict[str, tuple[Stamp, int]] = {}
        unusable: dict[str, str] = {}
        plan, opened, skipped, began = self.plan, set(), len(str(self._folder)) + 1, time.monotonic()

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
                    found[path[skipped:]] = stamp_of(info), info.st_ctime_ns
                elif not stat.S_ISDIR(info.st_mode) and not _is_harmless_link(path, self._folder / "results"):
                    unusable[path[skipped:]] = "it is a link out of the folder, or a special file: copy its content"
        for name, (stamp, _) in found.items():
            if plan.differs(name, stamp) or plan.is_stored_open(name):
                with contextlib.suppress(OSError), _open(self._folder / name) as file:
                    opened.update([name] if _is_open_for_writing(file) else [])
        plan.unusable, now = unusable, time.monotonic()
        plan.observe(found, opened, now, self._has_failed())
        self._scan_due = now + max(rules.SURVIVAL_SECONDS, 4 * (now - began))

    # --- the index ---

    def _send(self, verb: str, entries: Iterable[Entry], session: int) -> None:
        lines = [entry.line() for entry in entries]
        for first in range(0, len(lines), LINES_MAX):
            self._client.call(verb, body=b"".join(lines[first:first + LINES_MAX]), session=session)

    def _refresh(self) -> None:
        """Read the changes of the index. A syncer in a new session first gets what this pod knows, since it may have
        lost its volume."""
        while True:
            head, *lines = self._client.call("index", session=self._session, offset=self._serial).splitlines()
            session, serial, is_whole = map(int, head.split())
            if session != self._session and self.plan.entries:
                with contextlib.suppress(FileNotFoundError):
                    self._send("recall", (entry for entry in self.plan.entries.values() if entry.hash or
                                          entry.kind.upper() == REFUSED), session)
                    self._session, self._serial = session, 0
                continue
            self.plan.entries = {} if is_whole else self.plan.entries
            self.plan.learn(map(Entry.parse, lines))
            self._session, self._serial = session, serial
            self._is_dirty |= bool(lines)
            break
        self._polled = time.monotonic()
        self.plan.hold_placeholders()

    # --- uploads ---

    def _refuse(self, name: str, error: OSError) -> None:
        if not _is_about_one_file(error):
            raise error
        is_long = str(error).startswith("the name must be text")
        self.plan.refuse(name, "its path is too long: rename the file" if is_long else error.strerror or str(error),
                         time.monotonic())

    def _take(self, name: str, room: int, files: contextlib.ExitStack) -> Version:
        file = files.enter_context(_open(self._folder / name))
        stamp = stamp_of(os.fstat(file.fileno()))
        is_open = (_is_open_for_writing(file) or os.fstat(file.fileno()).st_size != stamp.size
                   or (name in self.plan.interrupted and not self.plan.has_ended))
        flaw = OPEN if is_open else CUT if self.plan.cut.get(name) == stamp else ""
        version = Version(file, stamp, flaw, _end(file, stamp.size))
        if stamp.size > room:
            return version
        with file:
            content = os.pread(file.fileno(), stamp.size, 0)
            if not _is_unchanged(version, hashlib.sha256(content).hexdigest()):
                raise ChangedError
        return version._replace(file=files.enter_context(io.BytesIO(content)))

    def _snapshot(self, choose: Callable[[], list[str]], files: contextlib.ExitStack) -> dict[str, Version]:
        """Take the chosen files between two scans that agree. In a folder that never rests, the deletions must."""
        plan = self.plan
        for left in reversed(range(SNAPSHOT_TRIES)):
            files.close()
            versions, found, gone, room, is_exact = {}, plan.found, plan.gone(), COPIED_BYTES, True
            spare = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 64
            for name in choose():
                try:
                    if spare <= 0:
                        raise RefusedError("too many files have changed at once")
                    versions[name] = self._take(name, room, files)
                    room -= versions[name].stamp.size
                    spare -= room < 0
                except (FileNotFoundError, NotADirectoryError, IsADirectoryError, ChangedError):
                    is_exact = False
                except OSError as error:
                    self._refuse(name, error)
            self.scan()
            if is_exact and (plan.found == found or (left < SNAPSHOT_TRIES // 2 and plan.gone() == gone)):
                return versions
        raise ChangedError

    def _transfer(self, name: str, source: Version, digest: Any, **numbers: int) -> Entry:
        """Without a batch the last chunk commits the file, so it is sent only if what was read has not changed."""
        upload, answer, (file, stamp, *_) = secrets.randbits(63), b"", source
        for offset in range(numbers["keep"], max(stamp.size, numbers["keep"] + 1), CHUNK_BYTES):
            if time.monotonic() >= self._scan_due:
                self.scan()
                if time.monotonic() >= self._logs_due and numbers.get("batch") == self._batch:
                    self._store_logs(name)
            chunk = _read(file, offset, stamp.size)
            digest.update(chunk)
            is_last = offset + len(chunk) == stamp.size
            if is_last and not _is_unchanged(source, digest.hexdigest()):
                raise ChangedError
            answer = self._client.call("write", name, chunk, upload=upload, offset=offset, size=stamp.size,
                                       session=self._session, writer=self.plan.writer,
                                       hash=digest.hexdigest() if is_last else "", **numbers)
        number, _, line = answer.partition(b"\n")  # A file has no entry until its batch is committed.
        return Entry.parse(line.rstrip(b"\n")) if line else Entry(
            FILE, stored=time.time_ns(), size=stamp.size, version=int(number), name=name, hash=digest.hexdigest(),
            writer=self.plan.writer)

    def _compare(self, name: str, version: Version) -> tuple[Entry, Any, int] | None:
        """Return the file's line of a commit, and the hash and size of its stored start. None: it must wait."""
        plan, now, size, stored = self.plan, time.monotonic(), version.stamp.size, self.plan.entry(FILE, name)
        line = Entry(FILE, size=size, writer=plan.writer, reason=version.flaw, name=name,
                     written=int((plan.changes[name].stamp_since if name in plan.changes else now) * 1e9),
                     version=stored.version if stored and plan.has_seen(stored) else 0)
        if stored and stored.size <= size and (
                start := _hash(version.file, stored.size)).hexdigest() == stored.hash:
            flaw = version.flaw if stored.reason or size > stored.size or size == 0 else ""
            return line._replace(version=stored.version, reason=flaw), start, stored.size
        if stored and version.flaw and not _is_database(name, version):
            if version.flaw == CUT:  # The syncer sets it aside.
                line = line._replace(kind=REFUSED, version=0)
            elif not plan.may_replace(stored, now, isinstance(version.file, io.BytesIO)):
                return None
            elif stored.reason != OPEN:
                line = line._replace(version=0)
        return line, hashlib.sha256(), 0

    def _stage(self, line: Entry, version: Version, digest: Any, **numbers: int) -> Entry:
        key = numbers["batch"], line.name
        stamp, text = self._staged.pop(key, (None, ""))
        if stamp != version.stamp:
            entry = self._transfer(line.name, version, digest, version=line.version,
                                   age=int(time.monotonic() * 1e9) - line.written, **numbers)
            text = entry.hash
        self._staged[key] = version.stamp, text
        return line._replace(hash=text)

    def _commit(self, batch: int, lines: list[Entry]) -> None:
        self._staged = {key: one for key, one in self._staged.items() if key[0] != batch}
        self._batch = _new_batch() if batch == self._batch else self._batch
        if lines:
            self._client.call("commit", batch=batch, session=self._session, body=b"".join(
                one._replace(written=max(0, int(time.monotonic() * 1e9) - one.written)).line() for one in lines))

    def _store_snapshot(self, versions: dict[str, Version], gone: list[str], batch: int, urgency: Urgency) -> None:
        """Upload the files, and commit them together with the deletions. Raises ChangedError to begin anew."""
        plan, taken, wall_ns, held = self.plan, time.monotonic(), time.time_ns(), dict(self.plan.held)
        compared = {name: row for name, version in versions.items() if (row := self._compare(name, version))}
        lacking = versions.keys() - compared.keys()
        if not urgency and any(taken - plan.changes[name].since < rules.WAIT_SECONDS
                               for name in lacking & plan.changes.keys()):
            raise ChangedError
        self._is_dirty, self._logs_due = True, taken + rules.WAIT_SECONDS
        self._save()
        self._report(lacking)
        removed = [entry for name in gone if (entry := plan.removable(name))]
        freed = [entry for one in removed if (entry := plan.entry(FILE, one.name))]
        lines, size, count = {}, -sum(one.size for one in freed), -len(freed)
        for name in compared:
            (line, digest, keep), stored = compared[name], plan.entry(FILE, name)
            if plan.held.get(name) != held.get(name):  # This log has run ahead.
                continue
            try:
                lines[name] = self._stage(line, versions[name], digest, keep=keep, batch=batch, freed=max(0, -size),
                                          files=max(0, -count), added=max(0, size), more=max(0, count))
                if line.kind == FILE:
                    size, count = size + line.size - (stored.size if stored else 0), count + (not stored)
            except ChangedError:
                if name not in self._torn:
                    self._torn.add(name)
                    raise
                plan.refuse(name, "it is rewritten during each upload: save it under another name, and rename it",
                            time.monotonic())
            except OSError as error:
                self._refuse(name, error)
        if urgency < Urgency.ENDED and any(plan.whole.get(name) != versions[name].stamp for name in lines):
            time.sleep(max(0.0, taken + rules.SURVIVAL_SECONDS - time.monotonic()))
        self.scan()
        lacking |= {name for name in compared if name not in lines and plan.held.get(name) == held.get(name)}
        lines = {name: line for name, line in lines.items() if plan.held.get(name) == held.get(name)}
        if any(plan.cut.get(name) == versions[name].stamp and not versions[name].flaw for name in lines):
            raise ChangedError
        self._report(lacking)
        why = "it was deleted while another result could not be stored" if (
            lacking or (plan.refused.keys() & plan.changes.keys()) - lines.keys()) else ""
        self._commit(batch, [*(one._replace(kind=FILE.lower(), reason=why) for one in removed), *lines.values()])
        plan.learn(one._replace(kind=FILE.lower(), stored=one.stored + 1) for one in removed)
        plan.held = {name: plan.held[name] for name in plan.held.keys() - gone}
        self._refresh()
        self._torn -= lines.keys()
        self._is_dirty = True
        for name, line in lines.items():
            stamp, stored = versions[name].stamp, plan.entry(FILE, name)
            if abs(wall_ns - stamp.modified) < CLOCK_TICK_SECONDS * 1e9:
                stamp = stamp._replace(modified=0)
            if line.kind != FILE or (stored and stored.hash == line.hash):
                plan.hold(name, Held(stamp, line.hash, stored.stored if stored and line.kind == FILE else 0))
        self.scan()  # They may have changed again.

    def _store_logs(self, uploading: str) -> None:
        """Let what was appended run ahead of a long upload."""
        self._logs_due = time.monotonic() + rules.WAIT_SECONDS
        with contextlib.suppress(ChangedError), contextlib.ExitStack() as files:
            grown = self._snapshot(lambda: list(filter(self.plan.has_grown, self.plan.changes.keys() - {uploading})),
                                   files)
            self._store_snapshot({name: one for name, one in grown.items() if (row := self._compare(name, one))
                                  and row[2] > 0}, [], _new_batch(), Urgency.NONE)

    def _store_changes(self, urgency: Urgency) -> None:
        """What came before a large save does not wait for it."""
        plan, now = self.plan, time.monotonic()

        def earlier() -> list[str]:
            save = plan.last_save()
            return [name for name in plan.uploads(now, urgency) if save and name not in save]

        with contextlib.suppress(ChangedError), contextlib.ExitStack() as files:
            if earlier():
                self._store_snapshot(self._snapshot(earlier, files), [], _new_batch(), urgency)
            if urgency or plan.is_due(time.monotonic()):
                versions = self._snapshot(lambda: plan.uploads(now, urgency), files)
                self._store_snapshot(versions, plan.gone(), self._batch, urgency)

    def _store_lost(self, name: str) -> None:
        plan = self.plan
        try:
            with contextlib.suppress(ChangedError, FileNotFoundError), _open(self._folder / name) as file:
                if (again := plan.lost_version(name)) and not plan.differs(
                        name, stamp := stamp_of(os.fstat(file.fileno()))):
                    entry = self._transfer(name, Version(file, stamp, "", b""), hashlib.sha256(), keep=0, held=again)
                    plan.learn([entry])
                    if entry.kind == FILE:
                        plan.hold(name, Held(stamp, entry.hash, entry.stored))
        except OSError as error:
            self._refuse(name, error)

    def _report(self, lacking: Container[str] = ()) -> None:
        problems = self.plan.problems(time.monotonic(), lacking)
        errors = {name for name, why in problems.items() if why != rules.UNSENT}
        for name in sorted(errors - self._logged)[:max(0, LOGGED_MAX - len(self._logged))]:
            print(f"error diloco: {name!r} is not stored: {problems[name]}", file=sys.stderr, flush=True)
            self._logged.add(name)
        self._logged &= errors
        if reports := self.plan.reports(problems):
            self._send("report", reports, self._session)
            self._refresh()

    def store(self, urgency: Urgency = Urgency.NONE) -> bool:
        """Send what the script has changed, and what the syncer has lost. Return whether nothing is left to send."""
        plan = self.plan
        time.sleep(CLOCK_TICK_SECONDS if urgency else 0)
        self.scan()
        try:
            if urgency or plan.changes or plan.gone() or time.monotonic() - self._polled >= POLL_SECONDS:
                self._refresh()
            session = self._session
            if lost := plan.lost(math.inf if urgency else time.monotonic()):
                for name in lost:
                    self._store_lost(name)
                self._refresh()
            if plan.changes or plan.gone():
                self._store_changes(urgency)
            self._report()
        except FileNotFoundError:  # The syncer has a new session, or another pod was quicker.
            return False
        finally:
            self._save()
        # A new session may lack what was just stored.
        return self._session == session and not plan.gone() and plan.changes.keys() <= plan.refused.keys()

    def flush(self, urgency: Urgency) -> None:
        """Store the script's last writes. At its end, name those that fail, since the pod will not try again."""
        if not any(self.store(urgency) for _ in range(LAST_PASSES)) and urgency >= Urgency.ENDED:
            for name in self.plan.changes.keys() - self.plan.refused.keys():
                self.plan.refuse(name, "it kept changing until its pod ended", time.monotonic())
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
