"""Keeps the best score, its checkpoint and the patience of early stopping in the job's results folder.

Under DDP these belong to the one run. Here the main learner writes them, and a learner reads them when it starts and
when it becomes the main one:

    best-checkpoint/decisions.json      the scores and counters of the last evaluation
    best-checkpoint/NAME/               the files of the best checkpoint by one metric
    best-checkpoint/NAME/scores.json    its score and fingerprints, and those of the checkpoint before it
    exported-model                      the path of the checkpoint that the job exports in place of its last weights

A checkpoint replaces the last one file by file, since the job has room for only one. A pod may be lost before all files
are stored, so a reader takes the score whose fingerprints fit them."""
from __future__ import annotations

import contextlib
import json
import os
import pathlib
import re
import shutil
import zlib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from .._core import audit
from .._core.library import Error, log
from .._core.results import results_dir, small_results_dir
from .tokens import gather

FOLDER, RECORD, SCORES, EXPORTED = "best-checkpoint", "decisions.json", "scores.json", "exported-model"
SAMPLES, SAMPLE_BYTES = 16, 1 << 16


class Kept(NamedTuple):
    """The job's best checkpoint."""

    score: float
    path: str  # Its folder.
    is_everywhere: bool  # Whether all ranks of this learner can read it.


def is_as_good(score: float, other: float | None, is_max: bool) -> bool:
    return other is None or (score >= other if is_max else score <= other)


