"""Finds the folder whose files a job keeps."""
from __future__ import annotations

import functools
import os
import time
from pathlib import Path

from .library import Error, in_job, log

WAIT_SECONDS, POLL_SECONDS = 900, 0.1


def _await_restore(ready: Path) -> None:
    """uploader.py writes this file."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not ready.exists():
        if time.monotonic() > deadline:
            raise Error(f"the job's earlier results have not arrived after {WAIT_SECONDS} s: check that its first "
                        "syncer runs, and that this pod has room in /tmp")
        time.sleep(POLL_SECONDS)
    if problem := ready.read_text():
        raise Error(f"results cannot be kept: {problem}")


@functools.cache
def results_dir() -> Path:
    """Return the folder for files that the job keeps and exports with the weights, such as evaluation results.

    It holds the results that the job had when this process started. Outside a job it is `./results`.

    Raises:
        Error: If this is a pod of the job's owner, and files written there would be lost."""
    named = os.environ.get("DILOCO_RESULTS_DIR")
    folder = Path(named or "results").absolute()
    if ready := os.environ.get("DILOCO_RESULTS_READY"):
        _await_restore(Path(ready))
    elif not named and os.environ.get("DILOCO_ARTIFACTS"):
        raise Error("results cannot be kept, because diloco-agent does not run in this container: give it a `command`, "
                    "or set DILOCO_RESULTS_DIR to a folder on a volume")
    elif not named and in_job():
        log.warning("the job does not keep the files in %s, because this learner runs at another site or was started "
                    "by hand: set DILOCO_RESULTS_DIR to a folder that outlives it", folder)
    folder.mkdir(parents=True, exist_ok=True)
    return folder
