"""Bookmarks (_core/bookmarks.py) whose states may hold tensors."""
from __future__ import annotations

import pathlib
from typing import Any

import torch

from .._core import bookmarks
from .._core.bookmarks import Place  # noqa: F401


class Bookmarks(bookmarks.Bookmarks):
    def _read(self, path: pathlib.Path) -> Any:
        return torch.load(path, weights_only=True)

    def _write(self, content: object, path: pathlib.Path) -> None:
        torch.save(content, path)
