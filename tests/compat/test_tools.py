"""Fine-tunes with LLaMA-Factory or Axolotl from a configuration file: test_tools.py --build DIR llamafactory|axolotl.

Each tool needs its own environment (test_libraries.sh)."""
import functools
import importlib
import json
import os
import pathlib
import runpy
import sys
import time

os.environ.update(HF_HUB_OFFLINE="1", HF_HOME="cache", DO_NOT_TRACK="1", TORCHDYNAMO_DISABLE="1")
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main
from lib.torch_jobs import Job, refusal, torch

# isort: split
import peft
import tokenizers
import transformers
from torch.optim.optimizer import register_optimizer_step_post_hook

WORDS = list("abcdefghijklm")
TEXTS = [" ".join(WORDS[(first + at) % len(WORDS)] for at in range(14)) for first in range(520)]
SHARED = {"output_dir": "out", "learning_rate": 0.01, "logging_steps": 20, "bf16": False, "fp16": False}


def write_assets():
    vocabulary = {word: number for number, word in enumerate(["<pad>", "</s>", "<unk>", *WORDS])}
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel(vocabulary, "<unk>"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="<pad>", eos_token="</s>",
                                         unk_token="<unk>").save_pretrained("base")
    transformers.LlamaForCausalLM(transformers.LlamaConfig(
        vocab_size=len(vocabulary), hidden_size=32, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2,
        initializer_range=0.2, pad_token_id=0, eos_token_id=1, bos_token_id=None)).save_pretrained("base")
    rows = (json.dumps({"instruction": text[:1], "input": "", "output": text[2:], "text": text}) for text in TEXTS)
    pathlib.Path("texts.jsonl").write_text("\n".join(rows))
    pathlib.Path("dataset_info.json").write_text(json.dumps({"texts": {"file_name": "texts.jsonl"}}))


def run(module, settings):
    name = f"{os.environ['DILOCO_UID']}.yaml"
    pathlib.Path(name).write_text(json.dumps(SHARED | settings))
    pause = 6 if name == "first.yaml" else 0.5  # The budget must last until the others have started.
    register_optimizer_step_post_hook(lambda *_: time.sleep(0.01 if os.path.exists("hurry") else pause))
    sys.argv = [module, name]
    runpy.run_module(module, run_name="__main__")


def exported_loss(is_adapter):
    model = transformers.AutoModelForCausalLM.from_pretrained("base" if is_adapter else "final")
    model = peft.PeftModel.from_pretrained(model, "final") if is_adapter else model
    rows = torch.tensor(transformers.AutoTokenizer.from_pretrained("base")(TEXTS[:13]).input_ids)
    return model(rows, labels=rows).loss.item()


def check_tool(build, module, settings, is_adapter):
    """One of two learners is preempted, and starts again in the folders that it has left."""
    def start(uid, number):
        job.fork_learner(uid, number, functools.partial(run, module, settings))
        job.until(lambda: any(one["uid"] == uid and one["step"] for one in job.status()["learners"]), uid)

    with Job(build, 400 * 4 * 16) as job:
        job.call(write_assets)
        os.environ["DILOCO_JOB_FILE"] = str(job.job_file)
        start("first", 0)
        start("second", 1)
        second = job.processes.pop("second.0")
        second.terminate()
        job.until(lambda: second.poll() is not None, "the end of the second learner")
        start("third", 1)
        (job.folder / "hurry").touch()
        job.result("first.0")
        job.result("third.0")
        job.export(as_local_run=True)
        loss = job.call(functools.partial(exported_loss, is_adapter))
        check(loss < 0.5, f"the export has a loss of {loss}, and chance gives 2.6")
        saved = sorted(path.parent.name for path in job.folder.glob("out/*/*model.safetensors"))
        check(saved == ["learner-0", "learner-1"], f"the tool has saved in {saved}")


def check_refusal(build, module, settings, word):
    with Job(build) as job:
        check(word in job.train(lambda: refusal(lambda: run(module, settings))), word)


def test_llamafactory(build):
    importlib.import_module("llamafactory.train.tuner")
    settings = {"model_name_or_path": "base", "stage": "sft", "do_train": True, "dataset": "texts", "dataset_dir": ".",
                "template": "empty", "per_device_train_batch_size": 4, "report_to": "none", "disable_tqdm": True}
    for kind in ("lora", "full"):
        check_tool(build, "diloco.llamafactory", settings | {"finetuning_type": kind}, kind == "lora")
    check_refusal(build, "diloco.llamafactory", settings | {"stage": "ppo"}, "ppo")


def test_axolotl(build):
    for module in ("axolotl.cli.train", "axolotl.core.builders"):
        importlib.import_module(module)
    settings = {"base_model": "base", "plugins": ["diloco.axolotl.Plugin"], "micro_batch_size": 4, "sequence_len": 16,
                "gradient_accumulation_steps": 1, "datasets": [{"path": "texts.jsonl", "type": "completion"}],
                "pad_to_sequence_len": True, "dataset_num_proc": 1, "auto_resume_from_checkpoints": True,
                "dataset_prepared_path": "prepared"}
    lora = {"adapter": "lora", "lora_r": 8, "lora_alpha": 16, "lora_dropout": 0.0, "lora_target_linear": True,
            **{f"lora_{part}_kernel": False for part in ("mlp", "qkv", "o")}}  # These need a GPU.
    check_tool(build, "axolotl.cli.train", settings | lora, is_adapter=True)
    check_refusal(build, "axolotl.cli.train", settings | lora | {"relora": True}, "relora")


if __name__ == "__main__":
    main([test_llamafactory, test_axolotl])
