"""Which leaves of a pytree the job exchanges, under which names and in which layout. The script declares all of it."""
from __future__ import annotations

import dataclasses
import fnmatch
import functools
import hashlib
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from .._core import library, tensors
from .._core.library import Error
from . import arrays


@dataclasses.dataclass(unsafe_hash=True)
class Tensor:
    """A leaf, or one layer of a stack, as the job sees it.

    Equal tensors of different layers compare equal, and so share compiled programs."""

    name: str = dataclasses.field(compare=False)
    index: int = dataclasses.field(compare=False)  # Among the tree's leaves.
    axes: tuple[int, ...]  # The leaf is transposed like this, and then reshaped to `exported_shape`.
    exported_shape: tuple[int, ...]
    shape: tuple[int, ...]  # As registered. Its first dimension counts the rows of a matrix, or the experts.
    dtype: Any
    role: int
    experts: int
    is_variance: bool
    place: tuple[int, int] | None = None  # In a stack of layers: its axis, and the index along that.
    bounds: tuple[float, float] | None = None  # Every update and the export are clamped to these.
    layer: int = dataclasses.field(default=0, compare=False)

    @property
    def is_buffer(self) -> bool:
        return self.role in (library.BUFFER, library.DISCRETE)

    def of(self, leaf: jax.Array) -> jax.Array:
        """Inside a program, return this tensor's values with their axes in the job's order."""
        if self.place is not None:
            leaf = jax.lax.index_in_dim(leaf, self.place[1], self.place[0], keepdims=False)
        return leaf.transpose(self.axes)

    def into(self, leaf: jax.Array, values: jax.Array) -> jax.Array:
        """The reverse of `of`: return the leaf with these values."""
        values = values.transpose([self.axes.index(axis) for axis in range(values.ndim)])
        return values if self.place is None else jax.lax.dynamic_update_index_in_dim(leaf, values, *self.place[::-1])


class Kinds(NamedTuple):
    """Paths whose role follows from the model's own types. The script's declarations come first."""

    embeddings: frozenset[str] = frozenset()
    buffers: frozenset[str] = frozenset()
    frozen: frozenset[str] = frozenset()


def named_leaves(tree: Any) -> list[tuple[str, Any]]:
    """Return each leaf with its path, such as "params.Dense_0.kernel"."""
    return [(jax.tree_util.keystr(path, simple=True, separator=".") or "array", leaf)
            for path, leaf in jax.tree.leaves_with_path(tree)]


def _matches(what: str, patterns: Iterable[str], paths: Sequence[str]) -> set[str]:
    """A pattern names a leaf or a subtree, and may have the wildcards of a shell."""
    found = set()
    for pattern in [patterns] if isinstance(patterns, str) else patterns:
        own = {path
               for path in paths if fnmatch.fnmatchcase(path, pattern) or fnmatch.fnmatchcase(path, pattern + ".*")}
        if not own:
            raise Error(f"{what}: the parameters have no {pattern}. Their paths are like {', '.join(paths[:3])}")
        found |= own
    return found


def _renamed(names: Mapping[str, Any], shapes: dict[str, tuple[int, ...]]) -> dict[str, tuple[str, Any, Any]]:
    """Return the name, axes and shape for each path in `names`."""
    found = {}
    for name, entry in names.items():
        fields: list[Any] = [entry, None, None] if isinstance(entry, str) else [*entry, None, None]
        pattern, axes, shape = fields[:3]
        path, *others = [pattern] if pattern in shapes else _matches(f"names: {name}", [pattern], list(shapes))
        own = shapes[path]
        if others or path in found:
            raise Error(f"names: {name} needs one leaf of its own, but {pattern} is several, or has another name")
        if axes is None and len(own) > 1:  # No shape would reveal that a square matrix is transposed.
            raise Error(f"names: {name} needs its axes, such as ({pattern!r}, (1, 0)) for a kernel, or (0, 1) to "
                        "keep them")
        axes = tuple(range(len(own)) if axes is None else axes)
        if sorted(axes) != list(range(len(own))) or math.prod(shape or own) != math.prod(own):
            raise Error(f"names: {name} is {path} with the shape {own}, which does not fit {entry[1:]}")
        found[path] = name, axes, tuple(shape or (own[axis] for axis in axes))
    return found


