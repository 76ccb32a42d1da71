"""Trains a byte-level transformer as an ordinary PyTorch script, for pytorch_runs.py.

`english` pretrains a small one on the dictionary. `continued` takes a larger one from the dictionary to Python source.
"""
from __future__ import annotations

import argparse

import torch
import torch._dynamo  # noqa: F401  Optimizers import it, which each forked learner would otherwise repeat.
from simulator_tasks import cached, corpus
from torch import nn

import diloco
from loop import options_parser, schedule
from modes import is_scavenging

LENGTH, VOCABULARY, HELD_OUT = 32, 128, 2048
SMALL, LARGE = (64, 2), (144, 4)  # Width and layers, for 0.12 M and 1.04 M parameters.
PRETRAINING_STEPS, PRETRAINING_BATCH, PRETRAINING_RATE = 2000, 32, 0.0025


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.qkv = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.out = nn.Linear(width, width, bias=False)
        self.mlp = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 4 * width, bias=False), nn.ReLU(),
                                 nn.Linear(4 * width, width, bias=False))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        q, k, v = self.qkv(x).view(len(x), LENGTH, 3, 2, -1).permute(2, 0, 3, 1, 4)
        x = x + self.out(nn.functional.scaled_dot_product_attention(q, k, v, is_causal=True).transpose(1, 2).flatten(2))
        return x + self.mlp(x)


class Transformer(nn.Module):
    def __init__(self, width: int, layers: int) -> None:
        super().__init__()
        self.tokens, self.positions = nn.Embedding(VOCABULARY, width), nn.Embedding(LENGTH, width)
        self.blocks = nn.Sequential(*(Block(width) for _ in range(layers)), nn.LayerNorm(width))
        self.head = nn.Linear(width, VOCABULARY, bias=False)
        for weight in self.parameters():
            if weight.dim() == 2:
                nn.init.normal_(weight, std=0.02)

    def forward(self, items: torch.Tensor) -> torch.Tensor:
        """Return the mean loss."""
        logits = self.head(self.blocks(self.tokens(items[:, :-1].long()) + self.positions.weight))
        return nn.functional.cross_entropy(logits.flatten(0, 1), items[:, 1:].flatten().long())


@cached
def items_of(text: str) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the training items and the held-out ones."""
    items = corpus(text).unfold(0, LENGTH + 1, LENGTH + 1)
    items = items[torch.randperm(len(items), generator=torch.Generator().manual_seed(0))]
    return items[HELD_OUT:], items[:HELD_OUT]


def adamw(model: nn.Module, rate: float, beta1: float) -> torch.optim.Optimizer:
    return torch.optim.AdamW(model.parameters(), rate, (beta1, 0.95), weight_decay=0.1, fused=True)


def take_step(model: nn.Module, optimizer: torch.optim.Optimizer, rate: float, items: torch.Tensor,
              batch: int) -> torch.Tensor:
    optimizer.param_groups[0]["lr"] = rate
    loss = model(items[torch.randint(len(items), (batch,))])
    loss.backward()
    nn.utils.clip_grad_norm_(model.parameters(), 1)
    optimizer.step()
    optimizer.zero_grad()
    return loss


@cached
def english_weights() -> dict[str, torch.Tensor]:
    torch.manual_seed(0)
    model = Transformer(*LARGE)
    optimizer = adamw(model, PRETRAINING_RATE, 0.9)
    for step in range(PRETRAINING_STEPS):
        rate = PRETRAINING_RATE * schedule(step / PRETRAINING_STEPS, 0.1)
        take_step(model, optimizer, rate, items_of("dictionary")[0], PRETRAINING_BATCH)
    return model.state_dict()


def train(model: nn.Module, items: torch.Tensor, options: argparse.Namespace) -> bool:
    """Return whether this process should report the result."""
    optimizer = adamw(model, options.rate, options.beta1)
    learner = diloco.Learner(model, data=False, optimizer=optimizer, scheduler=False)
    done, total, goes_on = 0, options.steps * options.batch, True
    while goes_on:
        progress = learner.progress if learner.in_job else done / total
        batch = options.batch * (options.swing if is_scavenging(progress) else 1)
        loss = take_step(model, optimizer, options.rate * schedule(progress, options.floor), items, batch)
        done += batch
        goes_on = learner.step(batch * LENGTH, loss) and (learner.in_job or done < total)
    learner.close()
    return learner.has_result and learner.is_main


def main(arguments: list[str]) -> dict[str, float]:
    parser = options_parser(batch=8, rate=0.0025)
    parser.add_argument("kind", choices=("english", "continued"))
    parser.add_argument("--swing", type=int, default=1, help="multiplies the batch while scavengers would be present")
    options = parser.parse_args(arguments)
    torch.set_flush_denormal(True)
    torch.manual_seed(options.seed)
    is_continued = options.kind == "continued"
    model = Transformer(*(LARGE if is_continued else SMALL))
    if is_continued:
        model.load_state_dict(english_weights())
    items, held_out = items_of("python" if is_continued else "dictionary")
    if not train(model, items, options):
        return {}
    with torch.no_grad():
        return {"loss": torch.stack([model(batch) for batch in held_out.split(64)]).mean().item()}
