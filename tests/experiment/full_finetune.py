"""Fine-tunes all weights of a pretrained language model, with the loop of docs/examples. pytorch_runs.py calls it."""
from __future__ import annotations

import pathlib

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

from loop import DEVICE, options_parser, train

LENGTH, VALIDATION = 64, 64  # Tokens in an item, and items that are held out.


def main(arguments: list[str]) -> dict[str, float]:
    parser = options_parser(batch=1, rate=0.0001)
    parser.add_argument("model")
    parser.add_argument("text", type=pathlib.Path)
    options = parser.parse_args(arguments)
    torch.manual_seed(options.seed)
    tokens = AutoTokenizer.from_pretrained(options.model)(options.text.read_text(encoding="utf-8"))["input_ids"]
    items = [item for item in torch.tensor(tokens).split(LENGTH) if len(item) == LENGTH]
    every = len(items) // VALIDATION
    model = AutoModelForCausalLM.from_pretrained(options.model, dtype=torch.float32)

    def forward(batch: torch.Tensor) -> tuple[torch.Tensor, int]:
        batch = batch.to(DEVICE)
        return model(input_ids=batch, labels=batch).loss, batch.numel()

    if not train(model, [item for index, item in enumerate(items) if index % every], options, forward):
        return {}
    with torch.no_grad():
        batches = torch.stack(items[::every][:VALIDATION]).split(8)
        return {"loss": sum(forward(batch)[0].item() for batch in batches) / len(batches)}
