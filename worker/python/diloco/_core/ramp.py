"""Says by how much a joiner shortens its first steps when its optimizer starts fresh.

On noisy gradients, a warm Adam's moments cancel most of the noise. A fresh one's step t is longer by
sqrt((1 + b^t) / (1 - b^t)): 4.4 times at first, for b = 0.9. The factor undoes that. It changes in a few stages,
because a compiled optimizer step may be compiled again for each. The built-in trainer has the same stages."""
from __future__ import annotations

STAGES = ((4, 0.25), (10, 0.5), (20, 0.75))  # Until so many steps are done, and the factor.
STEPS = STAGES[-1][0]


def factor(steps_done: int) -> float:
    return next((value for until, value in STAGES if steps_done < until), 1.0)
