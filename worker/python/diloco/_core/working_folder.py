"""Adds the files that the main learner writes into its working folder after training to the job's results.

A script saves its model to a relative path, as it does on one machine, and a pod's files disappear with it. The trainer
leaves a sign when training has succeeded, and uploader.py collects the newer files once the script has ended."""
from __future__ import annotations

import contextlib
import fnmatch
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

SIGN, FOLDER = "trained", "workdir"
# Hidden files are caches and credentials. The Trainer saves a last checkpoint for a resume that the job does not need.
SKIPPED = ("*/.*", "*/__pycache__", "*/learner-[0-9]*/checkpoint-*")


def mark_end_of_training() -> None:
    """Call in the main learner's first process. Does nothing outside a pod."""
    if ready := os.environ.get("DILOCO_RESULTS_READY"):
        with contextlib.suppress(FileNotFoundError):  # The job keeps no results of this pod.
            (Path(ready).with_name("signs") / SIGN).write_bytes(os.getcwdb())


def _changed_files(root: Path, since_ns: int, pod: Path) -> Iterator[Path]:
    """Links are not followed, and other volumes outlive the pod by themselves. A rename counts as a change."""
    device, folders = root.stat().st_dev, [root]
    while folders:
        with contextlib.suppress(OSError), os.scandir(folders.pop()) as entries:
            for entry in entries:
                path, info = Path(entry.path), entry.stat(follow_symlinks=False)
                name = f"/{path.relative_to(root)}"
                if path == pod or any(fnmatch.fnmatchcase(name, pattern) for pattern in SKIPPED):
                    continue
                if entry.is_dir(follow_symlinks=False) and info.st_dev == device:
                    folders.append(path)
                elif entry.is_file(follow_symlinks=False) and info.st_ctime_ns >= since_ns:
                    yield path


def collect(pod: Path) -> None:
    """Copy those files into the results of the pod's folder. Call after the script has ended."""
    sign = pod / "signs" / SIGN
    if not sign.exists():
        return
    root = Path(os.fsdecode(sign.read_bytes()))
    for path in list(_changed_files(root, sign.stat().st_ctime_ns, pod.resolve())) if root.is_dir() else []:
        target = pod / "results" / FOLDER / path.relative_to(root)
        try:
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(path, target)
        except OSError as error:
            with contextlib.suppress(OSError):  # A partial copy must not pass for the file.
                target.unlink()
            print(f"error diloco: {path} is not stored: {error}", file=sys.stderr)
    sign.unlink()
