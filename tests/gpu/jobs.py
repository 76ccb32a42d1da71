"""What the GPU tests and benchmarks need to run a job. `diloco` comes from PATH, and the package from PYTHONPATH."""
import json
import os
import shutil


def has_gpu():
    return os.environ.get("CUDA_VISIBLE_DEVICES", "0")[:1] not in "-" and bool(shutil.which("nvidia-smi"))


def command(folder, spec, script, *options):
    """Write a job's manifest into `folder`, and return the command that runs it there, in the subfolder `run`."""
    manifest = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "gpu"}}
    (folder / "job.yaml").write_text(json.dumps({**manifest, "spec": spec}))
    return ["diloco", "run", "job.yaml", "--dir", "run", "--no-tty", *options, "--", *script]
