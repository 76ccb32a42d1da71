"""Gives every Python of the image the submitted requirements. start.py installs this file as sitecustomize.py.

Programs such as torchrun name the image's interpreter, not that of the virtual environment. PYTHONPATH shows it the
packages, but not what their .pth files add, such as editable installs.
"""

import importlib.machinery
import importlib.util
import os
import site
import sys


def _add_requirements(packages: str) -> None:
    before = list(sys.path)
    for name in sorted(os.listdir(packages)):
        if name.endswith(".pth") and name != "image.pth":
            site.addpackage(packages, name, None)
    # As in the virtual environment, these come before the image's packages.
    position = before.index(packages) + 1
    sys.path[:] = [*before[:position], *(path for path in sys.path if path not in before), *before[position:]]


def _run_hidden_module(here: str) -> None:
    """Run the image's own sitecustomize, which this one hides."""
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", [path for path in sys.path if path != here])
    if spec is not None and spec.loader is not None:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))


_HERE = os.path.dirname(os.path.abspath(__file__))
_ENVIRONMENT = os.path.dirname(_HERE)
_PACKAGES = os.path.join(_ENVIRONMENT, "lib", f"python{sys.version_info[0]}.{sys.version_info[1]}", "site-packages")
if sys.prefix != _ENVIRONMENT and _PACKAGES in sys.path:
    _add_requirements(_PACKAGES)
_run_hidden_module(_HERE)
