"""Gives the rare rows of a sparse embedding table the step that data-parallel training would give them.

SparseAdam moves a row by a whole step whenever it occurs, however many samples the batch has. With M learners, a rare
row occurs in one of them per round, and the merge's mean divides its step by M. So if a learner changes a row in a
share P of its rounds, it multiplies that row's steps by

    (1 - (1 - P)^M) / P

This makes the mean over all learners equal, in expectation, to the mean over those that changed the row. It is 1 for
common rows and approaches M for rare ones. Dense optimizers need none of this: their second moment decays while a row
is absent, which already lengthens its next step."""
from __future__ import annotations

from typing import Any

import torch

LEARNERS_MAX = 16  # As for the outer momentum's gain.
ROUND_STEPS = 8  # Fewer overshoot in rows that several learners change. More keep too little of their step.
HALF_LIFE_STEPS = 1024  # The rows' frequencies follow changes in the data.


class RareRows:
    """The tables of a learner's SparseAdam optimizers. The adapter calls `before` and `after` around their steps.

    It keeps a float32 count for each row. Without counts, as in a joiner's first steps, every row is a common one."""

    def __init__(self) -> None:
        self.learners = 1  # Those that train now.
        self._counts: dict[torch.Tensor, tuple[torch.Tensor, int]] = {}  # Occurrences of each row in so many steps.
        self._saved: list[tuple[torch.Tensor, torch.Tensor, torch.Tensor]] = []

    def before(self, optimizer: Any, *_: object) -> None:
        self._saved = []
        for table in (table for group in optimizer.param_groups for table in group["params"]):
            if self.learners > 1 and table.grad is not None and table.grad.is_sparse and table.grad.sparse_dim() == 1:
                table.grad = table.grad.coalesce()  # The optimizer would do that next.
                rows = table.grad.indices()[0]
                self._saved.append((table, rows, table.detach()[rows]))

    def after(self, *_: object) -> None:
        for table, rows, old in self._saved:
            factors = self._factors(table, rows).view(-1, *[1] * (table.dim() - 1))
            table.detach()[rows] = (old + factors * (table.detach()[rows] - old)).to(table.dtype)
        self._saved = []

    def _factors(self, table: torch.Tensor, rows: torch.Tensor) -> torch.Tensor:
        counts, steps = self._counts.get(table) or (table.new_zeros(len(table), dtype=torch.float32), 0)
        if steps == 2 * HALF_LIFE_STEPS:
            counts, steps = counts.mul_(0.5), HALF_LIFE_STEPS
        counts[rows] += 1
        self._counts[table] = counts, steps + 1
        log_absent = torch.log1p(-counts[rows] / (steps + 1)) * ROUND_STEPS  # log(1 - P)
        return torch.expm1(min(self.learners, LEARNERS_MAX) * log_absent) / torch.expm1(log_absent)
