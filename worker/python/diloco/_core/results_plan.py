"""Decides what a pod uploads, removes and downloads, from its files and the syncer's index. It does no I/O.

diloco-agent embeds this module, so it may not import the rest of the package."""
from __future__ import annotations

import enum
import hashlib
import os
from collections.abc import Iterable
from typing import NamedTuple

FILE, LOST, REFUSED = "F", "L", "R"  # The kinds of entries. Their tombstones are in lower case.
EMPTY = hashlib.sha256().hexdigest()
STILL_SECONDS = 1.0  # A closed file is whole after so long at rest.
OPEN_SECONDS = 30.0  # The same for one that is open for writing. A log that grows is stored this often.
RESTLESS_SECONDS = 120.0  # Then a file that has not held still is reported.
GROWN_SECONDS = 600.0  # A file that has only grown for so long is a log, even if it began anew.
RETRY_SECONDS, RETRIES_MAX = 60.0, 20  # So many refused files are tried again in one pass.
REPORTS_MAX = 1000
NAME_BYTES_MAX = 319
OTHERS = "a further number of files"


class Urgency(enum.IntEnum):
    """Why a pass must not wait for files to hold still."""
    NONE = 0
    HANDOVER = 1  # Another learner waits to become the main one.
    ENDED = 2  # The script has ended.
    DIED = 3  # It has failed or was killed, perhaps while it was saving.


class Entry(NamedTuple):
    """A line of the index (syncer/artifacts/index.h)."""
    kind: str
    stored: int = 0
    born: int = 0
    written: int = 0
    round: int = 0
    size: int = 0
    version: int = 0
    hash: str = ""
    writer: str = ""
    reason: str = ""
    name: str = ""

    @classmethod
    def parse(cls, line: bytes) -> Entry:
        kind, stored, born, written, number, size, version, digest, writer, reason, name = os.fsdecode(line).split("\t")
        return cls(kind, int(stored), int(born), int(written), int(number), int(size), int(version), digest, writer,
                   reason, name)

    def line(self) -> bytes:
        return os.fsencode("\t".join(map(str, self)) + "\n")


class Stamp(NamedTuple):
    """Changes whenever the file does."""
    inode: int
    size: int
    modified: int


class Held(NamedTuple):
    """The stored version that a file of this pod had while it had that stamp."""
    stamp: Stamp
    hash: str
    stored: int


class Change(NamedTuple):
    """A file that differs from what the pod has stored or downloaded."""
    stamp: Stamp
    since: float  # When it first differed.
    stamp_since: float
    growing_since: float


def printable(text: str) -> str:
    """Escape and shorten text as the index does."""
    escaped = "".join(f"\\x{ord(one):02x}" if one < " " or one == "\x7f" else one for one in text)
    return os.fsdecode(os.fsencode(escaped)[:NAME_BYTES_MAX])


