"""Runs nanochat's pretraining with docs/examples/nanochat.patch: test_nanochat.py --build DIR.

It clones the commit that the patch names, from GitHub or from the repository in NANOCHAT. nanochat only starts a
process group on GPUs, so the test starts one for it."""
import functools
import json
import os
import re
import runpy
import subprocess
import sys
from pathlib import Path

os.environ.update(TORCHDYNAMO_DISABLE="1", NANOCHAT_BASE_DIR=".", WANDB_MODE="disabled")
from recipes import ALPHABET, BATCH, LEARNERS, LENGTH, ROOT, STEPS, RecipeJob, documents, record

# isort: split
from lib.ensemble import check, main
from lib.torch_jobs import torch

# isort: split
import pyarrow
import pyarrow.parquet
import safetensors.torch
import tiktoken
import wandb  # noqa: F401 (each fork would import it again)

PATCH = ROOT / "docs" / "examples" / "nanochat.patch"
RANKS, FILES = 2, 60
TRAINING, HELD_OUT = documents(LENGTH)
# nanochat scales its rates for a batch that is 1,000 times as large, and its weight decay for a much longer run.
OPTIONS = {"device-type": "cpu", "depth": 1, "aspect-ratio": 48, "head-dim": 24, "max-seq-len": LENGTH,
           "window-pattern": "L", "num-iterations": STEPS, "total-batch-size": BATCH * LENGTH, "matrix-lr": 0.32,
           "embedding-lr": 3.2, "unembedding-lr": 0.128, "scalar-lr": 1.6, "weight-decay": 0.003, "eval-every": -1,
           "core-metric-every": -1, "sample-every": -1}


def clone(folder):
    """Leaves the pinned commit in `upstream`, and with the patch in `patched`."""
    commit = re.search(r"git checkout (\w{40})", PATCH.read_text())[1]
    source = os.environ.get("NANOCHAT", "https://github.com/karpathy/nanochat")
    for origin, name in ((source, "upstream"), (folder / "upstream", "patched")):
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", origin, folder / name], check=True, timeout=600)
        subprocess.run(["git", "-C", folder / name, "checkout", "--quiet", commit], check=True)
    subprocess.run(["git", "-C", folder / "patched", "apply", "--unidiff-zero", PATCH], check=True)


def write_assets():
    sys.path.insert(0, os.path.abspath("upstream"))
    from nanochat.tokenizer import RustBPETokenizer

    letters = {letter.encode(): token for token, letter in enumerate(ALPHABET)}
    encoding = tiktoken.Encoding("letters", pat_str=".", mergeable_ranks=letters,
                                 special_tokens={"<|bos|>": len(letters)})
    RustBPETokenizer(encoding, "<|bos|>").save("tokenizer")
    torch.save(torch.tensor([1] * len(letters) + [0]), "tokenizer/token_bytes.pt")
    os.mkdir("base_data_climbmix")
    for number, texts in enumerate([*(TRAINING[file::FILES] for file in range(FILES)), HELD_OUT]):
        pyarrow.parquet.write_table(pyarrow.table({"text": texts}), f"base_data_climbmix/shard_{number:05}.parquet",
                                    row_group_size=len(texts) // RANKS)


def run(tree, **options):
    """Runs the script of a tree, and returns its step count and its last multiplier of the learning rate."""
    sys.path.insert(0, os.path.abspath(tree))
    from nanochat.gpt import GPT

    forward = GPT.forward

    def watched(model, inputs, targets):
        record("".join(ALPHABET[token] for token in row) for row in targets.tolist())
        return forward(model, inputs, targets)

    GPT.forward = watched
    if "RANK" in os.environ:
        torch.distributed.init_process_group("gloo")
        torch.distributed.Work.get_future = lambda work: work  # Gloo's reduce-scatter has none. nanochat only waits.
    sys.argv = ["base_train", *(f"--{name}={value}" for name, value in {**OPTIONS, **options}.items())]
    script = runpy.run_module("scripts.base_train", run_name="__main__")
    return {"steps": script["step"], "multiplier": script["lrm"]}


def learn(ranks):
    return run("patched", **{"device-batch-size": BATCH // LEARNERS // ranks, "model-tag": "job", "learners": LEARNERS})


def validate(export, *tags):
    """Returns the losses of the export and of the checkpoints, in nanochat without the patch."""
    sys.path.insert(0, os.path.abspath("upstream"))
    from nanochat.checkpoint_manager import load_model

    def loss():
        rows = torch.tensor(tokenizer.encode(HELD_OUT, prepend="<|bos|>"))
        return model(rows[:, :-1].contiguous(), rows[:, 1:].contiguous()).item()

    losses = {}
    for tag in tags:
        newest = max(Path("base_checkpoints", tag).glob("meta_*.json"), key=os.path.getmtime)
        model, tokenizer, _ = load_model("base", torch.device("cpu"), phase="eval", model_tag=tag,
                                         step=json.loads(newest.read_text())["step"])
        losses[tag] = loss()
    model.load_state_dict(safetensors.torch.load_file(export / "model.safetensors"))
    return {**losses, "export": loss()}


def test_a_disturbed_job_matches_nanochat_alone(build):
    with RecipeJob(build) as job:
        clone(job.folder)
        job.call(write_assets)
        job.fork("alone", functools.partial(run, "upstream", **{"device-batch-size": BATCH, "model-tag": "alone"}))
        export, learners = job.train(functools.partial(learn, 1))
        job.result("alone", 600)
        losses = job.call(functools.partial(validate, export, "job", "alone"), 600)
        job.judge("nanochat", TRAINING, losses["export"], losses["alone"])
        check(losses["job"] == losses["export"], f"nanochat's last checkpoint is not the export: {losses}")
        check(all(one["steps"] > STEPS / 2 and one["multiplier"] < 0.1 for one in learners), f"{learners}")


def test_learners_of_two_ranks_are_replaced_and_resumed(build):
    with RecipeJob(build) as job:
        clone(job.folder)
        job.call(write_assets)
        export, _ = job.train(functools.partial(learn, RANKS), RANKS, is_brief=True)
        job.check_shares()
        losses = job.call(functools.partial(validate, export, "job"), 600)
        check(losses["job"] == losses["export"], f"nanochat's last checkpoint is not the export: {losses}")


if __name__ == "__main__":
    main([test_a_disturbed_job_matches_nanochat_alone, test_learners_of_two_ranks_are_replaced_and_resumed])
