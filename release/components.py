"""The third-party components in a wheel or an image: their licenses, and a CycloneDX bill of materials."""

import json
import re
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

import packages
import toolchain


class Component(NamedTuple):
    """`licenses` are files, and folders of files."""

    name: str
    version: str
    purl: str
    licenses: tuple[Path, ...]


def _debian_file(package: str, path: str) -> Path:
    return packages.named("runtime-amd64", package).unpacked() / "usr/share" / path


def of_package(package: packages.Package) -> Component:
    folder = package.unpacked()
    places = [folder / path for path in ("info/licenses", "share/licenses", f"usr/share/doc/{package.name}/copyright")]
    if package.name in ("libgcc", "libgcc-s1", "libgfortran5"):
        places.append(_debian_file("gcc-14-base", "doc/gcc-14-base/copyright"))
    found = tuple(path for path in places if path.exists())
    if not found and package.name != "libsqlite":  # SQLite is in the public domain.
        sys.exit(f"release: {package.file} has no license file; name one in release/components.py")
    return Component(package.name, package.version, package.purl, found)


def of_library(name: str, architecture: str) -> Component:
    """Return the component of a bundled library, also under the name with a hash that auditwheel gives it."""
    name = re.sub(r"-[0-9a-f]{8}(?=\.)", "", name)
    if name.startswith("libwebsockets."):
        source = next(package for package in packages.group("websockets") if ".orig." in package.file)
        return Component(source.name, source.version, source.purl, tuple(source.unpacked().glob("*/LICENSE")))
    group = packages.group(f"libraries-{architecture}")
    return of_package(next(package for package in group if (package.unpacked() / "lib" / name).exists()))


def compiled_in() -> list[Component]:
    found = [of_package(packages.named("shared", "xxhash"))]
    for library, owner, pattern in (("libllhttp", "nodejs", "LICENSE*"), ("libcjson", "davegamble", "*/cJSON.h")):
        folder = toolchain.sources(library)
        name, version = folder.name.lower().split("-")
        found.append(Component(name, version, f"pkg:github/{owner}/{name}@v{version}", tuple(folder.glob(pattern))))
    return found


def rclone() -> Component:
    component = of_package(packages.named("shared", "rclone"))
    return component._replace(purl=f"pkg:golang/github.com/rclone/rclone@v{component.version}")


def licenses(components: Iterable[Component]) -> dict[str, Path]:
    """Return the files to ship, by their relative path. Some refer to the full texts in common-licenses."""
    places = [(one.name, place) for one in components for place in one.licenses]
    files: dict[str, Path] = {}
    for name, place in (*places, ("common-licenses", _debian_file("base-files", "common-licenses"))):
        if place.is_dir():
            files |= {f"{name}/{path.relative_to(place)}": path for path in place.rglob("*") if path.is_file()}
        else:
            files[f"{name}/{place.name}"] = place
    return files


def bill(name: str, files: Mapping[Component, Iterable[str]]) -> str:
    """Return the bill of materials of `name`, given the files that each component contributes."""
    parts = [{"type": "library", "bom-ref": one.purl, "name": one.name, "version": one.version, "purl": one.purl,
              "properties": [{"name": "file", "value": path} for path in sorted(files[one])]} for one in sorted(files)]
    product = {"type": "application", "bom-ref": name, "name": name, "version": packages.VERSION}
    return json.dumps({"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": product},
                       "components": parts,
                       "dependencies": [{"ref": name, "dependsOn": [part["purl"] for part in parts]}]}, indent=1) + "\n"
