"""Runs `torchtitan.train` with recipes from diloco.torchtitan.configure: test_torchtitan.py --build DIR.

torchtitan does not support CPUs, so its device module, attention kernel and gradient scaling are replaced."""
import functools
import json
import os
import runpy
import sys
from pathlib import Path
from unittest import mock

os.environ.update(TORCHDYNAMO_DISABLE="1", HF_HUB_OFFLINE="1")
from recipes import ALPHABET, BATCH, LEARNERS, LENGTH, STEPS, VALIDATION, RecipeJob, documents, record

# isort: split
from lib.ensemble import check, main
from lib.torch_jobs import Job, check_close, torch

# isort: split
import grain
import safetensors.torch
import tokenizers
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import StateDictOptions, get_model_state_dict, set_model_state_dict
from torchtitan.tools import utils

utils.device_type, utils.get_local_device = "cpu", lambda: torch.device("cpu")
utils.device_module = mock.Mock(get_device_name=lambda _: "cpu", memory_stats=lambda _: {}, current_device=lambda: 0,
                                get_device_properties=lambda _: mock.Mock(total_memory=1 << 30))

from diloco._optim import family
from diloco.torchtitan import configure
from torchtitan import train
from torchtitan.components.checkpointer import CheckpointManager
from torchtitan.components.data import dataset, packing, sources, text_datasets
from torchtitan.components.loss import CrossEntropyLoss
from torchtitan.components.optim.ema import EMA
from torchtitan.models.common.attention.attention import VarlenInnerAttention
from torchtitan.models.llama3 import flavors
from torchtitan.trainer import Trainer
from torchtitan_recipes.tests.models.llama3 import llama3_debugmodel

WORDS = [*ALPHABET, "<s>", "</s>"]
VOCABULARY, WIDTH, HEADS, RANKS, SHARDS = 32, 48, 2, 2, 60
WHOLE = StateDictOptions(full_state_dict=True, strict=True)
TRAINING, HELD_OUT = documents(LENGTH - 1)


@functools.wraps(VarlenInnerAttention.forward)  # torchtitan looks at the names of the arguments.
def attention(_self, *projections, scale=None, **_):
    by_document = (projection.unflatten(0, (-1, LENGTH)).transpose(1, 2) for projection in projections)
    result = torch.nn.functional.scaled_dot_product_attention(*by_document, is_causal=True, scale=scale)
    return result.transpose(1, 2).flatten(0, 1)


