"""Scripts for the Trainer of transformers and for Lightning, drawn from a seed. They run with or without a job."""
import os
import random

import lightning.pytorch as pl
import timm.optim
import torch
import transformers
from torch.optim import lr_scheduler
from torch.utils import data
from transformers import Trainer as BaseTrainer
from transformers import modelcard

import diloco
import diloco.huggingface
import diloco.lightning

WORDS = 24


class Net(torch.nn.Module):
    def __init__(self, dropout=0.0):
        super().__init__()
        self.backbone = torch.nn.Sequential(torch.nn.Embedding(WORDS, 16), torch.nn.Linear(16, 16), torch.nn.Tanh())
        self.dropout, self.head = torch.nn.Dropout(dropout), torch.nn.Linear(16, WORDS)

    def forward(self, input_ids, labels, item=None):
        logits = self.head(self.dropout(self.backbone(input_ids)))
        return {"loss": torch.nn.functional.cross_entropy(logits.flatten(0, 1), labels.flatten())}


def dataset(items, varies=False, shift=1):
    rows = [(item + torch.arange(4 + item % 5 * varies)) % WORDS for item in range(items)]
    return [{"input_ids": row, "labels": (5 * row + shift) % WORDS, "item": item} for item, row in enumerate(rows)]


def collate(rows):
    return {"item": torch.tensor([row["item"] for row in rows]),
            **{key: torch.nn.utils.rnn.pad_sequence([row[key] for row in rows], True)
               for key in ("input_ids", "labels")}}


class Fold(data.DistributedSampler):
    """Draws only the even items."""

    def __iter__(self):
        return (2 * index for index in super().__iter__())


class Buckets:
    """Batches of varying size, in another order on every iteration."""

    def __init__(self, items):
        self.batches = [list(range(first, first + 3 + first % 4)) for first in range(0, items - 7, 7)]
        self.draw = random.Random(3)

    def __len__(self):
        return len(self.batches)

    def __iter__(self):
        return iter(self.draw.sample(self.batches, len(self.batches)))


def generator():
    return torch.Generator().manual_seed(7)


