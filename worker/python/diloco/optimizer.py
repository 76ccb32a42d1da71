"""Checks the optimizer state that another learner has handed over."""
from __future__ import annotations

import torch

from ._core.library import log
from .shards import local


def _clear(optimizer):
    """The state is as new: all zeros."""
    with torch.no_grad():
        for state in optimizer.state.values():
            for value in state.values():
                if isinstance(value, torch.Tensor):
                    value.zero_()


def examine(optimizer, ranks, giver):
    """Throws the state away, and begins with a new one, where no gradients can have made what learner `giver` handed
    over. Of Adam's moments this is known: with v of them the first one is at most
    (1 - b1) / sqrt((1 - b2) (1 - b1^2 / b2)) * sqrt(v). Twice that is let pass, and what epsilon hides.
    Returns whether the state was kept."""
    if not isinstance(optimizer, (torch.optim.Adam, torch.optim.AdamW, torch.optim.RAdam)):
        return True  # Others use the same names for moments that have no such bound.
    bad = torch.tensor([any(_is_bad(optimizer.state[parameter], group) for group in optimizer.param_groups
                            for parameter in group["params"] if parameter in optimizer.state)], dtype=torch.int64)
    if not ranks.gather(bad).any():
        return True
    log.warning("the optimiser state of learner %d is thrown away, since no gradients can have made it: beginning with a new one",
                giver)
    _clear(optimizer)
    return False


def _is_bad(state, group):
    first, second = state.get("exp_avg"), state.get("exp_avg_sq")
    if first is None or second is None or "betas" not in group:
        return False
    first, second = local(first), local(second)
    beta1, beta2 = (float(beta) for beta in group["betas"])
    shrinks = 1 - beta1 * beta1 / beta2
    limit = 4 * (1 - beta1) ** 2 / ((1 - beta2) * shrinks) if shrinks > 0 else float("inf")
    fine = (first.square() <= min(limit, 1e12) * (second + group["eps"] ** 2)) & second.isfinite()
    return not bool(fine.all())
