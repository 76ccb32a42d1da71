"""What the package knows of the optimizers of bitsandbytes.

Their paged state is never freed, so a trial step must not create any that is then dropped. The library's own classes
are probed once and keep that state. Any class around or derived from them is tried without paging."""
from __future__ import annotations

from typing import Any

import torch

CONSTANTS = ("qmap1", "qmap2")  # The code books of 8-bit state. All else in it starts at zero.


def is_plain(optimizer: Any) -> bool:
    return type(optimizer).__module__.startswith("bitsandbytes.optim.")


def stop_paging(optimizers: list[Any]) -> None:
    """The caller restores their attributes."""
    for optimizer in optimizers:
        if vars(optimizer).get("is_paged"):
            optimizer.is_paged = False


def reset(optimizer: Any) -> None:
    """Make the state of a plain optimizer as it is before the first step, in the same memory."""
    for state in optimizer.state.values():
        for key, value in state.items():
            if key not in CONSTANTS:
                state[key] = value.zero_() if isinstance(value, torch.Tensor) else 0
