"""A job's run in Weights & Biases. Its id follows from the job, and each main learner resumes it."""
from __future__ import annotations

import os
from typing import Any

import wandb

from .versions import WANDB

FINISH_SECONDS = 60


class Run:
    """It is `wandb.run` while it is open. `options` are those of wandb.init."""

    def __init__(self, options: dict[str, Any]) -> None:
        WANDB.warn_if_untested()
        self._options = options

    def open(self, key: str, name: str) -> None:
        options = {"id": os.environ.get("WANDB_RUN_ID") or key, "name": os.environ.get("WANDB_NAME") or name,
                   "resume": "allow"}
        if hasattr(wandb.Settings(), "finish_timeout"):
            options["settings"] = wandb.Settings(finish_timeout=FINISH_SECONDS)
        wandb.finish()
        self._run = wandb.init(**{**options, **self._options})
        self._run.define_metric("*", step_metric="diloco/tokens")

    def log(self, metrics: dict[str, Any], _tokens: int) -> None:
        self._run.log(metrics)  # W&B would drop the rows after a rollback if the tokens were its step.

    def close(self, _is_complete: bool) -> None:
        self._run.finish()

    def stand_by(self, _key: str) -> None:
        """Let the script's own calls of wandb.log do nothing, rather than raise."""
        if wandb.run is None:
            wandb.init(mode="disabled")
