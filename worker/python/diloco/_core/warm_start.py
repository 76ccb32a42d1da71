"""Gives a pod the kernels that earlier pods have compiled, and stores what this pod has built for later ones.

This is a thread of uploader.py. diloco-agent points the caches of Inductor, Triton and JAX into one folder, and the job
stores that folder in numbered parts for each program and kind of hardware. In the pod's folder,

    revision.json   exists once the learner has sent work (provenance.py). Only then does the pod store anything.
    offers/*.json   name further files and archives that the job should have (release/images/start.py)
    cache.fetched   exists once a start of the container has fetched the cache

Whatever the job lacks is stored again, so a new volume of the syncer loses nothing while a learner runs."""
from __future__ import annotations

import contextlib
import io
import json
import math
import os
import shutil
import sys
import threading
import time
from pathlib import Path

from . import archives
from .artifacts import Client, RefusedError, Stored

PARTS_MAX = 32
FIRST_SECONDS, LAST_SECONDS = 2.0, 60.0  # Between two passes. The pause doubles while nothing changes.
REFUSED_SECONDS = 900.0  # Until an archive that had no room is offered again.
IMAGE_FILE, IMAGE_SECONDS = Path("/etc/diloco/image/digest"), 90.0  # The kubelet updates it at least once a minute.


class WarmStart:
    def __init__(self, folder: Path, program: str) -> None:
        self._folder, self._cache = folder, folder.with_name(f"diloco-cache-{program}")
        self._prefix = f"cache/{archives.key(program, archives.hardware())}-"
        self._client, self._began = Client(), time.monotonic()
        self._parts: dict[str, set[str]] = {}  # The files of each part that this pod has fetched or stored.
        self._seen: dict[str, tuple[int, int]] = {}
        self._refused_at: dict[str, float] = {}

    @classmethod
    def begin(cls, folder: Path) -> WarmStart | None:
        if not (program := os.environ.get("DILOCO_PROGRAM")):
            return None
        warm_start = cls(folder, program)
        threading.Thread(target=warm_start._run, daemon=True).start()
        return warm_start

    def _has_trained(self) -> bool:
        return (self._folder / "revision.json").exists()

    def _stored_parts(self, stored: dict[str, Stored]) -> list[str]:
        return sorted(name for name in stored if name.startswith(self._prefix))

    def _fetch(self) -> None:
        """The command is starting meanwhile. What arrives too late is compiled again."""
        sign = self._folder / "cache.fetched"
        if sign.exists() and not self._has_trained():  # The last start has failed, perhaps because of the cache.
            with contextlib.suppress(OSError):
                shutil.rmtree(self._cache.rename(self._folder / f"suspect-{os.getpid()}"))
            return
        stored = self._client.list("cache")
        for name in self._stored_parts(stored):
            with contextlib.suppress(archives.DamagedError, FileNotFoundError), \
                    archives.fetched(self._client, name, stored[name], self._cache.parent) as folder:
                self._parts[name] = {str(path.relative_to(folder)) for path in archives.files_below(folder)}
                sign.touch()
                self._cache.mkdir(exist_ok=True)
                archives.move_missing(folder, self._cache)
        if self._parts:
            print(f"diloco: fetched compiled kernels in {time.monotonic() - self._began:.1f} s", file=sys.stderr)

    def _store(self, name: str, files: dict[str, Path]) -> bool:
        if time.monotonic() < self._refused_at.get(name, -math.inf) + REFUSED_SECONDS:
            return False
        try:
            archives.store(self._client, name, files)
        except RefusedError:
            self._refused_at[name] = time.monotonic()
            return False
        except (FileNotFoundError, EOFError):  # A file has gone, or another pod is storing the same archive.
            return False
        return True

    def _scan(self) -> dict[str, tuple[int, int]]:
        found = {}
        for path in archives.files_below(self._cache):
            with contextlib.suppress(OSError):
                if path.suffix != ".lock":
                    info = path.lstat()
                    found[str(path.relative_to(self._cache))] = (info.st_size, info.st_mtime_ns)
        return found

    def _store_cache(self, stored: dict[str, Stored]) -> bool:
        """Return whether the folder is changing. A pod that lacks a stored part leaves the next one to others."""
        before, self._seen = self._seen, self._scan()
        if self._seen != before:
            return True
        names = self._stored_parts(stored)
        if len(names) < PARTS_MAX and all(name in self._parts for name in names):
            new = set(self._seen).difference(*(self._parts[name] for name in names))
            name = f"{self._prefix}{int(names[-1][len(self._prefix):]) + 1 if names else 0:06}"
            if new and self._store(name, {path: self._cache / path for path in sorted(new)}):
                self._parts[name] = new
        return False

    def _image(self) -> str | None:
        """Return the image with its digest. None: the digest should arrive soon."""
        image = os.environ.get("DILOCO_IMAGE", "")
        with contextlib.suppress(OSError):
            if "@" not in image and (digest := IMAGE_FILE.read_text()):
                return f"{image}@{digest}"
            return image if "@" in image or time.monotonic() > self._began + IMAGE_SECONDS else None
        return image

    def _store_records(self, client: Client) -> None:
        stored, image = client.list("revisions"), self._image()
        texts = {f"revisions/{path.name}": path.read_bytes() for path in self._folder.glob("offers/*.txt")}
        if self._has_trained() and image is not None:
            record = json.loads((self._folder / "revision.json").read_text())
            name = f"revisions/{archives.key(record.pop('id'), image)[:12]}.json"
            texts[name] = json.dumps({"image": image, **record}, indent=1).encode() + b"\n"
        for name in texts.keys() - stored.keys():
            client.write(name, io.BytesIO(texts[name]), len(texts[name]))

    def _pass(self) -> bool:
        """Return whether to look again soon."""
        self._store_records(self._client)
        if not self._has_trained():
            return False
        stored = self._client.list("cache")
        for offer in self._folder.glob("offers/*.json"):
            if (name := f"cache/{offer.stem}") not in stored:
                self._store(name, {key: Path(path) for key, path in json.loads(offer.read_text()).items()})
        return self._store_cache(self._client.list("cache")) or self._image() is None

    def _run(self) -> None:
        with contextlib.suppress(OSError):
            self._fetch()
        pause, had_trained = FIRST_SECONDS, False
        while True:
            due = time.monotonic() + pause
            while time.monotonic() < due and self._has_trained() == had_trained:
                time.sleep(FIRST_SECONDS / 4)
            had_trained, pause = self._has_trained(), min(2 * pause, LAST_SECONDS)
            with contextlib.suppress(OSError):
                pause = FIRST_SECONDS if self._pass() else pause

    def end(self, has_failed: bool) -> None:
        """A learner of several pods is never restarted in place, so a suspect cache must leave the job too."""
        client, self._began = Client(patience=FIRST_SECONDS), -math.inf
        with contextlib.suppress(OSError):
            self._store_records(client)
            if has_failed and not self._has_trained():
                for name, stored in client.list("cache").items():
                    if name in self._parts:
                        client.remove(name, stored.version)
