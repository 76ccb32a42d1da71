"""Runs `torchtitan.train` with recipes from diloco.torchtitan.configure: test_torchtitan.py --build DIR.

torchtitan does not support CPUs, so its device module, attention kernel and gradient scaling are replaced."""
import dataclasses
import functools
import json
import os
import runpy
import sys
from pathlib import Path
from unittest import mock

os.environ.update(TORCHDYNAMO_DISABLE="1", HF_HUB_OFFLINE="1")
import tracker_stores
from recipes import ALPHABET, BATCH, LEARNERS, LENGTH, STEPS, VALIDATION, RecipeJob, documents, judge, record

# isort: split
from lib.ensemble import check, main
from lib.torch_jobs import Job, check_close, diloco, torch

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
from torchtitan.models.qwen3 import flavors as qwen3
from torchtitan.trainer import Trainer
from torchtitan_recipes.tests.models.llama3 import llama3_debugmodel
from torchtitan_recipes.tests.models.qwen3 import ParallelismConfig, qwen3_moe_debug

WORDS = [*ALPHABET, "<s>", "</s>"]
VOCABULARY, WIDTH, HEADS, RANKS, SHARDS = 32, 48, 2, 2, 60
SEED, EXPERTS = 1, 0  # A test may change these for its forks.
WHOLE = StateDictOptions(full_state_dict=True, strict=True)
TRAINING, HELD_OUT = documents(LENGTH - 1)


@functools.wraps(VarlenInnerAttention.forward)  # torchtitan looks at the names of the arguments.
def attention(_self, *projections, scale=None, **_):
    by_document = (projection.unflatten(0, (-1, LENGTH)).transpose(1, 2) for projection in projections)
    result = torch.nn.functional.scaled_dot_product_attention(*by_document, is_causal=True, scale=scale)
    return result.transpose(1, 2).flatten(0, 1)


