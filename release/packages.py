"""Downloads and unpacks the pinned inputs of the release build, which packages.lock lists.

Conda packages are unpacked, not installed. An installer would write this machine's paths into the libraries, and
OpenSSL would then look for its configuration there on the users' machines.
"""

import asyncio
import contextlib
import fcntl
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple


class Architecture(NamedTuple):
    """What other tools call a CPU architecture."""

    machine: str
    conda: str
    elf: str


ARCHITECTURES = {
    "amd64": Architecture("x86_64", "linux-64", "EM_X86_64"),
    "arm64": Architecture("aarch64", "linux-aarch64", "EM_AARCH64"),
}
HOST = {one.machine: name for name, one in ARCHITECTURES.items()}.get(platform.machine(), platform.machine())
GLIBC = "2.28"
ROOT = Path(__file__).resolve().parents[1]
VERSION = (ROOT / "common/version.h").read_text().split('DL_VERSION "')[1].split('"')[0]
LOCK = ROOT / "release/packages.lock"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "diloco-release"
DEBIAN_MIRROR = os.environ.get("DEBIAN_MIRROR") or "http://deb.debian.org/debian"
DEBIAN_SNAPSHOTS = "https://snapshot.debian.org/archive/debian"  # Keeps what a point release removes from the mirrors.
APT_HELPER = "/usr/lib/apt/apt-helper"
DOWNLOAD_SECONDS = 1800


class Package(NamedTuple):
    """A line of the lock file."""

    name: str
    version: str
    file: str
    sha256: str

    @property
    def is_debian(self) -> bool:
        return self.file.startswith("pool/")

    @property
    def purl(self) -> str:
        release = f"{self.name}@{urllib.parse.quote(self.version)}"
        if self.is_debian:
            return f"pkg:deb/debian/{release}?distro=debian-13"
        return f"pkg:conda/{release}?channel=conda-forge&subdir={self.file.split('/')[0]}"

    def unpacked(self) -> Path:
        """Return the folder with the package's files."""
        return cached(f"{self.name}-{self.sha256[:16]}", lambda folder: _fetch(self, folder))


def group(name: str) -> list[Package]:
    rows = [line.split() for line in LOCK.read_text().splitlines()]
    return [Package(*row[1:]) for row in rows if row[0] == name]


def named(group_name: str, name: str) -> Package:
    return next(package for package in group(group_name) if package.name == name)


def cached(name: str, fill: Callable[[Path], object]) -> Path:
    """Return a folder in the cache. `fill` makes its content, unless an earlier call has completed."""
    folder, complete = CACHE / name, CACHE / f"{name}.complete"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists() or not folder.exists():
            complete.unlink(missing_ok=True)
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            fill(folder)
            complete.touch()
    return folder


def _download_conda(package: Package, archive: Path) -> None:
    import rattler.package_streaming

    channel = rattler.Channel(os.environ.get("CONDA_FORGE_MIRROR") or "conda-forge").base_url
    client = rattler.Client(timeout=DOWNLOAD_SECONDS)
    try:
        asyncio.run(rattler.package_streaming.download_to_path(client, channel + package.file, archive))
    except Exception as error:  # rattler's errors have no common base class.
        sys.exit(f"release: cannot download {package.file}: {error}. CONDA_FORGE_MIRROR selects a mirror.")


def _download_debian(package: Package, archive: Path) -> None:
    snapshot = LOCK.read_text().split("# snapshot ")[1].split()[0]
    for mirror in (DEBIAN_MIRROR, f"{DEBIAN_SNAPSHOTS}/{snapshot}"):
        url = f"{mirror}/{package.file}"
        has_apt = os.path.exists(APT_HELPER)  # It knows the site's proxy.
        command = [APT_HELPER, "-qq", "download-file", url] if has_apt else ["curl", "-fsSL", url, "-o"]
        with contextlib.suppress(subprocess.SubprocessError):
            subprocess.run([*command, archive], capture_output=True, timeout=DOWNLOAD_SECONDS, check=True)
            return
    sys.exit(f"release: cannot download {package.file} from {DEBIAN_MIRROR}. DEBIAN_MIRROR selects another mirror.")


def _deb_data(deb: bytes) -> bytes:
    """Return the tar file in a Debian package, which is an ar archive with a header of 60 bytes for each member."""
    at = len(b"!<arch>\n")
    while True:
        size = int(deb[at + 48:at + 58])
        if deb.startswith(b"data.tar", at):
            return deb[at + 60:at + 60 + size]
        at += 60 + size + size % 2


def _fetch(package: Package, folder: Path) -> None:
    print(f"  GET  {package.file}", file=sys.stderr)
    with tempfile.TemporaryDirectory(dir=CACHE) as work:
        archive = Path(work, Path(package.file).name)
        (_download_debian if package.is_debian else _download_conda)(package, archive)
        if hashlib.sha256(archive.read_bytes()).hexdigest() != package.sha256:
            sys.exit(f"release: {package.file} does not have the SHA-256 that {LOCK.name} pins; check the mirror")
        if archive.suffix == ".deb":
            archive.write_bytes(_deb_data(archive.read_bytes()))
        if archive.suffix == ".conda":
            import rattler.package_streaming

            rattler.package_streaming.extract(archive, folder)
        else:
            subprocess.run(["tar", "--no-same-owner", "-xf", archive, "-C", folder], check=True)
