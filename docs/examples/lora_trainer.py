#!/usr/bin/env python3
"""Fine-tunes a Hugging Face model on a text file, with LoRA and the Trainer:

    diloco run lora.yaml -- python3 lora_trainer.py HuggingFaceTB/SmolLM2-135M-Instruct notes.txt

The lines marked with (+) were added for the job. The script also runs alone."""
import argparse
import json
import pathlib

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments, default_data_collator

import diloco  # (+)

LENGTH, HELD_OUT = 64, 16


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("model", help="a name on Hugging Face, or a folder")
    parser.add_argument("text", type=pathlib.Path)
    options = parser.parse_args()
    tokenizer = AutoTokenizer.from_pretrained(options.model)
    tokens = torch.tensor(tokenizer(options.text.read_text(encoding="utf-8"))["input_ids"])
    items = [{"input_ids": item, "labels": item} for item in tokens.unfold(0, LENGTH, LENGTH)]
    model = get_peft_model(AutoModelForCausalLM.from_pretrained(options.model, dtype=torch.float32),
                           LoraConfig(task_type="CAUSAL_LM", r=8, lora_alpha=16))
    job = diloco.TrainerCallback()  # (+)
    trainer = Trainer(
        model=model,
        args=TrainingArguments(output_dir="trained", per_device_train_batch_size=2, learning_rate=0.001,
                               logging_steps=20, save_strategy="no", disable_tqdm=True, report_to=[]),
        train_dataset=items[HELD_OUT:],
        eval_dataset=items[:HELD_OUT],
        data_collator=default_data_collator,
        processing_class=tokenizer,
        callbacks=[job],  # (+)
    )
    trainer.train()
    loss = trainer.evaluate()["eval_loss"]
    if job.learner is None or job.learner.is_main:  # (+)
        (diloco.results_dir() / "eval.json").write_text(json.dumps({"loss": loss}) + "\n")  # (+)


if __name__ == "__main__":
    main()
