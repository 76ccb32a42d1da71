"""Bookmarks let a learner open a stream near a position instead of reading it from the start.

They are a cache in a folder that learners may share. A missing or damaged bookmark only costs time.
"""
from __future__ import annotations

import contextlib
import io
import os
import pathlib
import pickle
import re
import tempfile
import uuid
from typing import Any, NamedTuple

from . import audit
from .library import log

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


class _PlainUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        raise pickle.UnpicklingError(f"the state holds a {module}.{name}, but may only have numbers, text, bytes and "
                                     "plain containers")


class Bookmarks:
    """One file per place. The start of a part needs no content; other places hold a loader's state."""

    def __init__(self, folder: str | os.PathLike[str] | None, key: str) -> None:
        if folder is None:
            self._temporary = tempfile.TemporaryDirectory(prefix="diloco-bookmarks-")
            folder = self._temporary.name
        self._folder = pathlib.Path(folder, key)
        self._can_write = True
        audit.share(self._folder)

    def beside(self, name: str) -> Bookmarks:
        """Return separate bookmarks that last as long as these."""
        return type(self)(self._folder.parent, f"{self._folder.name}-{name}")

    def between(self, after: int, until: int) -> list[Place]:
        """Return the places with `after < position <= until`, nearest to `until` first."""
        matches = (re.fullmatch(r"(\d+)-(\d+)-(\d+)", path.name) for path in self._folder.glob("*"))
        places = (Place(*map(int, match.groups())) for match in matches if match)
        return sorted((place for place in places if after < place.position <= until), reverse=True)

    def load(self, place: Place) -> Any:
        """Return what was saved at `place`, or None. Loading never runs code from the file."""
        try:
            return self._read(self._path(place))
        except (OSError, EOFError, RuntimeError, LookupError, pickle.UnpicklingError):
            return None

    def save(self, place: Place, content: object = None) -> None:
        if not self._can_write:
            return
        draft = self._folder / f"draft-{uuid.uuid4().hex}"
        try:
            self._folder.mkdir(parents=True, exist_ok=True)
            self._write(content, draft)
            draft.replace(self._path(place))
        except (OSError, RuntimeError, TypeError, AttributeError, pickle.PickleError) as error:
            self._can_write = False
            log.warning("cannot write stream bookmarks to %s, so resuming will reread more: %s", self._folder, error)
            return
        with contextlib.suppress(FileNotFoundError):  # Another learner is pruning too.
            paths = list(self._folder.iterdir())
            if len(paths) > 2 * _KEPT:
                for path in sorted(paths, key=os.path.getmtime)[:-_KEPT]:
                    path.unlink()

    def _read(self, path: pathlib.Path) -> Any:
        with open(path, "rb") as file:
            return _PlainUnpickler(file).load()

    def _write(self, content: object, path: pathlib.Path) -> None:
        _PlainUnpickler(io.BytesIO(data := pickle.dumps(content))).load()
        path.write_bytes(data)

    def _path(self, place: Place) -> pathlib.Path:
        return self._folder / "-".join(map(str, place))
