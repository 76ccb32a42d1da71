#!/usr/bin/env python3
"""Fine-tunes a pretrained language model on your text with LoRA. Only the adapter is exchanged.

    diloco run lora.yaml -- python3 lora.py HuggingFaceTB/SmolLM2-135M-Instruct notes.txt

The main learner saves the merged adapter for peft.AutoPeftModelForCausalLM.from_pretrained."""
from __future__ import annotations

import pathlib

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer

from loop import DEVICE, options_parser, train


def main(arguments: list[str] | None = None) -> dict[str, float]:
    parser = options_parser(batch=2, rate=0.001)
    parser.add_argument("model", help="a name on Hugging Face, or a folder")
    parser.add_argument("text", type=pathlib.Path, help="a text file")
    parser.add_argument("--length", type=int, default=64, help="tokens per item")
    parser.add_argument("--validation", type=int, default=32, help="items to hold out, from the start of the text")
    parser.add_argument("--output", default="adapter", help="folder for the result")
    options = parser.parse_args(arguments)
    torch.manual_seed(options.seed)
    tokens = AutoTokenizer.from_pretrained(options.model)(options.text.read_text(encoding="utf-8"))["input_ids"]
    items = [item for item in torch.tensor(tokens).split(options.length) if len(item) == options.length]
    model = get_peft_model(AutoModelForCausalLM.from_pretrained(options.model, dtype=torch.float32),
                           LoraConfig(task_type="CAUSAL_LM", r=8, lora_alpha=16))

    def forward(batch: torch.Tensor) -> tuple[torch.Tensor, int]:
        batch = batch.to(DEVICE)
        return model(input_ids=batch, labels=batch).loss, batch.numel()

    if not train(model, items[options.validation:], options, forward):
        return {}
    model.save_pretrained(options.output)
    validation = torch.stack(items[:options.validation])
    with torch.no_grad():
        loss = forward(validation)[0].item()
        with model.disable_adapter():
            return {"loss": loss, "loss_before": forward(validation)[0].item()}


if __name__ == "__main__":
    for name, value in main().items():
        print(f"validation {name} {value:.4f}")
