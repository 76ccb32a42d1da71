"""A simulated CUDA device for PyTorch's unmodified CUDA build. Call `preload` before importing torch, then import
lib.cuda.kernels. Only forks of the test process may use the device."""
import importlib.util
import os
import pathlib
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent


def preload():
    """Builds the runtime, and starts this program again with it in place of NVIDIA's."""
    build = sys.argv[sys.argv.index("--build") + 1] if "--build" in sys.argv else "build/release"
    library = pathlib.Path(build, "simulated-cuda", "libcuda.so.1").resolve()
    if os.environ.pop("LD_PRELOAD", "") == str(library):
        return
    packages = pathlib.Path(importlib.util.find_spec("torch").origin).parents[1]
    headers = packages / "nvidia" / "cu13" / "include"
    if not headers.is_dir():
        sys.exit(f"the simulated device needs PyTorch's build for CUDA 13, which has {headers}")
    library.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cc", "-O1", "-shared", "-fPIC", "-pthread", "-D_GNU_SOURCE", "-Wl,-soname,libcuda.so.1",
                    "-I", headers, "-idirafter", packages / "triton/backends/nvidia/include",
                    "-xc", HERE / "runtime.c", HERE / "properties.inc", "-o", library], check=True)
    os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, "LD_PRELOAD": str(library)})
