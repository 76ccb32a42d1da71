"""Adds to a run's export what a model's own `save_pretrained` writes, so that its library opens the folder.

The exporter writes `final/model.safetensors` under the names of the state dict. A model that saves other names in a
file of that name would open `final` with random weights, so it gets the folder `whole` instead."""
from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import os
import pathlib
import re
import struct
import tempfile
import zlib
from collections.abc import Iterator
from typing import Any

import torch

from .._core.library import log
from .._core.locks import locked
from .._data.loaders import is_a
from .._libraries.pytorch import is_flattened
from .._optim.masters import parts_of
from . import adapter
from .unexchanged import raw

EXPORTED = "model.safetensors"
_RIVALS = ("model.safetensors.index.json", "pytorch_model.bin", "pytorch_model.bin.index.json")
PICKLED = (".bin", ".pt", ".pth")
_WEIGHTS = (".safetensors", *PICKLED)
_SAVED_LIST, _EXPORTED_LIST = ".saved", ".exported"  # The checksums of what learners and the exporter have written.
_WEIGHTS_LIST = ".saved-weights"  # The exporter renames these files when they no longer match its weights.


def is_transformers(model: Any) -> bool:
    """Return whether from_pretrained of transformers opens the model's state dict and configuration."""
    return is_a(model, "transformers", "PreTrainedModel")


def has_own_format(model: Any) -> bool:
    """Return whether the model is saved in another way than a plain model of transformers."""
    save = getattr(type(model), "save_pretrained", None)
    return save is not None and not (is_transformers(model) and save.__module__.startswith("transformers."))


def is_sharded(model: torch.nn.Module) -> bool:
    return bool(parts_of(model)) or any(hasattr(tensor, "placements") or is_flattened(tensor)
                                        for tensor in model.parameters())


def save_own_format(model: Any, tokenizer: Any, run: str | os.PathLike[str]) -> None:
    """Save a model that `has_own_format` in the folder of `diloco run`, and check the result."""
    kind = type(model).__name__
    if is_sharded(model):
        return  # The exporter writes its format, or says why it cannot.
    try:
        with tempfile.TemporaryDirectory(dir=run) as name:
            draft = pathlib.Path(name)
            with in_subfolders(model):
                _save(model, draft)
            folder = "final" if _fits_beside_export(model, draft) else "whole"
            if folder == "final":
                (draft / EXPORTED).unlink(missing_ok=True)
            else:
                log.warning("%s saves its weights under other names than its state dict has: open it from the run's "
                            "folder whole, not from final", kind)
            move_files(draft, pathlib.Path(run, folder))
        save_part(tokenizer, pathlib.Path(run, folder))
    except Exception as error:  # The method is the script's, and the job's own export does not depend on it.
        log.warning("%s.save_pretrained has failed, so the export has only the state dict: %r", kind, error)


def save_part(part: Any, folder: pathlib.Path) -> None:
    """Save a configuration, a tokenizer or a model, if it has a method for that."""
    if hasattr(part, "save_pretrained"):
        with tempfile.TemporaryDirectory(dir=folder.parent) as draft:
            _save(part, pathlib.Path(draft))
            move_files(pathlib.Path(draft), folder)


def _save(part: Any, draft: pathlib.Path) -> None:
    part.save_pretrained(str(draft))
    # PEFT writes sets in any order, which the exporter would take for an edit.
    configs = getattr(part, "peft_config", {})
    is_known = len(configs) == 1 or ("default" in configs and not is_transformers(part))  # Which one is at the top.
    if is_known and (draft / adapter.CONFIG).exists():
        (draft / adapter.CONFIG).write_bytes(adapter.config_file(part))


def move_files(draft: pathlib.Path, folder: pathlib.Path) -> None:
    """Put saved files in place, each when it is complete. Files that were edited after an earlier stage of the run are
    treated as syncer/export/files.h describes."""
    folder.mkdir(parents=True, exist_ok=True)
    with locked(folder / _SAVED_LIST, "a+") as listing:  # All learners save at the same time.
        saved, exported = _checksums(folder / _SAVED_LIST), _checksums(folder / _EXPORTED_LIST)
        for path in sorted(draft.rglob("*")):
            name = path.relative_to(draft).as_posix()
            target = folder / name
            (target if path.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            if path.is_dir():
                continue
            if path.suffix not in _WEIGHTS:
                wanted = zlib.crc32(path.read_bytes())
                found = zlib.crc32(target.read_bytes()) if target.is_file() else wanted
                is_edited = found not in (wanted, saved.get(name), exported.get(name))
                if is_edited and wanted == saved.get(name):
                    continue
                if is_edited:
                    _set_aside(target)
                print(f"{wanted:08x} {name}", file=listing, flush=True)
            else:
                _list_weights(folder / _WEIGHTS_LIST, name)
            os.replace(path, target)


def _list_weights(listing: pathlib.Path, name: str) -> None:
    with open(listing, "a+") as file:
        file.seek(0)
        if name not in file.read().splitlines():
            print(name, file=file)


def _checksums(listing: pathlib.Path) -> dict[str, int]:
    """Return the last checksum that a list has for each name."""
    text = listing.read_text(errors="replace") if listing.is_file() else ""
    return {name: int(digits, 16) for digits, name in re.findall(r"^([0-9a-f]{8}) (.+)$", text, re.MULTILINE)}


def _set_aside(path: pathlib.Path) -> None:
    names = (path.with_name(f"{path.name}.edited{f'-{number}' * (number > 1)}") for number in itertools.count(1))
    kept = path.rename(next(name for name in names if not name.exists()))
    log.warning("%s does not describe the weights that were just trained, and may have your changes: it is now %s",
                path, kept)


@contextlib.contextmanager
def in_subfolders(model: torch.nn.Module) -> Iterator[None]:
    """Make Sentence Transformers save its first module in a subfolder, like the others."""
    modules = [module for module in model.children() if getattr(module, "save_in_root", False) is True]
    for module in modules:
        vars(module)["save_in_root"] = False
    try:
        yield
    finally:
        for module in modules:
            vars(module)["save_in_root"] = True


def _fits_beside_export(model: torch.nn.Module, draft: pathlib.Path) -> bool:
    """Return whether the exporter's file can take its place among the saved files. Warn of weights that they lack."""
    saved = {path: _digests(path) for path in draft.rglob("*.safetensors")}
    state = {name: tensor for name, tensor in model.state_dict(keep_vars=True).items()
             if isinstance(tensor, torch.Tensor)}
    own = {name: hashlib.sha256(raw(tensor.detach())).digest() for name, tensor in state.items()
           if tensor.requires_grad or name in saved.get(draft / EXPORTED, ())}
    values = {value for digests in saved.values() for value in digests.values()}
    if saved and (missing := [name for name, value in own.items() if value not in values]):
        log.warning("%s.save_pretrained converts or omits %d trained tensors, such as %s: final/%s has them all",
                    type(model).__name__, len(missing), missing[0], EXPORTED)
    return (all(own.get(name) == value for name, value in saved.get(draft / EXPORTED, {}).items())
            and not any((draft / name).exists() for name in _RIVALS))


def _digests(path: pathlib.Path) -> dict[str, bytes]:
    with open(path, "rb") as file:
        size, = struct.unpack("<Q", file.read(8))
        header, found = json.loads(file.read(size)), {}
        for name in header.keys() - {"__metadata__"}:
            first, end = header[name]["data_offsets"]
            file.seek(8 + size + first)
            found[name] = hashlib.sha256(file.read(end - first)).digest()
    return found
