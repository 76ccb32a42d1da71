"""Stores folders in a syncer's area `cache`, and fetches them, without a copy on the pod's disk.

An archive is an uncompressed tar file that ends with the SHA-256 of its other bytes. diloco-agent embeds this module,
so it may not import the rest of the package."""
from __future__ import annotations

import contextlib
import glob
import hashlib
import io
import os
import platform
import re
import stat
import tarfile
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from .artifacts import CHUNK_BYTES, Client, Stored

HASH_BYTES = hashlib.sha256().digest_size
_HARDWARE = {"/proc/cpuinfo": r"^(?:flags|Features)\s*:.*",
             "/proc/driver/nvidia/gpus/*/information": r"^Model:.*",
             "/sys/class/kfd/kfd/topology/nodes/*/properties": r"^gfx_target_version .*"}


class DamagedError(OSError):
    """The stored archive is not what its supplier has packed."""


def key(*facts: str) -> str:
    return hashlib.sha256("\0".join(facts).encode(errors="replace")).hexdigest()[:16]


def hardware() -> str:
    """Return a key of all that a compiler may have optimized for."""
    lines: set[str] = set()
    for pattern, line in _HARDWARE.items():
        for path in glob.glob(pattern):
            with contextlib.suppress(OSError):
                lines.update(re.findall(line, Path(path).read_text(), re.MULTILINE))
    return key(platform.machine(), *sorted(lines))


def files_below(folder: Path) -> Iterator[Path]:
    """Yield the regular files and links, without following links."""
    for parent, folders, names in os.walk(folder):
        for name in (*names, *(name for name in folders if os.path.islink(os.path.join(parent, name)))):
            yield Path(parent, name)


class _Chunks(io.RawIOBase):
    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks, self._rest = iter(chunks), memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(next(filter(None, self._chunks), b""))
        count = min(len(buffer), len(self._rest))
        buffer[:count], self._rest = self._rest[:count], self._rest[count:]
        return count


def _header(name: str, path: Path, info: os.stat_result) -> bytes:
    member = tarfile.TarInfo(name)
    member.mode, member.mtime = stat.S_IMODE(info.st_mode), int(info.st_mtime)  # Compiled modules record that time.
    if stat.S_ISLNK(info.st_mode):
        member.type, member.linkname = tarfile.SYMTYPE, os.readlink(path)
    else:
        member.size = info.st_size
    return member.tobuf(tarfile.GNU_FORMAT)


def _content(path: Path, info: os.stat_result) -> Iterator[bytes]:
    with path.open("rb") as file:
        yield from iter(lambda: file.read(CHUNK_BYTES), b"")
        now = os.fstat(file.fileno())
    if (now.st_size, now.st_mtime_ns) != (info.st_size, info.st_mtime_ns):
        raise OSError(f"{path} has changed")
    yield bytes(-info.st_size % tarfile.BLOCKSIZE)


def store(client: Client, name: str, files: Mapping[str, Path]) -> None:
    """Store `files` by their keys. The syncer keeps the first archive of a name. Raises OSError."""
    found = [(key, path, path.lstat()) for key, path in files.items()]
    members = [(_header(key, path, info), path, info) for key, path, info in found
               if stat.S_ISREG(info.st_mode) or stat.S_ISLNK(info.st_mode)]
    end = bytes(2 * tarfile.BLOCKSIZE)

    def tar() -> Iterator[bytes]:
        for header, path, info in members:
            yield header
            yield from _content(path, info) if stat.S_ISREG(info.st_mode) else ()
        yield end

    def hashed() -> Iterator[bytes]:
        digest = hashlib.sha256()
        for chunk in tar():
            digest.update(chunk)
            yield chunk
        yield digest.digest()

    size = sum(len(header) + (info.st_size + -info.st_size % tarfile.BLOCKSIZE) * stat.S_ISREG(info.st_mode)
               for header, _, info in members)
    client.write(name, io.BufferedReader(_Chunks(hashed())), size + len(end) + HASH_BYTES)


def _verified(chunks: Iterable[bytes]) -> Iterator[bytes]:
    digest, held = hashlib.sha256(), b""
    for chunk in chunks:
        held += chunk
        body, held = held[:-HASH_BYTES], held[-HASH_BYTES:]
        digest.update(body)
        yield body
    if held != digest.digest():
        raise DamagedError("its checksum is wrong")


@contextlib.contextmanager
def fetched(client: Client, name: str, stored: Stored, parent: Path) -> Iterator[Path]:
    """Yield a temporary folder in `parent` with the archive's files. A damaged archive is removed. Raises OSError."""
    with tempfile.TemporaryDirectory(prefix=".diloco-fetch-", dir=parent) as folder:
        stream = io.BufferedReader(_Chunks(_verified(client.read(name, stored))), CHUNK_BYTES)
        try:
            with tarfile.open(fileobj=stream, mode="r|") as archive:
                archive.extraction_filter = getattr(tarfile, "tar_filter", None)
                archive.extractall(folder)
            stream.read()
        except (tarfile.TarError, DamagedError) as error:
            client.remove(name, stored.version)
            raise DamagedError(f"{name} is damaged: {error}") from error
        yield Path(folder)


def move_missing(source: Path, target: Path) -> None:
    """Move in what `target` lacks. A missing folder appears whole, since its readers may be running already."""
    if not os.path.lexists(target):
        with contextlib.suppress(OSError):
            source.rename(target)
    if source.is_dir() and not source.is_symlink() and target.is_dir():
        for entry in list(source.iterdir()):
            move_missing(entry, target / entry.name)
