"""The released import path of the binding, which is in `_core`."""
from ._core.library import *  # noqa: F403
from .shards import floats  # noqa: F401
