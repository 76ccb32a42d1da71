"""Describes a model to the exporter, so that the export loads as the model's own state dict.

The syncers get a description of limited size when a learner joins. Under `diloco run`, a learner also writes a complete
one at the end, with all frozen weights. common/tensor/description.h defines the format."""
from __future__ import annotations

import contextlib
import copy
import math
import pathlib
import tempfile
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import torch

from .. import parameters
from .._core import job
from .._core.library import log
from .._core.tensors import DTYPES, FILE, NO_SOURCE, RANK_MAX, SQUARED, TENSOR, bounds_record, record as _record
from .._optim.masters import parts_of
from ..ranks import Ranks
from ..shards import local
from . import adapter, fsdp1, own_format, pretrained, stages
from .mirrors import BufferMirror
from .unexchanged import is_parameter, raw, whole

# Bytes of files, and again of tensors, that the syncers get. The handshake that carries them has a time limit, so the
# allowance grows with the model, as the link must: one byte for 16 parameters.
SENT_MIN, SENT_MAX, PARAMETERS_PER_BYTE = 1 << 16, 6 << 20, 16


def exported_config(model: torch.nn.Module) -> Any:
    """Return a Hugging Face model's configuration as save_pretrained writes it: with the model's class and dtype, not
    those of the checkpoint that it was loaded from."""
    config: Any = copy.deepcopy(getattr(model, "config", None))
    if hasattr(config, "architectures"):
        config.architectures = [type(model).__name__.removeprefix("FSDP")]
        config.dtype = str(next(model.parameters()).dtype).removeprefix("torch.")
    return config


