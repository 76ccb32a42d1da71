"""Runs submitted scripts with this machine's current PyTorch, transformers and PEFT, which pods see as a volume."""
import contextlib
import os
import pathlib
import shutil
import sys
from types import SimpleNamespace

from lib import kube, nodes, trainer
from lib.settings import ROOT, STATE

sys.path.insert(0, str(ROOT / "release/images"))
import build_oci

IMAGE = "localhost/pytorch:current"
RELEASE = ROOT / "build" / "release"
# Scripts get the package from the worker image. The one in the test image needs a sanitizer's runtime.
CHART_VALUES = {"images.worker.repository": "plain/diloco-worker"}
BASE_MODEL = """
import sys, tokenizers, torch, transformers
torch.manual_seed(0)
transformers.LlamaForCausalLM(transformers.LlamaConfig(
    vocab_size=128, hidden_size=32, intermediate_size=64, num_hidden_layers=2, num_attention_heads=2,
    initializer_range=0.1)).save_pretrained(sys.argv[1])
letters = tokenizers.Tokenizer(tokenizers.models.BPE({chr(code): code for code in range(128)}, []))
transformers.PreTrainedTokenizerFast(tokenizer_object=letters).save_pretrained(sys.argv[1])  # No padding, as in Llama.
"""


def prepare(name):
    """Returns the interpreter, the folders that pods need, and one that has a tiny `model` and `notes.txt`."""
    python, folders = trainer.python()
    outside = [word for variable in ("MAKEFLAGS", "MFLAGS", "MAKEOVERRIDES", "SAN") for word in ("-u", variable)]
    kube.run("flock", ROOT / "build/wheel.lock", "env", *outside, "make", "-C", ROOT, "-j2", "all",
             "build/release/tools/diloco-agent", timeout=900)
    data = STATE / name
    shutil.rmtree(data, ignore_errors=True)
    data.mkdir()
    kube.run(python, "-c", BASE_MODEL, data / "model", timeout=300)
    (data / "notes.txt").write_text(kube.real_text(200))
    kube.run(ROOT / "release/images/build_oci.py", "--build", RELEASE, "--out", data,
             "--prefix", f"{kube.IMAGE_PREFIX}/plain", "--tag", kube.IMAGE_TAG, timeout=300)
    nodes.import_image(data / "diloco-worker.tar")
    kube.run("chmod", "-R", "a+rX", data)
    layer = build_oci.Layer()
    layer.text("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n")
    path = f"{os.path.dirname(python)}:/usr/bin:/bin"
    build_oci.write_image(data / "image.tar", IMAGE, [build_oci.Packed(layer, "base")], [], user="0:0", path=path)
    nodes.import_image(data / "image.tar")
    variables = {"OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}
    return SimpleNamespace(python=pathlib.Path(python), folders=sorted({*folders, str(data)}), data=data,
                           variables=variables)


def add_to(template, stack):
    """Gives a learner's pod template the stack, and returns it."""
    pod = template.setdefault("spec", {})
    container = pod.setdefault("containers", [{"name": "learner"}])[0]
    container["image"] = IMAGE
    container.setdefault("env", []).extend({"name": name, "value": value} for name, value in stack.variables.items())
    container.setdefault("volumeMounts", []).extend(
        {"name": trainer.MACHINE, "mountPath": path, "subPath": path.strip("/"), "readOnly": True}
        for path in stack.folders)
    pod.setdefault("volumes", []).append(
        {"name": trainer.MACHINE, "persistentVolumeClaim": {"claimName": trainer.MACHINE, "readOnly": True}})
    return template


@contextlib.contextmanager
def namespace(name, **options):
    with kube.Namespace(name, text=False, **options) as made, trainer.volume(made, trainer.MACHINE, "/"):
        yield made
