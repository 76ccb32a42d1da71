"""Random numbers of a learner's own. Programs set a seed, and all learners of a job run the same program: they would
draw the same batches, and together learn no more than one of them."""
from __future__ import annotations

import contextlib
import random
import sys
from collections.abc import Callable, Iterator

import torch

from ._core.stream_reader import mixed as mixed


def diverge(*who):
    """From now on torch, random and NumPy draw other numbers than with any other `who`. Processes that would have drawn
    the same ones, as those of tensor parallelism, still do if they give the same `who`."""
    runtimes = [runtime for name in ("cuda", "xpu") if (runtime := getattr(torch, name, None)) and runtime.is_initialized()]
    seeds = {generator: generator.initial_seed() for runtime in runtimes for generator in runtime.default_generators}
    torch.manual_seed(mixed(torch.initial_seed(), *who))
    for generator, seed in seeds.items():  # Ranks often share the host's seed, and have their own on the device.
        generator.manual_seed(mixed(seed, *who))
    random.seed(mixed(random.getrandbits(64), *who))
    numpy = sys.modules.get("numpy")
    if numpy is not None:
        numpy.random.seed(mixed(int(numpy.random.randint(1 << 31)), *who) % (1 << 32))


def saved() -> Callable[[], None]:
    """Return a function that restores the current state of the global CPU generators of torch, random and NumPy."""
    numpy = sys.modules.get("numpy")
    states = torch.get_rng_state(), random.getstate(), numpy and numpy.random.get_state()

    def restore() -> None:
        torch.set_rng_state(states[0])
        random.setstate(states[1])
        if numpy is not None:
            numpy.random.set_state(states[2])
    return restore


@contextlib.contextmanager
def preserved() -> Iterator[None]:
    """Restore these generators after a block."""
    restore = saved()
    try:
        yield
    finally:
        restore()


@contextlib.contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Seed these generators for a block, and restore them afterwards."""
    with preserved():
        torch.default_generator.manual_seed(seed)
        random.seed(seed)
        if (numpy := sys.modules.get("numpy")) is not None:
            numpy.random.seed(seed % (1 << 32))
        yield
