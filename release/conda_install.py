"""Installs a conda-forge package into the cache, unless it is there, and prints its folder.

    release/python.sh release/conda_install.py NAME VERSION [FURTHER_SPEC...]
"""

import asyncio
import os
import re
import sys
from pathlib import Path

import packages
import rattler


async def install(specs: list[str], folder: Path) -> None:
    print(f"  GET  {' '.join(specs)} from conda-forge, into {folder}", file=sys.stderr)
    channel = os.environ.get("CONDA_FORGE_MIRROR") or "conda-forge"
    client = rattler.Client(timeout=packages.DOWNLOAD_SECONDS)
    records = await rattler.solve([channel], specs, gateway=rattler.Gateway(client=client),
                                  virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, folder, client=client, show_progress=False)


def main(name: str, version: str, *further: str) -> None:
    specs = [f"{name}={version}", *further]
    key = re.sub(r"[^\w.]+", "-", " ".join(specs))
    try:
        print(packages.cached(key, lambda folder: asyncio.run(install(specs, folder))))
    except Exception as error:  # rattler's errors have no common base class.
        sys.exit(f"cannot install {name} {version} from conda-forge: {error}\n"
                 "Install it in another way, or set CONDA_FORGE_MIRROR to a mirror that this machine reaches.")


if __name__ == "__main__":
    main(*sys.argv[1:])
