"""Loads a job's exported weights back into a pytree."""
from __future__ import annotations

import json
import os
import pathlib
from typing import Any

import jax.numpy as jnp
import numpy as np

from .._core.library import Error
from .._core.tensors import DTYPES
from . import arrays, tensors, trees


def _stored(path: pathlib.Path) -> dict[str, np.ndarray]:
    """Map the tensors of a safetensors file into memory."""
    dtypes = {code: name for name, code in DTYPES.items()}
    try:
        data = np.memmap(path, np.uint8, "r")
        start = 8 + int.from_bytes(data[:8].tobytes(), "little")
        if start > len(data):
            raise ValueError("its header is cut short")
        return {name: data[start:][slice(*entry["data_offsets"])].view(jnp.dtype(dtypes[entry["dtype"]]))
                .reshape(entry["shape"])
                for name, entry in json.loads(data[8:start].tobytes()).items() if name != "__metadata__"}
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise Error(f"cannot read the exported weights in {path}: {error}") from error


def load(path: str | os.PathLike[str], params: Any, **declarations: Any) -> Any:
    """Return `params` with the values of an export. Each process reads only its own shards.

    Args:
        path: The export's folder, such as RUN/final, or its safetensors file.
        params: A pytree of arrays or jax.ShapeDtypeStruct, which gives the structure and the shardings. An
            NNX module is updated in place.
        declarations: `buffers`, `frozen`, `layers` and `names`, as given to the Learner. Frozen leaves stay.

    Raises:
        Error: If the export cannot be read, lacks a tensor, or has it in another shape.
    """
    place = pathlib.Path(path)
    files = sorted(place.glob("*.safetensors")) or [place / "model.safetensors"] if place.is_dir() else [place]
    stored = {name: values for file in files for name, values in _stored(file).items()}
    tree, parts = trees.Tree(params, "params"), dict[int, list[np.ndarray]]()
    leaves = tree.leaves(params)
    for tensor in tensors.describe(trees.pytree(params), trees.kinds(params), **declarations)[0]:
        leaf, values = leaves[tensor.index], stored.get(tensor.name)
        if values is None or values.shape != tensor.exported_shape:
            raise Error(f"{tensor.name} has the shape {tensor.exported_shape} here, and in {place} it "
                        + ("is missing" if values is None else f"has {values.shape}"))
        if tensor.place is None:
            values = values.reshape([leaf.shape[axis] for axis in tensor.axes])
            values = values.transpose(np.argsort(tensor.axes).tolist())
        else:
            parts.setdefault(tensor.index, []).append(values)
            if len(parts[tensor.index]) < leaf.shape[tensor.place[0]]:
                continue
            values = np.stack(parts.pop(tensor.index), tensor.place[0])
        with arrays.own_settings():
            leaves[tensor.index] = arrays.like(values, leaf)
    return tree.result(leaves)
