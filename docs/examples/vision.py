#!/usr/bin/env python3
"""Classifies Fashion-MNIST (Debian's dataset-fashion-mnist) with a small ViT, or a ResNet with batch normalization.

    diloco run vision.yaml -- python3 vision.py vit
    diloco run vision.yaml -- python3 vision.py resnet

The job counts images instead of tokens, and averages the ResNet's running statistics."""
from __future__ import annotations

import gzip
import pathlib

import torch
from torch.utils.data import DataLoader, TensorDataset
from transformers import ResNetConfig, ResNetForImageClassification, ViTConfig, ViTForImageClassification

from loop import DEVICE, options_parser, train

SIDE, CLASSES = 28, 10


def images(folder: pathlib.Path, part: str) -> TensorDataset:
    def read(name: str, header_bytes: int) -> torch.Tensor:
        data = gzip.decompress((folder / f"{part}-{name}-ubyte.gz").read_bytes())
        return torch.frombuffer(bytearray(data), dtype=torch.uint8, offset=header_bytes)

    return TensorDataset(read("images-idx3", 16).view(-1, 1, SIDE, SIDE), read("labels-idx1", 8).long())


def make_model(kind: str) -> torch.nn.Module:
    labels = {number: str(number) for number in range(CLASSES)}
    if kind == "vit":
        return ViTForImageClassification(ViTConfig(
            image_size=SIDE, patch_size=7, num_channels=1, id2label=labels, hidden_size=48, intermediate_size=96,
            num_hidden_layers=2, num_attention_heads=2))
    return ResNetForImageClassification(ResNetConfig(
        num_channels=1, id2label=labels, embedding_size=16, hidden_sizes=[16, 32], depths=[1, 1],
        layer_type="basic"))


def main(arguments: list[str] | None = None) -> dict[str, float]:
    parser = options_parser(batch=16, rate=0.004)
    parser.add_argument("model", choices=["vit", "resnet"])
    parser.add_argument("--data", type=pathlib.Path, default="/usr/share/datasets/fashion-mnist")
    options = parser.parse_args(arguments)
    torch.manual_seed(options.seed)
    model = make_model(options.model)

    def classify(pixels: torch.Tensor) -> torch.Tensor:
        return model(pixels.to(DEVICE) / 127.5 - 1).logits

    def forward(batch: list[torch.Tensor]) -> tuple[torch.Tensor, int]:
        pixels, labels = batch
        return torch.nn.functional.cross_entropy(classify(pixels), labels.to(DEVICE)), len(labels)

    if not train(model, images(options.data, "train"), options, forward):
        return {}
    validation = images(options.data, "t10k")
    with torch.no_grad():
        logits = torch.cat([classify(pixels).cpu() for pixels, _ in DataLoader(validation, batch_size=250)])
    labels = validation.tensors[1]
    return {"loss": torch.nn.functional.cross_entropy(logits, labels).item(),
            "accuracy": (logits.argmax(1) == labels).float().mean().item()}


if __name__ == "__main__":
    for name, value in main().items():
        print(f"validation {name} {value:.4f}")
