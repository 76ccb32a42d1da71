"""Tells a learner before it joins if the exchange will not fit into its memory.

Linux grants memory beyond a container's limit, and later kills the process without a message. The base copy is certain,
so it is an error if that does not fit. What is in flight depends on the link, so that is a warning."""
from __future__ import annotations

import dataclasses
import itertools
import os
import pathlib
import socket

import torch

from .._core import job, library
from ..ranks import Ranks
from .devices import host_memory_left
from .shard_exchange import ShardExchange

FRAGMENTS_DEFAULT = 24
FRAGMENTS_IN_FLIGHT = 5  # As float32: snapshots, pushes and updates, at their peak.
FRAGMENTS_PER_SYNCER = 2  # Each further syncer sends a joiner's rank 0 so many more at once.
HOST_REMEDY = "raise the learner's memory limit, or spread it over more hosts"
DEVICE_REMEDY = "raise sync.fragments, or keep the base copy in host memory with DILOCO_BASE_COPY=host"


@dataclasses.dataclass(frozen=True)
class Demand:
    """What one rank will take of a pool of memory, in bytes."""
    place: str
    group: str  # Ranks with the same place and group share the pool.
    left: int
    base: int
    in_flight: int
    remedy: str

    @property
    def share(self) -> float:
        return (self.base + self.in_flight) / max(self.left, 1)


def check(exchange: ShardExchange, ranks: Ranks) -> None:
    """Choose where the exchange's copies begin, and compare its needs with the free memory. All ranks call this
    together.

    Raises:
        Error: On every rank, if the copies do not fit on one of them."""
    on_host, on_device = _demands(exchange, ranks, on_device=False)[0], _demands(exchange, ranks, on_device=True)[-1]
    exchange.placement.begin(_pools([on_host], ranks)[on_host.place, on_host.group].share, on_device.share)
    for pool in _pools(_demands(exchange, ranks, exchange.placement.on_device), ranks).values():
        text = (f"on {pool.place}, the exchange needs {pool.base / 1e9:.4g} GB for the base copy and up to "
                f"{pool.in_flight / 1e9:.4g} GB for fragments in flight, but {pool.left / 1e9:.4g} GB are free: "
                f"{pool.remedy}")
        if pool.base > pool.left:
            raise library.Error(f"this learner does not fit into memory: {text}")
        if pool.share > 1 and ranks.is_leader:
            library.log.warning("this learner may run out of memory: %s", text)


def _pools(own: list[Demand], ranks: Ranks) -> dict[tuple[str, str], Demand]:
    """Add up the demands of all ranks by place and group."""
    pools: dict[tuple[str, str], Demand] = {}
    for demand in itertools.chain(*ranks.gather_objects(own) if ranks.size > 1 else [own]):
        known = pools.get((demand.place, demand.group))
        pools[demand.place, demand.group] = demand if known is None else dataclasses.replace(
            known, left=min(known.left, demand.left), base=known.base + demand.base,
            in_flight=known.in_flight + demand.in_flight)
    return pools


def _demands(exchange: ShardExchange, ranks: Ranks, on_device: bool) -> list[Demand]:
    """Return this rank's demand on its host, followed by that on its GPU if it has one."""
    fragments = job.manifest_settings().get("sync.fragments", FRAGMENTS_DEFAULT)
    share = FRAGMENTS_IN_FLIGHT / fragments
    arriving = min(FRAGMENTS_PER_SYNCER * os.environ.get("DILOCO_ENDPOINTS", "").count(",") / fragments, 1)
    shard = 4 * sum(box.count for box in exchange.holdings.boxes[ranks.rank])
    relayed = 4 * sum(entry.tensor.numel() for entry in exchange.tensors) if ranks.is_leader else 0
    host, cgroup, device = socket.gethostname(), pathlib.Path("/proc/self/cgroup"), exchange.device.device
    resident = exchange.placement.size if on_device and device.type != "cpu" else 0
    demands = [Demand(f"host {host}", cgroup.read_text() if cgroup.exists() else "", host_memory_left(),
                      exchange.placement.size - resident, int(share * (shard + relayed) + arriving * relayed),
                      HOST_REMEDY)]
    if device.type == "cuda":
        cached = torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
        demands.append(Demand(f"{device} of rank {ranks.rank}", "", torch.cuda.mem_get_info(device)[0] + cached,
                              resident, int(share * shard), DEVICE_REMEDY))
    return demands
