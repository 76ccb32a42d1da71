#!/usr/bin/env python3
"""Packs a local build, with this machine's libraries, into images for the test cluster. That is quick and works with
sanitizers. The images that users get come from release/portable.py.

    release/images/build_oci.py --build build/release [--prefix localhost] [--tag dev] [--out build/release/images]

    release/images/build_oci.py --single OUT.tar NAME:TAG PATH=FILE... -- ENTRYPOINT...    a test image of given files

Standard library only.
"""
import argparse
import os
import pathlib
import re
import subprocess
import sys
import tempfile

import oci
from oci import AUTHORITIES, PACKAGE, PROGRAMS, RCLONE, WITH_RCLONE, Layer

SANITIZER_ENVIRONMENT = (
    # The leak check needs ptrace, which a container may lack.
    "ASAN_OPTIONS=detect_leaks=0:abort_on_error=0:exitcode=99",
    "UBSAN_OPTIONS=print_stacktrace=1:halt_on_error=1",
)


def fail(message):
    sys.exit(f"build_oci: {message}")


def libraries(program):
    """Paths of the shared libraries that `program` loads, the loader included, as the program names them."""
    out = subprocess.run(["ldd", str(program)], capture_output=True, text=True, check=False)
    if out.returncode != 0:
        if "not a dynamic executable" in out.stdout + out.stderr or "statically linked" in out.stdout:
            return set()
        fail(f"ldd {program}: {out.stderr.strip()}")
    found = set()
    for line in out.stdout.splitlines():
        if "not found" in line:
            fail(f"{program} needs a library that this machine does not have:{line}")
        match = re.search(r"(?:=> )?(/\S+) \(0x", line)
        if match:
            found.add(os.path.normpath(match.group(1)))
    # The loader needs its cache for folders that ld.so.conf adds, such as that of a GCC beside the system's.
    if any(not path.startswith(("/lib", "/usr/lib")) for path in found):
        found.add("/etc/ld.so.cache")
    return found


def current_rclone() -> str:
    """Return the path of a statically linked rclone, which is fetched on first use."""
    script = pathlib.Path(__file__).with_name("rclone.sh")
    found = subprocess.run([script], stdout=subprocess.PIPE, text=True, check=False)
    if found.returncode != 0 or libraries(found.stdout.strip()):
        fail("release/images/rclone.sh did not provide a static rclone; it needs micromamba, or python3-venv and PyPI")
    return found.stdout.strip()


class Packed(oci.Packed):
    """These images never cross a network, so they get the fastest compression."""

    def __init__(self, layer, comment):
        super().__init__(layer, comment, level=1)


def write_image(out, reference, *arguments, **settings):
    """Writes one image, given the fields of oci.Image."""
    oci.write(pathlib.Path(out), reference, [oci.Image(*arguments, **settings)])


def package_layer(build: pathlib.Path) -> Packed:
    """Return the files that stage_package.sh collects."""
    layer = Layer()
    with tempfile.TemporaryDirectory() as folder:
        script = pathlib.Path(__file__).with_name("stage_package.sh")
        if subprocess.call([script, build / "lib" / "libdiloco.so", folder]) != 0:
            fail("the Python package could not be staged; run make first")
        for path in pathlib.Path(folder).rglob("*"):
            if path.is_file():
                layer.file(f"{PACKAGE}/{path.relative_to(folder)}", path, 0o644)
    return Packed(layer, "Python package")


def build_programs(args):
    build = pathlib.Path(args.build)
    programs = {name: build / "bin" / name for name in PROGRAMS if (build / "bin" / name).is_file()}
    if not programs:
        fail(f"{build}/bin holds none of {', '.join(PROGRAMS)}; run make first")
    out = pathlib.Path(args.out or build / "images")
    beside = {name: [build / ("tools" if other == "diloco-agent" else "bin") / other for other in PROGRAMS[name][1:]]
              for name in programs}
    needed = {name: set().union(*map(libraries, [path, *beside[name]])) for name, path in programs.items()}
    common = set.intersection(*needed.values())

    def packed(paths, comment, root):
        layer = oci.root_layer() if root else Layer()
        for path in sorted(paths):
            layer.file(path, path)
        if root and os.path.exists(f"/{AUTHORITIES}"):
            layer.file(AUTHORITIES, f"/{AUTHORITIES}", 0o644)
        return Packed(layer, comment)

    base = packed(common, "libraries that all programs share", True)
    rclone = current_rclone()
    rclone_files = Layer()
    rclone_files.file(RCLONE, rclone)
    rclone_layer = Packed(rclone_files, "rclone")
    sanitized = any("libasan" in path or "libubsan" in path for path in common)
    for name, path in programs.items():
        own = Layer()
        for program in (path, *beside[name]):
            own.file(f"usr/bin/{program.name}", program)
        layers = [base]
        if needed[name] - common:
            layers.append(packed(needed[name] - common, f"libraries of {name}", False))
        if name in WITH_RCLONE:
            layers.insert(1, rclone_layer)
        if name == "diloco-worker":
            layers.append(package_layer(build))
        layers.append(Packed(own, name))
        write_image(out / f"{name}.tar", f"{args.prefix}/{name}:{args.tag}", layers, [f"/usr/bin/{name}"],
                    SANITIZER_ENVIRONMENT if sanitized else (), title=name)


def build_single(out, reference, files, entrypoint):
    layer = Layer()
    programs = []
    for item in files:
        path, source = item.split("=", 1)
        layer.file(path, source)
        programs.append(source)
    for source in programs:
        for library in libraries(source):
            layer.file(library, library)
    write_image(out, reference, [Packed(layer, "files")], entrypoint, user="0:0")


def main():
    if len(sys.argv) > 1 and sys.argv[1] == "--single":
        rest = sys.argv[2:]
        if "--" not in rest or len(rest) < 5:
            fail("usage: --single OUT.tar NAME:TAG PATH=FILE... -- ENTRYPOINT...")
        cut = rest.index("--")
        build_single(rest[0], rest[1], rest[2:cut], rest[cut + 1:])
        return
    parser = argparse.ArgumentParser(description="OCI archives of the programs, without a container engine.")
    parser.add_argument("--build", default="build/release", help="variant folder whose bin/ holds the programs")
    parser.add_argument("--out", help="folder for the archives (default: BUILD/images)")
    parser.add_argument("--prefix", default="localhost", help="registry and path before the program's name")
    parser.add_argument("--tag", default="dev")
    build_programs(parser.parse_args())


if __name__ == "__main__":
    main()
