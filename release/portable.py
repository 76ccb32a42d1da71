"""The release build: compiles with the pinned toolchain, and packs the result into wheels and images.

The images are made from the wheels, so both ship the same binaries. Run it through release/python.sh.
"""

import argparse
import os
import shutil
import sys
import tempfile
from pathlib import Path

import binaries
import components
import containers
import toolchain
from packages import GLIBC, HOST, ROOT, VERSION
from toolchain import Toolchain, run

WHEELS = ROOT / "build/release/wheel"


def stage(tools: Toolchain, folder: Path) -> None:
    """Collect the binaries, the licenses and the bill of materials for hatch_build.py."""
    shutil.copytree(tools.build / "bin", folder / "bin")
    shutil.copy(tools.build / "lib/libdiloco.so", folder)
    libraries = binaries.closure((folder / "bin").iterdir(), tools.prefix / "lib")
    bundled = {components.of_library(path.resolve().name, tools.architecture)
               for path in libraries if path.name not in binaries.SYSTEM}.union(components.compiled_in())
    for name, source in components.licenses(bundled).items():
        (folder / "licenses" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, folder / "licenses" / name)
    (folder / "sboms").mkdir()
    (folder / "sboms/diloco.cdx.json").write_text(components.bill("diloco", dict.fromkeys(bundled, ())))


def build_wheel(tools: Toolchain) -> Path:
    """Return the checked wheel, and leave its files in the folder "wheel" of the build."""
    agent = Path("tools/diloco-agent")
    if tools.architecture == "arm64":
        tools.make("all", agent, "AGENT_LINKING=-static")  # Its glibc 2.28 does not support static PIE.
    else:
        tools.make("all", agent)
        run("patchelf", "--remove-rpath", tools.build / agent)  # conda's GCC adds one, which crashes a static PIE.
    unpacked = tools.build / "wheel"
    # auditwheel accepts no tag for another architecture than this machine's, so binaries.check enforces this one.
    tag = f"manylinux_{GLIBC.replace('.', '_')}_{tools.machine}"
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        stage(tools, work / "stage")
        run("hatchling", "build", "--target", "wheel", "--directory", work,
            variables={"DILOCO_WHEEL_STAGE": f"{work}/stage", "DILOCO_WHEEL_PLATFORM": tag})
        run("auditwheel", "repair", "--no-update-tags", "--ldpaths", tools.prefix / "lib", "--wheel-dir", work / "out",
            *work.glob("*.whl"))
        [wheel] = (work / "out").iterdir()
        shutil.rmtree(unpacked, ignore_errors=True)
        shutil.unpack_archive(wheel, unpacked, "zip")
        binaries.check(unpacked.rglob("*"), tools.architecture, binaries.SYSTEM)
        WHEELS.mkdir(parents=True, exist_ok=True)
        for old in set(WHEELS.glob(f"diloco-*_{tools.machine}.whl")) - {WHEELS / wheel.name}:
            old.unlink()
        return Path(shutil.move(wheel, WHEELS / "partial")).replace(WHEELS / wheel.name)  # Someone may be reading it.


def install(tools: Toolchain, folder: Path) -> None:
    """Lay the wheel's binaries out as `make install` does, for users without Python."""
    wheel = tools.build / "wheel"
    tools.make("install", f"DESTDIR={folder}", "PREFIX=")
    shutil.copytree(wheel / containers.BUNDLE, folder / "lib/diloco")
    shutil.copytree(next(wheel.glob("*.dist-info/extra_metadata/licenses")), folder / "share/licenses/diloco")
    programs = {f"bin/{path.name}": path for path in (wheel / "_diloco_programs/bin").iterdir()}
    for name, source in {**programs, "lib/libdiloco.so.0": wheel / "diloco/libdiloco.so"}.items():
        run("patchelf", "--force-rpath", "--set-rpath", "$ORIGIN/../lib/diloco", shutil.copyfile(source, folder / name))
    binaries.check(folder.rglob("*"), tools.architecture, binaries.SYSTEM)


def architectures() -> list[str]:
    possible = toolchain.targets() if sys.platform == "linux" else []
    if not possible:
        sys.exit("release: the release build needs Linux on x86-64 or arm64")
    wanted = os.environ.get("ARCHS", "").replace(",", " ").replace("native", HOST).split() or possible
    if not set(wanted) <= set(possible):
        sys.exit(f"release: ARCHS is '{' '.join(wanted)}', but this {HOST} machine builds for: {' '.join(possible)}")
    return sorted(set(wanted))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog='ARCHS="amd64 arm64" selects the architectures.')
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("architectures", help="print the selected architectures")
    commands.add_parser("wheels", help="build the sdist and the wheels, and print their paths")
    commands.add_parser("make", help="build programs, such as bench/merge").add_argument("goals", nargs="+")
    commands.add_parser("release", help="put wheels/, images/ and programs/ into a folder").add_argument("folder")
    images = commands.add_parser("images", help="build the wheels, and an OCI archive of each image")
    for operand in ("folder", "prefix", "tag"):
        images.add_argument(operand)
    arguments = parser.parse_args()
    if arguments.command == "architectures":
        print(*architectures())
        return
    toolchains = [Toolchain(name) for name in architectures()]
    if arguments.command == "make":
        for tools in toolchains:
            tools.make(*map(Path, arguments.goals))
        return
    wheels = [build_wheel(tools) for tools in toolchains]
    if arguments.command == "images":
        containers.write(toolchains, Path(arguments.folder), arguments.prefix, arguments.tag)
        return
    run("hatchling", "build", "--target", "sdist", "--directory", WHEELS)
    if arguments.command == "release":
        folder = Path(arguments.folder).resolve()
        containers.write(toolchains, folder / "images", "localhost", VERSION)
        (folder / "wheels").mkdir()
        for file in (*wheels, WHEELS / f"diloco-{VERSION}.tar.gz"):
            shutil.copy(file, folder / "wheels")
        for tools in toolchains:
            install(tools, folder / f"programs/diloco-{VERSION}-linux-{tools.machine}")
    print(*wheels, sep="\n")


if __name__ == "__main__":
    main()
