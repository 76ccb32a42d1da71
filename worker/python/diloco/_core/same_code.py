"""Refuses a learner of `diloco run` whose code was edited after the run's first learner had joined.

The first learner records its files' hashes in the run's folder. `diloco run` removes that record at each start, so a
resume accepts an edit."""
from __future__ import annotations

import contextlib
import json
import os
import shlex
import sys
from pathlib import Path

from . import code
from .library import Refused

RECORD = "code.json"  # As in cli/supervisor/launch.c.


def check() -> None:
    """Call before a learner joins. Only the files that both learners have imported are compared."""
    run = os.environ.get("DILOCO_RUN")
    if not run or not Path(run, "token").exists() or not code.own_files():  # The syncers judge a site's code.
        return
    folder = os.path.dirname(os.path.abspath(str(sys.modules["__main__"].__file__)))
    own = {os.path.join(folder, name): digest for name, digest in code.own_files().items()}
    record, draft = Path(run, RECORD), Path(run, f".{RECORD}.{os.getpid()}")
    draft.write_text(json.dumps(own))
    with contextlib.suppress(FileExistsError):
        os.link(draft, record)
    draft.unlink()
    if edited := [path for path, digest in json.loads(record.read_text()).items() if own.get(path, digest) != digest]:
        raise Refused(f"{edited[0]} was edited after this run had started, so this learner would train with other "
                      f"code. To accept the edit, stop the run and use `diloco run --resume {shlex.quote(run)}`")
