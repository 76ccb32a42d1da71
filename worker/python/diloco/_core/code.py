"""A digest of the training script, by which the job notices a site that runs other code than its owner."""
from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import pathlib
import sys
import types
from collections.abc import Iterable

_INSTALLED = {"site-packages", "dist-packages"}
# This package and the standard library, which may also lie below the script's folder.
_LIBRARIES = (f"{pathlib.Path(os.path.abspath(__file__)).parents[1]}{os.sep}", os.path.dirname(os.__file__) + os.sep)


def _file_of(module: object) -> str:
    """Read the dictionary directly, since lazy modules import on attribute access."""
    is_module = issubclass(type(module), types.ModuleType)
    found = object.__getattribute__(module, "__dict__").get("__file__") if is_module else None
    return os.path.abspath(found) if isinstance(found, str) else ""


def _hashes(script: str, imported: Iterable[str]) -> dict[str, str]:
    """Hash the script and each imported file below its folder, by their paths from there. Line endings do not count."""
    folder, hashes = os.path.join(os.path.dirname(script), ""), {}
    for path in {script, *imported}:
        is_below = path.startswith(folder) and _INSTALLED.isdisjoint(path[len(folder):].split(os.sep))
        if path == script or (is_below and path.endswith(".py") and not path.startswith(_LIBRARIES)):
            with contextlib.suppress(OSError):
                content = pathlib.Path(path).read_bytes().replace(b"\r\n", b"\n")
                hashes[path[len(folder):]] = hashlib.sha256(content).hexdigest()
    return hashes


def combined(hashes: dict[str, str]) -> str:
    """Paths do not count."""
    return hashlib.sha256(bytes.fromhex("".join(sorted(hashes.values())))).hexdigest()[:12] if hashes else ""


def digest(script: str, imported: Iterable[str]) -> str:
    return combined(_hashes(script, imported))


@functools.cache
def own_files() -> dict[str, str]:
    """Return this program's hashes as of its first join. A program without a file, such as a notebook, has none."""
    script = _file_of(sys.modules.get("__main__"))
    return _hashes(script, map(_file_of, list(sys.modules.values()))) if script else {}


def code_word() -> str:
    """Return the word for the trainer's name, or ""."""
    found = combined(own_files())
    return found and f" code={found}"