def _fingerprint(path: pathlib.Path) -> int:
    """Tell versions of a checkpoint apart without reading all of it."""
    size = path.stat().st_size
    with open(path, "rb") as file:
        return zlib.crc32(b"".join(os.pread(file.fileno(), SAMPLE_BYTES, size * i // SAMPLES) for i in range(SAMPLES)),
                          size & 0xFFFFFFFF)


def _folder_name(key: str) -> str:
    return re.sub(r"[^A-Za-z0-9_-]", "_", key)


def name_export(checkpoint: pathlib.Path | None) -> None:
    """Let the job export a checkpoint of its results, or with None its last weights. Call in the main process."""
    if checkpoint is not None:
        with audit.unreported():
            (results_dir() / EXPORTED).write_text(f"{checkpoint.relative_to(results_dir()).as_posix()}\n")
        return
    with contextlib.suppress(Error, FileNotFoundError, NotADirectoryError):  # Then the job has no such file.
        (small_results_dir() / EXPORTED).unlink()


class Decisions:
    """One learner's access. All its ranks call `read` together, and any may call the other methods."""

    def __init__(self, learner: Any) -> None:
        self._learner, self._was_main, self._has_read = learner, False, False
        self._job, self._first_tokens = os.environ.get("DILOCO_JOB"), learner.info.tokens_all

    def is_news(self) -> bool:
        """Return whether `read` is due: at the start, on becoming the main learner, and at the job's end."""
        was_main, self._was_main = self._was_main, self._learner.is_main_learner
        return not self._has_read or (self._was_main and not was_main) or (self._learner.has_result and not was_main)

    def read(self, keys: list[str]) -> tuple[dict[str, Any], dict[str, Kept]]:
        """Return the job's record, and its checkpoint for each of `keys` that has one within this learner's reach."""
        record: dict[str, Any] = {}
        found: dict[str, tuple[float, str]] = {}
        self._has_read = True
        if self._learner.ranks.is_leader:
            with self._surviving("read"):
                folder = (results_dir() if self._was_main else small_results_dir()) / FOLDER
                record = self._load(folder / RECORD) or {}
                found = {key: best for key in keys if (best := self._checkpoint(folder / _folder_name(key)))}
        record, found = gather((record, found))[0]
        return record, {key: Kept(score, path, all(gather(os.path.isdir(path))))
                        for key, (score, path) in found.items()}

    @property
    def is_main(self) -> bool:
        """Whether this was the main learner at the last `is_news`. It is the same on all ranks."""
        return self._was_main

    @property
    def may_write(self) -> bool:
        """A successor first has to read what it would overwrite."""
        return self._was_main and bool(self._learner.is_main)

    def write(self, record: dict[str, Any]) -> None:
        if self.may_write:
            with self._surviving("keep"), self._staging() as stage:
                self._store(record, stage, results_dir() / FOLDER / RECORD)

    def keep(self, key: str, score: float, is_max: bool, files: Mapping[str, pathlib.Path]) -> None:
        """Make `files`, by their names in the checkpoint, the job's best checkpoint, unless it has a better one."""
        if not self.may_write:
            return
        with self._surviving("keep"), self._staging() as stage:
            folder = results_dir() / FOLDER / _folder_name(key)
            if (folder / SCORES).exists() and self._load(folder / SCORES) is None:  # Another job's.
                folder.rename(folder.with_name(f"{folder.name}.before-{self._learner.info.run}"))
            earlier = [version for version in self._load(folder / SCORES) or () if self._fits(version, folder)][:1]
            if earlier and not is_as_good(score, earlier[0]["score"], is_max):
                return
            for name, path in files.items():
                (stage / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, stage / name)
            new = {"score": score, "files": {name: _fingerprint(stage / name) for name in files}}
            self._store([new, *earlier], stage, folder / SCORES)
            for name in files:
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                os.replace(stage / name, folder / name)
            for name in {name for version in earlier for name in version["files"]} - files.keys():
                (folder / name).unlink()

    def folder_with(self, key: str, score: float) -> pathlib.Path | None:
        """Return the folder of the job's best checkpoint, if that is complete and has this score."""
        with self._surviving("read"):
            if (found := self._checkpoint(results_dir() / FOLDER / _folder_name(key))) and found[0] == score:
                return pathlib.Path(found[1])
        return None

    def _checkpoint(self, folder: pathlib.Path) -> tuple[float, str] | None:
        versions = self._load(folder / SCORES) or []
        found = next((version for version in versions if self._fits(version, folder)), None)
        if versions and found is not versions[0] and self._was_main:
            log.warning("the checkpoint with the job's best score, %g, was not stored completely, so the best one is "
                        "now %s", versions[0]["score"],
                        f"that with {found['score']:g}" if found else "chosen among the later ones")
        return found and (found["score"], str(folder))

    @staticmethod
    def _fits(version: dict[str, Any], folder: pathlib.Path) -> bool:
        return all((folder / name).is_file() and ".." not in name and _fingerprint(folder / name) == value
                   for name, value in version["files"].items())

    def _load(self, path: pathlib.Path) -> Any:
        """Return a file's content if it is this job's. A job that is restored from a bucket is another run."""
        with contextlib.suppress(FileNotFoundError, ValueError, KeyError):
            stored = json.loads(path.read_bytes())
            is_restored = stored["job"] == self._job and 0 < stored["tokens"] <= self._first_tokens
            if stored["run"] == str(self._learner.info.run) or is_restored:
                return stored["content"]
        return None

    def _store(self, content: Any, stage: pathlib.Path, path: pathlib.Path) -> None:
        info = self._learner.info
        (stage / path.name).write_text(json.dumps({"job": self._job, "run": str(info.run), "tokens": info.tokens_all,
                                                   "content": content}))
        path.parent.mkdir(parents=True, exist_ok=True)
        os.replace(stage / path.name, path)

    @contextlib.contextmanager
    def _staging(self) -> Iterator[pathlib.Path]:
        """Yield a temporary folder. If it were inside the results, the job would store unfinished files."""
        results = results_dir()
        audit.share(results / FOLDER)
        is_beside = not os.path.ismount(results) and not results.is_symlink() and os.access(results.parent, os.W_OK)
        stage = (results.parent if is_beside else results) / f".{FOLDER}-{self._learner.info.learner}.partial"
        shutil.rmtree(stage, ignore_errors=True)  # This learner may have been killed while it copied.
        stage.mkdir()
        try:
            yield stage
        finally:
            shutil.rmtree(stage, ignore_errors=True)

    @contextlib.contextmanager
    def _surviving(self, verb: str) -> Iterator[None]:
        try:
            yield
        except (OSError, Error) as error:
            log.warning("cannot %s the job's best score and checkpoint, so a restart forgets them: %s", verb, error)
