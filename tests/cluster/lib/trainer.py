"""A user's image for learners: the examples of docs/examples and the package diloco from its wheel, as the Dockerfile
of docs/pytorch-reference.md puts them together. PyTorch is too large to be copied (5.6 GB), so pods see this
machine's: its folders are a volume."""
import contextlib
import json
import os
import subprocess
import sys
import zipfile

from lib import kube, nodes
from lib.settings import ROOT, STATE

sys.path.insert(0, str(ROOT / "release/images"))
import build_oci  # noqa: E402

MACHINE = "machine"  # The claim by which pods see this machine's programs.
# The test mostly waits for Kubernetes, and learners that wait for their data leave it the CPUs.
SLOW_DATA = """
import time
Text.__getitem__ = lambda self, index, read=Text.__getitem__: time.sleep(0.04) or read(self, index)
"""


def python():
    """A Python of this machine that has the newest PyTorch, and the folders that it consists of."""
    path = kube.run(ROOT / "tests" / "pytorch.sh", timeout=600).stdout.splitlines()[-1]
    folders = kube.run(path, "-c", "import sys; print(sys.prefix, sys.base_prefix)").stdout.split()
    return path, {"/usr", "/lib", "/lib64", *folders, *map(os.path.realpath, folders)}  # Scripts name the real path.


def build_wheel(folder):
    """The wheel of `pip install .`, which uses this machine's libraries. The release build would take minutes."""
    # `make test-cluster` hands its settings on, and the wheel has its own.
    outside = [word for name in ("MAKEFLAGS", "MFLAGS", "MAKEOVERRIDES") for word in ("-u", name)]
    for old in folder.glob("*.whl"):
        old.unlink()
    kube.run("flock", ROOT / "build/wheel.lock", "env", *outside, python()[0], "-m", "pip", "wheel", "--no-deps",
             "--wheel-dir", folder, ROOT, timeout=600)
    return next(folder.glob("*.whl"))


def make_image(reference, interpreter, user):
    """Makes the image known to both nodes, under the name that the job's manifest has."""
    folder = STATE / "trainer"
    folder.mkdir(exist_ok=True)
    wheel = build_wheel(folder)
    layer = build_oci.Layer()
    for path, content in build_oci.oci.FILES.items():
        layer.text(path, content)
    for source in (ROOT / "docs" / "examples").glob("*.py"):
        layer.file(f"app/{source.name}", source, 0o644)
    layer.text("app/text.py", (ROOT / "docs" / "examples" / "text.py").read_text(encoding="utf-8") + SLOW_DATA)
    with zipfile.ZipFile(wheel) as package:
        for entry in package.infolist():
            if not entry.is_dir():
                layer.entries[f"app/{entry.filename}"] = (entry.external_attr >> 16 & 0o777, package.read(entry))
    programs = interpreter.rpartition("/")[0]
    build_oci.write_image(folder / "trainer.tar", reference, [build_oci.Packed(layer, "app")], [], user=user,
                          path=f"{programs}:/usr/bin:/bin")
    nodes.import_image(folder / "trainer.tar")


@contextlib.contextmanager
def volume(namespace, claim, folder):
    """A claim in the namespace for a folder of this machine, which all nodes see."""
    name = f"{namespace.name}-{claim}"
    common = {"accessModes": ["ReadWriteMany"], "storageClassName": ""}
    kube.kubectl("delete", "pv", name, "--ignore-not-found")
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
        **common, "capacity": {"storage": "1Gi"}, "hostPath": {"path": str(folder)}, "persistentVolumeReclaimPolicy": "Retain",
        "claimRef": {"namespace": namespace.name, "name": claim}}})
    namespace.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": claim}, "spec": {
        **common, "volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}})
    try:
        yield
    finally:
        kube.kubectl("delete", "pv", name, "--wait=false", "--ignore-not-found")
