"""Fine-tunes with LLaMA-Factory or Axolotl from a configuration file: test_tools.py --build DIR llamafactory|axolotl.

Each tool needs its own environment (test_libraries.sh)."""
import collections
import functools
import importlib
import json
import os
import pathlib
import random
import runpy
import sys
import time
from unittest import mock

os.environ.update(HF_HUB_OFFLINE="1", HF_HOME="cache", DO_NOT_TRACK="1", TORCHDYNAMO_DISABLE="1")
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main
from lib.torch_jobs import Job, refusal, torch

# isort: split
import datasets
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
        saved = sorted(path.parent.name for depth in ("", "*/")
                       for path in job.folder.glob(f"out/{depth}*model.safetensors"))
        check(saved == ["learner-1", "out"], f"the tool has saved in {saved}")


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


def write_texts_to_pack(count):
    """Returns their tokens. With its end token, each has 8, 16 or 24."""
    draw, texts = random.Random(0), set()
    while len(texts) < count:
        texts.add(" ".join(draw.choices(WORDS, k=draw.choice((7, 15, 23)))))
    pathlib.Path("packed.jsonl").write_text("\n".join(json.dumps({"text": text}) for text in sorted(texts)))
    return sum(len(text.split()) + 1 for text in texts)


def run_with_ranks(settings):
    """Notes the texts that the model trains on. Each start prepares its dataset on a disk of its own, as a pod does."""
    def note(module, arguments):
        if isinstance(module, torch.nn.Embedding) and torch.is_grad_enabled():
            with open(f"{os.getpid()}.seen", "a") as file:
                for row in arguments[0].tolist():
                    text = "".join("\n" if token == 1 else chr(ord("a") + token) for token in row if token)
                    print(text, end="", file=file)

    def keep_pace(*_):
        """The budget must last until the others have started."""
        pathlib.Path(f"steps-{uid}").touch()
        while not all(os.path.exists(f"steps-{other}") for other in ("first", "second")):
            time.sleep(0.05)
        time.sleep(3 if os.path.exists("slow") else 0.05)

    uid = os.environ["DILOCO_UID"]
    os.environ["ACCELERATE_USE_CPU"] = "1"
    torch.distributed.init_process_group("gloo")
    torch.nn.modules.module.register_module_forward_pre_hook(note)
    register_optimizer_step_post_hook(keep_pace)
    name = f"{uid}.{os.environ['RANK']}.yaml"
    pathlib.Path(name).write_text(json.dumps(SHARED | settings | {"dataset_prepared_path": f"prepared-{uid}"}))
    sys.argv = ["axolotl.cli.train", name]
    # With several ranks, Axolotl takes GPUs for granted.
    mock.patch.multiple(torch.cuda, set_device=mock.DEFAULT, can_device_access_peer=mock.DEFAULT,
                        current_device=lambda: "cpu").start()
    mock.patch("axolotl.loaders.model.ModelLoader._set_device_map_config",
               lambda loader: loader.model_kwargs.update(torch_dtype=torch.float32)).start()
    save = datasets.Dataset.save_to_disk  # Its spawned process would import all libraries again.
    datasets.Dataset.save_to_disk = lambda dataset, path, **_: save(dataset, path)
    runpy.run_module("axolotl.cli.train", run_name="__main__")


def test_axolotl_with_packing_and_two_ranks(build):
    """Its defaults otherwise: no seed, and a prefetch factor of 256. One of two learners is preempted."""
    for module in ("axolotl.cli.train", "axolotl.core.builders"):
        importlib.import_module(module)
    settings = {"base_model": "base", "plugins": ["diloco.axolotl.Plugin"], "micro_batch_size": 1, "sequence_len": 64,
                "gradient_accumulation_steps": 1, "datasets": [{"path": "packed.jsonl", "type": "completion"}],
                "sample_packing": True, "pad_to_sequence_len": True, "dataset_num_proc": 1, "save_strategy": "no"}
    texts, script = 3000, functools.partial(run_with_ranks, settings)
    with Job(build) as job:
        budget = job.call(functools.partial(write_texts_to_pack, texts))
    with Job(build, budget) as job:
        job.call(write_assets)
        job.call(functools.partial(write_texts_to_pack, texts))
        os.environ["DILOCO_JOB_FILE"] = str(job.job_file)
        job.fork_learner("first", 0, script, ranks=2)
        job.fork_learner("second", 1, script, ranks=2)
        job.until(lambda: job.status()["tokens"] > 0.3 * budget, "a third of the budget", 600)
        (job.folder / "slow").touch()
        second = [job.processes.pop(f"second.{rank}") for rank in range(2)]
        for process in second:
            process.terminate()
        job.until(lambda: all(process.poll() is not None for process in second), "the end of the second learner")
        job.fork_learner("third", 1, script, ranks=2)
        job.until((job.folder / "steps-third").exists, "the replacement's first step", 600)
        (job.folder / "slow").unlink()
        for name in ("first.0", "first.1", "third.0", "third.1"):
            job.result(name, 600)
        job.wait_exit("syncer-0", 60)
        status = json.loads((job.folder / "state-0/status.json").read_text())
        seen = collections.Counter(text for path in job.folder.glob("*.seen") for text in path.read_text().split())
        found = f"{len(seen)} of {texts} texts, {seen.total()} in all; {status['audit']['summary']}"
        print(found, flush=True)
        check("instead of 256" in job.log("first.0"), "the test's loader does not read far ahead")
        check(0.97 * texts <= len(seen) <= texts and seen.total() <= 1.1 * texts, found)
        check("data" not in status["audit"].get("warnings", {}), status["audit"])


if __name__ == "__main__":
    main([test_llamafactory, test_axolotl, test_axolotl_with_packing_and_two_ranks])
