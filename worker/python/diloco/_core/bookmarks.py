"""Bookmarks let a learner open a stream near a position instead of reading it from the start.

Readers, which may run in a DataLoader's workers, find them in a folder. Those that a reader publishes also go to the
job, which stores them with the merged work, and from there into the folder of the learner that continues the stream.
A missing or damaged bookmark only costs time.

A published text is base64 of one zlib stream with the place and the file. If the state is plain data, a second stream
has it as JSON. Sites read only that, and older learners only the first.
"""
from __future__ import annotations

import base64
import contextlib
import hashlib
import io
import os
import pathlib
import pickle
import re
import struct
import tempfile
import uuid
import zlib
from typing import Any, NamedTuple

from . import audit, plain
from .library import Error, announce, log

STATE_BYTES_MAX = 512 << 10  # Compressed. As text, it has to fit DILOCO_BOOKMARK_MAX.
_EXPANDED_BYTES_MAX = 256 << 20
_PLAIN_BYTES_MAX = 1 << 20  # Encoding a larger state would hold up the reader.
_PLACE = struct.Struct("<3Q")
_KEPT = 256  # The newest ones reach back further than any lease that can still be returned.


class Place(NamedTuple):
    """A place in the stream: the batch at ledger `position` is number `batch` of `part`, counted over all passes."""

    position: int
    part: int
    batch: int


def default_folder() -> str | None:
    """Return a folder that outlives this process, if there is one."""
    kept = os.environ.get("DILOCO_RUN") or os.environ.get("DILOCO_STATE_DIR")
    return os.path.join(kept, "bookmarks") if kept else None


def is_at_site() -> bool:
    """Return whether this learner joined by invitation, so that neither it nor the job may run the other's code."""
    return bool(os.environ.get("DILOCO_RESULT_FILE"))


class _PlainUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        raise pickle.UnpicklingError(f"the state holds a {module}.{name}, but may only have numbers, text, bytes and "
                                     "plain containers")


