#!/usr/bin/env python3
"""Trains a small mixture of experts with the DeepSeek-V3 architecture on text, and reports how evenly it uses them.

    diloco run moe.yaml -- python3 moe.py

Each learner balances its experts by adjusting the routers' biases. These are buffers, which the job averages."""
from __future__ import annotations

import torch
from transformers import DeepseekV3Config, DeepseekV3ForCausalLM

from loop import DEVICE, options_parser, train
from text import VOCABULARY, Text

EXPERTS = 8
BIAS_RATE = 0.005


class Balancer:
    """Counts the tokens that a router sends to each expert, and in training favors the experts that got few."""

    def __init__(self, router: torch.nn.Module) -> None:
        self.counts = torch.zeros(EXPERTS, device=DEVICE)
        router.register_forward_hook(self.count)

    def count(self, router: torch.nn.Module, _inputs: object, outputs: tuple[torch.Tensor, ...]) -> None:
        _logits, _weights, chosen = outputs
        self.counts = torch.bincount(chosen.flatten(), minlength=EXPERTS).float()
        if router.training:
            router.get_buffer("e_score_correction_bias").add_(BIAS_RATE * (self.counts.mean() - self.counts).sign())


def main(arguments: list[str] | None = None) -> dict[str, float]:
    parser = options_parser(batch=4, rate=0.006)
    parser.add_argument("--text", default="/usr/share/dictd/gcide.dict.dz")
    options = parser.parse_args(arguments)
    torch.manual_seed(options.seed)
    model = DeepseekV3ForCausalLM(DeepseekV3Config(
        vocab_size=VOCABULARY, hidden_size=48, num_hidden_layers=2, first_k_dense_replace=0, use_cache=False,
        n_routed_experts=EXPERTS, num_experts_per_tok=2, moe_intermediate_size=32, n_group=1, topk_group=1,
        num_attention_heads=2, num_key_value_heads=2, q_lora_rank=None, kv_lora_rank=32, qk_rope_head_dim=16,
        qk_nope_head_dim=8, v_head_dim=24))
    balancers = [Balancer(layer.mlp.gate) for layer in model.model.layers]

    def forward(batch: torch.Tensor) -> tuple[torch.Tensor, int]:
        inputs, targets = batch[:, :-1].to(DEVICE), batch[:, 1:].to(DEVICE)
        return torch.nn.functional.cross_entropy(model(inputs).logits.flatten(0, 1), targets.flatten()), inputs.numel()

    if not train(model, Text(options.text), options, forward):
        return {}
    validation = Text(options.text, validation=True)
    with torch.no_grad():
        loss, _ = forward(torch.stack([validation[i] for i in range(0, len(validation), len(validation) // 256 + 1)]))
    load = torch.cat([balancer.counts / balancer.counts.mean() for balancer in balancers])  # 1 is an even share.
    return {"loss": loss.item(), "expert_load_min": load.min().item(), "expert_load_max": load.max().item()}


if __name__ == "__main__":
    for name, value in main().items():
        print(f"validation {name} {value:.4f}")
