#!/usr/bin/env python3
"""The callbacks for the Trainer of transformers and for Lightning's: they train learners of a job, and end with it."""
import math
import os
import pathlib
import signal
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.warm import WarmJob  # noqa: E402

import accelerate  # noqa: E402
import datasets  # noqa: E402
import huggingface_hub.hf_api  # noqa: E402
import torch  # noqa: E402
import transformers  # noqa: E402
from transformers.trainer_utils import get_last_checkpoint  # noqa: E402

import diloco  # noqa: E402
from diloco import huggingface  # noqa: E402
from lib.ensemble import check, main  # noqa: E402
from lib.ledger import check_balance  # noqa: E402
from lib.trainer_learner import Sequences, model, observe, record_steps, with_huggingface, with_lightning  # noqa: E402

STEP = 4 * 2 * 16  # Tokens in one step of a learner: batch, accumulation, length.


def train(build, loop, steps, processes=1):
    """Two learners, `steps` together; the second one has so many processes. Returns what each process has seen."""
    ranks = [("one", 0), *(("two", rank) for rank in range(processes))]
    with WarmJob(build, steps * STEP, fragments=2) as e:
        e.fork_learner("one", 0, lambda: observe(loop))
        e.fork_learner("two", 1, lambda: observe(loop), processes)
        seen = [e.result(f"{name}.{rank}", 240) for name, rank in ranks]
    for (name, *_), one in zip(ranks, seen):
        check(one["ended"] == "the job has succeeded", f"{name}: {one['ended']}")
        check(one["tokens"] > 0.8 * steps * STEP and one["updates"] > 4, f"{name}: {one['tokens']} tokens, {one['updates']} updates")
        check(one["losses"][-1] < 1.5, f"{name} ends with a loss of {one['losses'][-1]}; it begins at 3.5")
    made = sum(len(one["reported"]) for one in seen)  # A step of several processes has as many batches.
    check(steps <= made < 1.2 * steps, f"{made} batches were trained on, with a budget of {steps}")
    check(all(one["sums"] == seen[0]["sums"] for one in seen), "the learners end with different parameters")
    return seen


