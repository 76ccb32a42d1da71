#!/usr/bin/env python3
"""A run needs no system call that is newer than Linux 4.18."""
import json
import pathlib
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
from lib.ensemble import TEXT, check, main, manifest, stretched  # noqa: E402


def test_a_run_ends_and_resumes(build):
    """A leftover process would keep the output open, and the run's lock."""
    build = pathlib.Path(build).resolve()
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        for option, budget in (("--dir", 2000), ("--resume", 8000)):
            job = manifest(TEXT, training={"tokenBudget": budget}, learners={"replicas": 1})
            (folder / "job.json").write_text(json.dumps(job))
            done = subprocess.run([build / "tools/old_kernel", build / "bin/diloco", "run", option, "run", "job.json",
                                   "--", sys.executable, HERE / "lib/program.py"],
                                  cwd=folder, capture_output=True, text=True, timeout=stretched(60), check=False)
            check(done.returncode == 0, done.stdout + done.stderr)
            check(json.loads((folder / "run/status.json").read_text())["tokens"] >= budget, done.stdout)


if __name__ == "__main__":
    main([test_a_run_ends_and_resumes])
