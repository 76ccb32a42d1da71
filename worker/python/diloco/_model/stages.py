"""Models whose ranks hold different modules: pipeline stages, and experts that live on one rank.

Tensors are matched by name, so each rank has to use the names of the whole model."""
from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

import torch

from .._core.library import Error
from .._libraries import pytorch
from .._optim import objects
from ..ranks import Ranks

T = TypeVar("T")


class Stages(torch.nn.ModuleList):
    """The stages on one rank. Their position in this list is no part of a tensor's name."""


def as_module(model: Any) -> Any:
    """Return a list of stages as one module, and anything else as it is."""
    is_list = isinstance(model, (list, tuple)) and all(isinstance(part, torch.nn.Module) for part in model)
    return Stages(model) if is_list else model


def union(ranks: Ranks, mine: Mapping[str, T]) -> dict[str, tuple[int, T]]:
    """Return every rank's names, each with the first rank that has it and its value there. All ranks call it together.

    The order is the whole model's: modules as they first appear, and numbered ones by their numbers."""
    found: dict[str, tuple[int, T]] = {}
    for rank, theirs in enumerate(everybody := ranks.gather_objects(mine)):
        found.update({name: (rank, value) for name, value in theirs.items() if name not in found})
    if len(found) == len(everybody[0]):
        return found
    seen: dict[tuple[str, ...], int] = {}

    def place(name: str) -> list[tuple[int, int]]:
        parts = name.split(".")
        return [(seen.setdefault((*parts[:i], "" if part.isdecimal() else part), len(seen)),
                 int(part) if part.isdecimal() else 0) for i, part in enumerate(parts)]

    return {name: found[name] for name in sorted(found, key=place)}


def check_pipeline(model: torch.nn.Module, names: Mapping[int, str], ranks: Ranks) -> None:
    """Raise an Error on all ranks if a stage of torch.distributed.pipelining is missing, or if two use one name: their
    tensors would pass for copies. `names` is by the id of a parameter."""
    kind = pytorch.pipeline_stage_class()
    modules = set(model.modules())
    mine = [(stage.stage_index, stage.num_stages, [names.get(id(tensor)) for tensor in stage.submod.parameters()])
            for stage in (objects.instances(kind) if kind else ()) if stage.submod in modules]
    stages = [stage for theirs in ranks.gather_objects(mine) for stage in theirs]
    present = {index for index, _, _ in stages}
    owners: dict[str, int] = {}
    for index, count, used in stages:
        if missing := set(range(count)) - present:
            raise Error(f"pipeline stage {min(missing)} of {count} is not part of this learner: pass all stages of a "
                        "rank as a list, and the group of all ranks of the pipeline")
        for name in used:
            if name is not None and owners.setdefault(name, index) != index:
                raise Error(f"pipeline stages {owners[name]} and {index} both have a parameter {name}. Keep the names "
                            "of the whole model, for example by deleting the other stages' layers from a ModuleDict")
