#!/usr/bin/env python3
"""Record a syncer's results and logs, a pod's folder, and a local run with its bucket, as a fixture of a version.

    tests/compat/stored_results.py BUILD COMMIT    writes fixtures/results-COMMIT.tar.xz with BUILD/bin and BUILD/tools
"""
import sys
import tarfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import TEXT, corpus
from lib.runs import Runs, small_job
from stored_run import CORPUS_KILOBYTES, FIXTURES, SHARDS
from test_artifacts import PREFIX, Job
from test_results import run_locally, short_job

WRITE = "(out / 'a b').mkdir(); (out / 'a b/curve').write_text('1'); (out / 'eval.json').write_text('2')\n"


def record(build: Path, fixture: Path) -> None:
    with tarfile.open(fixture, "w:xz") as archive:
        with Job(build) as job:
            job.start_learner(0)
            job.wait_exit("learner-0", 120)
            job.run_pod("pod", PREFIX + WRITE + "(out / 'best-1').write_text('3'); print('done')")
            job.run_pod("other", PREFIX + "(out / 'link').symlink_to('/'); 1 / 0", code=1)
            with job.client() as client:
                client.call("write", "results/eval.json", b"4", upload=1, size=1)
            job.processes["syncer-0"].terminate()
            job.wait_exit("syncer-0", 30)
            archive.add(job.stored.parent, "volume")
            archive.add(job.folder / "diloco-pod", "pod")
        with Runs(build, small_job(SHARDS), lease_seconds=45) as runs:
            corpus(runs.folder / TEXT, CORPUS_KILOBYTES)
            run_locally(runs, "run", "echo 1 > best-1; mkdir 'a b'; echo 2 > 'a b/curve'", short_job(4000))
            for part in ("run", "store"):
                archive.add(runs.folder / part, part, filter=lambda entry: None if "/logs/" in entry.name else entry)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    record(Path(sys.argv[1]).resolve(), FIXTURES / f"results-{sys.argv[2]}.tar.xz")
