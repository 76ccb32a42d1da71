"""An image with the oldest supported Python and PyTorch and nothing of ours. Like the stock images, it runs as root."""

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

FOLDERS = "import sys, sysconfig; print(sys.prefix, sysconfig.get_path('stdlib'))"
UNUSED = {"test", "tests", "include", "bin"}
UNCHECKED = (1).to_bytes(4, "little")  # Flags of a .pyc file that ignores its source's time, which layers lose.


def python() -> str:
    return kube.run(ROOT / "tests/cpu_pytorch.sh", timeout=600).stdout.splitlines()[-1]


def python_layer(interpreter: str, trainer: Path | None) -> build_oci.Layer:
    """Return the files of a Python, moved to /usr, and the libraries that it and `trainer` need."""
    prefix, standard = map(Path, kube.run(interpreter, "-c", FOLDERS).stdout.split())
    torch = standard / "site-packages/torch"
    files = {Path(interpreter)} | {
        path
        for path in standard.rglob("*")
        if path.is_file() and path.suffix != ".a" and not UNUSED & set(path.relative_to(standard).parts)
        # That folder has links to large libraries, of which PyTorch opens only one by this path.
        and (path.parent != torch / "lib" or path.name == "libtorch_global_deps.so")
    }
    layer = build_oci.Layer()
    layer.text("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n")
    layer.folder("tmp", 0o1777)
    layer.text(f"usr/{torch.relative_to(prefix)}/bin/torch_shm_manager", "")  # PyTorch checks that it exists.
    for path in files:
        content = path.read_bytes()
        if path.suffix == ".pyc":
            content = content[:4] + UNCHECKED + content[8:]
        layer.entries[f"usr/{path.relative_to(prefix)}"] = (0o755, content)
    programs = [Path(interpreter), *(path.resolve() for path in files if path.suffix == ".so")]
    if trainer:
        layer.file(f"usr/bin/{trainer.name}", trainer)
        programs.append(trainer)
    for library in {Path(library) for program in programs for library in build_oci.libraries(program)}:
        is_moved = prefix != Path("/usr") and library.is_relative_to(prefix)
        layer.file(f"usr/lib/{library.name}" if is_moved else str(library), library)
    return layer


def make(reference, trainer=None):
    """Makes the image known to the first node, as if it had been pulled before. For tests that need no PyTorch, the
    image has Debian's Python and the program `trainer`."""
    if reference in nodes.ctr(NODES[0], "images", "list", "--quiet").stdout.split():
        return
    layer = python_layer("/usr/bin/python3" if trainer else python(), trainer)
    raw = layer.tar()
    packed = SimpleNamespace(
        diff_id="sha256:" + hashlib.sha256(raw).hexdigest(), blob=gzip.compress(raw, 0), comment="PyTorch"
    )
    archive = STATE / f"stock-{os.getpid()}.tar"  # Tests run side by side.
    build_oci.write_image(archive, reference, [packed], [], user="0:0")
    imported = nodes.ctr(NODES[0], "images", "import", archive)
    archive.unlink()
    kube.check(imported.returncode == 0, imported.stderr)
