#!/usr/bin/env python3
"""Measures the validation loss of the merged model while train.py trains it:

    diloco run train.yaml --evaluator "python3 evaluate.py" -- python3 train.py"""
import sys

import torch
from torch import nn

import diloco
from text import Text
from train import Model


def main():
    device = "cuda" if torch.cuda.is_available() else "cpu"
    model = Model().to(device)
    dataset = Text(*sys.argv[1:], validation=True)
    batch = torch.stack([dataset[i] for i in range(min(64, len(dataset)))]).to(device)
    evaluator = diloco.Evaluator(model)
    while evaluator.wait(every=5):
        with torch.no_grad():
            loss = nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())
        evaluator.report(loss, sequences=len(batch))
        print(f"validation loss {loss.item():.3f}", flush=True)


if __name__ == "__main__":
    main()
