"""A bucket in a local folder, behind an rclone that a test can delay or break."""
import contextlib
import os
import shutil

from .ensemble import TEXT, Ensemble, manifest

URL = "rclone://here/runs"
JOB_FOLDER = "store/runs/test"
WRAPPER = """#!/bin/sh
case " $* " in *" {command} "*) {action} ;; esac
exec {rclone} "$@"
"""


def variables(store):
    """Return the environment in which rclone's remote `here` is the folder `store`."""
    return {"RCLONE_CONFIG": os.devnull, "RCLONE_CONFIG_HERE_TYPE": "alias", "RCLONE_CONFIG_HERE_REMOTE": str(store)}


def prefix(folder, command, action):
    """Return the prefix of a syncer that runs the shell code `action` before each `rclone COMMAND`."""
    (folder / "store/runs").mkdir(parents=True)
    (folder / "rclone").write_text(WRAPPER.format(command=command, action=action, rclone=shutil.which("rclone")))
    (folder / "rclone").chmod(0o755)
    return ["env", f"PATH={folder}:{os.environ['PATH']}", *map("=".join, variables(folder / "store").items())]


@contextlib.contextmanager
def running_job(build, command, action, environment=(), **bucket):
    """Yield the ensemble of a job that trains, holds its lease and has no automatic checkpoints.

    The shell code `action` runs in the ensemble's folder before each `rclone COMMAND`.
    """
    job = manifest(TEXT, training={"tokenBudget": 10**9}, learners={"replicas": 1}, syncer={"checkpointSeconds": 0},
                   bucket={"url": URL, **bucket})
    with Ensemble(build, job) as e:
        e.start_syncer(prefix=[*prefix(e.folder, command, f"(cd {e.folder} || exit; {action}) || exit"), *environment])
        e.start_learner(0, extra=["--step-seconds", "0.02"])
        lease = e.folder / JOB_FOLDER / "writer.json"
        e.wait(lambda: e.status()["round"] > 0 and lease.exists() and lease.read_text(), 60, "the lease")
        yield e