# DataLoader's arguments for so many items. Those that begin with "global" draw from the global generator.
SAMPLERS = {
    "sequential": lambda n: {},
    "generator": lambda n: {"shuffle": True, "generator": generator()},
    "distributed": lambda n: {"sampler": data.DistributedSampler(range(n), 1, 0, seed=5)},
    "fold": lambda n: {"sampler": Fold(range(n // 2), 1, 0)},
    "weighted": lambda n: {"sampler": data.WeightedRandomSampler(range(1, n + 1), n - 9, generator=generator())},
    "subset": lambda n: {"sampler": data.SubsetRandomSampler(range(9, n), generator())},
    "buckets": lambda n: {"batch_sampler": Buckets(n), "batch_size": 1, "drop_last": False},
    "global shuffle": lambda n: {"shuffle": True},
    "global weighted": lambda n: {"sampler": data.WeightedRandomSampler(range(1, n + 1), n)},
}
OPTIMIZERS = {
    "adamw": lambda own: torch.optim.AdamW(own, 0.01, eps=1e-4),
    "sgd": lambda own: torch.optim.SGD(own, 0.1, momentum=0.9),
    "madgrad": lambda own: timm.optim.MADGRAD(own, 0.01, eps=1e-4),
    "lookahead": lambda own: timm.optim.Lookahead(torch.optim.SGD(own, 0.1, momentum=0.5), k=3),
}


class Script:
    """Draws what both frameworks have, unless `fixed` sets it. `record` gets what the script sees."""

    def __init__(self, seed, **fixed):
        self.draw = draw = random.Random(seed)
        self.items, self.batch = draw.choice([48, 50, 61]), draw.choice([4, 5])
        self.accumulate = draw.choice([1, 1, 2, 3])
        self.epochs, self.max_steps = draw.choice([(2, -1), (3, -1), (9, 17)])
        self.drop_last, self.varies = draw.random() < 0.3, draw.random() < 0.3
        self.optimizer, self.sampler = draw.choice(list(OPTIMIZERS)), draw.choice(self.SAMPLERS)
        self.schedule, self.callback = draw.choice(self.SCHEDULES), draw.choice(self.CALLBACKS)
        self.dropout, self.limit = draw.choice([0, 0.2]), draw.choice([None, None, None, 0.7])
        vars(self).update(fixed)
        if self.sampler.startswith("global"):  # Its order would depend on everything else that draws numbers.
            self.dropout, self.callback = 0, self.callback.replace("early stopping", "none")
        self.record = {"items": [], "rates": [], "lengths": [], "tokens": 0}

    def __str__(self):
        settings = {key: value for key, value in vars(self).items() if key not in ("draw", "record")}
        return f"{type(self).__name__} {settings}"

    def run(self, weights=None):
        """Trains, saves the weights in a file, and returns the record."""
        os.environ["DILOCO_JOB_FILE"] = "job.json"
        pl.seed_everything(1, verbose=False)
        torch.save(self.train().state_dict(), weights or f"{os.environ['DILOCO_UID']}.pt")
        return self.record

    def see(self, batch):
        self.record["items"].append(batch["item"].tolist())
        self.record["tokens"] += batch["input_ids"].numel()


class TrainerScript(Script):
    SAMPLERS = ["random", "sequential", "global group_by_length", "fold", "weighted"]
    SCHEDULES = ["linear", "cosine", "polynomial", "one cycle"]
    CALLBACKS = ["none", "early stopping", "unfreezing"]

    def train(script):
        class Trainer(BaseTrainer):
            def _get_train_sampler(self, *arguments):
                if script.sampler in ("fold", "weighted"):
                    return SAMPLERS[script.sampler](script.items)["sampler"]
                return super()._get_train_sampler(*arguments)

            def create_scheduler(self, num_training_steps, optimizer=None):
                if script.schedule == "one cycle" and self.lr_scheduler is None:
                    self.lr_scheduler = lr_scheduler.OneCycleLR(self.optimizer, 0.02, num_training_steps,
                                                                cycle_momentum=False)
                return super().create_scheduler(num_training_steps, optimizer)

            def training_step(self, model, inputs, *arguments):
                script.see(inputs)
                return super().training_step(model, inputs, *arguments)

        class Watch(transformers.TrainerCallback):
            def on_train_begin(self, args, state, control, **_):
                script.record["lengths"].append([state.global_step, state.epoch, state.max_steps,
                                                 state.num_train_epochs,
                                                 args.max_steps, args.num_train_epochs])

            on_step_begin = on_step_end = on_epoch_end = on_train_begin

            def on_optimizer_step(self, args, state, control, optimizer, **_):
                script.record["rates"].append([group["lr"] for group in optimizer.param_groups])

        class Unfreeze(transformers.TrainerCallback):
            def on_epoch_begin(self, args, state, control, model, **_):
                if state.epoch == 1:
                    model.backbone.requires_grad_(True)

        net, stops = Net(script.dropout), script.callback == "early stopping"
        optimizer = OPTIMIZERS[script.optimizer](net.parameters())
        net.backbone.requires_grad_(script.callback != "unfreezing")
        strategy = script.sampler.removeprefix("global ") if script.sampler not in ("fold", "weighted") else "random"
        arguments = transformers.TrainingArguments(
            "out", per_device_train_batch_size=script.batch, gradient_accumulation_steps=script.accumulate,
            num_train_epochs=script.epochs, max_steps=script.max_steps, dataloader_drop_last=script.drop_last,
            train_sampling_strategy=strategy, warmup_steps=0.2, logging_steps=0.5, learning_rate=0.001,
            lr_scheduler_type=script.schedule.replace("one cycle", "linear"), save_strategy="no",
            eval_strategy="steps" if stops else "no", eval_steps=2, metric_for_best_model="loss",
            greater_is_better=True, remove_unused_columns=False, report_to=[], use_cpu=True)
        callbacks = {"early stopping": [transformers.EarlyStoppingCallback(2 if script.stops else 99)],
                     "unfreezing": [Unfreeze()], "none": []}[script.callback]
        trainer = Trainer(net, arguments, collate, dataset(script.items, script.varies), dataset(16),
                          optimizers=(optimizer, None), callbacks=[Watch(), diloco.TrainerCallback(), *callbacks])
        script.record["metrics"] = trainer.train().metrics
        script.record["card"] = modelcard.extract_hyperparameters_from_trainer(trainer)
        return net

    stops = True


class LightningScript(Script):
    SAMPLERS = list(SAMPLERS)
    SCHEDULES = ["one cycle", "reads the length", "epochs", "by hand"]
    CALLBACKS = ["none", "early stopping", "unfreezing", "accumulation"]
    stops, trainer_options = True, {}

    def scheduler(self, optimizer, trainer):
        if self.schedule == "one cycle":
            steps = trainer.estimated_stepping_batches
            return lr_scheduler.OneCycleLR(optimizer, 0.02, steps, cycle_momentum=False), "step"
        if self.schedule == "constant":
            return lr_scheduler.ConstantLR(optimizer, 1), "step"
        if self.schedule == "epochs":
            return lr_scheduler.CosineAnnealingLR(optimizer, trainer.max_epochs), "epoch"
        return lr_scheduler.LambdaLR(optimizer, lambda step: 1 - step / trainer.estimated_stepping_batches), "step"

    def train(script):
        class Data(pl.LightningDataModule):
            def train_dataloader(self):
                options = {"batch_size": script.batch, "drop_last": script.drop_last,
                           **SAMPLERS[script.sampler](script.items)}
                return data.DataLoader(dataset(script.items, script.varies), collate_fn=collate, **options)

        class Module(pl.LightningModule):
            def __init__(self):
                super().__init__()
                self.net = Net(script.dropout)

            def note(self, *_):
                trainer = self.trainer
                script.record["lengths"].append([trainer.global_step, trainer.current_epoch, trainer.max_steps,
                                                 trainer.estimated_stepping_batches, trainer.max_epochs])

            on_fit_start = on_train_epoch_start = on_train_batch_start = note

            def setup(self, stage):
                script.record["lengths"].append([self.trainer.max_epochs])

            def training_step(self, batch, _):
                script.see(batch)
                return self.net(**batch)["loss"]

            def validation_step(self, batch, _):
                self.log("loss", self.net(**batch)["loss"], batch_size=1)

            def on_before_optimizer_step(self, optimizer):
                if script.schedule == "by hand":
                    done = self.global_step / self.trainer.estimated_stepping_batches
                    optimizer.param_groups[0]["lr"] = 0.02 * (1 - done)
                script.record["rates"].append([group["lr"] for group in optimizer.param_groups])

            def configure_optimizers(self):
                optimizer = OPTIMIZERS[script.optimizer](self.parameters())
                if script.schedule == "by hand":
                    return optimizer
                return [optimizer], [dict(zip(("scheduler", "interval"), script.scheduler(optimizer, self.trainer)))]

        class Unfreeze(pl.callbacks.BaseFinetuning):
            def freeze_before_training(self, module):
                self.freeze(module.net.backbone)

            def finetune_function(self, module, epoch, optimizer):
                if epoch == 1:
                    self.make_trainable(module.net.backbone)

        stops = script.callback == "early stopping"
        callbacks = {"early stopping": [pl.callbacks.EarlyStopping("loss", mode="max", patience=1
                                                                   if script.stops else 99)],
                     "unfreezing": [Unfreeze()], "none": [], "accumulation": []}[script.callback]
        if script.callback == "accumulation":
            callbacks, script.accumulate = [pl.callbacks.GradientAccumulationScheduler({1: 2})], 1
        trainer = pl.Trainer(max_epochs=script.epochs, max_steps=script.max_steps, limit_train_batches=script.limit,
                             accumulate_grad_batches=script.accumulate, logger=False, enable_checkpointing=False,
                             enable_model_summary=False, enable_progress_bar=False, accelerator="cpu",
                             callbacks=[*callbacks, diloco.LightningCallback()], **script.trainer_options)
        module, source = Module(), Data()
        if stops:
            source.val_dataloader = lambda: data.DataLoader(dataset(16), 16, collate_fn=collate)
        trainer.fit(module, datamodule=source)
        return module
