"""A callback with which the Trainer of Lightning trains a learner of a job."""
from __future__ import annotations

from collections.abc import Mapping

import torch

try:
    import lightning.pytorch as pl
except ImportError:  # Its older name.
    import pytorch_lightning as pl

from ._runtime.job import manifest_settings, require_tokens
from .data import Sampler
from .learner import Learner
from .library import Error, in_job


def count_tokens(batch):
    """Elements of `batch`, or of its "input_ids" or first tensor."""
    if isinstance(batch, Mapping):
        batch = batch["input_ids"] if "input_ids" in batch else next(iter(batch.values()))
    while isinstance(batch, (list, tuple)):
        batch = batch[0]
    return batch.numel()


class LightningCallback(pl.Callback):
    """Trainer(..., callbacks=[diloco.LightningCallback(data=sampler)])

    Without DILOCO_JOB in the environment it does nothing. In a job training begins with the ensemble's parameters and
    ends with the job, whatever max_steps and max_epochs say. Schedules should follow `callback.learner.progress`.

    data     the training DataLoader, or its diloco.Sampler or diloco.Stream; None: each learner reads for itself. With
             several processes a learner, Trainer(use_distributed_sampler=False) leaves the sampler in place.
    tokens   function: how many tokens a batch has
    others   as for diloco.Learner"""

    def __init__(self, data=None, tokens=count_tokens, **others):
        self.learner = None
        if tokens is count_tokens:
            require_tokens("LightningCallback", manifest_settings())
        self._data, self._count, self._others = data, tokens, others
        self._tokens, self._losses, self._steps = 0, [], 0

    def on_fit_start(self, trainer, module):
        if not in_job():
            return
        if trainer.ckpt_path and trainer.strategy.restore_checkpoint_after_setup:
            raise Error(f"with {type(trainer.strategy).__name__} Lightning would put {trainer.ckpt_path} in the place of "
                        "the ensemble's parameters: leave ckpt_path out, the job goes on by itself")
        trainer.fit_loop.max_epochs = trainer.fit_loop.epoch_loop.max_steps = -1
        trainer.fit_loop.min_epochs = trainer.fit_loop.epoch_loop.min_steps = None
        data = None if self._data is None else Sampler.of(self._data, trainer.accumulate_grad_batches)
        # Lightning would load a checkpoint's optimizer state next, over the newer one that joining brings.
        checkpoints = trainer._checkpoint_connector
        checkpoints.restore_optimizers_and_schedulers()
        checkpoints.restore_optimizers_and_schedulers = lambda: None
        self.learner = Learner(trainer.strategy.model, data=data, **{"optimizer": trainer.optimizers, **self._others})
        if self._count is count_tokens:
            require_tokens("LightningCallback", self.learner.settings)
        # After estimated_stepping_batches the loader has been started already, outside the job's order.
        trainer.fit_loop._combined_loader = None

    def on_train_start(self, trainer, module):
        self._steps = trainer.global_step
        if self.learner is not None and self.learner.ended is not None:
            trainer.should_stop = True

    def on_train_batch_end(self, trainer, module, outputs, batch, batch_index):
        if self.learner is None:
            return
        self._tokens += self._count(batch)
        loss = outputs.get("loss") if isinstance(outputs, dict) else outputs
        if isinstance(loss, torch.Tensor):
            self._losses.append(loss.detach() * trainer.accumulate_grad_batches)  # Lightning has divided by it.
        if trainer.global_step == self._steps:
            return  # Gradients are accumulated.
        self._steps = trainer.global_step
        mean = sum(self._losses) / len(self._losses) if self._losses else None
        if not self.learner.step(self._tokens, mean):
            trainer.should_stop = True
        self._tokens, self._losses = 0, []

    def on_fit_end(self, trainer, module):
        if self.learner is not None:
            self.learner.close()
