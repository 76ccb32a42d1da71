"""A plugin with which Axolotl trains a learner of a job. Name it in the configuration:

    plugins: [diloco.axolotl.Plugin]
"""
from __future__ import annotations

from typing import Any

import transformers
from axolotl.integrations.base import BasePlugin

from ._core.library import Error, in_job
from ._libraries.versions import AXOLOTL
from .huggingface import TrainerCallback

__all__ = ["Plugin"]

_SEED = 42  # The Trainer's default.
_UNSUPPORTED = {"use_ray": "the job starts the processes",
                "relora": "it changes the frozen weights, which learners do not exchange"}


class _FinalFolder(transformers.TrainerCallback):
    """Axolotl saves beside the Trainer, so it has to use the same folder, or all learners write the same files."""

    def __init__(self, cfg: Any) -> None:
        self._cfg = cfg

    def on_train_begin(self, args: Any, *_arguments: Any, **_options: Any) -> None:
        self._cfg.output_dir = args.output_dir

    on_train_end = on_train_begin


class Plugin(BasePlugin):
    """Adds diloco.TrainerCallback. It does nothing outside a job."""

    def register(self, cfg: Any) -> None:
        if not in_job():
            return
        AXOLOTL.warn_if_untested()
        AXOLOTL.require(BasePlugin, "add_callbacks_pre_trainer", "post_trainer_create")
        for name, reason in _UNSUPPORTED.items():
            if cfg.get(name):
                raise Error(f"Axolotl's {name} does not work in a job, because {reason}: remove that setting")
        if cfg.get("seed") is None:  # Each learner would shuffle the dataset differently while it prepares it.
            cfg["seed"] = _SEED

    def add_callbacks_pre_trainer(self, cfg: Any, model: Any) -> list[Any]:
        return [TrainerCallback(), _FinalFolder(cfg)] if in_job() else []

    def post_trainer_create(self, cfg: Any, trainer: Any) -> None:
        if in_job() and cfg.auto_resume_from_checkpoints and not cfg.resume_from_checkpoint:
            cfg.resume_from_checkpoint = True  # Axolotl would also choose one that a kill has left incomplete.
