"""The self-test's check of the default outer step: an orthogonalized exchange on a device against one on the host.

A job's result with that step is not known exactly. So this check gives libdiloco's tasks
to the exchange directly."""
from __future__ import annotations

import torch

from .. import parameters
from .._core import library
from .._exchange.shard_exchange import ShardExchange
from ..ranks import Ranks

SHAPES = ((256, 256), (512, 128), (64, 1024))
SIDE = 128
ERROR_MAX = 0.1  # The iteration amplifies the rounding of bfloat16 to a few percent. Leaving it out gives about 0.5.


def _exchange(device: torch.device) -> tuple[torch.Tensor, torch.Tensor]:
    """Push a difference and apply an update. Return the push, and the weights afterwards."""
    generator = torch.Generator().manual_seed(0)
    model = torch.nn.ParameterList([torch.zeros(shape, device=device) for shape in SHAPES])
    exchange, counts = ShardExchange(parameters.exchanged(model), Ranks()), [own.numel() for own in model]
    pieces = (library.Piece * len(counts))(*(library.Piece(index, 0, 0, count) for index, count in enumerate(counts)))

    def run(kind: int, data: torch.Tensor, flags: int = 0, side: int = 0) -> None:
        exchange.lead(library.Task(kind, flags, piece_count=len(counts), pieces=pieces, bytes=data.data_ptr(),
                                   size=4 * len(data), side=side))

    update, push = torch.randn(sum(counts), generator=generator), torch.empty(sum(counts))
    run(library.STAGE, update)
    run(library.APPLY, update)
    for own in model:
        step = torch.randn(own.shape, generator=generator) * torch.logspace(0, -1, len(own))[:, None]
        own.detach().add_(step.to(device))
    run(library.PUSH, push, side=SIDE)
    update = update.flip(0)
    for kind in (library.STAGE, library.APPLY):
        run(kind, update, library.REBASE | library.MERGED)
    exchange.close()
    return push, torch.cat([own.detach().cpu().flatten() for own in model])


def error(device: torch.device) -> float:
    """Return the larger relative difference from the C library, of the push and of the weights. Call this before the
    process joins a process group."""
    pairs = zip(_exchange(device), _exchange(torch.device("cpu")))
    return float(torch.stack([(found - expected).norm() / expected.norm() for found, expected in pairs]).max())
