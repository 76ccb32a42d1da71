"""Hatchling's build hook: compiles the C code with the Makefile and adds the result to the wheel.

That wheel uses this machine's shared libraries. The release build (portable.py) compiles beforehand, names the result
in DILOCO_WHEEL_STAGE, and then bundles the libraries.
"""

import os
import platform
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def _compile(root: str, stage: Path) -> None:
    """Build the release variant and copy the stripped binaries to `stage`."""
    if platform.system() != "Linux":
        sys.exit(f"diloco runs on Linux only, and this is {platform.system()}. Use a container or WSL 2.")
    # The Makefile runs this check too, but make itself may be what is missing.
    if subprocess.call(["bash", "release/check_build_deps.sh"], cwd=root) != 0:
        sys.exit(1)
    compiler = subprocess.check_output(["bash", "release/find_compiler.sh"], cwd=root, text=True).strip()
    # A new warning from the user's compiler must not fail an installation.
    settings = ["WERROR=", "SAN=", "DEBUG=", "FUZZ=", f"CC={compiler}", f"STAGE={stage}"]
    jobs = [] if "-j" in os.environ.get("MAKEFLAGS", "") else [f"-j{len(os.sched_getaffinity(0))}"]
    if subprocess.call(["make", "--no-print-directory", *jobs, *settings, "stage-wheel"], cwd=root) != 0:
        sys.exit("diloco could not be compiled; the compiler's messages are above.")


class MakeHook(BuildHookInterface):  # type: ignore[misc, type-arg, unused-ignore]
    """Add libdiloco and the programs to a wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._stage = Path(tempfile.mkdtemp(prefix="diloco-wheel-"))
        try:
            if prebuilt := os.environ.get("DILOCO_WHEEL_STAGE"):
                shutil.copytree(prebuilt, self._stage, dirs_exist_ok=True)
                build_data["extra_metadata"] |= {str(self._stage / name): name for name in ("licenses", "sboms")}
            else:
                _compile(self.root, self._stage)
        except BaseException:
            shutil.rmtree(self._stage)
            raise
        # An editable package stays in the source tree, and finds the library beside bin/.
        library_folder = "_diloco_programs/lib" if version == "editable" else "diloco"
        build_data["force_include"][str(self._stage / "bin")] = "_diloco_programs/bin"
        build_data["force_include"][str(self._stage / "libdiloco.so")] = f"{library_folder}/libdiloco.so"
        build_data["pure_python"] = False
        system = os.environ.get("DILOCO_WHEEL_PLATFORM") or f"linux_{platform.machine()}"
        build_data["tag"] = f"py3-none-{system}"  # ctypes needs no particular Python ABI.

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        shutil.rmtree(self._stage)
