"""Turns the Trainer's report_to="wandb" and "mlflow" into one run for the whole job.

The Trainer's own callbacks stay in place, with their parameters and artifacts. W&B's writes to `wandb.run`, which is
the job's run in the main learner and a disabled one elsewhere. MLflow's writes to a run for each learner, which is
nested below the job's."""
from __future__ import annotations

import importlib
import os
from typing import Any

from .._core.library import log
from .._data.loaders import is_a
from ..tracker import Tracker


class Tracking:
    """Create it before the callbacks get on_train_begin."""

    def __init__(self, trainer: Any) -> None:
        callbacks = trainer.callback_handler.callbacks if trainer.is_world_process_zero() else []
        self._trainer = trainer
        self._trackers: dict[str, Tracker] = {}
        self._uses_mlflow = (any(is_a(one, "transformers", "MLflowCallback") for one in callbacks)
                             and not os.environ.get("MLFLOW_RUN_ID"))  # Then all learners share that run already.
        self._callback: Any = next((one for one in callbacks if is_a(one, "transformers", "WandbCallback")), None)
        if self._callback is None:
            return
        self._wandb, self._prepared = importlib.import_module("wandb"), None
        if self._wandb.run is None:
            self._wandb.init(mode="disabled")
        else:
            self._callback = None
            log.warning("a W&B run has started before training, so each learner has its own. For one run of the job, "
                        "leave wandb.init to the Trainer, and set WANDB_PROJECT and run_name")

    def begin(self, learner: Any) -> None:
        """Call after joining."""
        name = self._trainer.args.run_name
        if self._uses_mlflow:
            self._trackers["mlflow"] = Tracker(learner, "mlflow", **({"run_name": name} if name else {}))
        if self._callback is not None:
            self._trackers["wandb"] = Tracker(learner, "wandb", project=os.environ.get("WANDB_PROJECT", "huggingface"),
                                              **({"name": name} if name else {}))
            self._prepare_wandb()

    def log(self, logs: dict[str, Any]) -> None:
        """Call before the callbacks get on_log."""
        if "mlflow" in self._trackers:
            self._trackers["mlflow"].log(logs)
        if "wandb" in self._trackers and self._prepare_wandb():
            self._wandb.log(self._trackers["wandb"]._row(), commit=False)  # The Trainer's callback completes the row.

    def end(self) -> None:
        """W&B's run stays open until the process ends, as it does without a job."""
        if "mlflow" in self._trackers:
            self._trackers.pop("mlflow").close()

    def _prepare_wandb(self) -> bool:
        is_open, trainer = self._trackers["wandb"]._follow(), self._trainer
        if is_open and self._prepared is not self._wandb.run:
            self._prepared = self._wandb.run
            self._callback.setup(trainer.args, trainer.state, trainer.model)
            self._wandb.define_metric("*", step_metric="diloco/tokens", overwrite=True)  # Learners differ in steps.
        return is_open