def _unstacked(leaves: list[tuple[str, Any]], layers: Mapping[str, int],
               fixed: set[str]) -> list[tuple[int, str, tuple[int, ...], tuple[int, int] | None]]:
    """Return the index, name, shape and place of each tensor. Stacked layers get the names and the order that a list
    of layers would have: "blocks.up" becomes "blocks.0.up", "blocks.1.up" and so on."""
    stacked = {path: (pattern, axis) for pattern, axis in layers.items()
               for path in _matches("layers", [pattern], [path for path, _ in leaves]) - fixed}
    found, starts = list[tuple[tuple[int, int], Any]](), dict[str, int]()
    for index, (path, leaf) in enumerate(leaves):
        shape = np.shape(leaf)
        if path not in stacked:
            found.append(((index, 0), (index, path, shape, None)))
            continue
        (pattern, axis), parts = stacked[path], path.split(".")
        if not 0 <= axis < len(shape):
            raise Error(f"layers: {path} has the shape {shape}, and so no axis {axis}. Give the axis that is scanned")
        prefixes = (".".join(parts[:count]) for count in range(1, len(parts) + 1))
        prefix = next(prefix for prefix in prefixes if fnmatch.fnmatchcase(prefix, pattern))
        found += [((starts.setdefault(prefix, index), number),
                   (index, f"{prefix}.{number}{path[len(prefix):]}", shape[:axis] + shape[axis + 1:], (axis, number)))
                  for number in range(shape[axis])]
    return [tensor for _, tensor in sorted(found, key=lambda entry: entry[0])]


def describe(params: Any, kinds: Kinds | None = None, *, embeddings: Iterable[str] = (), buffers: Iterable[str] = (),
             frozen: Iterable[str] = (), experts: Mapping[str, int] | None = None,
             layers: Mapping[str, int] | None = None, bounds: Mapping[str, Any] | None = None,
             names: Mapping[str, Any] | None = None) -> tuple[list[Tensor], list[Tensor]]:
    """Return the exchanged tensors in the job's order, and the frozen ones. The arguments are those of Learner."""
    if layers and names:
        raise Error("layers= and names= cannot be combined: beside PyTorch learners, keep one leaf for each layer")
    leaves, kinds = named_leaves(params), kinds or Kinds()
    paths = [path for path, _ in leaves]
    heads, averaged = _matches("embeddings", embeddings, paths), _matches("buffers", buffers, paths)
    fixed = _matches("frozen", frozen, paths) | (kinds.frozen - averaged)
    heads, averaged = heads | kinds.embeddings, averaged | kinds.buffers
    stacks = {path: count for pattern, count in (experts or {}).items()
              for path in _matches("experts", [pattern], paths)}
    ranges = {path: tensors.checked_bounds(pattern, given) for pattern, given in (bounds or {}).items()
              for path in _matches("bounds", [pattern], paths)}
    if untrained := ranges.keys() & (fixed | averaged):
        raise Error(f"bounds: {min(untrained)} is not trained")
    renamed = _renamed(names or {}, {path: np.shape(leaf) for path, leaf in leaves})
    exchanged, unexchanged = [], []
    for index, name, own, place in _unstacked(leaves, layers or {}, fixed):
        path, leaf = leaves[index]
        dtype = getattr(leaf, "dtype", None)
        name, axes, shape = renamed.get(path) or (re.sub(r"[^\w./-]", "_", name, flags=re.ASCII), range(len(own)), own)
        role = library.EMBEDDING if path in heads else library.WEIGHT
        if path in averaged and str(dtype) in tensors.DTYPES and not jnp.issubdtype(dtype, jnp.complexfloating):
            role = library.BUFFER if jnp.issubdtype(dtype, jnp.floating) else library.DISCRETE
        elif path not in fixed and str(dtype) != "float32":
            raise Error(f"{path} is {dtype or type(leaf).__name__}, but trained parameters must be float32 arrays. "
                        "Cast them inside the step to compute in bfloat16, or list this one in buffers= or frozen=")
        if names is not None and path not in renamed and path not in fixed:
            raise Error(f"names: {path} has no name. Add it, or list it in frozen=")
        is_kernel = len(own) > 2 and path not in renamed and path not in stacks  # JAX puts the outputs last.
        last = name.rpartition(".")[2]
        tensor = Tensor(name, index, tuple(axes), shape, (math.prod(own[:-1]), own[-1]) if is_kernel else shape, dtype,
                        role, stacks.get(path, 0),
                        role == library.BUFFER and (last == "var" or name.endswith(".var.value")
                                                    or tensors.VARIANCE.search(last) is not None),
                        place, ranges.get(path))
        if path in fixed:
            unexchanged.append(tensor)
        elif math.prod(own) > 0:
            exchanged.append(tensor)
    order = {name: place for place, name in enumerate(names or ())}
    exchanged.sort(key=lambda tensor: (tensor.is_buffer, order.get(tensor.name, 0)))
    if not exchanged or exchanged[0].is_buffer:
        raise Error("the parameters have no leaf that is trained")
    tensors.set_layers(exchanged)
    return tensors.in_order_of_use(exchanged), unexchanged


