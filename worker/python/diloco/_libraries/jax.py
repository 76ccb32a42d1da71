"""All use of JAX's private names."""
from __future__ import annotations

import jax

from .versions import FLAX, JAX, OPTAX


def check() -> None:
    for library in (JAX, FLAX, OPTAX):
        library.warn_if_untested()


def detected_processes() -> int:
    """Return the size of the cluster that JAX would detect, without joining it."""
    JAX.require(jax, "_src.clusters.ClusterEnv._cluster_types")
    return next((kind.get_process_count() for kind in jax._src.clusters.ClusterEnv._cluster_types
                 if not kind.opt_in_only_method and kind.is_env_present()), 1)


def coordinator_address() -> str | None:
    JAX.require(jax, "_src.distributed.global_state.coordinator_address")
    return jax._src.distributed.global_state.coordinator_address
