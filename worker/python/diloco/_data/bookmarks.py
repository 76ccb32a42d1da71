"""Bookmarks (_core/bookmarks.py) whose states may hold tensors."""
from __future__ import annotations

import io
from typing import Any

import torch

from .._core import bookmarks
from .._core.bookmarks import Place  # noqa: F401

_DTYPES = {str(one): one for one in (torch.bool, torch.uint8, torch.int32, torch.int64, torch.float32, torch.float64)}


class Bookmarks(bookmarks.Bookmarks):
    def _parse(self, data: bytes) -> Any:
        return torch.load(io.BytesIO(data), weights_only=True)

    def _dump(self, content: object) -> bytes:
        torch.save(content, buffer := io.BytesIO())
        return buffer.getvalue()

    def _describe_tensor(self, value: Any) -> Any:
        if type(value) is not torch.Tensor or str(value.dtype) not in _DTYPES or value.layout != torch.strided:
            return super()._describe_tensor(value)
        return [str(value.dtype), list(value.shape), value.flatten().tolist()]

    def _restore_tensor(self, description: Any) -> Any:
        dtype, shape, values = description
        return torch.tensor(values, dtype=_DTYPES[dtype], device="cpu").reshape(shape)
