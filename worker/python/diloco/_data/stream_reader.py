"""Reads a stream (_core/stream_reader.py) whose batches hold tensors."""
from __future__ import annotations

import contextlib
from typing import Any

from .. import chance
from .._core.stream_reader import END, EXCLUSIVE_PARTS_MIN, HOLE, SPAN, BaseReader, check_empty  # noqa: F401
from . import fingerprint


class Reader(BaseReader):
    def digest(self, batch: Any) -> str:
        return fingerprint.digest(batch)

    def _seeded(self, seed: int) -> contextlib.AbstractContextManager[None]:
        return chance.seeded(seed)