def dense():
    config = llama3_debugmodel(seq_len=LENGTH)
    rope = flavors.ComplexRoPE.Config(dim=WIDTH // HEADS, max_context_length=LENGTH)
    config.model.layers = flavors._build_llama3_layers(
        n_layers=1, dim=WIDTH, n_heads=HEADS, hidden_dim=2 * WIDTH, rope=rope, attn_backend="varlen",
        enable_sp=config.parallelism.enable_sequence_parallel)
    return config


def mixture():
    config = qwen3_moe_debug(seq_len=LENGTH, parallelism=ParallelismConfig())
    rope = qwen3.CosSinRoPE.Config(dim=WIDTH // HEADS, max_context_length=LENGTH, theta=1e4)
    config.model.layers = qwen3._build_qwen3_moe_layers(
        n_layers=1, dim=WIDTH, n_heads=HEADS, n_kv_heads=HEADS, head_dim=WIDTH // HEADS, moe_hidden_dim=WIDTH,
        num_experts=EXPERTS, top_k=2, rope=rope, attn_backend="varlen", enable_ep=False,
        enable_sp=config.parallelism.enable_sequence_parallel)
    config.optim.lr_scheduler = dense().optim.lr_scheduler
    return config


def tiny(batch, path="training.jsonl"):
    """A debug recipe with a smaller model, for `batch` documents per rank."""
    config = mixture() if EXPERTS else dense()
    model, training = config.model, config.training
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
    config.debug.seed, config.debug.enable_structured_logging = SEED, False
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


def tracked():
    config = sharded()
    config.metrics.enable_wandb, config.metrics.log_freq = True, 1
    return config


def before_the_job():
    """The first half of a schedule of 80 steps."""
    config = tiny(2)
    config.training.steps, config.optim.lr_scheduler.total_steps, config.optim.lr_scheduler.warmup_steps = 40, 80, 4
    config.checkpointer.last_save_model_only = False
    return configure(config, embeddings=["tok_embeddings.weight"])


def continued():
    config = before_the_job()
    config.training.steps = 80
    return config


def continued_in_shards():
    return dataclasses.replace(continued(), shards=SHARDS)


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
        with open(f"{os.environ.get('DILOCO_UID', 'alone')}.{os.environ.get('RANK', 0)}.steps", "a") as steps:
            print(json.dumps([float(engine.optim.optimizers.optimizers[0].param_groups[0]["lr"]), rows]), file=steps)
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


def test_a_disturbed_mixture_of_experts_matches_torchtitan_alone(build):
    outcomes = []
    for seed in range(1, 4):
        with mock.patch.dict(globals(), SEED=seed, EXPERTS=8), RecipeJob(build) as job:
            write_assets(job.folder)
            job.fork("alone", functools.partial(run, alone))
            export, _ = job.train(functools.partial(run, sharded))
            job.result("alone", 600)
            check("stacks of experts: " in job.log("first.0"), job.log("first.0"))
            losses = job.call(functools.partial(validate, export), 600)
            outcomes.append(job.outcome(TRAINING, losses["export"], losses["alone"]))
            print(f"seed {seed}: {outcomes[-1]}", flush=True)
    judge(build, "torchtitan_moe", outcomes)


def outside(recipe, saves=True):
    del os.environ["DILOCO_JOB"]
    if not saves:
        Trainer.engine_cls.save_checkpoint = lambda *_, **__: False
    return run(recipe)


def steps_of(job, uid):
    """Returns the rate of each step, and the documents of all steps and ranks."""
    ranks = [list(map(json.loads, path.read_text().splitlines())) for path in job.folder.glob(f"{uid}.*.steps")]
    return [rate for rate, _ in ranks[0]], [tuple(row) for step in zip(*ranks) for _, rows in step for row in rows]


def test_a_run_continues_in_a_job(build):
    """The job asks for two learners, so its schedule follows the tokens."""
    with Job(build, 40 * RANKS * 2 * LENGTH) as job:
        write_assets(job.folder)
        job.train(functools.partial(outside, before_the_job), "before", RANKS)
        job.train(functools.partial(outside, continued, saves=False), "reference", RANKS)
        check(job.train(functools.partial(run, continued), "moved", RANKS)["first_step"] == 40, "the step count")
        (rates, rows), (own_rates, own_rows) = steps_of(job, "reference"), steps_of(job, "moved")
        check(len(rates) == 40 and set(own_rows[:len(rows)]) == set(rows), "the job has trained on other documents")
        check(all(abs(own - rate) < 0.0005 for own, rate in zip(own_rates, rates)), f"{own_rates}, not {rates}")
        check("embeddings and heads: 1 " in job.log("moved.0"), "configure has not passed its option on")


def test_a_position_that_is_not_continued_is_reported(build):
    def as_version_0_3(trainer, _first, join=diloco.torchtitan.Trainer._join):
        return join(trainer, 0)

    def briefly(job, uid, recipe):
        job.fork_learner(uid, 0, functools.partial(run, recipe))
        job.until(lambda: any(one["uid"] == uid and one["pushesMerged"] for one in job.status()["learners"]), "a push")
        job.processes[f"{uid}.0"].terminate()
        job.result(f"{uid}.0")
        return job.log(f"{uid}.0")

    for recipe, words in ((continued_in_shards, "the data start over"), (continued, "began at the start of the data")):
        with Job(build, learners=1) as job:
            write_assets(job.folder)
            job.train(functools.partial(outside, before_the_job), "before")
            with mock.patch.object(diloco.torchtitan.Trainer, "_join", as_version_0_3):
                briefly(job, "older", recipe)
            check(words in briefly(job, "newer", recipe).partition("Training starts")[0], job.log("newer.0"))


def test_only_the_main_learner_logs_to_wandb(build):
    with Job(build) as job, mock.patch.dict(os.environ, tracker_stores.OFFLINE):
        write_assets(job.folder)
        for number, name in enumerate(("first", "second")):
            job.fork_learner(name, number, functools.partial(run, tracked))
            job.until(lambda n=number: job.learner(n)["pushesMerged"] >= 4, "four pushes")
        job.post("/finish")
        job.result("first.0")
        job.result("second.0")
        (rows,) = job.call(tracker_stores.wandb_runs).values()
        check({row["diloco/learner"] for row in rows} == {0} and "loss_metrics/global_avg_loss" in rows[0], f"{rows}")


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
    for config, options, words in ((mixed, {}, "DatasetMixConfig"), (configure(mixed), {}, "derive your trainer"),
                                   (tiny(1), {"expert": {}}, "no option expert")):
        try:
            configure(config, shards=SHARDS, **options)
        except (TypeError, ValueError) as error:
            check(words in str(error), f"{error}")
        else:
            check(False, f"no error about {words}")


if __name__ == "__main__":
    main([test_a_disturbed_job_matches_torchtitan_alone, test_learners_of_two_ranks_are_replaced_and_resumed,
          test_a_disturbed_mixture_of_experts_matches_torchtitan_alone, test_a_run_continues_in_a_job,
          test_a_position_that_is_not_continued_is_reported, test_only_the_main_learner_logs_to_wandb,
          test_learners_share_the_whole_stream, test_configure_refuses_what_it_would_change])
