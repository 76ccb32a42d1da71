"""Reads what ELF files need, and checks that shipped ones need no more than docs/install.md promises."""

import functools
import os
import sys
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any, NamedTuple

from elftools.elf import elffile
from packages import ARCHITECTURES, GLIBC

LIBC = {"libc.so.6", "libm.so.6", "libdl.so.2", "libpthread.so.0", "librt.so.1", "libresolv.so.2",
        "ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1"}
SYSTEM = LIBC | {"libz.so.1", "libgcc_s.so.1"}
NEWEST_SYMBOLS = {"GLIBC": GLIBC, "GCC": "7.0.0", "ZLIB": "1.2.9"}  # Those of manylinux_2_28.


class Needs(NamedTuple):
    """`libraries` maps each library's name to the symbol versions that it must have."""

    machine: str
    loader: str | None
    libraries: dict[str, list[str]]
    search_path: list[str]


@functools.cache
def needs(path: Path) -> Needs:
    with path.open("rb") as file:
        elf: Any = elffile.ELFFile(file)
        sections = [elf.get_section(index) for index in range(1, elf.num_sections())]  # rclone's unused 0 is damaged.
        tags = [tag for one in sections if one["sh_type"] == "SHT_DYNAMIC" for tag in one.iter_tags()]
        libraries: dict[str, list[str]] = {tag.needed: [] for tag in tags if hasattr(tag, "needed")}
        for section in (one for one in sections if one["sh_type"] == "SHT_GNU_verneed"):
            libraries |= {one.name: [version.name for version in versions] for one, versions in section.iter_versions()}
        paths = [getattr(tag, kind) for tag in tags for kind in ("rpath", "runpath") if hasattr(tag, kind)]
        loader = next((one.data().split(b"\0")[0].decode() for one in sections if one.name == ".interp"), None)
        return Needs(elf["e_machine"], loader, libraries, [part for text in paths if text for part in text.split(":")])


def closure(programs: Iterable[Path], *folders: Path) -> set[Path]:
    """Return the libraries in `folders` that the programs load, directly or through each other."""
    found: set[Path] = set()
    waiting = list(programs)
    while waiting:
        names = needs(waiting.pop()).libraries
        new = {folder / name for name in names for folder in folders if (folder / name).exists()} - found
        found |= new
        waiting += new
    return found


def _is_promised(version: str) -> bool:
    family, _, number = version.partition("_")
    if family not in NEWEST_SYMBOLS or not number.replace(".", "").isdigit():
        return False
    return list(map(int, number.split("."))) <= list(map(int, NEWEST_SYMBOLS[family].split(".")))


def _problems(path: Path, architecture: str, system: Collection[str]) -> Iterable[str]:
    its = needs(path)
    if its.machine != ARCHITECTURES[architecture].elf:
        yield f"is not for {architecture}"
    yield from (f"searches '{part}' for libraries" for part in its.search_path if not part.startswith("$ORIGIN"))
    folders = [part.replace("$ORIGIN", str(path.parent)) for part in its.search_path if part.startswith("$ORIGIN")]
    for name, versions in its.libraries.items():
        if name in system:
            yield from (f"needs {version}" for version in versions if not _is_promised(version))
        elif not any(os.path.exists(f"{folder}/{name}") for folder in folders):
            yield f"needs {name}, which is not shipped"


def _is_elf(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def check(paths: Iterable[Path], architecture: str, system: Collection[str]) -> None:
    """Exit unless the binaries among `paths` need only the libraries `system`, in their oldest promised versions."""
    files = sorted(path for path in paths if path.is_file() and _is_elf(path))
    if not files:
        sys.exit("release: there is no binary to check")
    found = [f"  {path.name} {problem}" for path in files for problem in _problems(path, architecture, system)]
    if found:
        sys.exit("\n".join(["release: these binaries need more than docs/install.md promises:", *found]))
