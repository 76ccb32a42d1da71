"""Decoupled DiLoCo for JAX: a pytree of arrays trains as one of several learners. See `Learner`. Needs no PyTorch."""
from ._jax.export import load
from ._jax.learner import Evaluator, Learner
from ._jax.processes import initialize
from ._jax.sampler import Sampler
from ._jax.stream import Shards

__all__ = ["Evaluator", "Learner", "Sampler", "Shards", "initialize", "load"]
