"""Assembles the released images from the wheels' binaries and pinned packages. No file comes from the build machine."""

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import binaries
import components
import oci
import packages
from components import Component
from toolchain import Toolchain, run

CLIENT = "diloco-client"
PROGRAMS = {**oci.PROGRAMS, CLIENT: ("diloco", "diloco-export", "diloco-sim")}
BUNDLE = "diloco.libs"  # The wheel's programs look for it two folders up, which from /usr/bin is the root.
WORK = "/work"
# `diloco submit` runs git through env, and credential programs are often shell scripts.
CLIENT_TOOLS = {"usr/bin/git": "git", "usr/bin/env": "busybox", "bin/sh": "busybox"}
CLIENT_ENVIRONMENT = ("HOME=/tmp", "KUBECONFIG=/kubeconfig")
GIT_CONFIG = f"[safe]\ndirectory = {WORK}\ndirectory = {WORK}/*\n"  # A mounted folder may seem to have another owner.

Files = dict[str, tuple[Path, Component | None]]  # By path in the image: the source, and whose it is if not ours.


class Builder:
    """Makes the images of one architecture. They share the layers that are equal."""

    def __init__(self, tools: Toolchain, work: Path) -> None:
        self._tools, self._work, self._architecture = tools, work, tools.architecture
        self._wheel = tools.build / "wheel"
        self._runtime = f"runtime-{tools.architecture}"
        self._system_folder = f"usr/lib/{tools.machine}-linux-gnu"
        self._system = {one.unpacked() / self._system_folder: one for one in packages.group(self._runtime)}
        self._packed: dict[tuple[str, ...], oci.Packed] = {}

    def _program(self, name: str) -> Path:
        if name != "diloco-agent":
            return self._wheel / "_diloco_programs/bin" / name
        binaries.check([self._tools.build / "tools" / name], self._architecture, system=())
        return self._tools.build / "tools" / name

    def _libraries(self, programs: Sequence[Path]) -> Files:
        files: Files = {}
        loader = Path(binaries.needs(programs[0]).loader or "").relative_to("/")
        for path in binaries.closure(programs, self._wheel / BUNDLE, *self._system):
            if path.parent in self._system:
                name = str(loader) if path.name == loader.name else f"{self._system_folder}/{path.name}"
                files[name] = path, components.of_package(self._system[path.parent])
            else:
                files[f"{BUNDLE}/{path.name}"] = path, components.of_library(path.name, self._architecture)
        sources = [*programs, *(path for path, _ in files.values())]
        needed = {name for path in sources for name in binaries.needs(path).libraries}
        if missing := needed - {path.name for path in sources}:
            sys.exit(f"release: the images lack {', '.join(sorted(missing))}; add to RUNTIME in release/lock.py")
        return files

    def _base(self) -> Files:
        authorities = packages.named(f"libraries-{self._architecture}", "ca-certificates")
        bundle = authorities.unpacked() / "ssl/cacert.pem", components.of_package(authorities)
        return {**self._libraries([self._program("diloco-operator")]), oci.AUTHORITIES: bundle}

    def _rclone(self) -> Files:
        if self._architecture == "amd64":
            path = packages.named("shared", "rclone").unpacked() / "bin/rclone"
        else:
            script = packages.ROOT / "release/images/rclone.sh"
            done = subprocess.run([script, self._architecture], stdout=subprocess.PIPE, text=True, check=False)
            if done.returncode != 0:
                sys.exit(f"release: cannot build rclone for {self._architecture}; it needs PyPI and Go's proxy")
            path = Path(done.stdout.strip())
        binaries.check([path], self._architecture, system=())
        return {oci.RCLONE: (path, components.rclone())}

    def _package(self) -> Files:
        """Return the Python package, which runs in users' images and may need only their glibc."""
        library, bundle = self._wheel / "diloco/libdiloco.so", self._work / "python" / BUNDLE
        run(packages.ROOT / "release/images/stage_package.sh", library, self._work)
        bundle.mkdir()
        for path in binaries.closure([library], self._wheel / BUNDLE):
            shutil.copy(path, bundle)
        binaries.check(self._work.rglob("*"), self._architecture, binaries.LIBC)
        owners = {path: components.of_library(path.name, self._architecture) for path in bundle.iterdir()}
        return {f"{oci.PACKAGE}/{path.relative_to(self._work)}": (path, owners.get(path))
                for path in self._work.rglob("*") if path.is_file()}

    def _parts(self, name: str) -> dict[str, Files]:
        programs: Files = {f"usr/bin/{program}": (self._program(program), None) for program in PROGRAMS[name]}
        for path, tool in CLIENT_TOOLS.items() if name == CLIENT else ():
            package = packages.named(self._runtime, tool)
            programs[path] = package.unpacked() / "usr/bin" / tool, components.of_package(package)
        base, libraries = self._base(), self._libraries([path for path, _ in programs.values()])
        return {"base": base,
                "rclone": self._rclone() if name in (*oci.WITH_RCLONE, CLIENT) else {},
                "libraries": {path: file for path, file in libraries.items() if path not in base},
                "Python package": self._package() if name == "diloco-worker" else {},
                "programs": programs}

    def _pack(self, comment: str, files: Files) -> oci.Packed:
        key = tuple(sorted(files))
        if key not in self._packed:
            layer = oci.root_layer() if comment == "base" else oci.Layer()
            for path, (source, _) in files.items():
                layer.file(path, source, 0o644 if path.startswith(("etc/", "usr/share/")) else 0o755)
            self._packed[key] = oci.Packed(layer, comment)
        return self._packed[key]

    def image(self, name: str, environment: Sequence[str]) -> tuple[oci.Image, str]:
        """Return the image and its bill of materials."""
        parts = {comment: files for comment, files in self._parts(name).items() if files}
        owned: dict[Component, list[str]] = {one: [] for one in components.compiled_in()}
        for files in parts.values():
            for path, (_, component) in files.items():
                if component is not None:
                    owned.setdefault(component, []).append(f"/{path}")
        last = oci.Layer()
        for path, source in components.licenses(owned).items():
            last.file(f"usr/share/licenses/{path}", source, 0o644)
        if name == CLIENT:
            last.text("etc/gitconfig", GIT_CONFIG)
            last.folder(WORK, 0o1777)
        layers = [*(self._pack(*part) for part in parts.items()), oci.Packed(last, "licenses and settings")]
        image = oci.Image(layers, [f"/usr/bin/{PROGRAMS[name][0]}"], environment, title=name,
                          architecture=self._architecture, folder=WORK if name == CLIENT else "/")
        return image, components.bill(name, owned)


def write(toolchains: Sequence[Toolchain], out: Path, prefix: str, tag: str) -> None:
    """Write NAME.tar, with an index of all architectures, and NAME-ARCHITECTURE.cdx.json for each image."""
    built = ",".join(tools.architecture for tools in toolchains)
    environments = {"diloco-operator": [f"DILOCO_IMAGE_ARCHITECTURES={built}"], CLIENT: CLIENT_ENVIRONMENT}
    with tempfile.TemporaryDirectory() as work:
        builders = [Builder(tools, Path(work, tools.architecture)) for tools in toolchains]
        for name in PROGRAMS:
            made = [builder.image(name, environments.get(name, ())) for builder in builders]
            oci.write(out / f"{name}.tar", f"{prefix}/{name}:{tag}", [image for image, _ in made], as_index=True)
            for architecture in packages.ARCHITECTURES:
                (out / f"{name}-{architecture}.cdx.json").unlink(missing_ok=True)
            for image, bill in made:
                (out / f"{name}-{image.architecture}.cdx.json").write_text(bill)
