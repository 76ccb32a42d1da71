#!/usr/bin/env python3
"""An ordinary training loop. Run it alone, or as the learners of a job:

    python3 train.py
    diloco run train.yaml --evaluator "python3 evaluate.py" -- python3 train.py

The lines marked with (+) make it a learner. Outside a job they do nothing."""
import sys

import torch
from torch import nn
from torch.utils.data import DataLoader

import diloco  # (+)
from text import LENGTH, VOCABULARY, Text


class Model(nn.Module):
    """A small transformer that predicts the next byte."""

    def __init__(self, width=96, layers=3, heads=4):
        super().__init__()
        self.embed = nn.Embedding(VOCABULARY, width)
        self.place = nn.Parameter(torch.zeros(LENGTH, width))
        self.blocks = nn.ModuleList(
            nn.TransformerEncoderLayer(width, heads, 4 * width, dropout=0, batch_first=True, norm_first=True)
            for _ in range(layers))
        self.norm = nn.LayerNorm(width)
        self.head = nn.Linear(width, VOCABULARY, bias=False)
        self.register_buffer("mask", torch.full((LENGTH, LENGTH), -torch.inf).triu(1), persistent=False)

    def forward(self, tokens):
        x = self.embed(tokens) + self.place
        for block in self.blocks:
            x = block(x, src_mask=self.mask)
        return self.head(self.norm(x))


def main():
    device = "cuda" if torch.cuda.is_available() else "cpu"
    model = Model().to(device)
    loader = DataLoader(Text(*sys.argv[1:]), batch_size=8, shuffle=True, drop_last=True)
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.003)
    learner = diloco.Learner(model, data=loader, optimizer=optimizer)  # (+)
    for _ in learner.epochs(1):  # In place of range(1).
        for step, batch in enumerate(loader, 1):
            batch = batch.to(device)
            loss = nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())
            loss.backward()
            optimizer.step()
            optimizer.zero_grad()
            if step % 50 == 0:
                print(f"step {step}  loss {loss.item():.3f}", flush=True)
            learner.step(tokens=batch[:, 1:].numel(), loss=loss)  # (+)


if __name__ == "__main__":
    main()
