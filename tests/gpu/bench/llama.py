"""A Llama-like language model in several sizes, and its data."""
import math

import numpy
import torch
from torch import nn
from torch.nn import functional as F

# Width, layers, heads, hidden width and vocabulary.
SIZES = {"tiny": (32, 2, 2, 64, 16384), "100m": (768, 12, 12, 2048, 16384), "1b": (2048, 16, 16, 8192, 65536),
         "7b": (4096, 32, 32, 11008, 65536)}


class Block(nn.Module):
    def __init__(self, width, heads, hidden):
        super().__init__()
        self.heads, self.first, self.second = heads, nn.RMSNorm(width), nn.RMSNorm(width)
        self.q, self.k, self.v, self.o = (nn.Linear(width, width, bias=False) for _ in range(4))
        self.gate, self.up = nn.Linear(width, hidden, bias=False), nn.Linear(width, hidden, bias=False)
        self.down = nn.Linear(hidden, width, bias=False)

    def forward(self, x, cos, sin):
        def rotated(t):
            a, b = F.rms_norm(t, t.shape[-1:]).chunk(2, -1)
            return torch.cat([a * cos - b * sin, a * sin + b * cos], -1).to(t.dtype)
        h = self.first(x)
        q, k, v = (layer(h).unflatten(-1, (self.heads, -1)).transpose(1, 2) for layer in (self.q, self.k, self.v))
        x = x + self.o(
            F.scaled_dot_product_attention(rotated(q), rotated(k), v, is_causal=True).transpose(1, 2).flatten(2)
        )
        h = self.second(x)
        return x + self.down(F.silu(self.gate(h)) * self.up(h))


class LowRank(nn.Module):
    def __init__(self, frozen, rank):
        super().__init__()
        self.frozen = frozen
        self.lora_A, self.lora_B = (
            nn.Linear(frozen.in_features, rank, bias=False),
            nn.Linear(rank, frozen.out_features, bias=False),
        )
        nn.init.zeros_(self.lora_B.weight)

    def forward(self, x):
        return self.frozen(x) + self.lora_B(self.lora_A(x))


def head_loss(x, weight, targets):
    return F.cross_entropy(F.linear(x, weight).flatten(0, 1).float(), targets.flatten())


class Model(nn.Module):
    def __init__(self, size, length):
        super().__init__()
        width, layers, heads, hidden, vocabulary = SIZES[size]
        self.embedding, self.norm = nn.Embedding(vocabulary, width), nn.RMSNorm(width)
        self.blocks = nn.ModuleList(Block(width, heads, hidden) for _ in range(layers))
        angles = torch.outer(torch.arange(length), 10000 ** -torch.linspace(0, 1, width // heads // 2))
        self.register_buffer("cos", angles.cos(), persistent=False)
        self.register_buffer("sin", angles.sin(), persistent=False)
        self.loss = head_loss
        for name, weight in self.named_parameters():
            if weight.dim() == 2:
                nn.init.normal_(
                    weight, std=0.02 / (math.sqrt(2 * layers) if name.endswith((".o.weight", "down.weight")) else 1)
                )

    def forward(self, batch):
        x = self.embedding(batch[:, :-1])
        for block in self.blocks:
            x = block(x, self.cos, self.sin)
        return self.loss(self.norm(x), self.embedding.weight, batch[:, 1:])


class Tokens(torch.utils.data.Dataset):
    def __init__(self, path, length):
        self.tokens, self.length = numpy.memmap(path, numpy.uint16, "r"), length

    def __len__(self):
        return (len(self.tokens) - 1) // self.length

    def __getitem__(self, index):
        return torch.from_numpy(self.tokens[index * self.length:(index + 1) * self.length + 1].astype(numpy.int64))
