"""Tells a learner before it joins if the exchange will not fit into its memory.

Linux grants memory beyond a container's limit, and later kills the process without a message. The base copy is certain,
so it is an error if that does not fit. What is in flight depends on the link, so that is a warning."""
from __future__ import annotations

import dataclasses
import os
import pathlib
import socket

import torch

from .._core import job, library
from ..ranks import Ranks
from .shard_exchange import ShardExchange

FRAGMENTS_DEFAULT = 24
FRAGMENTS_IN_FLIGHT = 5  # As float32: snapshots, pushes and updates, at their peak.
FRAGMENTS_PER_SYNCER = 2  # Each further syncer sends a joiner's rank 0 so many more at once.
HOST_REMEDY = "raise the learner's memory limit, or spread it over more hosts"
DEVICE_REMEDY = "set DILOCO_BASE_COPY=host, or raise sync.fragments"


@dataclasses.dataclass(frozen=True)
class Demand:
    """What one rank will take of a pool of memory, in bytes."""
    place: str
    group: str  # Ranks with the same place and group share the pool.
    left: int
    base: int
    in_flight: int
    remedy: str


def check(exchange: ShardExchange, ranks: Ranks) -> None:
    """Compare the exchange's needs with the free memory. All ranks call this together.

    Raises:
        Error: On every rank, if the base copy does not fit on one of them."""
    own = _demands(exchange, ranks)
    pools: dict[tuple[str, str], list[Demand]] = {}
    for demands in ranks.gather_objects(own) if ranks.size > 1 else [own]:
        for demand in demands:
            pools.setdefault((demand.place, demand.group), []).append(demand)
    for pool in pools.values():
        left = min(demand.left for demand in pool)
        base, in_flight = sum(demand.base for demand in pool), sum(demand.in_flight for demand in pool)
        text = (f"on {pool[0].place}, the exchange needs {base / 1e9:.4g} GB for the base copy and up to "
                f"{in_flight / 1e9:.4g} GB for fragments in flight, but {left / 1e9:.4g} GB are free: {pool[0].remedy}")
        if base > left:
            raise library.Error(f"this learner does not fit into memory: {text}")
        if base + in_flight > left and ranks.is_leader:
            library.log.warning("this learner may run out of memory: %s", text)


def host_memory_left() -> int:
    left = library.U64()
    library.call("available_memory", left)
    return left.value


def _demands(exchange: ShardExchange, ranks: Ranks) -> list[Demand]:
    fragments = job.manifest_settings().get("sync.fragments", FRAGMENTS_DEFAULT)
    share = FRAGMENTS_IN_FLIGHT / fragments
    arriving = min(FRAGMENTS_PER_SYNCER * os.environ.get("DILOCO_ENDPOINTS", "").count(",") / fragments, 1)
    shard = 4 * sum(box.count for box in exchange.holdings.boxes[ranks.rank])
    relayed = 4 * sum(entry.tensor.numel() for entry in exchange.tensors) if ranks.is_leader else 0
    host, cgroup, device = socket.gethostname(), pathlib.Path("/proc/self/cgroup"), exchange.device.device
    on_device = shard if exchange.on_device and device.type != "cpu" else 0
    demands = [Demand(f"host {host}", cgroup.read_text() if cgroup.exists() else "", host_memory_left(),
                      shard - on_device, int(share * (shard + relayed) + arriving * relayed), HOST_REMEDY)]
    if device.type == "cuda":
        cached = torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
        demands.append(Demand(f"{device} of rank {ranks.rank}", "", torch.cuda.mem_get_info(device)[0] + cached,
                              on_device, int(share * shard), DEVICE_REMEDY))
    return demands