class Description:
    """Describes `model`, of which `tensors` are exchanged. All ranks of a learner call its methods together."""

    def __init__(self, model: torch.nn.Module, tensors: list[parameters.Exchanged], tokenizer: Any,
                 ranks: Ranks) -> None:
        self._model, self._tensors, self._tokenizer, self._ranks = model, tensors, tokenizer, ranks
        bare = parameters.bare_names(model)
        self._unwrapped = [module for name, module in model.named_modules() if not name or not bare(name + ".")][-1]
        self._is_adapter = hasattr(self._unwrapped, "peft_config")  # Its base model is published elsewhere.
        self._checksums: dict[str, int] = {}  # Files keep those that were sent, which links both descriptions.
        self._adapter_files: list[tuple[str, bytes]] = []
        self._adapter = self._describe_adapter() if ranks.any(self._is_adapter) else None
        has_own_format = pretrained.has_own_format(self._unwrapped) and not self._is_adapter
        self._own_files = self._describe_own_format() if has_own_format else {}

    def _describe_own_format(self) -> own_format.Files:
        """Every rank saves, since the model's method may wait for the others."""
        try:
            if fsdp1.units(self._model) or parts_of(self._model) or any(entry.is_absent for entry in self._tensors):
                raise ValueError("no rank has the whole state dict")
            return own_format.describe(self._unwrapped, self._state_dict())
        except Exception as error:  # The method is the script's, and the state dict's export does not depend on it.
            problem = f"{type(self._unwrapped).__name__}.save_pretrained cannot be reproduced, because " + (
                str(error) if isinstance(error, ValueError) else f"it raises {error!r}")
            if self._ranks.is_leader:
                log.warning("%s. Exports from the syncers will have only the state dict: on a cluster, call "
                            "save_pretrained in the script", problem)
            return own_format.failure(problem)

    def _describe_adapter(self) -> adapter.Names | None:
        trained = {entry.name for entry in self._tensors if not entry.is_buffer}
        try:
            names = adapter.names(self._unwrapped, self._state_dict(), trained)
            self._adapter_files = adapter.files(self._unwrapped, names)
        except Exception as error:  # Neither training nor the state dict's export depends on PEFT's format.
            names = None
            if self._ranks.is_leader:
                log.warning("exports from the syncers will have the adapter's state dict, but will not open in PEFT "
                            "(%r): on a cluster, call save_pretrained in the script", error)
        agreed: adapter.Names | None = self._ranks.gather_objects(names)[0]
        return agreed

    def limited(self) -> bytes:
        """Return the description for the syncers."""
        size = sum(entry.tensor.numel() for entry in self._tensors)
        return b"".join(self._records(min(max(size // PARAMETERS_PER_BYTE, SENT_MIN), SENT_MAX)))

    def save(self, is_result: bool) -> None:
        """Write the complete description into the run's folder, if there is one. Only a result is also saved in the
        model's own format, since that replaces any earlier one."""
        folder = job.run_state_folder()
        if folder is None:
            return
        records, path = self._records(math.inf), folder / "model.description"
        try:
            with job.replacing(path) if self._ranks.is_leader else contextlib.nullcontext() as file:
                if file is not None:
                    file.writelines(records)
                    if is_result and pretrained.has_own_format(self._unwrapped):
                        pretrained.save_own_format(self._unwrapped, self._tokenizer, folder.parent)
        except OSError as error:
            log.warning("cannot write %s, so the export may lack frozen weights and the tokenizer: %s", path, error)
        if self._ranks.size > 1:
            for _ in records:  # Every rank takes part in gathering sharded tensors.
                pass

    def _records(self, allowance: float) -> Iterator[bytes]:
        left = allowance
        for name, content in self._files() if self._ranks.is_leader else ():
            packed = zlib.compress(content)
            left -= len(packed)
            checksum = self._checksums.setdefault(name, zlib.crc32(content))
            yield _record(FILE, name, "U8", [len(content)], packed if left >= 0 else b"", checksum=checksum)
        for source, entry in enumerate(self._tensors):
            if entry.bounds is not None:
                yield bounds_record(entry.name, source, entry.bounds)
        left = allowance
        # In a job without buffers, the values from before training would pass for trained ones.
        is_outdated = allowance < math.inf and not any(entry.is_buffer for entry in self._tensors)
        mine = {name: self._plan(name, tensor, source, is_outdated) for name, tensor, source in self._entries()}
        for name, (rank, size) in stages.union(self._ranks, {name: plan[0] for name, plan in mine.items()}).items():
            fits = 0 < size <= left
            left -= size * fits
            yield self._ranks.to_leader(mine[name][1](fits) if name in mine else b"", rank)

    def _plan(self, name: str, tensor: torch.Tensor, source: int,
              is_outdated: bool) -> tuple[int, Callable[[bool], bytes]]:
        """Return the bytes of data that a tensor's record needs, and a function that makes it with or without them."""
        dtype = DTYPES.get(str(tensor.dtype).removeprefix("torch."))
        shape = tensor.shape if len(tensor.shape) <= RANK_MAX else [tensor.numel()]
        mirror = None if source == NO_SOURCE else self._tensors[source].mirror
        is_known = parameters.is_dense(tensor) and (is_parameter(tensor) or not is_outdated)
        needs_data, is_lossy, checksum, kind = source == NO_SOURCE and bool(dtype) and is_known, False, 0, TENSOR
        if isinstance(mirror, BufferMirror):
            kind = SQUARED if mirror.is_variance else TENSOR
            exact = whole(tensor)
            encoded = mirror.encode(exact)
            decoded = mirror.decode(encoded, exact.dtype)
            is_lossy = not (decoded.equal(exact) if mirror.is_discrete else decoded.allclose(exact))
            needs_data = is_lossy or exact.dtype == torch.float64
            checksum = zlib.crc32(raw(encoded)) if needs_data else 0

        def record(has_data: bool) -> bytes:
            if has_data:
                return _record(kind, name, dtype or "F32", shape, raw(whole(tensor)), source=source, checksum=checksum)
            # Better reported as missing than exported with other values.
            return _record(kind, name, dtype or "F32", shape, b"", source=NO_SOURCE if is_lossy else source)

        return tensor.numel() * local(tensor).element_size() if needs_data else 0, record

    def _entries(self) -> Iterator[tuple[str, torch.Tensor, int]]:
        """Yield each tensor of the state dict with its name and the index of the exchanged tensor that holds it."""
        by_id = {id(entry.in_model): i for i, entry in enumerate(self._tensors)}
        by_name = {entry.name: i for i, entry in enumerate(self._tensors) if entry.in_model is not None}
        unused = {i for i, entry in enumerate(self._tensors) if not entry.is_buffer and not entry.is_absent}
        in_adapter = {name for names in self._adapter or () for name in names.values()}
        for name, tensor in self._state_dict().items():
            source = by_id[id(tensor)] = by_name.get(name, by_id.get(id(tensor), NO_SOURCE))
            unused.discard(source)
            if source != NO_SOURCE or not self._is_adapter or name in in_adapter:
                yield name, tensor, source
        for i in sorted(unused):  # A state dict hook hides or converts these.
            yield self._tensors[i].name, self._tensors[i].tensor, i

    def _state_dict(self) -> dict[str, torch.Tensor]:
        # FSDP1's state_dict would gather the whole model, and ZeRO's has rounded or empty tensors.
        if fsdp1.units(self._model) or parts_of(self._model):
            buffers = {name: getattr(*place) for name, place in parameters.persistent_buffers(self._model).items()}
            return {**parameters.named_parameters(self._model), **buffers}
        bare = parameters.bare_names(self._model)
        return {bare(key): tensor for key, tensor in self._model.state_dict(keep_vars=True).items()
                if isinstance(tensor, torch.Tensor)}  # safetensors cannot hold a module's extra state.

    def _files(self) -> list[tuple[str, bytes]]:
        """Return the files that name saved tensors, and then those of configuration and tokenizer, smallest first."""
        model, parts = self._unwrapped, [self._tokenizer]
        if pretrained.is_transformers(model) and not self._is_adapter:
            parts += [exported_config(model), getattr(model, "generation_config", None)]
        files: list[tuple[str, bytes]] = []
        for part in parts:
            try:
                if hasattr(part, "save_pretrained"):
                    with tempfile.TemporaryDirectory() as folder:
                        part.save_pretrained(folder)
                        files += [(at.name, at.read_bytes()) for at in pathlib.Path(folder).iterdir() if at.is_file()]
            except (OSError, ValueError, TypeError, NotImplementedError) as error:
                log.warning("the export will lack the files of %s: %s", type(part).__name__, error)
        merged = {**dict(files), **self._own_files}
        return self._adapter_files + sorted(merged.items(),
                                            key=lambda file: (file[0] != own_format.NAMES, len(file[1]), file[0]))
