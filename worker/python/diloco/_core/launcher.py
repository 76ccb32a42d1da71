"""Tells diloco-agent (worker/agent/agent.c) which processes train, and so get its SIGTERM first."""

import contextlib
import os
from pathlib import Path


def register() -> None:
    """Register this process. An unregistered one gets the signal from or after its wrappers, so errors are ignored."""
    if folder := os.environ.get("DILOCO_TRAINERS_DIR"):
        with contextlib.suppress(OSError):
            (Path(folder) / str(os.getpid())).touch()
