"""A bucket in a local folder, behind an rclone that a test can delay or break."""
import os
import shutil

URL = "rclone://here/runs"
WRAPPER = """#!/bin/sh
case " $* " in *" {command} "*) {action} ;; esac
exec {rclone} "$@"
"""


def prefix(folder, command, action):
    """Return the prefix of a syncer that runs the shell code `action` before each `rclone COMMAND`."""
    (folder / "store/runs").mkdir(parents=True)
    (folder / "rclone").write_text(WRAPPER.format(command=command, action=action, rclone=shutil.which("rclone")))
    (folder / "rclone").chmod(0o755)
    return ["env", f"PATH={folder}:{os.environ['PATH']}", f"RCLONE_CONFIG={os.devnull}",
            "RCLONE_CONFIG_HERE_TYPE=alias", f"RCLONE_CONFIG_HERE_REMOTE={folder}/store"]
