"""All use of torchdata's private names."""
from __future__ import annotations

from typing import Any

from .versions import TORCHDATA


def forget_position(loader: Any) -> None:
    """Drop the state that a StatefulDataLoader would apply to its next iteration."""
    TORCHDATA.warn_if_untested()
    TORCHDATA.require(loader, "next_iter_state")
    vars(loader).update(next_iter_state=None, _initial_iter_for_state_dict=False)
