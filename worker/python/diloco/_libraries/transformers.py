"""All use of the private names of transformers' Trainer."""
from __future__ import annotations

from typing import Any

from .versions import ACCELERATE, TRANSFORMERS

PUSH_CHECKPOINT, WRITE_MODEL = "_push_from_checkpoint", "_save"


def check(trainer: Any) -> None:
    TRANSFORMERS.warn_if_untested()
    ACCELERATE.warn_if_untested()
    TRANSFORMERS.require(trainer, "_train_batch_size", "_created_lr_scheduler", "_globalstep_last_logged",
                         "set_initial_training_values", "get_total_train_batch_size", PUSH_CHECKPOINT, WRITE_MODEL)


def saves_checkpoint(_output_dir: Any = None, _internal_call: bool = False, *_: Any, **_options: Any) -> bool:
    """Return whether these arguments of save_model come from the Trainer itself."""
    return _internal_call


def writes_alone(trainer: Any) -> bool:
    """Return whether WRITE_MODEL writes in this process, and needs no other rank. It gathers a model that was sharded
    when it was loaded."""
    is_sharded = (getattr(trainer, "is_distributed_loading_by_transformers", False)
                  or (getattr(trainer.model, "_tp_size", None) or 1) > 1)
    return trainer.args.should_save and not is_sharded


def log_synchronously(mlflow_callback: Any) -> None:
    mlflow_callback._async_log = False


def script_scheduler(trainer: Any) -> Any:
    """Return the scheduler that the script has passed in. Before 5.2, the flag is set only after on_init_end."""
    return None if getattr(trainer, "_created_lr_scheduler", False) else trainer.lr_scheduler


def data_parallel(trainer: Any) -> int:
    args = trainer.args
    return trainer.get_total_train_batch_size(args) // (trainer._train_batch_size * args.gradient_accumulation_steps)


def start_at(trainer: Any, step: int) -> None:
    """Set the step, and those from which the Trainer averages the losses that it logs."""
    trainer.state.global_step = trainer._globalstep_last_logged = trainer._initial_global_step = step


def set_intervals(trainer: Any, length: int) -> None:
    """Convert the logging, evaluation and saving intervals that are fractions of the length into steps."""
    trainer.state.compute_steps(trainer.args, length)
