"""Assembles the pinned compiler and libraries for one architecture, and compiles with them."""

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

import packages
from packages import ARCHITECTURES, HOST, ROOT

JOBS = f"-j{len(os.sched_getaffinity(0))}"
FETCH_SOURCES = ROOT / "release/fetch_sources.sh"
LIBRARY_FLAGS = ("-O2", "-fPIC", "-D_FORTIFY_SOURCE=2", "-fstack-protector-strong")
WEBSOCKETS_OPTIONS = ("LWS_WITH_STATIC=OFF", "LWS_WITHOUT_TESTAPPS=ON", "LWS_IPV6=ON", "DISABLE_WERROR=ON",
                      "CMAKE_DISABLE_FIND_PACKAGE_Git=ON", "PKG_CONFIG_EXECUTABLE=/bin/false",
                      "CMAKE_POLICY_VERSION_MINIMUM=3.5")  # CMake 4 refuses the older one that libwebsockets names.
RECIPE = 1  # Raise this when _fill_prefix changes, so that cached libraries are rebuilt.


def run(*command: object, folder: Path = ROOT, variables: Mapping[str, str] = {}) -> None:
    """Run a build step without the user's compiler and make settings. Its output is shown only if it fails."""
    kept = {name: value for name, value in os.environ.items() if name in ("PATH", "HOME", "TMPDIR", "CCACHE_DIR")}
    fixed = {"LC_ALL": "C.UTF-8", "SOURCE_DATE_EPOCH": "1580601600", "CCACHE_NOHASHDIR": "1", "CCACHE_DEPEND": "1"}
    done = subprocess.run(list(map(str, command)), cwd=folder, env={**kept, **fixed, **variables}, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    if done.returncode != 0:
        sys.exit(f"{done.stdout[-6000:]}\nrelease: {command[0]} failed; its messages are above")


def targets() -> list[str]:
    """Return the architectures that this machine can compile for."""
    return [name for name in ARCHITECTURES if packages.group(f"compiler-{HOST}-{name}")]


def _digest(*inputs: object) -> str:
    return hashlib.sha256(repr(inputs).encode()).hexdigest()[:16]


def _merge(group: list[packages.Package], folder: Path) -> None:
    for package in group:
        run("cp", "-al", "--remove-destination", f"{package.unpacked()}/.", folder)


def sources(library: str) -> Path:
    """Return the folder NAME-VERSION with the sources of "libllhttp" or "libcjson"."""
    def fetch(folder: Path) -> None:
        if subprocess.call(["bash", FETCH_SOURCES, library, folder], stdout=subprocess.DEVNULL) != 0:
            sys.exit(1)

    return next(packages.cached(f"{library}-{_digest(FETCH_SOURCES.read_text())}", fetch).iterdir())


class Toolchain:
    """The compiler for `architecture`, and the libraries in `prefix`. Objects and programs go to `build`."""

    def __init__(self, architecture: str) -> None:
        self.architecture = architecture
        self.machine = ARCHITECTURES[architecture].machine
        self.build = ROOT / "build" / f"portable-{architecture}"
        self.libraries = packages.group(f"libraries-{architecture}")
        compiler = packages.group(f"compiler-{HOST}-{architecture}")
        self._compiler = packages.cached(f"compiler-{_digest(compiler)}", lambda folder: _merge(compiler, folder))
        inputs = _digest(RECIPE, compiler, self.libraries, packages.group("shared"), packages.group("websockets"),
                         FETCH_SOURCES.read_text(), LIBRARY_FLAGS, WEBSOCKETS_OPTIONS)
        self.prefix = packages.cached(f"libraries-{inputs}", self._fill_prefix)

    def tool(self, name: str) -> Path:
        return self._compiler / "bin" / f"{self.machine}-conda-linux-gnu-{name}"

    def make(self, *arguments: str | Path) -> None:
        """Run make. An argument that is a Path names a target below `build`."""
        print(f"  MAKE {self.build.relative_to(ROOT)}", file=sys.stderr)
        build, lib = self.build.relative_to(ROOT), self.prefix / "lib"
        launcher = "ccache " if shutil.which("ccache") else ""
        run("make", JOBS, f"BUILD={build}", f"CC={launcher}{self.tool('gcc')}", f"AR={self.tool('ar')}",
            "PKG_CONFIG=false", "TEST_LINKER=", "TEST_LIBS=", f"CFLAGS=-g0 -isystem {self.prefix}/include",
            f"LDFLAGS=-s -L{lib} -Wl,-rpath-link,{lib}",
            *(build / word if isinstance(word, Path) else word for word in arguments))

    def _fill_prefix(self, prefix: Path) -> None:
        _merge(self.libraries, prefix)
        shutil.copy(packages.named("shared", "xxhash").unpacked() / "include/xxhash.h", prefix / "include")
        for library in ("libllhttp", "libcjson"):
            folder = sources(library)
            shutil.copytree(folder, prefix / "include", dirs_exist_ok=True)
            with tempfile.TemporaryDirectory() as work:
                run(self.tool("gcc"), *LIBRARY_FLAGS, f"-ffile-prefix-map={folder}=.", "-c", *folder.rglob("*.c"),
                    folder=Path(work))
                run(self.tool("ar"), "rcsD", prefix / f"lib/{library}.a", *sorted(Path(work).iterdir()))
        with tempfile.TemporaryDirectory() as work:
            self._build_websockets(prefix, Path(work))

    def _build_websockets(self, prefix: Path, work: Path) -> None:
        """Compile libwebsockets with Debian's security patches, because the syncer exposes it to the network."""
        print(f"  MAKE libwebsockets for {self.architecture}", file=sys.stderr)
        for package in packages.group("websockets"):
            run("cp", "-a", f"{package.unpacked()}/.", work)
        source, patches = next(work.glob("libwebsockets-*")), work / "debian/patches"
        for name in (patches / "series").read_text().split():
            run("patch", "-p1", "-i", patches / name, folder=source)
        options = [*WEBSOCKETS_OPTIONS, "CMAKE_SYSTEM_NAME=Linux", f"CMAKE_SYSTEM_PROCESSOR={self.machine}",
                   f"CMAKE_C_COMPILER={self.tool('gcc')}", "CMAKE_BUILD_TYPE=Release", "CMAKE_SKIP_RPATH=ON",
                   f"CMAKE_C_FLAGS=-isystem {prefix}/include -ffile-prefix-map={work}=.",
                   f"CMAKE_C_FLAGS_RELEASE={' '.join(LIBRARY_FLAGS)} -DNDEBUG",
                   "CMAKE_SHARED_LINKER_FLAGS=-s -Wl,-z,relro,-z,now", f"CMAKE_FIND_ROOT_PATH={prefix}",
                   "CMAKE_FIND_ROOT_PATH_MODE_LIBRARY=ONLY", "CMAKE_FIND_ROOT_PATH_MODE_INCLUDE=ONLY"]
        run("cmake", "-S", source, "-B", work / "build", *(f"-D{option}" for option in options))
        run("cmake", "--build", work / "build", JOBS)
        run("cmake", "--install", work / "build", "--prefix", prefix)
