#!/usr/bin/env python3
"""Record a finished run with its bucket and an invitation, as a fixture of the version that wrote them.

    tests/compat/stored_bucket.py PROGRAMS COMMIT    writes fixtures/bucket-COMMIT.tar.xz
"""
import sys
import tarfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import TEXT, corpus, wait
from lib.runs import STEP_TOKENS, Runs, small_job
from stored_run import CORPUS_KILOBYTES, FIXTURES, SHARDS

CHECKPOINTS = 3


def record(programs: Path, fixture: Path) -> None:
    with Runs(programs.resolve().parent, small_job(SHARDS)) as runs:
        corpus(runs.folder / TEXT, CORPUS_KILOBYTES)
        runs.launch("run", "--listen", "127.0.0.1:0", bucket={"keep": CHECKPOINTS})
        for count in range(1, CHECKPOINTS + 1):
            runs.train("run")
            runs.ask("checkpoint", "run")
            wait(lambda n=count: len(list(runs.bucket().glob("checkpoints/*/*.done"))) == n * SHARDS, 60, "the upload")
        runs.ask("invite", "run", "--site", "lab", "--for", "3650d")
        runs.stop("run")
        budget = {"tokenBudget": runs.tokens("run") + 40 * STEP_TOKENS}  # Only a spent budget makes finished weights.
        runs.launch("run", "--listen", "127.0.0.1:0", bucket={"keep": CHECKPOINTS}, training=budget)
        runs.await_exit("run", 0)
        with tarfile.open(fixture, "w:xz") as archive:
            for part in ("run", "store", "lab.invitation"):
                archive.add(runs.folder / part, part, filter=lambda entry: None if "/logs/" in entry.name else entry)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    record(Path(sys.argv[1]), FIXTURES / f"bucket-{sys.argv[2]}.tar.xz")
