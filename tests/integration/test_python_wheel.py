#!/usr/bin/env python3
"""The wheel of the package diloco, in an environment that has PyTorch and nothing of this repository: it brings
libdiloco and the programs with it, and trains."""
import json
import os
import pathlib
import subprocess
import sys
import sysconfig

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import Ensemble, check, main, stretched  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
LOOK = """import importlib.metadata, json, diloco, diloco._core.library as library
print(json.dumps([importlib.metadata.version("diloco"), library.load()._name, library.shuffled(0, 5, 0, 5)]))"""


def output(command, seconds=180, **others):
    done = subprocess.run(command, timeout=stretched(seconds), check=False, capture_output=True, text=True, **others)
    check(done.returncode == 0, f"{command}: {done.stdout[-2000:]} {done.stderr[-2000:]}")
    return done.stdout


def install(folder):
    """A new environment with the wheel, which sees the PyTorch of this one. Returns its Python."""
    outside = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "MFLAGS"))}
    wheel = output(["make", "--no-print-directory", "wheel", "ARCHS=native"], 1500, cwd=ROOT, env=outside).splitlines()[-1]
    check("manylinux_2_28_" in wheel, f"{wheel} does not install on RHEL 8")
    output([sys.executable, "-m", "venv", "--without-pip", folder])
    python = folder / "bin" / "python"
    places = pathlib.Path(output([python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))"]).strip())
    (places / "pytorch.pth").write_text(sysconfig.get_path("purelib") + "\n")
    output([python, "-m", "pip", "install", "--quiet", "--no-index", "--no-deps", ROOT / wheel])
    return python


def check_programs(build, venv, bare):
    """Every program is a command, and takes only the most basic libraries from the system."""
    for program in (pathlib.Path(build) / "bin").iterdir():
        check("diloco" in output([venv / "bin" / program.name, "--help"], env=bare), f"no help from {program.name}")
    libraries = output(["ldd", *venv.glob("lib/*/site-packages/_diloco_programs/bin/*")], env=bare).splitlines()
    outside = {line.split(".")[0].strip() for line in libraries if "=>" in line and str(venv) not in line}
    check("libc" in outside and outside <= {"libc", "libm", "libdl", "libpthread", "librt", "libz", "libresolv", "libgcc_s"}, f"{outside}")
    check(output([venv / "bin" / "kubectl-diloco", "help"], env=bare).startswith("kubectl diloco"), "not the plugin")
    check("Parquet" in output([venv / "bin" / "diloco-convert", "--help"], env=bare), "no converter")
    check("goodput" in output([venv / "bin" / "diloco", "sim", "--help"], env=bare), "diloco-sim is not found")
    selftest = [venv / "bin" / "diloco", "selftest", "--nproc", "1", "--parameters", "0.1"]
    check("The exchange is correct" in output(selftest, env=bare), "the self-test")


def test_wheel_in_a_new_environment(build):
    job = {"metadata": {"name": "pytorch"}, "spec": {"syncer": {"shards": 1}}}
    with Ensemble(build, job, text=False) as e:
        python = install(e.folder / "venv")
        bare = {"PATH": os.environ["PATH"], "HOME": str(e.folder)}
        version, library, order = json.loads(output([python, "-c", LOOK], cwd=e.folder, env=bare))
        check(version == output([ROOT / "release" / "version.py"]).strip(), f"version {version}")
        check(library.startswith(str(e.folder)) and sorted(order) == list(range(5)), f"{library}, {order}")
        check_programs(build, e.folder / "venv", bare)
        e.bin = python.parent
        example = ROOT / "docs" / "examples" / "pytorch"
        e.job_file.write_text(example.with_suffix(".yaml").read_text().replace("tokenBudget: 1000000", "tokenBudget: 60000"))
        e.start_syncers()
        bare |= {"DILOCO_JOB": "pytorch", "DILOCO_ENDPOINTS": e.endpoints(), "DILOCO_TOKEN_FILE": str(e.token_file)}
        e.start("learner", ["env", "-i", *(f"{name}={value}" for name, value in bare.items()), python, example.with_name("by_hand.py")])
        e.wait_exit("learner", 120)
        check("the job has succeeded" in e.log("learner"), e.log("learner"))


if __name__ == "__main__":
    main([test_wheel_in_a_new_environment])
