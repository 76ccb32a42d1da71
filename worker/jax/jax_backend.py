"""Builds the project in the repository's root with the dependencies of its `jax` extra. An extra alone cannot do that,
since it only adds dependencies."""

import os
from pathlib import Path
from typing import Any

import tomllib

ROOT = Path(__file__).resolve().parents[2]


def configuration() -> dict[str, Any]:
    """Return the root's pyproject.toml, without PyTorch."""
    found = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    found["project"]["dependencies"] = found["project"]["optional-dependencies"]["jax"]
    return found


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    """The hook of PEP 517. Return the name of the wheel."""
    from hatchling.builders.wheel import WheelBuilder
    builder = WheelBuilder(str(ROOT), config=configuration())
    return str(os.path.basename(next(iter(builder.build(directory=wheel_directory, versions=["standard"])))))
