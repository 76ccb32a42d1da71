"""Bookmarks (_core/bookmarks.py) whose states may hold tensors."""
from __future__ import annotations

import io
from typing import Any

import torch

from .._core import bookmarks
from .._core.bookmarks import Place  # noqa: F401


class Bookmarks(bookmarks.Bookmarks):
    def _parse(self, data: bytes) -> Any:
        return torch.load(io.BytesIO(data), weights_only=True)

    def _dump(self, content: object) -> bytes:
        torch.save(content, buffer := io.BytesIO())
        return buffer.getvalue()
