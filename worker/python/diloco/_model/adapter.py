"""Describes a PEFT adapter to the exporter, which writes it in PEFT's format (syncer/export/adapter.h)."""
from __future__ import annotations

import contextlib
import copy
import importlib
import json
import pathlib
import tempfile
import warnings
from typing import Any, NamedTuple

import torch

from .._data.loaders import is_a
from .._libraries.versions import PEFT

CONFIG, NAMES = "adapter_config.json", "adapter_tensors.json"


class Names(NamedTuple):
    """Maps the names in PEFT's file to those of the state dict."""

    required: dict[str, str]
    optional: dict[str, str]  # Frozen embeddings of the base model, which PEFT saves in case they were resized.


def config_file(model: Any) -> bytes:
    """Return adapter_config.json, with the same bytes in every process."""
    config, mapping = copy.copy(model.peft_config[_chosen(model)]), None
    vars(config).update({key: sorted(value) for key, value in vars(config).items() if isinstance(value, set)})
    base = model.get_base_model() if hasattr(model, "get_base_model") else model
    config.base_model_name_or_path = config.base_model_name_or_path or getattr(base, "name_or_path", None) or None
    config.inference_mode = True
    if config.task_type is None:
        kind = next(kind for kind in type(base).__mro__ if not kind.__name__.startswith("FSDP"))
        mapping = {"base_model_class": kind.__name__, "parent_library": kind.__module__}
    with tempfile.TemporaryDirectory() as folder:
        config.save_pretrained(folder, auto_mapping_dict=mapping)
        return pathlib.Path(folder, CONFIG).read_bytes()


def files(model: Any, found: Names) -> list[tuple[str, bytes]]:
    """Return the files that the exporter needs."""
    return [(CONFIG, config_file(model)), (NAMES, json.dumps(found._asdict(), sort_keys=True).encode())]


def names(model: Any, state: dict[str, torch.Tensor], trained: set[str]) -> Names:
    """Find out under which names PEFT saves the tensors of `state`.

    PEFT gets stand-ins of one element each, so that it gathers and copies no weights.

    Raises:
        ValueError: If renaming tensors does not give the trained adapter.
    """
    select, chosen = importlib.import_module("peft").get_peft_model_state_dict, _chosen(model)
    PEFT.warn_if_untested()
    stand_ins = {name: torch.zeros((), device="cpu").expand(tensor.shape) for name, tensor in state.items()}
    by_place = {(tensor.data_ptr(), tensor.shape): name for name, tensor in stand_ins.items()}
    prefix = "" if is_a(model, "peft", "PeftModel") else "base_model.model."  # As after add_adapter of transformers.

    def source(key: str, value: torch.Tensor) -> str:
        if (name := by_place.get((value.data_ptr(), value.shape))) is not None:
            return name
        equal = [name for name in trained if state[name].shape == value.shape and state[name].to(value).equal(value)]
        if len(equal) != 1:  # Prompt tuning reads its table from the model.
            raise ValueError(f"PEFT computes {key} when it saves")
        return equal[0]

    def saved(embeddings: bool | str) -> dict[str, str]:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            selected = select(model, dict(stand_ins), chosen, save_embedding_layers=embeddings)
        return {prefix + key: source(key, value) for key, value in selected.items()}

    required = saved(False)
    covered = {id(state[name]) for name in required.values()}
    for name in sorted(name for name in trained if id(state[name]) not in covered):
        if model.peft_config.keys() & name.split("."):
            raise ValueError(f"{name} is trained, but PEFT does not save it with the adapter {chosen!r}")
        required[prefix + name] = name  # The script has unfrozen it. PEFT would omit it, but does load it.
    optional = {}
    with contextlib.suppress(Exception):  # PEFT may ask the Hub for the base model's size, which a pod may not reach.
        optional = {key: name for key, name in saved("auto").items() if key not in required}
    return Names(required, optional)


def _chosen(model: Any) -> str:
    """Return the adapter for the top of the folder."""
    return "default" if "default" in model.peft_config else str(next(iter(model.peft_config)))
