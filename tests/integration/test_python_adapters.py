#!/usr/bin/env python3
"""A PEFT adapter that is exported from the syncer's state opens in PEFT, as the model that the learner ended with."""
import functools
import os
import pathlib
import random

os.environ["HF_HUB_OFFLINE"] = "1"
from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, shard, torch

# isort: split
import peft
from transformers import LlamaConfig, LlamaForCausalLM

STEPS, TASK = 6, {"task_type": "CAUSAL_LM"}


def base(words=32):
    torch.manual_seed(0)
    folder = f"base-{os.getpid()}"
    LlamaForCausalLM(LlamaConfig(vocab_size=words, hidden_size=16, intermediate_size=16, num_hidden_layers=1,
                                 num_attention_heads=2)).save_pretrained(folder)
    return LlamaForCausalLM.from_pretrained(folder)


def lora(words=32, name="default", **options):
    return peft.get_peft_model(base(words), peft.LoraConfig(**{"r": 4, "lora_alpha": 16, **TASK, **options}), name)


def with_flag(model, part, requires_grad):
    for name, tensor in model.named_parameters():
        tensor.requires_grad = requires_grad if part in name else tensor.requires_grad
    return model


def added_by_transformers():
    model = base()
    model.add_adapter(peft.LoraConfig(r=4, **TASK))
    return model


VARIANTS = {
    "DoRA with a trained head": lambda: lora(use_dora=True, modules_to_save=["lm_head"]),
    "another name and no task": lambda: lora(name="mine", task_type=None),
    "large embeddings as targets": lambda: lora(4096, target_modules=["embed_tokens", "lm_head"]),
    "a frozen factor": lambda: with_flag(lora(), "lora_A", False),
    "unfrozen norms": lambda: with_flag(lora(), "norm", True),
    "add_adapter": added_by_transformers,
    "IA3": lambda: peft.get_peft_model(base(), peft.IA3Config(**TASK)),
    "VeRA": lambda: peft.get_peft_model(base(), peft.VeraConfig(r=4, **TASK)),
    "prompt tuning": lambda: peft.get_peft_model(base(), peft.PromptTuningConfig(num_virtual_tokens=2, **TASK)),
}


class LargeTokenizer:
    """Its vocabulary is more than the syncers take, as is usual beside an adapter."""

    def save_pretrained(self, folder):
        pathlib.Path(folder, "tokenizer_config.json").write_text("{}")
        pathlib.Path(folder, "tokenizer.json").write_bytes(random.Random(0).randbytes(1 << 17))


def loss_of(model):
    rows = torch.arange(16).view(2, 8)
    return model(input_ids=rows, labels=rows).loss


def train(make, is_local=False):
    """Returns the loss before and after training."""
    if not is_local:
        del os.environ["DILOCO_RUN"]
    model = make()
    first = loss_of(model).item()
    model = shard(model) if "RANK" in os.environ else model
    optimizer = torch.optim.AdamW([tensor for tensor in model.parameters() if tensor.requires_grad], lr=0.03)
    with diloco.Learner(model, data=False, optimizer=optimizer,
                        tokenizer=None if is_local else LargeTokenizer()) as learner:
        while not learner.ended:
            loss_of(model).backward()
            optimizer.step()
            optimizer.zero_grad()
            learner.step(tokens=1)
    return first, loss_of(model).item()


def check_opens(job, losses, what):
    def opened():
        has_task = peft.PeftConfig.from_pretrained("final").task_type is not None
        kind = peft.AutoPeftModelForCausalLM if has_task else peft.AutoPeftModel
        return loss_of(kind.from_pretrained("final")).item()

    (first, last), found = losses, job.call(opened)
    check(abs(found - last) < 1e-5 < abs(first - last) / 10, f"{what}: {found}, after training from {first} to {last}")


def test_lora_opens_and_spares_another_adapter(build):
    with Job(build, STEPS, learners=1) as job:
        job.call(lambda: lora(lora_alpha=1).save_pretrained("final"))
        others = {f"{path.name}.edited": path.read_bytes() for path in job.folder.glob("final/adapter_*")}
        losses = job.train(functools.partial(train, lora))
        for _ in range(2):
            check(all(".default." in name for name in job.export()), "model.safetensors lacks the state dict's names")
        check_opens(job, losses, "LoRA")
        kept = {path.name: path.read_bytes() for path in job.folder.glob("final/*.edited*")}
        check(kept == others and len(kept) == 2, f"{list(kept)}")


def test_other_kinds_open(build):
    for what, make, ranks in [*((*variant, 1) for variant in VARIANTS.items()), ("FSDP2", lora, 2)]:
        with Job(build, STEPS, learners=1) as job:
            losses = job.train(functools.partial(train, make), ranks=ranks)
            job.export()
            check_opens(job, losses, what)


def test_a_local_run_has_one_adapter(build):
    with Job(build, STEPS, learners=1) as job:
        losses = job.train(lambda: train(lambda: lora(target_modules="all-linear"), is_local=True))
        job.export(as_local_run=True)
        check_opens(job, losses, "LoRA")
        check("warn" not in job.export_log, job.export_log)


def test_a_computed_adapter_is_reported_and_does_not_open(build):
    config = peft.PromptEncoderConfig(num_virtual_tokens=2, encoder_hidden_size=8, **TASK)
    with Job(build, STEPS, learners=1) as job:
        job.train(lambda: train(lambda: peft.get_peft_model(base(), config)))
        check("will not open in PEFT" in job.log("learner.0"), job.log("learner.0"))
        check(job.export() and not list(job.folder.glob("final/adapter_*")), job.export_log)


if __name__ == "__main__":
    main([test_lora_opens_and_spares_another_adapter, test_other_kinds_open, test_a_local_run_has_one_adapter,
          test_a_computed_adapter_is_reported_and_does_not_open])
