"""Writes OCI archives without a container engine, and defines the layout that released and test images share.

Equal inputs give equal bytes. Standard library only.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import platform
import tarfile
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

PROGRAMS: dict[str, tuple[str, ...]] = {  # By image. The first is the entrypoint, and a job's other pods run the rest.
    "diloco-operator": ("diloco-operator",),
    "diloco-syncer": ("diloco-syncer", "diloco-export", "diloco-relay", "diloco-agent"),
    "diloco-worker": ("diloco-worker",),
}
WITH_RCLONE = ("diloco-syncer", "diloco-worker")  # For buckets, and for initial weights in one.
RCLONE = "usr/bin/rclone"
PACKAGE = "usr/share/diloco"  # In the worker image, for learners whose own image lacks the Python package.
AUTHORITIES = "etc/ssl/certs/ca-certificates.crt"
UID = 65532
FILES = {  # What a small C program expects of a root file system.
    "etc/passwd": f"root:x:0:0:root:/:/sbin/nologin\ndiloco:x:{UID}:{UID}:diloco:/:/sbin/nologin\n",
    "etc/group": f"root:x:0:\ndiloco:x:{UID}:\n",
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
}
NATIVE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
LAYER_TYPE = "application/vnd.oci.image.layer.v1.tar+gzip"
CONFIG_TYPE = "application/vnd.oci.image.config.v1+json"
MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
INDEX_TYPE = "application/vnd.oci.image.index.v1+json"


class Layer:
    """A tar of files, sorted, without times or owners of this machine."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[int, bytes | None]] = {}

    def text(self, path: str, content: str, mode: int = 0o644) -> None:
        self.entries[path.strip("/")] = (mode, content.encode())

    def file(self, path: str, source: str | Path, mode: int = 0o755) -> None:
        self.entries[path.strip("/")] = (mode, Path(source).read_bytes())

    def folder(self, path: str, mode: int = 0o755) -> None:
        self.entries[path.strip("/")] = (mode, None)

    def tar(self) -> bytes:
        for path in list(self.entries):
            for parent in list(PurePosixPath(path).parents)[:-1]:
                self.entries.setdefault(str(parent), (0o755, None))
        out = io.BytesIO()
        with tarfile.open(fileobj=out, mode="w", format=tarfile.PAX_FORMAT) as archive:
            for path, (mode, content) in sorted(self.entries.items()):
                info = tarfile.TarInfo(path)
                info.mode, info.size = mode, len(content or b"")
                info.type = tarfile.DIRTYPE if content is None else tarfile.REGTYPE
                archive.addfile(info, io.BytesIO(content or b""))
        return out.getvalue()


def root_layer() -> Layer:
    layer = Layer()
    for path, content in FILES.items():
        layer.text(path, content)
    layer.folder("tmp", 0o1777)
    return layer


class Packed:
    """A layer as it is stored: compressed once, shared by the images that use it."""

    def __init__(self, layer: Layer, comment: str, level: int = 6) -> None:
        raw = layer.tar()
        self.diff_id = "sha256:" + hashlib.sha256(raw).hexdigest()
        self.blob = gzip.compress(raw, compresslevel=level, mtime=0)
        self.comment = comment


class Image(NamedTuple):
    """An image for one architecture."""

    layers: Sequence[Packed]
    entrypoint: Sequence[str]
    environment: Sequence[str] = ()
    user: str = f"{UID}:{UID}"
    title: str = ""
    path: str = "/usr/bin:/bin"
    architecture: str = NATIVE
    folder: str = "/"


def write(out: Path, reference: str, images: Sequence[Image], as_index: bool = False) -> None:
    """Write an archive in which `reference` names the index of the images, or the only image."""
    layout = Layer()

    def put(value: object, media_type: str) -> dict[str, Any]:
        data = value if isinstance(value, bytes) else json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
        digest = hashlib.sha256(data).hexdigest()
        layout.entries[f"blobs/sha256/{digest}"] = (0o644, data)
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(data)}

    def put_image(image: Image) -> dict[str, Any]:
        system = {"architecture": image.architecture, "os": "linux"}
        config = {
            **system,
            "config": {"User": image.user, "Entrypoint": image.entrypoint, "WorkingDir": image.folder,
                       "Env": [f"PATH={image.path}", *image.environment],
                       "Labels": {"org.opencontainers.image.title": image.title or reference}},
            "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in image.layers]},
            "history": [{"created_by": "build_oci", "comment": layer.comment} for layer in image.layers],
        }
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": put(config, CONFIG_TYPE),
                    "layers": [put(layer.blob, LAYER_TYPE) for layer in image.layers]}
        return {**put(manifest, MANIFEST_TYPE), "platform": system}

    index = {"schemaVersion": 2, "mediaType": INDEX_TYPE}
    manifests = [put_image(image) for image in images]
    [named] = [put({**index, "manifests": manifests}, INDEX_TYPE)] if as_index else manifests
    named["annotations"] = {"io.containerd.image.name": reference,
                            "org.opencontainers.image.ref.name": reference.rsplit(":", 1)[1]}
    layout.text("oci-layout", '{"imageLayoutVersion":"1.0.0"}')
    layout.text("index.json", json.dumps({**index, "manifests": [named]}, sort_keys=True))
    out.parent.mkdir(parents=True, exist_ok=True)
    out.with_suffix(".partial").write_bytes(layout.tar())
    out.with_suffix(".partial").replace(out)
    print(f"{out}: {reference}, {out.stat().st_size / 1e6:.1f} MB")
