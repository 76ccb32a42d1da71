"""A callback with which the Trainer of Lightning trains a learner of a job."""
from __future__ import annotations

import torch

try:
    import lightning.pytorch as pl
except ImportError:  # Its older name.
    import pytorch_lightning as pl

from ._core.job import manifest_settings, require_tokens
from ._core.library import Error, announce, in_job, log
from ._libraries.lightning import restore_optimizers_now
from ._optim import deepspeed
from ._trainers import publishing, shared_paths
from ._trainers import tokens as counting
from ._trainers.driver import Driver
from ._trainers.lightning_best import Best
from ._trainers.lightning_loop import FitLoop
from .tracker import Tracker


def count_tokens(batch):
    """Elements of all "input_ids" in `batch`, with any prefix, or else of its first tensor."""
    tokens = counting.inputs(batch) or counting.first_tensor(batch)
    if not tokens:
        raise Error("cannot count the tokens of a batch, so the job would never end: say how, with "
                    "diloco.LightningCallback(tokens=lambda batch: ...)")
    return tokens


class LightningCallback(pl.Callback):
    """Trainer(..., callbacks=[diloco.LightningCallback()])

    Without DILOCO_JOB in the environment it does nothing. In a job training begins with the job's weights and
    ends with the job. max_steps, max_epochs and estimated_stepping_batches are the job's, and early stopping ends it.
    Its patience and ModelCheckpoint's best checkpoint survive restarts. After a stop or a preemption, `fit` ends the
    script by raising a SystemExit, and save_checkpoint does nothing.

    data        a diloco.Sampler or diloco.Stream with options of its own; default: the loader that Lightning trains on
    tokens      function: how many tokens a batch has
    share_data  False: the job does not assign data, and each learner reads for itself
    report_to   "wandb" or "mlflow": logs the job and the module's metrics as one run there, as diloco.Tracker does
    others      as for diloco.Learner"""

    def __init__(self, data=None, tokens=count_tokens, *, share_data=True, report_to=None, **others):
        self.learner = self._loop = self._tracker = self._best = None
        self._report_to = report_to
        if tokens is count_tokens:
            require_tokens("LightningCallback", manifest_settings())
        self._data, self._count, self._share_data, self._others = data, tokens, share_data, others
        self._tokens, self._losses, self._steps, self._has_scored = 0, [], 0, False

    def setup(self, trainer, module, stage):
        if in_job() and stage == "fit":
            self._loop = FitLoop(trainer, self._data, self._share_data, self._count)

    def on_fit_start(self, trainer, module):
        if self._loop is None:
            return
        if deepspeed.is_used(trainer.strategy.model):
            raise Error("DeepSpeed is not supported under Lightning: use its DDP or FSDP strategy")
        if trainer.ckpt_path and trainer.strategy.restore_checkpoint_after_setup:
            raise Error(f"with {type(trainer.strategy).__name__} Lightning would put {trainer.ckpt_path} in the place of "
                        "the ensemble's parameters: leave ckpt_path out, the job goes on by itself")
        _check_averaging(trainer)
        _check_loggers(trainer, self._report_to)
        # Lightning would load a checkpoint's optimizer state next, over the newer one that joining brings.
        restore_optimizers_now(trainer)
        driver = Driver(trainer.strategy.model, self._loop.plan(), [*trainer.callbacks, module],
                        **{"data": False if self._loop.data is None else self._loop.data,
                           "optimizer": trainer.optimizers, **self._others})
        self.learner = driver.learner
        if self._count is count_tokens:
            require_tokens("LightningCallback", self.learner.settings)
        self._loop.begin(driver)
        if self._report_to is not None:
            self._tracker = Tracker(self.learner, self._report_to)

    def on_train_start(self, trainer, module):
        if self._loop is not None:
            self._loop.start()
            self._best = Best(trainer, self.learner)
        self._steps = trainer.global_step

    def on_train_batch_start(self, trainer, module, batch, batch_index):
        if self._loop is not None:
            self._loop.before_batch()
        if self._has_scored:
            self._publish_best()

    def on_train_batch_end(self, trainer, module, outputs, batch, batch_index):
        if self._loop is None:
            return
        self._tokens += self._count(batch)
        loss = outputs.get("loss") if isinstance(outputs, dict) else outputs
        if isinstance(loss, torch.Tensor):
            self._losses.append(loss.detach() * trainer.accumulate_grad_batches)  # Lightning has divided by it.
        if trainer.global_step == self._steps:
            return  # Gradients are accumulated.
        self._steps = trainer.global_step
        self._loop.step(self._tokens, sum(self._losses) / len(self._losses) if self._losses else None)
        self._tokens, self._losses = 0, []
        if self._tracker is not None and trainer.log_every_n_steps and self.learner.steps % trainer.log_every_n_steps == 0:
            self._tracker.log(trainer.logged_metrics)

    def on_validation_start(self, trainer, module):
        self._adopt_best()

    def on_train_epoch_end(self, trainer, module):
        self._adopt_best()  # Lightning calls the callbacks that monitor a score after the others.

    def on_save_checkpoint(self, trainer, module, checkpoint):
        self._has_scored = True

    def on_train_end(self, trainer, module):
        self._adopt_best()
        self._publish_best()

    def _adopt_best(self):
        if self._best is not None:
            self._best.adopt()
            self._has_scored = True

    def _publish_best(self):
        self._has_scored = False
        if self._best is not None:
            self._best.publish()

    def on_validation_end(self, trainer, module):
        if self._tracker is not None and not trainer.sanity_checking:
            self._tracker.log(trainer.logged_metrics)

    def on_fit_end(self, trainer, module):
        if self._loop is not None:
            self._loop.driver.close()
        self._unwrap(trainer, None)

    def on_exception(self, trainer, module, exception):
        self._unwrap(trainer, exception)

    def _take_turns(self, writer):
        if "save_checkpoint" not in vars(writer):  # A script may call `fit` again.
            shared_paths.take_turns(writer, "save_checkpoint", lambda: self.learner,
                                    lambda checkpoint, path, *_, **__: path)

    def _unwrap(self, trainer, exception):
        self._best = None
        if self._loop is not None and self.learner is not None and not self.learner.has_result:
            # Callbacks still save their checkpoints while the trainer has a stage.
            publishing.guard(trainer, "save_checkpoint", lambda *_, **__: (
                publishing.INTERRUPTED if trainer.state.stage is None and not self.learner.has_result else None))
        elif self._loop is not None and self.learner is not None:
            self._take_turns(trainer.strategy.checkpoint_io)
        if self._tracker is not None:
            self._tracker.__exit__(type(exception), exception, None)
            self._tracker = None
        if self._loop is not None:
            self._loop.close()
            self._loop = None


def _check_loggers(trainer, report_to):
    """Lightning starts a logger's run before any callback, when the main learner is not known yet."""
    for service, kind in (("wandb", pl.loggers.WandbLogger), ("mlflow", pl.loggers.MLFlowLogger)):
        if any(isinstance(logger, kind) for logger in trainer.loggers):
            if report_to == service:
                raise Error(f"report_to={service!r} takes the place of the {kind.__name__}: remove that logger")
            log.warning("the %s starts a run in each learner. For one run of the job, replace it with "
                        "diloco.LightningCallback(report_to=%r)", kind.__name__, service)


def _check_averaging(trainer):
    for callback in trainer.callbacks:
        if isinstance(callback, pl.callbacks.StochasticWeightAveraging):
            raise Error("StochasticWeightAveraging puts its average into the module in an epoch that it fixes beforehand, "
                        "which a job may skip or train past: use Lightning's WeightAveraging callback instead")
        if isinstance(callback, getattr(pl.callbacks, "WeightAveraging", ())):
            announce("%s does not affect final/, which holds the job's last weights. Each learner keeps an average "
                     "of its own: call trainer.save_checkpoint() to keep it", type(callback).__name__)
