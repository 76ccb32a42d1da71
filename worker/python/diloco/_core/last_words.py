"""Why this program ended, for the job's outcome.

Kubernetes keeps the end of a container's log, but torchrun writes so much after the reason that the reason is not in
it. So the first exception that ends a process is also written where Kubernetes looks first. For `diloco run`,
which reads the log, a line marks that exception."""
from __future__ import annotations

import contextlib
import os
import sys
import traceback
from types import TracebackType

from . import patches
from .library import Refused

TERMINATION_LOG = "/dev/termination-log"  # Kubernetes makes it for each container, and takes at most 4 KiB.
BYTES_MAX = 2000
MARK = "diloco: uncaught exception: "  # As in cli/run_folder/last_words.c.
EXIT_REFUSED = 3  # As in common/exit_codes.h.


def summarize(kind: type[BaseException], error: BaseException) -> str:
    """Return the exception as one line."""
    return " ".join("".join(traceback.format_exception_only(kind, error)).split())


def describe(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> bytes:
    """Return the innermost frames that fit, and the exception as the last line, which the operator quotes."""
    text = summarize(kind, error).encode(errors="replace")[:BYTES_MAX // 2] + b"\n"
    for frame in reversed(traceback.format_tb(trace)):
        if len(longer := frame.encode(errors="replace") + text) > BYTES_MAX:
            break
        text = longer
    return text


def keep(path=TERMINATION_LOG):
    """From now on the exception that ends this process is written to `path`, if that is there and still empty."""
    def write(show, kind, error, trace):
        with contextlib.suppress(OSError):
            if os.path.getsize(path) == 0:  # Else another process of this container was first.
                with open(path, "ab") as file:
                    file.write(describe(kind, error, trace))
        show(kind, error, trace)
        if os.environ.get("DILOCO_RUN"):
            with contextlib.suppress(OSError, ValueError):  # The stream may be closed.
                print(MARK + summarize(kind, error)[:BYTES_MAX // 2], file=sys.stderr, flush=True)
        # `diloco run` and the operator, which set this variable, would restart the process after Python's usual code.
        if isinstance(error, Refused) and os.environ.get("DILOCO_INCARNATION"):
            sys.exit(EXIT_REFUSED)

    patches.wrap(sys, "excepthook", write)