def tiny(batch, path="training.jsonl"):
    """The debug recipe with a smaller model, for `batch` documents per rank."""
    config = llama3_debugmodel(seq_len=LENGTH)
    model, training = config.model, config.training
    rope = flavors.ComplexRoPE.Config(dim=WIDTH // HEADS, max_context_length=LENGTH)
    model.layers = flavors._build_llama3_layers(n_layers=1, dim=WIDTH, n_heads=HEADS, hidden_dim=2 * WIDTH, rope=rope,
                                                attn_backend="varlen",
                                                enable_sp=config.parallelism.enable_sequence_parallel)
    model.dim = model.tok_embeddings.embedding_dim = model.norm.normalized_shape = model.lm_head.in_features = WIDTH
    model.vocab_size = model.tok_embeddings.num_embeddings = model.lm_head.out_features = VOCABULARY
    config.loss, config.activation_remat = CrossEntropyLoss.Config(global_vocab_size=VOCABULARY), None
    training.num_tokens_per_microbatch_per_dp_rank, training.steps = batch * LENGTH, STEPS
    training.disable_cuda_graphs, training.mixed_precision_param = True, "float32"
    config.optim.optimizer.optimizers[0].lr, config.optim.lr_scheduler.warmup_steps = 0.01, 30
    config.dataloader.dataset = packing.ConcatThenSplitPackingConfig(dataset=dataset.SingleDatasetConfig(
        source=sources.IndexedJsonlSource.Config(patterns=(path,)), processor=text_datasets.TextProcessor.Config()))
    config.dataloader.shuffle, config.dataloader.max_num_documents = True, batch
    config.dataloader.read_options = grain.ReadOptions(num_threads=0, prefetch_buffer_size=0)
    config.hf_assets_path, config.metrics.log_freq = "tokenizer", 100
    config.debug.seed, config.debug.enable_structured_logging = 1, False
    config.comm.train_timeout_seconds = 600
    config.checkpointer = CheckpointManager.Config()
    return config


def alone():
    """Outside a job, the configured recipe is torchtitan's."""
    config = configure(tiny(BATCH), shards=SHARDS)
    config.dump_folder = "alone"
    return config


def sharded():
    return configure(tiny(BATCH // LEARNERS // torch.distributed.get_world_size()), shards=SHARDS)


def whole_stream():
    config = tiny(1)
    config.training.num_tokens_per_train_step = 2 * RANKS * LENGTH
    config.optim.ema, config.checkpointer = EMA.Config(decays=[0.9]), None
    return configure(config)


def write_assets(folder):
    (folder / "tokenizer").mkdir()
    tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE({word: i for i, word in enumerate(WORDS)}, []))
    tokenizer.save(str(folder / "tokenizer" / "tokenizer.json"))
    (folder / "tokenizer" / "tokenizer_config.json").write_text(json.dumps({"bos_token": "<s>", "eos_token": "</s>"}))
    for name, texts in (("training", TRAINING), ("validation", HELD_OUT)):
        (folder / f"{name}.jsonl").write_text("\n".join(json.dumps({"text": text}) for text in texts))


def prepare_cpu():
    VarlenInnerAttention.forward = attention
    torch.distributed.fsdp.FSDPModule.set_gradient_divide_factor = lambda *_: None  # Gloo cannot scale a sum.
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    alone_options = {} if "RANK" in os.environ else {"store": torch.distributed.HashStore(), "rank": 0, "world_size": 1}
    torch.distributed.init_process_group("gloo", **alone_options)


def run(recipe):
    """Runs torchtitan's entry point, and returns how it ended."""
    engine_class, seen = Trainer.engine_cls, {}
    forward_backward = engine_class.forward_backward

    def watched(engine, *, microbatch_groups, **options):
        rows = [row for group in microbatch_groups for one in group for row in one.input.view(-1, LENGTH).tolist()]
        record("".join(WORDS[token] for token in row[1:]) for row in rows if WORDS[row[0]] == "<s>")
        seen.update(engine=engine, rate=engine.optim.lr_schedulers.get_host_lrs_per_scheduler()[0][0])
        seen.setdefault("first_step", engine.num_completed_steps)
        return forward_backward(engine, microbatch_groups=microbatch_groups, **options)

    prepare_cpu()
    engine_class.forward_backward = watched
    sys.argv = ["train", "--module", __name__, "--config", recipe.__name__]
    with mock.patch("torch.distributed.destroy_process_group"):
        train.main()
    engine = seen.pop("engine")
    if engine.learner is not None:
        weights = get_model_state_dict(engine.model_parts[0], options=WHOLE)
        torch.save(weights, f"{os.environ['DILOCO_UID']}.{torch.distributed.get_rank()}.pt")
        seen["peer"] = engine.learner.info.recovered_from
        seen["loss"] = torch.distributed.get_world_size() * engine.loss.item()
    return {**seen, "schedule": engine.optim.lr_schedulers.state_dict()["last_epoch"]}


def validate(export):
    """Returns the losses of the export and of the checkpoints, in a trainer that knows nothing of the job."""
    prepare_cpu()
    config = tiny(VALIDATION, "validation.jsonl")
    config.optim.optimizer.optimizers[0].lr = 0.0
    trainer = config.build()
    model, batch = trainer.engine.model_parts[0], next(iter(trainer.dataloader))

    def loss(weights):
        set_model_state_dict(model, weights, options=WHOLE)
        trainer.train_step(trainer.microbatch_generator([batch]))
        return trainer.engine.loss.item()

    def newest(folder):
        weights = {name: torch.empty(value.shape) for name, value in model.state_dict().items()}
        dcp.load(weights, checkpoint_id=max(Path(folder).glob("step-*"), key=os.path.getmtime))
        return weights

    losses = {"export": loss(safetensors.torch.load_file(export / "model.safetensors")),
              "checkpoint": loss(newest("outputs/checkpoint/result")), "alone": loss(newest("alone/checkpoint"))}
    trainer.close()
    return losses


def load_converted(export):
    """Starts the next stage from an export."""
    sys.argv = ["to_dcp", str(export), "converted"]
    runpy.run_module("diloco.to_dcp", run_name="__main__")
    prepare_cpu()
    config = tiny(1)
    config.checkpointer = CheckpointManager.Config(folder="next", initial_load_path=os.path.abspath("converted"))
    trainer = config.build()
    check(trainer.engine.load_checkpoint(), "nothing was loaded")
    check(family.is_builtin(trainer.engine.optim.optimizers), "every start would take trial steps")
    torch.save(get_model_state_dict(trainer.engine.model_parts[0], options=WHOLE), "loaded.pt")
    trainer.close()


def test_a_disturbed_job_matches_torchtitan_alone(build):
    with RecipeJob(build) as job:
        write_assets(job.folder)
        job.fork("alone", functools.partial(run, alone))
        export, learners = job.train(functools.partial(run, sharded))
        check(job.result("alone", 600)["schedule"] == STEPS, "outside a job, training.steps ends the training")
        losses = job.call(functools.partial(validate, export), 600)
        job.judge("torchtitan", TRAINING, losses["export"], losses["alone"])
        check(losses["checkpoint"] == losses["export"], f"torchtitan's last checkpoint is not the export: {losses}")
        check(all(one["first_step"] > STEPS / 2 and one["rate"] < 0.0005 for one in learners), f"{learners}")


def test_learners_of_two_ranks_are_replaced_and_resumed(build):
    with RecipeJob(build) as job:
        write_assets(job.folder)
        export, learners = job.train(functools.partial(run, sharded), RANKS, is_brief=True)
        job.check_shares()
        check(all(one["first_step"] > 0 for one in learners), f"{learners}")
        check_close(safetensors.torch.load_file(export / "model.safetensors"), torch.load(job.folder / "resumed1.0.pt"),
                    "the export")


def test_learners_share_the_whole_stream(build):
    with Job(build, fragments=4, interval=4, warmup={"steps": 0}) as job:
        write_assets(job.folder)
        for number, name in enumerate(("first", "second")):
            job.fork_learner(name, number, functools.partial(run, whole_stream), ranks=RANKS)
            seen = job.until(lambda n=number: (now := job.learner(n))["pushesMerged"] >= 10 and now, "ten pushes")
            check(seen["tokens"] == 2 * RANKS * LENGTH * seen["step"], f"{seen}")
        job.post("/finish")
        second = job.result("second.0")
        check(second["peer"] == 0 and second["schedule"] >= seen["step"] + 10 and second["loss"] < 3, f"{second}")
        log = job.log("second.0")
        check("starts over" not in log and "trains the model too" not in log, "the moving average was not handed over")
        check_close(job.export(), job.load("second.0.pt"), "the export")
        job.call(functools.partial(load_converted, job.folder / "final"))
        check_close(job.load("loaded.pt"), job.load("second.0.pt"), "the converted export")
        texts = [text for path in job.folder.glob("*.seen") for text in path.read_text().split()]
        check(len(set(texts)) == len(texts) >= 160, f"{len(set(texts))} of {len(texts)} documents are distinct")


def test_configure_refuses_what_it_would_change(_build):
    mixed = tiny(1)
    mixed.dataloader.dataset = packing.ConcatThenSplitPackingConfig(dataset=dataset.DatasetMixConfig(
        datasets=(dataset.WeightedDataset(dataset=mixed.dataloader.dataset.dataset),)))
    for config, words in ((mixed, "DatasetMixConfig"), (configure(mixed), "derive your trainer")):
        try:
            configure(config, shards=SHARDS)
        except (TypeError, ValueError) as error:
            check(words in str(error), f"{error}")
        else:
            check(False, f"no error about {words}")


if __name__ == "__main__":
    main([test_a_disturbed_job_matches_torchtitan_alone, test_learners_of_two_ranks_are_replaced_and_resumed,
          test_learners_share_the_whole_stream, test_configure_refuses_what_it_would_change])
