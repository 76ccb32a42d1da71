"""All use of the private names of transformers' Trainer.

It also supplies what version 4.48 lacks, whose training loop computes lengths and intervals inline."""
from __future__ import annotations

import functools
import math
import sys
from typing import Any

from transformers.trainer_utils import has_length

from .versions import ACCELERATE, TRANSFORMERS

PUSH_CHECKPOINT, WRITE_MODEL = "_push_from_checkpoint", "_save"


def check(trainer: Any) -> None:
    TRANSFORMERS.warn_if_untested()
    ACCELERATE.warn_if_untested()
    TRANSFORMERS.require(trainer, "_train_batch_size", "_created_lr_scheduler", "_globalstep_last_logged",
                         PUSH_CHECKPOINT, WRITE_MODEL)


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
    if not hasattr(trainer, "get_total_train_batch_size"):  # Older versions have no tensor parallelism.
        return args.world_size
    return trainer.get_total_train_batch_size(args) // (trainer._train_batch_size * args.gradient_accumulation_steps)


def start_at(trainer: Any, step: int) -> None:
    """Set the step, and those from which the Trainer averages the losses that it logs."""
    trainer.state.global_step = trainer._globalstep_last_logged = trainer._initial_global_step = step


def set_intervals(trainer: Any, length: int) -> None:
    """Convert the logging, evaluation and saving intervals that are fractions of the length into steps."""
    if hasattr(trainer.state, "compute_steps"):
        trainer.state.compute_steps(trainer.args, length)
        return
    for name in ("logging_steps", "eval_steps", "save_steps"):
        if 0 < (fraction := getattr(trainer.args, name) or 0) < 1:
            setattr(trainer.state, name, math.ceil(fraction * length))


def add_length_hook(trainer: Any) -> None:
    """Make the training loop take its lengths from `trainer.set_initial_training_values`, as later versions do.

    The loop derives its number of epochs from `args.max_steps`, after it has made the loader and before it makes the
    scheduler. For that moment, `max_steps` is set to give the epochs that the hook asks for."""
    if hasattr(trainer, "set_initial_training_values"):
        return
    TRANSFORMERS.require(trainer, "_inner_training_loop", "create_optimizer_and_scheduler", "num_tokens")
    loop, get_loader = trainer._inner_training_loop, trainer.get_train_dataloader
    create, count_tokens = trainer.create_optimizer_and_scheduler, trainer.num_tokens

    def first_loader() -> Any:
        trainer.get_train_dataloader = get_loader
        args, loader = trainer.args, get_loader()
        epochs, epoch_steps, _, _, length = trainer.set_initial_training_values(args, loader)
        max_steps = args.max_steps

        def create_for_length(num_training_steps: int) -> None:
            args.max_steps, trainer.create_optimizer_and_scheduler, trainer.num_tokens = max_steps, create, count_tokens
            create(num_training_steps=length)

        if has_length(loader):
            args.max_steps, trainer.create_optimizer_and_scheduler = epochs * epoch_steps, create_for_length
            trainer.num_tokens = lambda batches, _steps: count_tokens(batches, length)
        return loader

    @functools.wraps(loop)
    def hooked_loop(*arguments: Any, **options: Any) -> Any:
        nonlocal get_loader  # The script may have replaced it since.
        get_loader, trainer.get_train_dataloader = trainer.get_train_dataloader, first_loader
        return loop(*arguments, **options)

    trainer._inner_training_loop = hooked_loop
    trainer.set_initial_training_values = functools.partial(_lengths, trainer)


def _lengths(trainer: Any, args: Any, loader: Any) -> tuple[int, int, None, int, int]:
    """Return the epochs, the steps per epoch, an unused field, the samples and the steps."""
    step_samples = trainer._train_batch_size * args.gradient_accumulation_steps * args.world_size
    if not has_length(loader):
        return sys.maxsize, args.max_steps, None, args.max_steps * step_samples, args.max_steps
    epoch_steps = max(len(loader) // args.gradient_accumulation_steps, 1)
    steps = args.max_steps if args.max_steps > 0 else math.ceil(args.num_train_epochs * epoch_steps)
    return math.ceil(steps / epoch_steps), epoch_steps, None, steps * step_samples, steps
