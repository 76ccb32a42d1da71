#!/usr/bin/env python3
"""A small Llama with the Trainer of Hugging Face's transformers. Run it alone, or as the learners of a job:

    python3 train_trainer.py
    diloco run train.yaml -- python3 train_trainer.py

The lines marked with (+) make it a learner. Outside a job they do nothing."""
import sys

import torch
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments

import diloco  # (+)
from text import LENGTH, VOCABULARY, Text


def collate(items):
    tokens = torch.stack(items)[:, :LENGTH]
    return {"input_ids": tokens, "labels": tokens}


def main():
    model = LlamaForCausalLM(LlamaConfig(
        vocab_size=VOCABULARY, hidden_size=96, intermediate_size=256, num_hidden_layers=3, num_attention_heads=4,
        max_position_embeddings=LENGTH))
    trainer = Trainer(
        model=model,
        args=TrainingArguments(
            output_dir="trained", num_train_epochs=1, per_device_train_batch_size=8, learning_rate=0.003, warmup_steps=50,
            lr_scheduler_type="cosine", logging_steps=50, save_steps=500, disable_tqdm=True, report_to=[]),
        train_dataset=Text(*sys.argv[1:]),
        data_collator=collate,
        callbacks=[diloco.TrainerCallback()],  # (+)
    )
    trainer.train()
    trainer.save_model()


if __name__ == "__main__":
    main()
