"""All use of WebDataset's private names."""
from __future__ import annotations

import sys
from typing import Any

from .versions import WEBDATASET


def check() -> None:
    WEBDATASET.warn_if_untested()
    WEBDATASET.require(sys.modules["webdataset"], "filters._shuffle")


def is_shuffle_filter(stage: Any) -> bool:
    return stage.f is sys.modules["webdataset.filters"]._shuffle
