"""The tasks of worker/link/diloco.h on whole tensors with the C codec: the reference for the per-rank exchange."""
import torch

from diloco._core import library
from diloco._exchange import codec as _codec


def same_bits(one, other):
    """Any two NaNs count as equal."""
    one, other = one.cpu(), other.cpu()
    return bool(((one.view(torch.int32) == other.view(torch.int32)) | (one.isnan() & other.isnan())).all())


class WholeFragment:
    """The fragment of `runs`, (tensor, first, count) each. `roles` is by tensor."""

    def __init__(self, runs, roles):
        self.places, self.size, self.base, self.anchor = [], 0, None, None
        for tensor, first, count in runs:
            here = slice(self.size, self.size + count)
            self.places.append((tensor, slice(first, first + count), here, roles[tensor]))
            self.size += count + -count % 256

    def read(self, tensors, padding=None):
        values = torch.zeros(self.size) if padding is None else padding.clone()
        for tensor, there, here, _ in self.places:
            values[here] = tensors[tensor].view(-1)[there]
        return values

    def delta(self, tensors):
        return self.base - self.read(tensors, self.base)

    def encode(self, codec, values):
        data = torch.empty(self.size // 256 * _codec.BLOCK_BYTES[codec], dtype=torch.uint8)
        _codec.native_encode(codec, values, data)
        return data

    def decode(self, codec, data):
        values = torch.empty(self.size)
        _codec.native_decode(codec, data, values)
        return values

    def stage(self, flags, update, push):
        """`update` and `push` are a codec and bytes."""
        self.anchor = self.base - self.decode(*push) if flags & library.MERGED else self.base
        self.base = self.base + self.decode(*update) if flags & library.DIFFERENCE else self.decode(*update)

    def apply(self, flags, alpha, tensors):
        alpha = torch.tensor(alpha)
        for tensor, there, here, role in self.places:
            own, new = tensors[tensor].view(-1)[there], self.base[here]
            if flags & library.MIX:
                new = new + (own - self.anchor[here]) if flags & library.MERGED else new
                new = torch.where(new == own, own, alpha * own + (1 - alpha) * new)
            elif flags & library.REBASE and role == library.BUFFER:
                new = torch.stack([own, new, new + (own - self.anchor[here])]).median(dim=0).values
            elif flags & library.REBASE and role != library.DISCRETE:
                new = own + (new - self.anchor[here])
            own.copy_(new)