class Bookmarks:
    """One file per place. The start of a part needs no content; other places hold a loader's state.

    Args:
        key: Names the reader, alike on all learners.
        is_strict: Whether a state that is too large for the job is an error, or stays in the folder with a warning.
    """

    def __init__(self, folder: str | os.PathLike[str] | None, key: str, is_strict: bool = False) -> None:
        if folder is None:
            self._temporary = tempfile.TemporaryDirectory(prefix="diloco-bookmarks-")
            folder = self._temporary.name
        self._folder, self._is_strict = pathlib.Path(folder, key), is_strict
        self.number = int.from_bytes(hashlib.sha256(key.encode()).digest()[:8], "little") >> 2  # The job's key.
        self.unsent: tuple[int, str] | None = None  # The position and text of the last one published.
        self._can_dump = self._can_write = self._has_fitted = self._was_plain = True
        audit.share(self._folder)

    def beside(self, name: str) -> Bookmarks:
        """Return separate bookmarks that last as long as these."""
        return type(self)(self._folder.parent, f"{self._folder.name}-{name}", self._is_strict)

    def between(self, after: int, until: int) -> list[Place]:
        """Return the places with `after < position <= until`, nearest to `until` first."""
        matches = (re.fullmatch(r"(\d+)-(\d+)-(\d+)", path.name) for path in self._folder.glob("*"))
        places = (Place(*map(int, match.groups())) for match in matches if match)
        return sorted((place for place in places if after < place.position <= until), reverse=True)

    def load(self, place: Place) -> Any:
        """Return what was saved at `place`, or None. Loading never runs code from the file."""
        try:
            return self._parse(self._path(place).read_bytes())
        except (OSError, EOFError, RuntimeError, LookupError, ValueError, pickle.UnpicklingError):
            return None

    def save(self, place: Place, content: object = None) -> bytes | None:
        """Write a bookmark to the folder. Return its bytes, or None if the content cannot be saved."""
        try:
            data = self._dump(content) if self._can_dump else None
        except (RuntimeError, TypeError, AttributeError, pickle.PickleError) as error:
            data, self._can_dump = None, False
            announce("cannot save the stream's state, so resuming will reread more: %s", error)
        if data is not None:
            self._write(place, data)
        return data

    def publish(self, place: Place, content: object = None) -> None:
        """Save a bookmark, and make it `unsent`.

        Raises:
            Error: If the bookmarks are strict, and the content is too large for the job.
        """
        if (data := self.save(place, content)) is None:
            return
        packed = zlib.compress(_PLACE.pack(*place) + data, 1)
        if len(packed) <= STATE_BYTES_MAX and _PLACE.size + len(data) <= _EXPANDED_BYTES_MAX:
            with contextlib.suppress(TypeError, ValueError, RecursionError):
                if len(data) <= _PLAIN_BYTES_MAX and not is_at_site():
                    both = packed + zlib.compress(plain.dumps(content, self._describe_tensor), 1)
                    packed = both if len(both) <= STATE_BYTES_MAX else packed
            self.unsent = place.position, base64.b64encode(packed).decode()
            return
        text = (f"the state of the data iterator has {len(data) >> 10} KiB, or {len(packed) >> 10} KiB compressed, and "
                f"the job stores at most {STATE_BYTES_MAX >> 10} KiB compressed: save offsets and seeds in place of "
                "buffered items")
        if self._is_strict:
            raise Error(f"{text}, or give diloco.Shards an iterable without a state, which is reread after a restart")
        if self._has_fitted:
            log.warning("%s. Until then, a replacement that cannot read %s rereads more", text, self._folder.parent)
        self._has_fitted = False

    def take_unsent(self) -> tuple[int, str] | None:
        unsent, self.unsent = self.unsent, None
        return unsent

    def receive(self, text: str) -> None:
        """Write a bookmark that any learner has published to the folder."""
        with contextlib.suppress(ValueError, zlib.error, struct.error):
            first = zlib.decompressobj()
            data = first.decompress(base64.b64decode(text), _EXPANDED_BYTES_MAX)
            place = Place(*_PLACE.unpack_from(data))
            if not is_at_site():
                self._write(place, data[_PLACE.size:])
            elif first.unused_data:
                encoded = zlib.decompressobj().decompress(first.unused_data, 16 * _PLAIN_BYTES_MAX)
                self.save(place, plain.loads(encoded, self._restore_tensor))
            elif self._was_plain:
                self._was_plain = False
                announce("this learner rereads data, since a site takes a loader's state from the job only if it is "
                         "small and plain: numbers, text, tensors, lists, tuples and dicts, but no bytes")

    def _write(self, place: Place, data: bytes) -> None:
        if not self._can_write:
            return
        draft = self._folder / f"draft-{uuid.uuid4().hex}"
        try:
            self._folder.mkdir(parents=True, exist_ok=True)
            draft.write_bytes(data)
            draft.replace(self._path(place))
        except OSError as error:
            self._can_write = False
            log.warning("cannot write stream bookmarks to %s, so resuming will reread more: %s", self._folder, error)
            return
        with contextlib.suppress(FileNotFoundError):  # Another learner is pruning too.
            paths = list(self._folder.iterdir())
            if len(paths) > 2 * _KEPT:
                for path in sorted(paths, key=os.path.getmtime)[:-_KEPT]:
                    path.unlink()

    def _parse(self, data: bytes) -> Any:
        return _PlainUnpickler(io.BytesIO(data)).load()

    def _dump(self, content: object) -> bytes:
        self._parse(data := pickle.dumps(content))
        return data

    def _describe_tensor(self, value: Any) -> Any:
        raise TypeError(f"{type(value).__name__} is not plain data")

    def _restore_tensor(self, description: Any) -> Any:
        raise TypeError("this framework's states hold no tensors")

    def _path(self, place: Place) -> pathlib.Path:
        return self._folder / "-".join(map(str, place))
