"""Encodes a loader's state as JSON, the only form in which a remote site accepts it from the job.

Only exact built-in types are plain. Bytes are not, because loaders such as torchtitan's keep pickles in them.
"""
from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any


def dumps(state: object, describe: Callable[[Any], Any]) -> bytes:
    """Encode a state, keeping tuples and the types of keys.

    Args:
        describe: Turns a tensor into JSON data, and raises TypeError for anything else.
    """
    def encode(value: Any) -> Any:
        if value is None or type(value) in (bool, int, float, str):
            return value
        if type(value) is list:
            return [encode(item) for item in value]
        if type(value) is tuple:
            return {"tuple": [encode(item) for item in value]}
        if type(value) is dict:
            return {"dict": [[encode(key), encode(item)] for key, item in value.items()]}
        return {"tensor": describe(value)}

    return json.dumps(encode(state), separators=(",", ":")).encode()


def loads(data: bytes, restore: Callable[[Any], Any]) -> Any:
    """Decode a state that may come from anybody.

    Raises:
        ValueError: If `dumps` cannot have made the data.
    """
    makers: dict[str, Callable[[Any], Any]] = {"tuple": tuple, "dict": dict, "tensor": restore}

    def decode(tagged: dict[str, Any]) -> Any:
        (tag, value), = tagged.items()
        return makers[tag](value)

    try:
        return json.loads(data, object_hook=decode)
    except (LookupError, TypeError, RuntimeError, OverflowError) as error:
        raise ValueError(f"the state is not plain data: {error!r}") from None
