"""Rewrites packages.lock with the newest packages that meet the constraints below. Needs micromamba and Debian's apt.

    release/python.sh release/lock.py
"""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from packages import ARCHITECTURES, DEBIAN_MIRROR, GLIBC, LOCK

# GCC's version, by where it runs and what it compiles for. No cross compiler of GCC 16 was available.
COMPILERS = {("amd64", "amd64"): "16.2", ("amd64", "arm64"): "15.2", ("arm64", "arm64"): "16.2"}
LIBRARIES = ("libcurl", "liblzma-devel", "libsqlite", "openblas=*=pthreads*", "openssl=3", "yaml", "zlib", "zstd")
# Some builds of libcurl and SQLite link ICU, which needs a newer C++ runtime than manylinux_2_28 allows.
EXCLUDED = "icu <0"
# Only xxHash's header and rclone's licenses are used, so these serve both architectures.
SHARED = ("xxhash", "rclone=1.73.3")
DEBIAN = "trixie"
RUNTIME = ("base-files", "libc6", "gcc-14-base", "libgcc-s1", "zlib1g", "git", "libpcre2-8-0", "busybox")


def solve(architecture: str, *specs: str) -> Iterator[str]:
    """Yield the lock file's fields for the conda packages and their dependencies."""
    with tempfile.TemporaryDirectory() as prefix:
        Path(prefix, "conda-meta").mkdir()
        Path(prefix, "conda-meta/history").touch()
        Path(prefix, "conda-meta/pinned").write_text(EXCLUDED + "\n")
        plan = subprocess.check_output(
            ["micromamba", "install", "--dry-run", "--json", "--yes", "--prefix", prefix, "--override-channels",
             "--channel", "conda-forge", "--platform", ARCHITECTURES[architecture].conda, *specs],
            env={**os.environ, "CONDA_OVERRIDE_GLIBC": GLIBC})
    for one in sorted(json.loads(plan)["actions"]["LINK"], key=lambda one: one["name"]):
        yield f"{one['name']} {one['version']} {one['subdir']}/{one['fn']} {one['sha256']}"


def debian(state: Path) -> Iterator[str]:
    """Yield the lines for Debian's packages. apt keeps its lists in `state`, and checks their signatures."""
    (state / "partial").mkdir()
    (state / "sources.list").write_text(f"deb {DEBIAN_MIRROR} {DEBIAN} main\ndeb-src {DEBIAN_MIRROR} {DEBIAN} main\n")
    settings = [f"Dir::Etc::sourcelist={state}/sources.list", "Dir::Etc::sourceparts=-", f"Dir::State::lists={state}",
                f"Dir::Cache={state}", "Dir::State::status=/dev/null", "APT::Get::List-Cleanup=0",
                *(f"APT::Architectures::={name}" for name in ARCHITECTURES)]
    options = [word for setting in settings for word in ("-o", setting)]
    subprocess.run(["apt-get", "-qq", *options, "update"], check=True)

    def records(*query: str) -> Iterator[dict[str, str]]:
        text = subprocess.check_output(["apt-cache", *options, *query], text=True)
        for record in text.strip().replace("\n ", " ").split("\n\n"):
            yield dict(line.split(": ", 1) for line in record.splitlines() if ": " in line)

    for architecture in ARCHITECTURES:
        for one in records("show", "--no-all-versions", *(f"{name}:{architecture}" for name in RUNTIME)):
            yield f"runtime-{architecture} {one['Package']} {one['Version']} {one['Filename']} {one['SHA256']}"
    *_, source = records("showsrc", "libwebsockets")
    words = source["Checksums-Sha256"].split()
    for digest, file in zip(words[::3], words[2::3]):
        if ".tar." in file:
            yield f"websockets libwebsockets {source['Version']} {source['Directory']}/{file} {digest}"


def main() -> None:
    lines = ["# The inputs of the release build: group, name, version, file and SHA-256. lock.py writes this file.",
             time.strftime("# snapshot %Y%m%dT%H%M%SZ", time.gmtime())]
    for (host, target), version in COMPILERS.items():
        platform = ARCHITECTURES[target].conda
        specs = (f"gcc_impl_{platform}={version}", f"sysroot_{platform}={GLIBC}")
        lines += [f"compiler-{host}-{target} {line}" for line in solve(host, *specs)]
    for target in ARCHITECTURES:
        lines += [f"libraries-{target} {line}" for line in solve(target, *LIBRARIES)]
    names = [spec.split("=")[0] for spec in SHARED]
    lines += [f"shared {line}" for line in solve("amd64", *SHARED) if line.split()[0] in names]
    with tempfile.TemporaryDirectory() as state:
        os.chmod(state, 0o755)  # apt downloads as another user.
        lines += debian(Path(state))
    LOCK.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