class Plan:
    """One pod's knowledge. `entries` and `held` outlast a restart of its container."""

    def __init__(self, writer: str) -> None:
        self.writer = writer
        self.entries: dict[tuple[str, str], Entry] = {}
        self.held: dict[str, Held] = {}
        self.found: dict[str, Stamp] = {}
        self.changes: dict[str, Change] = {}
        self.unusable: dict[str, str] = {}  # What the last scan could not take as a file, and why.
        self.refused: dict[str, tuple[str, float]] = {}  # Why, and when to try again.
        self.unfetched: dict[str, str] = {}

    def learn(self, entries: Iterable[Entry]) -> None:
        self.entries.update(((entry.kind.upper(), entry.name), entry) for entry in entries)

    def entry(self, kind: str, name: str) -> Entry | None:
        entry = self.entries.get((kind, name))
        return entry if entry is not None and entry.kind == kind else None

    def observe(self, found: dict[str, Stamp], unusable: dict[str, str], now: float) -> None:
        earlier, self.changes, self.found, self.unusable = self.changes, {}, found, unusable
        for name, stamp in found.items():
            if name not in self.held or self.held[name].stamp != stamp:
                last = earlier.get(name, Change(stamp, now, now, now))
                has_grown = stamp.inode == last.stamp.inode and stamp.size > last.stamp.size
                self.changes[name] = last if stamp == last.stamp else Change(
                    stamp, last.since, now, last.growing_since if has_grown else now)
        self.refused = {name: why for name, why in self.refused.items() if name in found}
        self.unfetched = {name: why for name, why in self.unfetched.items() if self.entry(FILE, name)}

    def hold(self, name: str, held: Held) -> None:
        self.held[name] = held
        for problems in (self.changes, self.refused, self.unfetched):
            problems.pop(name, None)

    def refuse(self, name: str, reason: str, now: float) -> None:
        self.refused[name] = reason, now + RETRY_SECONDS

    def hold_placeholders(self) -> None:
        """Every learner may open a log that only the main one writes. Its empty file must not replace the log."""
        for name, change in list(self.changes.items()):
            if change.stamp.size == 0 and name not in self.held and (self.entry(FILE, name) or self.entry(LOST, name)):
                self.hold(name, Held(change.stamp, EMPTY, 0))

    def has_seen(self, entry: Entry) -> bool:
        """Return whether this pod's file descends from that version, or from a later one."""
        held = self.held.get(entry.name)
        return entry.writer == self.writer or (
            held is not None and (entry.hash == held.hash or entry.stored <= held.stored))

    # --- uploads ---

    def is_whole(self, name: str, is_open: bool, now: float, urgency: Urgency) -> bool:
        """Return whether the script has finished saving. Otherwise only what it appends may be stored."""
        change = self.changes[name]
        return (urgency >= (Urgency.ENDED if is_open else Urgency.HANDOVER)
                or now - change.stamp_since >= (OPEN_SECONDS if is_open else STILL_SECONDS)
                or now - change.growing_since >= GROWN_SECONDS)

    def may_append(self, name: str, now: float, urgency: Urgency) -> bool:
        return urgency > Urgency.NONE or now - self.changes[name].since >= OPEN_SECONDS

    def uploads(self, now: float, urgency: Urgency) -> list[str]:
        """Return the files that have changed or that the syncer has lost, the smallest first."""
        names = [name for name, change in self.changes.items()
                 if now - change.stamp_since >= STILL_SECONDS or self.may_append(name, now, urgency)]
        names += [name for kind, name in self.entries if kind == LOST and self.lost_version(name)]
        retries = sorted((self.refused[name][1], name) for name in names if name in self.refused)
        again = {name for due, name in retries[:RETRIES_MAX] if urgency > Urgency.NONE or due <= now}
        return sorted((name for name in names if name not in self.refused or name in again),
                      key=lambda name: (self.found[name].size, name))

    def lost_version(self, name: str) -> int:
        """Return the time under which the pod stores its unchanged copy of a lost file again, or 0 if it has none.

        An older copy than the lost one is better than nothing. The index then goes on naming the loss."""
        lost, held, slot = self.entry(LOST, name), self.held.get(name), self.entries.get((FILE, name))
        if lost is None or held is None or held.stamp != self.found.get(name):
            return 0
        stored = lost.stored if held.hash == lost.hash else held.stored
        return stored if stored > (slot.stored if slot else 0) else 0

    def retry_soon(self) -> None:
        self.refused = {name: (reason, 0.0) for name, (reason, _) in self.refused.items()}

    # --- removals ---

    def gone(self) -> list[str]:
        return [name for name in self.held if name not in self.found and not self._is_hidden(name)]

    def _is_hidden(self, name: str) -> bool:
        return name in self.unusable or any(name.startswith(folder) for folder in self.unusable
                                            if folder.endswith("/"))

    def removable(self, name: str) -> Entry | None:
        """Return the stored version that a deletion here removes. One that the script never saw stays."""
        latest = self.entry(LOST, name) or self.entry(FILE, name)
        return latest if latest is not None and self.has_seen(latest) else None

    def successors(self) -> dict[str, str]:
        """Pair deleted files with the unsent ones that seem to replace them. Their stored copies stay until then.

        A renamed file has its old inode. Any other new file stands for the deleted one of the nearest size."""
        gone, pairs = {name: self.held[name].stamp for name in self.gone()}, {}
        renamed = {stamp: name for name, stamp in gone.items()}
        for name, change in self.changes.items():
            if (old := renamed.pop(change.stamp, None)) is not None:
                pairs[old] = name
                del gone[old]
        new = sorted(((change.stamp.size, name) for name, change in self.changes.items()
                      if name not in self.held), reverse=True)
        taken = set(pairs.values())
        for size, name in new[:REPORTS_MAX]:
            if gone and name not in taken:
                old = min((abs(stamp.size - size), other) for other, stamp in gone.items())[1]
                pairs[old] = name
                del gone[old]
        return pairs

    # --- downloads ---

    def downloads(self) -> list[Entry]:
        """Return the stored files that are newer than the pod's, apart from those that the script has changed."""
        def is_wanted(entry: Entry) -> bool:
            held = self.held.get(entry.name)
            if held is None:
                return entry.name not in self.found and entry.name not in self.unusable
            return held.stamp == self.found.get(entry.name) and held.hash != entry.hash and held.stored < entry.stored

        return sorted((entry for entry in self.entries.values() if entry.kind == FILE and is_wanted(entry)),
                      key=lambda entry: (entry.size, entry.name))

    def deletions(self) -> list[str]:
        """Return the pod's unchanged files that another pod has deleted."""
        return [name for name, held in self.held.items() if held.stamp == self.found.get(name)
                and not self.entry(FILE, name) and not self.entry(LOST, name)]

    # --- reports ---

    def problems(self, now: float) -> dict[str, str]:
        """Return why each file is not stored as the script has it."""
        found = {name: "it keeps changing: write it under another name, and rename it"
                 for name, change in self.changes.items() if now - change.since >= RESTLESS_SECONDS}
        found.update({**self.unfetched, **self.unusable})
        # The index already names a lost file that could not be stored again.
        found.update({name: why for name, (why, _) in self.refused.items() if name in self.changes})
        found.update({old: "it was deleted, but stays until its successor is stored"
                      for old, new in self.successors().items() if new in found})
        listed = {printable(name): printable(found[name])[:199] for name in sorted(found)[:REPORTS_MAX]}
        return {**listed, OTHERS: "too many were refused to name them all"} if len(found) > REPORTS_MAX else listed

    def reports(self, problems: dict[str, str]) -> list[Entry]:
        """Return the entries that make the index's refusals by this pod equal its problems.

        A refusal is withdrawn only once the file is settled, since the pod may be lost before that."""
        known = {entry.name: entry for entry in self.entries.values() if entry.kind == REFUSED}
        own = {name for name, entry in known.items() if entry.writer == self.writer}
        unsent = {printable(name) for name in (*self.changes, *self.gone())} if own else set()
        return [Entry(REFUSED, writer=self.writer, reason=problems.get(name, ""), name=name)
                for name in sorted((own - unsent) | problems.keys())
                if name not in known or (name in own and known[name].reason != problems.get(name))]
