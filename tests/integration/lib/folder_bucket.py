"""A bucket in a local folder, behind an rclone that a test can delay or break."""
import os
import shutil

URL = "rclone://here/runs"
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
