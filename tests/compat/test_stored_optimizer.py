"""A job that $RELEASE_TREE suspended resumes here with its optimizer's moments and `state=`. upgrade.sh runs it."""
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main
from test_python_stored_state import Pods

# This runs in the release's own tests, which use its package and programs.
SUSPEND = """
import json, os, shutil, sys
from test_python_stored_state import Pods, diloco
assert diloco.__file__.startswith(os.path.realpath("../..") + "/worker/"), diloco.__file__
with Pods("../../build/release") as job:
    job.start_pod("old", ranks=2)
    job.post("/keep-state?learner=0")
    _, ended = [job.result(f"old.{rank}") for rank in range(2)][0]
    job.until(lambda: job.keeping()["phase"] == "stored", "the upload")
    job.stop_syncers()
    for folder in job.folder.glob("state-*"):
        shutil.copytree(folder, f"{sys.argv[1]}/{folder.name}")
print(json.dumps(ended))
"""


def test_a_suspended_job_keeps_its_moments(build):
    with Pods(build) as job:
        job.stop_syncers()
        for folder in job.folder.glob("state-*"):
            shutil.rmtree(folder)
        variables = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "DILOCO_LIBRARY")}
        said = subprocess.check_output([sys.executable, "-c", SUSPEND, job.folder], env=variables, text=True,
                                       cwd=Path(os.environ["RELEASE_TREE"]) / "tests/integration", timeout=600)
        stored = json.loads(said.splitlines()[-1])
        job.start_syncers()
        job.start_pod("new")
        job.stop_job()
        joined, _ = job.result("new.0")
        check(joined == stored and stored["adam"] >= 10, f"it began with {joined}, and not {stored}")


if __name__ == "__main__":
    main([test_a_suspended_job_keeps_its_moments])
