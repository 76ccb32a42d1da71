"""Minimal Debian systems for the install tests. Each is bootstrapped once, and every test gets a new copy."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
SUITES = {11: "bullseye", 12: "bookworm", 13: "trixie"}
USER = 1000
COMMAND_SECONDS = 3 * 3600
# A site's mirrors, and the CAs that they need, also apply inside.
INHERITED = ("PIP_INDEX_URL", "PIP_DEFAULT_TIMEOUT", "GOPROXY", "DEBIAN_MIRROR", "CONDA_FORGE_MIRROR", "ARCHS",
             "http_proxy", "https_proxy", "no_proxy")
SITE_CAS = "/etc/site-cas.pem"
CA_VARIABLES = ("SSL_CERT_FILE", "PIP_CERT", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "MAMBA_SSL_VERIFY")
# With chroot in place of pivot_root, the tests inside could not make namespaces of their own.
ENTER = """
mount --bind "$1" "$1"; cd "$1"; shift
mount -t proc proc proc; mount -t sysfs -o ro sysfs sys; mount -t tmpfs tmpfs dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
while [ "$1" != -- ]; do mkdir -p "$1" "./$2"; mount --bind "$1" "./$2"; shift 2; done; shift
pivot_root . mnt; umount -l /mnt
"$@"; exit
"""


def bootstrapped(version, architecture=None):
    """The system of another `architecture` is only unpacked."""
    folder = CACHE / "diloco-install" / "-".join(filter(None, (SUITES[version], architecture)))
    if not folder.exists():
        partial = folder.with_suffix(".partial")
        subprocess.run(["rm", "-rf", "--one-file-system", partial], check=True)
        partial.mkdir(parents=True)
        options = ["--foreign", f"--arch={architecture}"] if architecture else []
        subprocess.run(["unshare", "--mount", "debootstrap", "--variant=minbase", *options, SUITES[version], partial,
                        *filter(None, [os.environ.get("DEBIAN_MIRROR")])], check=True, timeout=COMMAND_SECONDS)
        partial.rename(folder)
    return folder


class System:
    def __init__(self, folder):
        self.folder = Path(folder)

    def run(self, script, uid=0, mounts=(), variables=None, **options):
        """Runs a shell script in /src. `mounts` are pairs of a folder of this machine and its path inside."""
        environment = {
            **{name: os.environ[name] for name in INHERITED if name in os.environ},
            **dict.fromkeys(CA_VARIABLES, SITE_CAS), "HOME": "/home/user" if uid else "/root", "LANG": "C.UTF-8",
            "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive",
            "PIP_NO_CACHE_DIR": "1", **(variables or {})}
        print(f"$ {script}", flush=True)
        return subprocess.run(
            ["unshare", "--mount", "--pid", "--kill-child", "bash", "-ec", ENTER, "enter", self.folder,
             *(path for pair in mounts for path in pair), "--", "setpriv", f"--reuid={uid}", f"--regid={uid}",
             "--clear-groups", "env", "-C", "/src", "bash", "-ec", script],
            env=environment, stdin=subprocess.DEVNULL, timeout=COMMAND_SECONDS, check=True, **options)

    def release(self, command, variables=None, **options):
        """Runs a command of the release build, which keeps its pinned inputs in this machine's cache."""
        mounts = [(CACHE / name, f"/root/.cache/{name}") for name in ("diloco-release", "diloco-s3")]
        return self.run(command, mounts=mounts, variables=variables, **options)


@contextlib.contextmanager
def debian(version, packages=""):
    """Yields a new system with these packages, an ordinary user, and a clone of the last commit in /src."""
    base = bootstrapped(version)
    with tempfile.TemporaryDirectory(dir=base.parent) as name:
        system = System(Path(name, "root"))
        subprocess.run(["cp", "-a", base, system.folder], check=True)
        subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", ROOT, system.folder / "src"], check=True)
        for file in ("hosts", "resolv.conf"):
            shutil.copy(f"/etc/{file}", system.folder / "etc")
        shutil.copy(os.environ.get("SSL_CERT_FILE", "/etc/ssl/certs/ca-certificates.crt"), f"{system.folder}{SITE_CAS}")
        system.run("printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d\n"
                   f"echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/quick; useradd --create-home --uid {USER} user")
        if packages:
            system.run(f"apt-get -qq update; apt-get -qq install --no-install-recommends {packages}")
        yield system
