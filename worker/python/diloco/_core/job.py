"""What a process knows about its job: the settings from its manifest or its syncer, and where to keep files."""
from __future__ import annotations

import contextlib
import json
import os
import pathlib
from collections.abc import Iterator
from typing import Any, BinaryIO

from .library import Error
from .locks import locked


def _flatten(section: dict[str, Any], prefix: str) -> Iterator[tuple[str, Any]]:
    for name, value in section.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield prefix + name, value


def manifest_settings() -> dict[str, Any]:
    """Return `training`, `sync` and two fields of `learners` from the JSON manifest in DILOCO_JOB_FILE, by path. They
    may be out of date, so they only stand in until the syncer has told the job's."""
    try:
        spec = json.loads(pathlib.Path(os.environ["DILOCO_JOB_FILE"]).read_bytes())["spec"]
        sections = {name: spec.get(name, {}) for name in ("training", "sync")}
        learners = {"replicas": 1, **spec.get("learners", {})}
        sections["learners"] = {name: learners[name] for name in learners.keys() & {"replicas", "afterTrainingSeconds"}}
        return {"sync.trust": "known", **dict(_flatten(sections, ""))}
    except (KeyError, TypeError, ValueError, AttributeError, OSError):
        return {}


def planned_learners() -> int:
    """Return how many learners the job's manifest asks for; 0 without one."""
    return int(manifest_settings().get("learners.replicas", 0))


def parse_settings(words: bytes) -> dict[str, Any]:
    """Return the settings that diloco_setting has listed, by path."""
    settings: dict[str, Any] = {}
    for path, _, value in (word.partition("=") for word in words.decode(errors="replace").split()):
        if "." in path:
            try:
                settings[path] = json.loads(value)
            except ValueError:
                settings[path] = value
    return settings


def require_tokens(callback: str, settings: dict[str, Any]) -> None:
    """Raise if the job counts samples. By default callbacks count a batch's elements, which for images are pixels."""
    if settings.get("training.unit") == "samples":
        raise Error("the job has training.unit: samples, so say how many a batch has: "
                    f"diloco.{callback}(tokens=lambda batch: len(batch['labels']))")


def run_state_folder() -> pathlib.Path | None:
    """Return the folder that holds the syncers' state folders under `diloco run`."""
    run = os.environ.get("DILOCO_RUN")
    return pathlib.Path(run, "state") if run else None


def training_state_folder() -> pathlib.Path | None:
    """Return a folder for optimizer and schedule that outlives this process, if there is one."""
    folder = os.environ.get("DILOCO_STATE_DIR") or run_state_folder()
    return pathlib.Path(folder, f"training-{os.environ['DILOCO_JOB']}") if folder else None


@contextlib.contextmanager
def replacing(path: pathlib.Path) -> Iterator[BinaryIO | None]:
    """Open a file that atomically replaces `path` when the block ends; None while another learner is writing it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(path.name + ".partial")
    with contextlib.ExitStack() as turn:
        try:
            turn.enter_context(locked(path.with_name(path.name + ".lock"), "wb", waits=False))
        except BlockingIOError:
            yield None
            return
        try:
            with open(partial, "wb") as file:
                yield file
                file.flush()
                os.fsync(file.fileno())
            os.replace(partial, path)
        finally:
            partial.unlink(missing_ok=True)
