"""The tensors of a model that are not exchanged, mostly frozen weights: all learners must hold the same ones."""
from __future__ import annotations

import ctypes
import hashlib

import torch

from .. import parameters
from .._core.library import log
from .._core.tensors import CHUNK, ROW, frozen_word
from ..ranks import Ranks
from ..shards import Held
from . import stages


def whole(tensor: torch.Tensor) -> torch.Tensor:
    """Return the unsharded tensor. For a DTensor, all ranks must call this together."""
    tensor = tensor.detach()
    if hasattr(tensor, "device_mesh"):  # With CPU offload the shards are on the host, where NCCL cannot gather them.
        tensor = tensor.to(tensor.device_mesh.device_type)
    return tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor


def is_parameter(tensor: object) -> bool:
    return isinstance(tensor, (torch.nn.Parameter, Held))


def raw(tensor: torch.Tensor) -> bytes:
    """Return a tensor's elements in row-major order."""
    tensor = tensor.cpu().contiguous()
    return bytes((ctypes.c_char * (tensor.numel() * tensor.element_size())).from_address(tensor.data_ptr()))


def digest(tensor: torch.Tensor) -> bytes:
    """Hash a tensor, equally on any device and sharding, and for float32 and bfloat16 copies of one checkpoint.

    Only the sums of rows and columns of bit patterns leave the device."""
    found = hashlib.sha256(repr(tuple(tensor.shape)).encode())
    if parameters.is_dense(tensor) and tensor.numel() > 0:
        tensor = whole(tensor)
        for chunk in (torch.view_as_real(tensor) if tensor.is_complex() else tensor).reshape(-1).split(CHUNK):
            bits = (chunk.bfloat16().view(torch.int16) if chunk.is_floating_point() else chunk).long()
            rows = torch.nn.functional.pad(bits, (0, -len(bits) % ROW)).view(-1, ROW)
            found.update(raw(torch.cat([rows.sum(0), rows.sum(1)])))
    return found.digest()


class Unexchanged:
    """Remembers the parameters and persistent buffers that are not among `tensors`. All ranks use it together."""

    def __init__(self, model: torch.nn.Module, tensors: list[parameters.Exchanged], ranks: Ranks) -> None:
        self._model, self._tensors, self._has_warned = model, tensors, False
        found = self._find()
        self._digests = {name: digest(tensor) for name, tensor in found.items()}
        mine = {name: self._digests[name] for name in found if is_parameter(found[name])}
        self.word = frozen_word({name: value for name, (_, value) in stages.union(ranks, mine).items()})

    def _find(self) -> dict[str, torch.Tensor]:
        named, known = parameters.named_parameters(self._model), {id(entry.in_model) for entry in self._tensors}
        found = {name: named[name] for name in parameters.first_names(named).values()}
        found.update((name, getattr(*place)) for name, place in parameters.persistent_buffers(self._model).items())
        return {name: tensor for name, tensor in found.items() if id(getattr(tensor, "parameter", tensor)) not in known}

    def warn_of_changes(self) -> None:
        """Warn once if the script has changed one of them, as it does with a teacher model's moving average."""
        found = self._find()
        changed = [name for name, tensor in found.items() if digest(tensor) != self._digests.get(name)]
        if changed and not self._has_warned:
            self._has_warned = True
            remedy = ("Name such frozen parameters in diloco.Learner(buffers=[...])"
                      if is_parameter(found[changed[0]]) else
                      "A buffer is exchanged if it has its final shape before diloco.Learner(model), in a job that "
                      "began with buffers")
            log.warning("%s and %d more tensors change during training but are not exchanged, so each learner has its "
                        "own values. `diloco run` exports those of one learner; elsewhere, save the model in the "
                        "script. %s", changed[0], len(changed) - 1, remedy)
