"""The tested versions of outside libraries, and the checks that a learner makes of them before it joins.

tests/pytorch.sh and tests/jax.sh pin the newest versions, and tests/compat/test_libraries.sh the others."""
from __future__ import annotations

import dataclasses
import functools
import importlib.metadata
import inspect
import re
import sys
from typing import Any

from .._core.library import Error, log


@dataclasses.dataclass
class Library:
    """A library whose minor versions from `oldest` to `newest` are supported."""

    title: str
    module: str
    oldest: tuple[int, int]
    newest: tuple[int, int]
    _has_warned: bool = False

    @property
    def requirement(self) -> str:
        return "{}>={}.{},<{}.{}".format(self.module, *self.oldest, self.newest[0], self.newest[1] + 1)

    @property
    def version(self) -> str:
        try:
            return str(getattr(sys.modules.get(self.module), "__version__", None)
                       or importlib.metadata.version(self.module))
        except importlib.metadata.PackageNotFoundError:
            return "of an unknown version"

    @property
    def release(self) -> tuple[int, ...]:
        return tuple(map(int, re.findall(r"\d+", self.version)[:2]))

    def warn_if_untested(self) -> None:
        """Warn once if the script has imported a version outside the range."""
        if self.module in sys.modules and not self._has_warned and not self.oldest <= self.release <= self.newest:
            self._has_warned = True
            log.warning("%s %s is untested: diloco is tested with %s", self.title, self.version, self.requirement)

    def lacks(self, name: object) -> Error:
        return Error(f"{self.title} {self.version} lacks a name that diloco needs ({name}): install {self.requirement}")

    def require(self, owner: Any, *paths: str) -> None:
        """Check the dotted `paths` of a module, class or object. The last name may be one that a method sets later.

        Raises:
            Error: If one is missing.
        """
        for path in paths:
            *parents, name = path.split(".")
            holder = functools.reduce(lambda found, parent: getattr(found, parent, None), parents, owner)
            if name not in dir(holder) and not _is_used_by(holder if isinstance(holder, type) else type(holder), name):
                raise self.lacks(f"{getattr(owner, '__name__', type(owner).__name__)}.{path}")


def _is_used_by(kind: type, name: str) -> bool:
    methods = (inspect.unwrap(one) for base in kind.__mro__ for one in vars(base).values() if inspect.isfunction(one))
    return any(name in method.__code__.co_names for method in methods if inspect.isfunction(method))


TORCH = Library("PyTorch", "torch", (2, 7), (2, 16))
TRANSFORMERS = Library("transformers", "transformers", (4, 57), (5, 27))
ACCELERATE = Library("Accelerate", "accelerate", (1, 3), (1, 16))
PEFT = Library("PEFT", "peft", (0, 14), (0, 22))
DATASETS = Library("datasets", "datasets", (3, 2), (5, 3))
WEBDATASET = Library("WebDataset", "webdataset", (0, 2), (1, 0))
TORCHDATA = Library("torchdata", "torchdata", (0, 10), (0, 11))
LIGHTNING = Library("Lightning", "lightning", (2, 5), (2, 6))
DEEPSPEED = Library("DeepSpeed", "deepspeed", (0, 20), (0, 20))
TORCHTITAN = Library("torchtitan", "torchtitan", (0, 4), (0, 4))
JAX = Library("JAX", "jax", (0, 10), (0, 12))
FLAX = Library("Flax", "flax", (0, 12), (0, 12))
OPTAX = Library("Optax", "optax", (0, 2), (0, 2))
WANDB = Library("W&B", "wandb", (0, 21), (0, 32))
MLFLOW = Library("MLflow", "mlflow", (2, 20), (3, 19))
LLAMAFACTORY = Library("LLaMA-Factory", "llamafactory", (0, 9), (0, 9))
AXOLOTL = Library("Axolotl", "axolotl", (0, 19), (0, 21))
