"""Connects the best checkpoint and the early stopping of Hugging Face's Trainer with the job's (decisions.py)."""
from __future__ import annotations

import pathlib
from typing import Any

import transformers

from .._core.library import log
from .decisions import Decisions, is_as_good

_NOT_WEIGHTS = ("optimizer", "scheduler", "scaler", "rng_state")  # Loading the best model needs none of these.


class Best:
    """Create it after joining, for a Trainer with a `metric_for_best_model`. All ranks get the same calls."""

    def __init__(self, trainer: Any, learner: Any) -> None:
        self._trainer, self._decisions = trainer, Decisions(learner)
        self._is_max = bool(trainer.args.greater_is_better)
        self._key = f"{'max' if self._is_max else 'min'}-{trainer.args.metric_for_best_model.removeprefix('eval_')}"
        self._kept: str | None = None  # The checkpoint that the job is known to have.
        self._has_changed = False
        self._adopt()

    def before(self, event: str) -> None:
        """The end of an epoch is the last event before the Trainer loads the best model."""
        if event in ("on_evaluate", "on_epoch_end"):
            self._adopt()
        self._has_changed |= event == "on_evaluate"

    def after(self, event: str) -> None:
        """The Trainer updates its best score after the event of an evaluation, and then saves."""
        if event == "on_save" or (self._has_changed and event in ("on_step_begin", "on_train_end")):
            self._has_changed = False
            self._publish()

    def loaded_folder(self) -> pathlib.Path | None:
        """Call after training. Return the job's copy of the checkpoint that the Trainer has loaded, if any."""
        state = self._trainer.state
        if not self._trainer.args.load_best_model_at_end or state.best_model_checkpoint is None:
            return None
        folder = self._decisions.folder_with(self._key, float(state.best_metric))
        if folder is None or not any(folder.glob("*.safetensors")):
            log.warning("the export has the job's last weights, since its best checkpoint has no whole model: to keep "
                        "the best one, call trainer.save_model() after training")
            return None
        return folder

    def _stoppers(self) -> list[Any]:
        return [one for one in self._trainer.callback_handler.callbacks
                if isinstance(one, transformers.EarlyStoppingCallback)]

    def _adopt(self) -> None:
        if not self._decisions.is_news():
            return
        trainer, state = self._trainer, self._trainer.state
        record, checkpoints = self._decisions.read([self._key])
        kept, own = checkpoints.get(self._key), state.best_metric
        if kept is not None and (state.best_model_checkpoint is None or is_as_good(kept.score, own, self._is_max)):
            if kept.is_everywhere or not (trainer.is_fsdp_enabled or trainer.is_deepspeed_enabled):
                self._kept = state.best_model_checkpoint = kept.path
                state.best_global_step = None  # This learner's checkpoint of that step has other weights.
                state.best_metric = kept.score if is_as_good(kept.score, own, self._is_max) else own
            else:
                log.warning("the job's best checkpoint is in %s, which not all ranks of this learner can read: set "
                            "DILOCO_RESULTS_DIR to a shared volume", kept.path)
        if record.get("key") == self._key and is_as_good(record["best"], state.best_metric, self._is_max):
            # Without the checkpoint, the main learner needs a new best one.
            if self._kept is not None or not record["has_checkpoint"] or not self._decisions.is_main:
                state.best_metric = record["best"]
            for stopper, count in zip(self._stoppers(), record["patience"]):
                stopper.early_stopping_patience_counter = count
        self._has_changed = True

    def _publish(self) -> None:
        state = self._trainer.state
        if state.best_metric is None or not self._decisions.may_write:
            return
        best = state.best_model_checkpoint
        if best not in (None, self._kept) and (folder := pathlib.Path(best)).is_dir():
            self._kept = best
            files = {path.relative_to(folder).as_posix(): path for path in folder.rglob("*") if path.is_file()}
            self._decisions.keep(self._key, float(state.best_metric), self._is_max,
                                 {name: path for name, path in files.items() if not name.startswith(_NOT_WEIGHTS)})
        self._decisions.write({"key": self._key, "best": float(state.best_metric), "has_checkpoint": best is not None,
                               "patience": [one.early_stopping_patience_counter for one in self._stoppers()]})
