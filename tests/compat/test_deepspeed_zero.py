"""DeepSpeed ZeRO in a plain loop, the Trainer and Accelerate: test_deepspeed_zero.py --build DIR."""
import functools
import os
import time
import types
from unittest import TestCase, mock

from zero import config, connect, deepspeed

# isort: split
from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, torch

# isort: split
import accelerate
import peft
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainerCallback, TrainingArguments

CPU = {"device": "cpu", "pin_memory": False}
FP16 = {"enabled": True, "initial_scale_power": 18, "hysteresis": 1}  # The first steps overflow.
ADAM = {"type": "AdamW", "params": {"lr": 0.01}}
ROWS = (torch.arange(512)[:, None] + torch.arange(8)) % 13  # Each token follows from the one before.
DATA = [{"input_ids": row, "labels": row} for row in ROWS]


class Model(torch.nn.Module):
    """Has tied and frozen weights, a buffer, and sizes that the ranks cannot share equally."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.embedding, self.frozen = torch.nn.Embedding(13, 11), torch.nn.Linear(11, 7).requires_grad_(False)
        self.hidden, self.head = torch.nn.Linear(7, 11), torch.nn.Linear(11, 13)
        self.head.weight, self.gain = self.embedding.weight, torch.nn.Parameter(torch.ones(1))
        self.register_buffer("shift", torch.full((11,), 0.25))
        for tensor in self.parameters():
            tensor.data = (tensor.data * 32).round() / 32  # Exact in both 16-bit types.

    def forward(self, rows):
        hidden = self.hidden(self.frozen(self.embedding(rows[:, :-1])).tanh()) * self.gain + self.shift.to(self.gain)
        return torch.nn.functional.cross_entropy(self.head(hidden).float().transpose(1, 2), rows[:, 1:])

    def groups(self):
        trained = [tensor for tensor in self.parameters() if tensor.requires_grad]
        return [{"params": [tensor for tensor in trained if tensor.dim() == size]} for size in (2, 1)]


def initialize(settings, kind=torch.optim.AdamW, model=None):
    connect()
    model = model or Model()
    own = {"model_parameters": model.groups()} if "optimizer" in settings else {"optimizer": kind(model.groups(), 0.01)}
    return deepspeed.initialize(model=model, config=settings, **own)[0]


def weights(model):
    """Returns what the model computes with."""
    with deepspeed.zero.GatheredParameters(list(model.parameters())):
        return {name: tensor.clone() for name, tensor in model.state_dict().items()}


def moments(engine):
    if link := getattr(engine.optimizer, "_lazy_init_hp_params_optimizer_state", None):
        engine.optimizer._hp_optimizer_states_linked = False  # ZeRO links once, after the first group's first step.
        link()
    found = {f"{name}/{key}": deepspeed.utils.safe_get_full_optimizer_state(tensor, key).clone()
             for name, tensor in engine.module.named_parameters() if tensor.requires_grad
             for key in ("exp_avg", "exp_avg_sq")}
    step, = {int(state["step"]) for state in engine.optimizer.state.values()}
    return {**found, "step": torch.tensor(step)}


def save(what, tensors):
    torch.save(tensors, f"{os.environ['DILOCO_UID']}.{os.environ.get('RANK', 0)}.{what}")


def learn(settings, kind=torch.optim.AdamW, pause=0.0):
    """Trains to the job's end, and saves the moments after joining and at the end. All ranks have the same batch."""
    def position():
        return {"rates": engine.get_lr(), "scale": engine.optimizer.loss_scale, "steps": learner.steps}

    engine = initialize(settings, kind)
    with diloco.Learner(engine, data=False) as learner:
        first = position()
        if learner.info.tokens_all:
            save("first", moments(engine))
        while not learner.ended:
            for _ in range(engine.gradient_accumulation_steps()):
                engine.backward(loss := engine(ROWS[learner.steps % 13:][:4]))
                engine.step()
            time.sleep(pause)
            learner.step(tokens=6 // engine.dp_world_size, loss=loss)
        if kind is torch.optim.AdamW:
            save("last", moments(engine))
        engine.backward(engine(ROWS[:4]))  # A step after the end is undone.
        last = position()
        engine.step()
        learner.step(tokens=1)
    save("weights", weights(engine.module))
    return first, last


def learn_plain(kind=torch.optim.AdamW, pause=0.0):
    model = Model()
    optimizer = kind(model.groups(), 0.01)
    with diloco.Learner(model, data=False, optimizer=optimizer) as learner:
        while not learner.ended:
            (loss := model(ROWS[learner.steps % 13:][:4])).backward()
            optimizer.step()
            optimizer.zero_grad()
            time.sleep(pause)
            learner.step(tokens=6, loss=loss)
    save("weights", model.state_dict())


def check_ranks(job, export, uid, ranks):
    """Every rank ends with the exported weights, rounded to its precision."""
    for rank in range(ranks):
        own = job.load(f"{uid}.{rank}.weights")
        check_close(own, {name: tensor.to(own[name].dtype) for name, tensor in export.items()}, f"{uid}.{rank}")


def loss_of(export):
    model = Model()
    model.load_state_dict(export)
    return model(ROWS).item()


def test_every_stage_exports_what_plain_pytorch_does(build):
    """The outer optimizer changes the weights after each step, so a merge that is lost or late shows."""
    def export(function, ranks):
        with Job(build, 6 * 8, 1, **LOSSLESS, warmup={"steps": 0},
                 outerOptimizer={"type": "nesterov", "learningRate": 0.7, "momentum": 0.9}) as job:
            job.train(function, ranks=ranks)
            check_ranks(job, found := job.export(), "learner", ranks)
            return found

    rows = {torch.optim.AdamW: [(config(1, None), 2), (config(2, None, {"round_robin_gradients": True}), 3),
                                (config(3, None, gradient_accumulation_steps=2), 2)],
            torch.optim.Adagrad: [(config(2, None), 1)], torch.optim.SGD: [(config(3, None), 1)]}
    for kind, setups in rows.items():
        expected = export(functools.partial(learn_plain, kind), 1)
        for settings, ranks in setups:
            check_close(export(functools.partial(learn, settings, kind), ranks), expected, f"{settings}", 1e-5)


def check_resumes(build, rows):
    """Stops a job after each row of settings and ranks, and resumes it with the next."""
    scheduler = {"type": "WarmupLR", "params": {"warmup_max_lr": [0.04, 0.02], "warmup_num_steps": 10**4}}
    with Job(build, learners=1) as job:
        before = None
        for number, (settings, ranks) in enumerate(rows):
            if number:
                job.start_syncers()
            uid, target = f"run{number}", job.status()["tokens"] + 6 * 16
            job.fork_learner(uid, 0, functools.partial(learn, {**settings, "scheduler": scheduler}, pause=0.02), ranks)
            job.until(lambda target=target: job.status()["tokens"] > target, "some steps", 600)
            job.stop_job()
            first, last = [job.result(f"{uid}.{rank}") for rank in range(ranks)][-1]
            check_ranks(job, export := job.export(), uid, ranks)
            if number:
                check_close(job.load(f"{uid}.0.first"), job.load(f"run{number - 1}.0.last"), f"{settings}")
                check(first == before, f"{settings} continues at {first}, not at {before}")
            check("copy of the weights" not in job.log(f"{uid}.0"), "ZeRO's shards were taken for a moving average")
            before = last
        check((loss := job.call(functools.partial(loss_of, export))) < 1, f"the export has a loss of {loss}")
    return last


def test_a_stopped_job_resumes_with_any_stage_and_size(build):
    check_resumes(build, [(config(1), 2), (config(3), 3), (config(2), 1), (config(3), 1), (config(2), 3)])


def test_fp16_keeps_its_loss_scale(build):
    last = check_resumes(build, [(config(stage, None, fp16=FP16), 2) for stage in (2, 3, 1)])
    check(1 < last["scale"] < 2 ** FP16["initial_scale_power"], f"no step has overflowed: {last}")


def test_compiled_fused_adam_keeps_its_state(build):
    check_resumes(build, [(config(stage, optimizer=ADAM), 2) for stage in (2, 3, 1)])


def test_compiled_cpu_adam_keeps_its_offloaded_state(build):
    check_resumes(build, [(config(stage, zero={"offload_optimizer": CPU, **more}, optimizer=ADAM), 2)
                          for stage, more in ((2, {}), (3, {"offload_param": CPU}), (1, {}))])


def test_stages_and_plain_pytorch_join_each_other(build):
    rows = {"one": (functools.partial(learn, config(1)), 2), "three": (functools.partial(learn, config(3)), 3),
            "plain": (learn_plain, 1), "two": (functools.partial(learn, config(2)), 1)}
    with Job(build, learners=len(rows), fragments=2) as job:
        for number, (uid, (function, ranks)) in enumerate(rows.items()):
            job.fork_learner(uid, number, functools.partial(function, pause=0.2), ranks)
            job.until(lambda uid=uid: any(one["uid"] == uid and one["pushesMerged"] > 2
                                          for one in job.status()["learners"]), f"merged pushes of {uid}")
        job.post("/finish")
        for uid, (_, ranks) in rows.items():
            for rank in range(ranks):
                job.result(f"{uid}.{rank}")
        export = job.export()
        for uid, (_, ranks) in rows.items():
            check_ranks(job, export, uid, ranks)
        for uid in ("three", "two"):
            check(all(tensor.all() for tensor in job.load(f"{uid}.0.first").values()), f"{uid} lacks moments")
        check((loss := job.call(functools.partial(loss_of, export))) < 1.5, f"the export has a loss of {loss}")


def test_schedulers_of_the_configuration_end_with_the_budget(build):
    """They are four times as long as each learner's share of the job."""
    for kind, more in (("WarmupDecayLR", {"warmup_max_lr": 0.01}), ("WarmupCosineLR", {})):
        scheduler = {"type": kind, "params": {"total_num_steps": 240, "warmup_num_steps": 4, **more}}
        with Job(build, 6 * 120) as job:
            for number, stage in enumerate((2, 3)):
                job.fork_learner(f"s{stage}", number, functools.partial(learn, config(stage, scheduler=scheduler),
                                                                        pause=0.1))
            rates = [rate for uid in ("s2.0", "s3.0") for rate in job.result(uid)[1]["rates"]]
            check(max(rates) < 0.001, f"{kind} ends at {rates}")


def save_llama():
    torch.manual_seed(0)
    LlamaForCausalLM(LlamaConfig(vocab_size=13, hidden_size=16, intermediate_size=16, num_hidden_layers=1,
                                 num_attention_heads=2, initializer_range=0.3)).bfloat16().save_pretrained("base")


def evaluate(model):
    with torch.no_grad():
        return model(input_ids=ROWS[:13], labels=ROWS[:13]).loss.item()


class Crash(TrainerCallback):
    def on_save(self, *_, **__):
        if os.environ["DILOCO_UID"] == "crashing":
            torch.distributed.barrier()
            os._exit(0)


@mock.patch("transformers.training_args.is_torch_bf16_gpu_available", lambda: True)
def with_trainer(settings, tuning):
    connect()
    arguments = TrainingArguments("out", per_device_train_batch_size=4, learning_rate=0.03, report_to=[], save_steps=10,
                                  disable_tqdm=True, gradient_accumulation_steps=2, max_grad_norm=0.0, bf16=True,
                                  deepspeed={**settings, "gradient_accumulation_steps": "auto"})
    model = LlamaForCausalLM.from_pretrained("base")  # Under stage 3, it is sharded as it loads.
    if tuning == "lora":
        model = peft.get_peft_model(model, peft.LoraConfig(r=4, target_modules="all-linear"))
    elif tuning == "frozen":
        model.model.embed_tokens.requires_grad_(False)
    trainer = Trainer(model, arguments, train_dataset=DATA, callbacks=[diloco.TrainerCallback(), Crash()])
    trainer.train(resume_from_checkpoint=True)
    engine = trainer.model_wrapped
    check(engine.get_lr()[0] < 0.004, f"the rate ends at {engine.get_lr()}")
    return evaluate(engine), trainer.state.global_step


def with_accelerate(settings, _tuning):
    connect()
    accelerator = accelerate.Accelerator(deepspeed_plugin=accelerate.DeepSpeedPlugin(
        hf_ds_config={**settings, "gradient_accumulation_steps": 2}))
    model = LlamaForCausalLM.from_pretrained("base")
    model, optimizer, loader = accelerator.prepare(model, torch.optim.AdamW(model.parameters(), 0.02),
                                                   torch.utils.data.DataLoader(DATA, 4))
    with diloco.Learner(model, data=diloco.Sampler.of(loader, accumulate=2), optimizer=optimizer) as learner:
        for _ in learner.epochs(1):
            for batch in loader:
                with accelerator.accumulate(model):
                    accelerator.backward(loss := model(**batch).loss)
                if accelerator.sync_gradients:
                    learner.step(tokens=2 * batch["input_ids"].numel(), loss=loss)
    return evaluate(model), learner.steps


def check_framework(build, train, settings, tuning=None):
    def exported_loss():
        model = LlamaForCausalLM.from_pretrained("base" if tuning == "lora" else "final")
        return evaluate((peft.PeftModel.from_pretrained(model, "final") if tuning == "lora" else model).bfloat16())

    steps = 24
    with Job(build, steps * 2 * 2 * 4 * 8, 1) as job, mock.patch.dict(os.environ, DILOCO_JOB_FILE=str(job.job_file)):
        job.call(save_llama)
        if tuning == "frozen":  # The next learner loads DeepSpeed's own checkpoint before it joins.
            job.fork_learner("crashing", 0, functools.partial(train, settings, tuning), 2)
            job.wait_exit("crashing.0", 120)
        own, taken = job.train(functools.partial(train, settings, tuning), ranks=2)
        job.export(as_local_run=True)
        loss = job.call(exported_loss)
        check(loss < 1 and abs(loss - own) < 0.002, f"{settings}: the export has a loss of {loss}, the engine {own}")
        check(steps <= taken < 1.5 * steps, f"the budget of {steps} steps took {taken}")


def test_the_trainer_exports_its_model(build):
    adam = {"type": "AdamW", "params": {"lr": "auto", "torch_adam": True}}
    decay = {"type": "WarmupDecayLR", "params": {"warmup_max_lr": "auto", "total_num_steps": "auto"}}
    decay["params"]["warmup_num_steps"] = "auto"
    for settings, tuning in ((config(1, optimizer=adam), None), (config(2), "lora"), (config(3), "lora"),
                             (config(3, optimizer=adam, scheduler=decay), "frozen")):
        check_framework(build, with_trainer, settings, tuning)


def test_accelerate_exports_its_model(build):
    for stage in (1, 2, 3):
        check_framework(build, with_accelerate, config(stage))


def test_other_setups_are_refused_before_joining(build):
    class Custom(torch.optim.SGD):
        def step(self):
            super().step()

    def attempts():
        def refused(word, model, join=diloco.Learner, **options):
            message = refusal(lambda: join(model, **options))
            check(word in message, f"{word}: {message}")

        refused("stage 0", initialize(config(0, None)))
        refused("grad_accum_dtype", initialize(config(1, data_types={"grad_accum_dtype": "fp32"})))
        refused("optimizer Custom", initialize(config(2), Custom))
        refused("16-bit master", initialize(config(2, None, bf16={
            "enabled": True, "bf16_master_weights_and_grads": True, "bf16_optimizer_states": True})))
        engine = initialize(config(3))
        with TestCase().assertRaisesRegex(TypeError, "a DataLoader or a diloco.Sampler is needed"):
            diloco.Learner(engine, data=engine.deepspeed_io(torch.utils.data.TensorDataset(ROWS)))
        refused("evaluator", engine, diloco.Evaluator)
        refused("masters=", engine, masters={"gain": torch.ones(1)})
        refused("as a buffer", engine, buffers=["frozen.bias"])
        refused("without a wrapper", torch.nn.ModuleList([engine]))
        refused("only the engine's", engine, optimizer=torch.optim.SGD(Model().groups()))
        refused("Lightning", types.SimpleNamespace(strategy=types.SimpleNamespace(model=engine)),
                functools.partial(diloco.LightningCallback.on_fit_start, mock.Mock()), module=None)
        # Most of these need a GPU to start, so they are set afterwards.
        zero = engine._config.zero_config
        for word, owner, name, value in (
                ("expert", engine, "has_moe_layers", True), ("tensor", engine, "mpu", object()),
                ("NVMe", zero, "offload_param", types.SimpleNamespace(device="nvme")),
                ("ratio", zero, "offload_optimizer", types.SimpleNamespace(device="cpu", ratio=0.5)),
                ("hpz", zero, "zero_hpz_partition_size", 2), ("quantized", zero, "zero_quantized_weights", True),
                ("zenflow", zero, "zenflow", object()), ("gradients", zero, "zero_quantized_gradients", True),
                ("nontrainable", zero, "zero_quantized_nontrainable_weights", True),
                ("sequence", engine, "dp_world_size", 2), ("give the engine an optimizer", engine, "optimizer", None),
                ("deepcompile", engine._config, "compile_config", types.SimpleNamespace(deepcompile=True))):
            with mock.patch.dict(vars(owner), {name: value}):
                refused(word, engine)
        for kind in (deepspeed.PipelineEngine, deepspeed.DeepSpeedHybridEngine):
            engine.__class__ = kind
            refused(kind.__name__, engine)
        engine.__class__ = deepspeed.DeepSpeedEngine
        head, engine.module.head = engine.module.head, None  # Its weight is tied, so only its bias leaves.
        refused("1 tensors outside the model", engine)
        engine.module.head = head
        engine.module.frozen.requires_grad_(True)
        refused("frozen.weight requires a gradient", engine)
        del engine.optimizer.grad_position
        refused("'grad_position'): install deepspeed>=0.", engine)

    with Job(build) as job:
        job.train(attempts)
        check(job.status()["learners"] == [], "nobody has joined")


def test_an_untested_version_and_late_changes_are_reported(build):
    def run():
        engine = initialize(config(3))
        engine.save_checkpoint("saved")
        deepspeed.__version__ = "1.0.0"
        with diloco.Learner(engine.module, data=False) as learner:
            loaded = refusal(lambda: engine.load_checkpoint("saved"))
            engine.module.frozen.requires_grad_(True)
            return loaded, refusal(lambda: learner.step(tokens=1))

    with Job(build, learners=1) as job:
        loaded, unfrozen = job.train(run)
        check("load_state_dict" in loaded and "frozen.weight is trained" in unfrozen, f"{loaded}; {unfrozen}")
        check("DeepSpeed 1.0.0 is untested" in job.log("learner.0"), job.log("learner.0"))


if __name__ == "__main__":
    main([test_every_stage_exports_what_plain_pytorch_does, test_a_stopped_job_resumes_with_any_stage_and_size,
          test_fp16_keeps_its_loss_scale, test_compiled_fused_adam_keeps_its_state,
          test_compiled_cpu_adam_keeps_its_offloaded_state, test_stages_and_plain_pytorch_join_each_other,
          test_schedulers_of_the_configuration_end_with_the_budget, test_the_trainer_exports_its_model,
          test_accelerate_exports_its_model, test_other_setups_are_refused_before_joining,
          test_an_untested_version_and_late_changes_are_reported])
