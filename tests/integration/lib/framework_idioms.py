"""Scripts for the Trainer and for Lightning that keep a best model, stop early and publish (see idioms.py)."""
import os
import pathlib

os.environ.update(HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1")
from lib import idioms
from lib.torch_jobs import diloco, torch

# isort: split
import diloco.huggingface
import diloco.lightning
import lightning
import transformers
from transformers import Trainer, TrainingArguments

ROWS = [{"input_ids": torch.zeros(1, dtype=torch.long), "labels": 0}] * idioms.ITEMS  # One token each.


class Net(torch.nn.Embedding):
    def __init__(self):
        super().__init__(4, 4)

    def forward(self, input_ids, labels):
        return {"loss": (rows := super().forward(input_ids)).square().mean(), "logits": rows}


def trainer(on_step, score=None, callbacks=(), **options):
    """`on_step` and `score` get the Trainer. The higher score is the better one."""
    class Watch(transformers.TrainerCallback):
        def on_pre_optimizer_step(self, *_, **__):
            on_step(made)

    torch.manual_seed(0)
    best = {"eval_strategy": "steps", "eval_steps": 10, "save_strategy": "steps", "save_steps": 10,
            "save_total_limit": 1, "load_best_model_at_end": True, "metric_for_best_model": "score"} if score else {}
    arguments = TrainingArguments("out", **{
        "use_cpu": True, "report_to": [], "disable_tqdm": True, "save_strategy": "no", "learning_rate": 0.01,
        "per_device_train_batch_size": idioms.BATCH, "num_train_epochs": idioms.EPOCHS, **best, **options})
    made = Trainer(Net(), arguments, train_dataset=ROWS, eval_dataset=ROWS[:2],
                   callbacks=[diloco.TrainerCallback(), Watch(), *callbacks],
                   compute_metrics=lambda _: {"score": score(made)})
    return made


class Module(lightning.LightningModule):
    def __init__(self, on_step, score):
        super().__init__()
        self.net, self.on_step, self.score = Net(), on_step, score

    def training_step(self, batch):
        self.on_step(self.trainer)
        return self.net(**batch)["loss"]

    def validation_step(self, _batch):
        self.log("score", float(self.score(self.trainer)), batch_size=1)

    def configure_optimizers(self):
        optimizer, steps = torch.optim.SGD(self.parameters(), 0.01), self.trainer.estimated_stepping_batches
        scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: idioms.course(step / steps))
        return [optimizer], [{"scheduler": scheduler, "interval": "step"}]


class ModuleWithMilestones(Module):
    def configure_optimizers(self):
        optimizer, steps = torch.optim.SGD(self.parameters(), 0.01), idioms.EPOCHS * idioms.ITEMS // idioms.BATCH
        at = [round(share * steps / self.trainer.world_size) for share in (0.6, 0.85)]
        return [optimizer], [{"scheduler": torch.optim.lr_scheduler.MultiStepLR(optimizer, at), "interval": "step"}]


def fit(on_step, score=None, callbacks=(), kind=Module, **options):
    """Returns the trainer and a function that trains."""
    torch.manual_seed(0)
    ranks = {"devices": 2, "strategy": "ddp"} if "RANK" in os.environ else {}
    made = lightning.Trainer(logger=False, enable_progress_bar=False, enable_model_summary=False, accelerator="cpu",
                             max_epochs=idioms.EPOCHS, enable_checkpointing=bool(score), num_sanity_val_steps=0,
                             callbacks=[diloco.LightningCallback(), *callbacks], **ranks, **options)
    loaders = [torch.utils.data.DataLoader(rows, idioms.BATCH) for rows in (ROWS, ROWS[:2])]
    return made, lambda: made.fit(kind(on_step, score), *loaders[:2 if score else 1])


def trainer_that_publishes():
    """run_clm.py."""
    made = trainer(lambda own: idioms.note_batch(own.optimizer.param_groups[0]["lr"]), warmup_steps=0.25)
    idioms.start_together()
    made.train()
    made.save_model(f"results/after-{round(made.state.global_step / made.state.max_steps, 1)}")


def lightning_that_publishes():
    """Lightning's own guide."""
    made, train = fit(lambda own: idioms.note_batch(own.optimizers[0].param_groups[0]["lr"]))
    idioms.start_together()
    try:
        train()
    finally:
        pathlib.Path("results").mkdir(exist_ok=True)
        made.save_checkpoint(f"results/after-{round(made.global_step / made.estimated_stepping_batches, 1)}")


def lightning_with_milestones():
    _, train = fit(lambda own: idioms.note_batch(own.optimizers[0].param_groups[0]["lr"]), kind=ModuleWithMilestones)
    idioms.start_together()
    train()


FRAMEWORKS = {run.__name__: idioms.Idiom(run, idioms.DISTURBANCES)
              for run in (trainer_that_publishes, lightning_that_publishes)}
FRAMEWORKS["lightning_with_milestones"] = idioms.Idiom(lightning_with_milestones, idioms.SAME_BUDGET,
                                                       disturbances=idioms.SAME_BUDGET)
