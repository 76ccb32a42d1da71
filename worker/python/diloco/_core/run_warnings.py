"""Copies the package's warnings to a file that `diloco run` shows in the terminal; few people read a learner's log."""
from __future__ import annotations

import contextlib
import fcntl
import logging
import os

_BYTES_MAX = 16384


def forward(record: logging.LogRecord) -> bool:
    """Append a warning unless another learner already has. This is a logging filter that lets every record pass: a
    handler would switch off Python's default output to stderr."""
    run = os.environ.get("DILOCO_RUN")
    # libdiloco's other lines are about connections, which `diloco run` reports by itself.
    is_shown = record.module != "library" or "may be hung" in record.getMessage()
    if run and record.levelno >= logging.WARNING and is_shown:
        line = " ".join(record.getMessage().split()).encode(errors="replace") + b"\n"
        with contextlib.suppress(OSError), open(os.path.join(run, "logs", "warnings.txt"), "a+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            written = file.read(_BYTES_MAX)
            if line not in written and len(written) + len(line) <= _BYTES_MAX:
                file.write(line)
    return True
