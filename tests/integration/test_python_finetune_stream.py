#!/usr/bin/env python3
"""Fine-tunes distilbert/distilgpt2 on streamed Parquet files with `diloco run`, and evaluates the exported model."""
import os
import pathlib
import sqlite3
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import hub_timeout  # noqa: F401

# isort: split
import pyarrow.parquet
import torch
from huggingface_hub import hf_hub_download
from transformers import AutoModelForCausalLM, AutoTokenizer

sys.path.insert(0, str(pathlib.Path(__file__).parent))
import lib.warm  # noqa: F401  (It keeps the modules in lib/ from hiding installed packages.)
from lib.ensemble import TEXT, check, main
from test_run import Run

ROOT = pathlib.Path(__file__).resolve().parents[2]
MODEL, REVISION, FILES = "distilbert/distilgpt2", "2290a62682d06624634c1f46a6ad5be0f47f38aa", 16
JOB = {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "tuned"},
       "spec": {"training": {"tokenBudget": 10 * 64}, "sync": {"warmup": {"steps": 0}}, "learners": {"replicas": 2}}}


def download_model():
    """Returns the folder of the pinned revision."""
    names = ("config.json", "generation_config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json",
             "vocab.json", "merges.txt")
    paths = [hf_hub_download(MODEL, name, revision=REVISION) for name in names]
    return os.path.dirname(paths[0])


@torch.no_grad()
def loss_of(name, texts):
    tokens = AutoTokenizer.from_pretrained(name)(" ".join(texts), return_tensors="pt")["input_ids"][0, :128].view(4, 32)
    model, loaded = AutoModelForCausalLM.from_pretrained(name, output_loading_info=True)
    check(not loaded["missing_keys"], f"{name} lacks {loaded['missing_keys']}")
    return model(tokens, labels=tokens).loss.item()


def test_exported_model_has_learned_the_stream(build):
    os.environ["PYTHONPATH"] = str(ROOT / "worker" / "python")
    model = download_model()
    run = Run(build, JOB, ["--", sys.executable, str(ROOT / "docs" / "examples" / "finetune_stream.py"), model,
                           "*.parquet", "--length", "32", "--batch", "2", "--rate", "2e-4"])
    lines = (run.folder / TEXT).read_text().splitlines()
    held_out, training = lines[:20], lines[20:]
    for file in range(FILES):
        pyarrow.parquet.write_table(pyarrow.table({"text": training[file::FILES]}), run.folder / f"{file}.parquet")
    before = loss_of(model, held_out)
    with run:
        run.exit(600)
        final, own = (loss_of(folder, held_out) for folder in (run.dir / "final", run.folder / "tuned"))
        print(f"held-out loss: {before:.3f} before, {final:.3f} exported, {own:.3f} as the script has saved it")
        check(final < before - 0.8 and abs(final - own) < 0.02, "the export is not the fine-tuned model")
        tape = sqlite3.connect(next(run.dir.rglob("tape.db")))
        batches = tape.execute("SELECT sum(counted) FROM leases").fetchone()[0]
        check(8 <= batches <= 16, f"the ledger counts {batches} batches, with a budget of 10")


if __name__ == "__main__":
    main([test_exported_model_has_learned_the_stream])
