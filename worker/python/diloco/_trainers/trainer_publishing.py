"""Decides which learners may save and upload through Hugging Face's Trainer (publishing.py, shared_paths.py)."""
from __future__ import annotations

import functools
import os
from collections.abc import Callable
from typing import Any

from .._libraries import transformers as internals
from .publishing import INTERRUPTED, guard
from .shared_paths import take_turns
from .trainer_folders import Folders


def restrict(trainer: Any, folders: Folders, current_learner: Callable[[], Any]) -> None:
    train, is_training = trainer.train, False

    @functools.wraps(train)
    def watched_train(*arguments: Any, **options: Any) -> Any:
        nonlocal is_training
        is_training = True
        try:
            return train(*arguments, **options)
        finally:
            is_training = False

    def is_interrupted() -> bool:
        learner = current_learner()
        return learner is not None and not learner.has_result and not (is_training and learner.ended is None)

    def against_saving(*arguments: Any, **options: Any) -> str | None:
        return INTERRUPTED if is_interrupted() and not internals.saves_checkpoint(*arguments, **options) else None

    def is_main() -> bool:
        return current_learner() is None or bool(current_learner().is_main_learner)

    def result_path(output_dir: Any = None, *_arguments: Any, **_options: Any) -> Any:
        is_result = current_learner() is not None and current_learner().has_result
        return output_dir if is_result and internals.writes_alone(trainer) else None

    def against_pushing(*_arguments: Any, **_options: Any) -> str | None:
        if trainer.args.hub_model_id is None and trainer.hub_model_id is None:
            # The Trainer would name it after the learner's folder.
            trainer.args.hub_model_id = os.path.basename(os.path.abspath(folders.scripts))
        if is_interrupted():
            return INTERRUPTED
        return "" if trainer.args.load_best_model_at_end and not is_main() else None  # It may lack the job's best.

    def write_model(output_dir: Any = None, state_dict: Any = None) -> None:
        """The script may load the model from its output_dir by name, before the main learner has saved it there."""
        if output_dir == folders.own and result_path(output_dir) and os.environ.get("DILOCO_RUN"):
            write(folders.scripts, state_dict=state_dict and dict(state_dict))  # A save can empty the dict.
        write(output_dir, state_dict=state_dict)

    trainer.train = watched_train
    guard(trainer, "save_model", against_saving)
    take_turns(trainer, internals.WRITE_MODEL, current_learner, result_path)
    write = getattr(trainer, internals.WRITE_MODEL)
    setattr(trainer, internals.WRITE_MODEL, write_model)
    guard(trainer, "push_to_hub", against_pushing)
    guard(trainer, internals.PUSH_CHECKPOINT, lambda *_, **__: None if is_main() else "")