def refuse_replicas(exchanged: list[Tensor], leaves: Sequence[Any]) -> None:
    """Raise if the leaves have a leading axis of copies, one on each local device, as jax.pmap needs them."""
    count = jax.local_device_count()
    weights = [leaves[one.index] for one in exchanged if not one.is_buffer]
    if count == 1 or not all(isinstance(leaf, jax.Array) and leaf.shape[:1] == (count,) and leaf.is_fully_addressable
                             and leaf.sharding.shard_shape(leaf.shape)[0] == 1 for leaf in weights):
        return
    for leaf in sorted(weights, key=np.size):
        first, second = (np.asarray(shard.data) for shard in leaf.addressable_shards[:2])
        if not np.array_equal(first, second):
            return
        if first.min() < first.max():
            raise Error(f"the parameters have a leading axis of {count} copies, as for jax.pmap, which merges would "
                        "move apart. Pass them through flax.jax_utils.unreplicate and replicate the results, or use "
                        "jax.jit with a NamedSharding")


def description(exchanged: list[Tensor]) -> bytes:
    """Return what lets the exporter give each tensor its own shape, dtype and bounds."""
    return b"".join(tensors.record(tensors.SQUARED if one.is_variance else tensors.TENSOR, one.name,
                                   tensors.DTYPES[str(one.dtype)], one.exported_shape, b"", source=source)
                    + (tensors.bounds_record(one.name, source, one.bounds) if one.bounds else b"")
                    for source, one in enumerate(exchanged))


def digests(frozen: list[Tensor], leaves: Sequence[Any]) -> dict[str, bytes]:
    """Hash the frozen floating-point arrays on their devices, with the results of a PyTorch learner."""
    found = {}
    for one in frozen:
        leaf = leaves[one.index]
        if isinstance(leaf, jax.Array) and jnp.issubdtype(leaf.dtype, jnp.floating) and leaf.size > 0:
            sums = _sums(arrays.placed(leaf, arrays.sharding_of(leaf)), one.axes, arrays.mesh_of(leaf))
            data = np.asarray(sums.addressable_data(0), np.int64).tobytes()
            found[one.name] = hashlib.sha256(repr(one.exported_shape).encode() + data).digest()
    return found


@functools.partial(jax.jit, static_argnums=(1, 2))
def _sums(leaf: jax.Array, axes: tuple[int, ...], mesh: Any) -> jax.Array:
    bits, sums = jax.lax.bitcast_convert_type(leaf.transpose(axes).astype(jnp.bfloat16), jnp.int16), []
    for first in range(0, leaf.size, tensors.CHUNK):
        chunk = arrays.take(bits, first, min(tensors.CHUNK, leaf.size - first)).astype(jnp.int32)
        rows = jnp.pad(chunk, (0, -len(chunk) % tensors.ROW)).reshape(-1, tensors.ROW)
        sums += [rows.sum(axis=0), rows.sum(axis=1)]
    return arrays.constrained(jnp.concatenate(sums), arrays.replicated(mesh))