def test_trainer_of_transformers(build):
    """max_steps is 20 in the program. Rates, evaluations and checkpoints go by the job instead."""
    seen = train(build, with_huggingface, 240)
    rates = [one["rates"] for one in seen]
    check(min(one[0] for one in rates) < 0.005 and max(map(max, rates)) > 0.009, f"nobody has warmed up: {rates}")
    for one in seen:
        check(one["steps"] > 40, f"it ended after {one['steps']} steps")
        check(len(one["evaluated"]) >= one["steps"] // 30 and one["evaluated"][-1] < one["evaluated"][0], f"{one['evaluated']}")
        check(len(one["checkpoints"]) == 2 and f"checkpoint-{one['steps']}" in one["checkpoints"], f"{one['checkpoints']}")
        check(one["rates"][-1] < 0.001, f"the rate has not decayed: {one['rates']}")


def test_trainer_of_several_processes(build):
    """Data-parallel in the usual way, beside a learner of one process."""
    seen = train(build, with_huggingface, 300, processes=2)
    check(seen[1]["steps"] == seen[2]["steps"] > 20, f"{seen[1]['steps']} and {seen[2]['steps']} steps")
    for one in seen:
        first = 5 - (one["steps"] - len(one["reported"])) % 5  # A late joiner counts from the job's step.
        check(math.isclose(sum(one["reported"][:first]) / first, one["losses"][0], rel_tol=1e-3),
              f"the job hears {one['reported'][:5]}, the Trainer logs {one['losses'][0]}")


def trainer_for(dataset, kind=transformers.Trainer, at_step=lambda trainer: None, collate=None, tokens=None,
                share_data=True, **options):
    """A Trainer that notes in `rates` the learning rate of each step."""
    class Watch(transformers.TrainerCallback):
        def on_optimizer_step(self, args, state, control, optimizer=None, **kwargs):
            trainer.rates.append(optimizer.param_groups[0]["lr"])
            at_step(trainer)

    args = transformers.TrainingArguments("out", **{"learning_rate": 0.01, "save_strategy": "no", "report_to": [],
                                                    "use_cpu": True, "disable_tqdm": True, **options})
    callback = diloco.TrainerCallback(share_data, tokens=tokens)
    trainer = kind(model(), args, train_dataset=dataset, data_collator=collate, callbacks=[callback, Watch()])
    trainer.rates, trainer.diloco = [], callback
    return trainer


def rates_of(trainer):
    trainer.train()
    return trainer.rates


def test_one_learner_has_the_rates_of_the_plain_script(build):
    """The syncer's heartbeats are rare, and the loss is a subclass's, which passes its input by position."""
    class OwnLoss(transformers.Trainer):
        def compute_loss(self, model, inputs, **others):
            return model(inputs["ids"]).logits.square().mean()

    def script():
        return rates_of(trainer_for([{"ids": torch.arange(16)}] * 64, OwnLoss, remove_unused_columns=False, max_steps=30,
                                    warmup_steps=10, lr_scheduler_type="cosine_with_min_lr",
                                    lr_scheduler_kwargs={"min_lr": 0.002}))

    with WarmJob(build, 30 * STEP, learners=1, heartbeatSeconds=5) as e:
        e.fork_learner("one", 0, script)
        rates, plain = e.result("one.0"), e.call(script)
        check(rates[:30] == plain and set(rates[30:]) <= {0.002}, f"{rates} and {plain}")


def test_warmup_does_not_depend_on_the_first_items(build):
    def pad(items):
        rows = torch.nn.utils.rnn.pad_sequence(items, batch_first=True)
        return {"input_ids": rows, "labels": rows}

    items = [torch.arange(2)] * 8 + [torch.arange(16)] * 800
    with WarmJob(build, 40 * STEP, learners=1) as e:
        e.fork_learner("one", 0, lambda: rates_of(trainer_for(items, collate=pad, warmup_steps=20,
                                                              train_sampling_strategy="sequential")))
        rates = e.result("one.0")
        check(rates.index(max(rates)) == 20, f"{rates}")


def test_a_script_like_run_clm_restarts(build):
    """It dies before its first checkpoint, and again when it is past its share of the job's steps."""
    def script(last_step):
        def die(trainer):
            if trainer.state.global_step == last_step:
                if last_step > 10:
                    os.mkdir(f"{trainer.args.output_dir}/checkpoint-99")  # As if it was killed while it saved.
                os.kill(os.getpid(), signal.SIGKILL)

        checkpoint = get_last_checkpoint("out") if os.path.isdir("out") else None
        check(checkpoint or not os.path.isdir("out") or not os.listdir("out"), "output_dir exists and is not empty")
        trainer = trainer_for(Sequences(), at_step=die, save_strategy="steps", save_steps=20)
        trainer.train(resume_from_checkpoint=checkpoint)
        return trainer.state.global_step - len(trainer.rates), trainer.rates[0], trainer.diloco.learner.has_result

    with WarmJob(build, 50 * STEP, learners=4) as e:
        for last_step in (2, 25):
            e.fork_learner(f"until-{last_step}", 0, lambda: script(last_step))
            e.wait_exit(f"until-{last_step}.0", 120, code=-signal.SIGKILL)
        e.fork_learner("last", 0, lambda: script(None))
        resumed_at, rate, has_result = e.result("last.0")
        check(resumed_at == 20 and 0.003 < rate < 0.007 and has_result, f"step {resumed_at}, rate {rate}, {has_result}")


def test_the_best_model_stays_with_the_trainer(build):
    """With a higher loss counting as better, the best checkpoint is the first."""
    def script():
        def kind(*arguments, **options):
            return transformers.Trainer(*arguments, eval_dataset=[Sequences()[0]], **options)

        trainer = trainer_for(Sequences(), kind, eval_strategy="steps", eval_steps=8, save_strategy="steps", save_steps=8,
                              load_best_model_at_end=True, metric_for_best_model="loss", greater_is_better=True,
                              tokens=lambda batch: len(batch["labels"]))
        reported = record_steps()
        trainer.train()
        return trainer.evaluate()["eval_loss"], trainer.state.best_metric, reported[0][0]

    with WarmJob(build, 20 * 8, learners=1) as e:
        (e.folder / "logs").mkdir()
        e.fork_learner("one", 0, script)
        loss, best, tokens = e.result("one.0")
        check(loss == best and tokens == 8, f"loss {loss}, best {best}, {tokens} tokens")
        check((e.folder / "results/exported-model").read_text() == "best-checkpoint/max-loss\n", "the export")
    with WarmJob(build, 5 * STEP, learners=1) as plain:  # The script has dropped the option.
        (named := plain.folder / "results/exported-model").parent.mkdir()
        named.write_text("best-checkpoint/max-loss\n")
        plain.fork_learner("one", 0, lambda: rates_of(trainer_for(Sequences())))
        check(plain.result("one.0") and not named.exists(), "an earlier best model would be exported")


def test_final_saves_and_a_resume_use_the_scripts_folder(build):
    """The script has left a checkpoint without a job, and has saved an earlier model."""
    def total(llama):
        return round(sum(float(one.detach().double().sum()) for one in llama.parameters()), 4)

    def script(steps):
        def note_start(trainer):
            first.append(total(trainer.model))

        first, trainer = [], trainer_for(Sequences(), save_strategy="steps", save_steps=10, max_steps=steps)
        trainer.model.register_forward_pre_hook(lambda *_: note_start(trainer))
        check(trainer.args.output_dir == "out", trainer.args.output_dir)
        trainer.train(resume_from_checkpoint="DILOCO_JOB" in os.environ)
        trainer.save_model()
        trainer.save_metrics("train", {"learner": os.environ.get("DILOCO_LEARNER")})
        if trainer.diloco.learner and not trainer.diloco.learner.is_main:
            check(total(model().from_pretrained("out")) == total(trainer.model), "out is outdated in another learner")
            pathlib.Path("has-read").touch()
        return first[0], total(trainer.model), list(huggingface_hub.utils.filter_repo_objects(
            ["config.json", "learner-1/checkpoint-20/optimizer.pt"],
            ignore_patterns=huggingface_hub.hf_api.DEFAULT_IGNORE_PATTERNS))

    def in_job():
        save = transformers.Trainer.save_model

        def save_last(trainer, *arguments, **options):  # The main learner writes over what the other one reads.
            while not arguments and trainer.diloco.learner.is_main and not os.path.exists("has-read"):
                time.sleep(0.02)
            save(trainer, *arguments, **options)

        transformers.Trainer.save_model = save_last
        return script(30)

    with WarmJob(build, 20 * STEP, quorum=2, mode="synchronous", overlap=0, interval=2, compression="none",
                 broadcastCompression="none") as e:
        (e.folder / "logs").mkdir()
        _, checkpoint, _ = e.call(lambda: script(10))
        for number in range(2):
            e.fork_learner(f"l{number}", number, in_job)
        for first, last, uploaded in (e.result(f"l{number}.0") for number in range(2)):
            check(first == checkpoint != last and uploaded == ["config.json"], f"{first}, {checkpoint}, {uploaded}")
        check(e.call(lambda: total(model().from_pretrained("out"))) == last, "output_dir has another model")
        metrics = [path.read_text() for path in e.folder.glob("out/**/train_results.json")]
        check(len(set(metrics)) == 2 and not any("null" in one for one in metrics), f"{metrics}")


class Streamed(torch.utils.data.IterableDataset):
    """Item n begins with the digits of n."""

    def __init__(self, items=32**3):
        self.items = items

    def __iter__(self):
        for number in range(self.items):
            tokens = torch.tensor([number % 32, number // 32 % 32, number // 1024] + [0] * 13)
            yield {"input_ids": tokens, "labels": tokens}


def test_streams_of_trainer_and_accelerate(build):
    """Rank 0 reads for both ranks, or each rank reads for itself. The short stream ends many times."""
    def noting(llama):
        seen = []
        llama.model.embed_tokens.register_forward_pre_hook(lambda _, inputs: seen.extend(map(str, inputs[0].tolist())))
        return seen

    def with_trainer(stream=Streamed, **options):
        trainer = trainer_for(stream(), max_steps=5, per_device_train_batch_size=4, gradient_accumulation_steps=2,
                              **options)
        seen = noting(trainer.model)
        trainer.train()
        return seen

    def with_accelerate():
        accelerator, llama = accelerate.Accelerator(cpu=True), model()
        seen = noting(llama)
        llama, optimizer, loader = accelerator.prepare(llama, torch.optim.AdamW(llama.parameters()),
                                                       torch.utils.data.DataLoader(Streamed(), 4))
        with diloco.Learner(llama, data=loader, optimizer=optimizer) as learner:
            for batch in loader:
                accelerator.backward(llama(**batch).loss)
                optimizer.step()
                optimizer.zero_grad()
                if not learner.step(batch["input_ids"].numel()):
                    return seen

    def undispatched():
        return with_trainer(accelerator_config={"dispatch_batches": False})

    for script, sizes, per_position in ((with_trainer, (1, 2), 4), (with_accelerate, (2,), 4), (undispatched, (2,), 4)):
        with WarmJob(build, 30 * STEP, len(sizes), quorum=len(sizes), mode="synchronous", overlap=0, interval=2) as e:
            for learner, size in enumerate(sizes):
                e.fork_learner(f"l{learner}", learner, script, size)
            seen = [item for learner, size in enumerate(sizes) for rank in range(size)
                    for item in e.result(f"l{learner}.{rank}")]
            counted = check_balance(e)[0]["counted"] * per_position
            check(len(set(seen)) == len(seen) >= counted >= 200, f"{len(set(seen))} of {len(seen)}; {counted} count")
    with WarmJob(build, 10 * STEP, learners=1) as e:
        e.fork_learner("short", 0, lambda: with_trainer(lambda: Streamed(12)))
        seen = e.result("short.0")
        check(len(set(seen)) == 12 and seen[:72] == seen[:12] * 6, f"{seen}")
    with WarmJob(build, 4 * STEP) as e:  # Without the ledger, the second of two learners starts with the odd batches.
        e.fork_learner("own", 1, lambda: with_trainer(datasets.Dataset.from_list(list(Streamed(16))).to_iterable_dataset,
                                                      share_data=False))
        firsts = [item.split(",")[0][1:] for item in e.result("own.0")[:20:4]]
        check(firsts == ["4", "12", "0", "8", "4"], f"{firsts}")


def test_what_is_partly_frozen_opens_as_a_whole(build):
    """The run has only the weights that were trained: alone they would open as a model that is random for the rest."""
    def script():
        llama = model()
        os.mkdir("run")
        huggingface.save(torch.nn.Linear(2, 2), None, "run")  # The Trainer also takes models without a config.
        llama.config.architectures = ["LlamaModel"]  # As after loading a base checkpoint under a new head.
        huggingface.save(llama, None, "run")
        assert llama.config.from_pretrained("run/final").architectures == [type(llama).__name__]
        assert "config.json" in os.listdir("run/final") and "model.safetensors" not in os.listdir("run/final")
        llama.model.embed_tokens.requires_grad_(False)
        huggingface.save(llama, None, "run")
        assert all(map(torch.equal, llama.from_pretrained("run/whole").parameters(), llama.parameters()))
        return sorted(os.listdir("run"))

    with WarmJob(build) as e:
        check(e.call(script) == ["final", "whole"], "the folders")


def test_lightning(build):
    for one in train(build, with_lightning, 240):
        check(one["steps"] > 40, f"it ended after {one['steps']} steps")
        check(math.isclose(one["reported"][0], sum(one["losses"][:2]) / 2, rel_tol=1e-4), f"{one['reported'][0]}")
    with WarmJob(build, 30 * STEP, learners=1, mode="synchronous", overlap=0, interval=2) as e:
        before = e.call(lambda: with_lightning(e.folder, Streamed(80))[2]["steps"])
        e.fork_learner("one", 0, lambda: observe(lambda folder: with_lightning(folder, Streamed(80), "last.ckpt")))
        steps, counted = e.result("one.0")["steps"] - before, check_balance(e)[0]["counted"]
        check(56 <= counted <= 2 * steps and counted % 2 == 0, f"{counted} batches count after {steps} steps")


if __name__ == "__main__":
    main([test_trainer_of_transformers, test_trainer_of_several_processes,
          test_one_learner_has_the_rates_of_the_plain_script, test_warmup_does_not_depend_on_the_first_items,
          test_a_script_like_run_clm_restarts, test_the_best_model_stays_with_the_trainer,
          test_final_saves_and_a_resume_use_the_scripts_folder,
          test_streams_of_trainer_and_accelerate, test_what_is_partly_frozen_opens_as_a_whole, test_lightning])
