"""Decides which learners may save and upload through Hugging Face's Trainer (publishing.py, shared_paths.py)."""
from __future__ import annotations

import functools
import pathlib
from collections.abc import Callable
from typing import Any

from .._libraries import transformers as internals
from .publishing import INTERRUPTED, guard
from .shared_paths import take_turns


def restrict(trainer: Any, current_learner: Callable[[], Any]) -> None:
    """Call before output_dir becomes the learner's own folder."""
    train, repository, is_training = trainer.train, pathlib.Path(trainer.args.output_dir).absolute().name, False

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
            trainer.args.hub_model_id = repository  # The Trainer would name it after the learner's folder.
        if is_interrupted():
            return INTERRUPTED
        return "" if trainer.args.load_best_model_at_end and not is_main() else None  # It may lack the job's best.

    trainer.train = watched_train
    guard(trainer, "save_model", against_saving)
    take_turns(trainer, internals.WRITE_MODEL, current_learner, result_path)
    guard(trainer, "push_to_hub", against_pushing)
    guard(trainer, internals.PUSH_CHECKPOINT, lambda *_, **__: None if is_main() else "")
