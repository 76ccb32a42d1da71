#!/usr/bin/env python3
"""PyTorch's libraries resume from the results of a pod that is lost during an upload (lib/checkpoint_writers.py)."""
from lib.checkpoint_writers import check_resumes
from lib.ensemble import main

DISTRIBUTED = """
import shutil, torch, torch.distributed.checkpoint as dcp
def state(step):
    return {name: torch.full((1 << 21,), float(step)) for name in "ab"}
def train(folder, pause):
    dcp.save(state(1), storage_writer=dcp.FileSystemWriter(folder / "step-1", thread_count=2))
    pause()
    dcp.save(state(2), storage_writer=dcp.FileSystemWriter(folder / "step-2", thread_count=2))
    shutil.rmtree(folder / "step-1")
def resume(folder):
    dcp.load(loaded := state(0), checkpoint_id=max(folder.iterdir()))
    return int(torch.cat(list(loaded.values())).unique())
"""
TRAINER = """
import torch, transformers
class Model(torch.nn.Linear):
    _keys_to_ignore_on_save = None
    def forward(self, x):
        return {"loss": super().forward(x).square().mean()}
def trainer(folder, on_step, **options):
    class Hook(transformers.TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            on_step(state.global_step)
    arguments = transformers.TrainingArguments(str(folder), use_cpu=True, report_to=[], disable_tqdm=True, **options)
    return transformers.Trainer(Model(1100, 1100), arguments, train_dataset=[{"x": torch.ones(1100)}] * 64,
                                callbacks=[Hook()])
def train(folder, pause):
    trainer(folder, lambda step: step == 1 and pause(), max_steps=2, save_steps=1, save_total_limit=1).train()
def resume(folder):
    steps = []
    trainer(folder, steps.append, max_steps=3, save_strategy="no").train(resume_from_checkpoint=True)
    return steps[0]
"""
LIGHTNING = """
import lightning, torch
def fit(folder, on_step, steps, **options):
    class Model(lightning.LightningModule):
        def training_step(self, batch):
            on_step(self.global_step)
            return self.layer(batch).square().mean()
        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters())
    model = Model()
    model.layer = torch.nn.Linear(1100, 1100)
    saver = lightning.pytorch.callbacks.ModelCheckpoint(folder / "checkpoints", every_n_train_steps=1, save_last=True)
    lightning.Trainer(accelerator="cpu", max_steps=steps, callbacks=[saver], logger=False, enable_progress_bar=False
                      ).fit(model, torch.utils.data.DataLoader(torch.ones(8, 1100)), **options)
def train(folder, pause):
    fit(folder, lambda step: step == 1 and pause(), 2)
def resume(folder):
    steps = []
    fit(folder, steps.append, 3, ckpt_path="last")
    return steps[0]
"""


def test_distributed_checkpoints_resume(build):
    check_resumes(build, DISTRIBUTED)


def test_the_trainer_resumes(build):
    check_resumes(build, TRAINER)


def test_lightning_resumes(build):
    check_resumes(build, LIGHTNING)


if __name__ == "__main__":
    main([test_distributed_checkpoints_resume, test_the_trainer_resumes, test_lightning_resumes])
