"""An image with Debian's Python and PyTorch and nothing of ours. Like the stock images, it runs as root."""

import gzip
import hashlib
import os
import sys
from pathlib import Path
from types import SimpleNamespace

from lib import kube, nodes
from lib.settings import NODES, ROOT, STATE

sys.path.insert(0, str(ROOT / "release/images"))
import build_oci

PYTHON = "/usr/bin/python3"
LOADED = """
import ctypes, ssl, sysconfig, torch, numpy, typing_extensions
print(sysconfig.get_path("stdlib"), *torch.__path__, *numpy.__path__, typing_extensions.__file__)
"""
STANDARD = "import sysconfig; print(sysconfig.get_path('stdlib'))"
UNUSED = {"test", "tests", "include", "bin"}


def make(reference, trainer=None):
    """Makes the image known to the first node, as if it had been pulled before. The program `trainer` replaces PyTorch
    for tests that need none."""
    if reference in nodes.ctr(NODES[0], "images", "list", "--quiet").stdout.split():
        return
    files = {Path(PYTHON)}
    for root in map(Path, kube.run(PYTHON, "-c", STANDARD if trainer else LOADED).stdout.split()):
        files |= {
            path
            for path in (root, *root.rglob("*"))
            if path.is_file() and path.suffix != ".a" and not UNUSED & set(path.relative_to(root).parts)
        }
    programs = [path for path in files if path.suffix == ".so" or path == Path(PYTHON)]
    programs += [trainer] if trainer else []
    files |= {Path(library) for program in programs for library in build_oci.libraries(program)}
    layer = build_oci.Layer()
    layer.text("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n")
    layer.text("usr/lib/python3/dist-packages/torch/bin/torch_shm_manager", "")  # PyTorch checks that it exists.
    if trainer:
        layer.file(f"usr/bin/{trainer.name}", trainer)
    for path in files:
        layer.file(str(path), path)
    raw = layer.tar()
    packed = SimpleNamespace(
        diff_id="sha256:" + hashlib.sha256(raw).hexdigest(), blob=gzip.compress(raw, 0), comment="PyTorch"
    )
    archive = STATE / f"stock-{os.getpid()}.tar"  # Tests run side by side.
    build_oci.write_image(archive, reference, [packed], [], user="0:0")
    imported = nodes.ctr(NODES[0], "images", "import", archive)
    archive.unlink()
    kube.check(imported.returncode == 0, imported.stderr)
