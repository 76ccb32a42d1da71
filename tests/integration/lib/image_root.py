"""Runs the programs of an OCI archive without a container engine, with only the image's files."""

import json
import os
import tarfile

ENTER = """
root=$1 work=$2; shift 2
mkdir -p "$root/proc" "$root/dev"; touch "$root/dev/null" "$root/dev/urandom"
mount --bind "$root" "$root"; mount -o remount,ro,bind "$root"
mount -t proc proc "$root/proc"; mount -t tmpfs tmpfs "$root/tmp"
for name in null urandom; do mount --bind "/dev/$name" "$root/dev/$name"; done
[ -z "$work" ] || mount --bind "$work" "$root/work"
"$@"; exit
"""


def unpack(path, folder):
    """Writes the first image's files to a folder. Returns its configuration, and {path: mode} of the files."""
    with tarfile.open(path) as archive:
        def blob(described):
            return archive.extractfile("blobs/sha256/" + described["digest"].removeprefix("sha256:"))

        manifest, files = json.load(archive.extractfile("index.json")), {}
        while "manifests" in manifest:
            manifest = json.load(blob(manifest["manifests"][0]))
        for layer in manifest["layers"]:
            with tarfile.open(fileobj=blob(layer), mode="r:gz") as inner:
                files.update({entry.name: entry.mode for entry in inner if entry.isfile()})
                inner.extractall(folder)
        return json.load(blob(manifest["config"]))["config"], files


def command(root, config, program=None, work=""):
    """Returns the command that runs the entrypoint in a read-only root; as the image's user if the caller is root."""
    uid, gid = config["User"].split(":")
    outer, inner = ([], [f"--setuid={uid}", f"--setgid={gid}"]) if os.geteuid() == 0 else (["--map-root-user"], [])
    return ["unshare", *outer, "--mount", "--pid", "--kill-child", "sh", "-ec", ENTER, "enter", root, work,
            "env", "-i", *config["Env"], "unshare", f"--root={root}", f"--wd={config['WorkingDir']}", *inner,
            *([program] if program else config["Entrypoint"])]
