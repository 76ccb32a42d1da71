"""All use of torchao's private names."""
from __future__ import annotations

from typing import Any

import torch

from .pytorch import LOCAL_TENSOR


def forget_float8_scale(parameter: torch.Tensor | None) -> None:
    """torchao precomputes float8 scales after the optimizer's step. Without one, all ranks compute it anew together."""
    weight: Any = getattr(parameter, LOCAL_TENSOR, None)
    if getattr(weight, "_precomputed_scale", None) is not None:
        weight._precomputed_scale = None
