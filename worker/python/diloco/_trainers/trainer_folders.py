"""Gives each learner its own folder below the output_dir of Hugging Face's Trainer, and resumes from there.

Scripts such as run_clm.py inspect output_dir before any callback runs, and refuse to start if it is neither empty nor
holds a checkpoint. So output_dir gets a placeholder checkpoint, which stands for the learner's own latest one.
"""
from __future__ import annotations

import contextlib
import functools
import json
import os
import pathlib
from typing import Any

_PLACEHOLDER = "checkpoint-0"
_README = "A placeholder made by diloco. Resuming from it resumes each learner from its own learner-N folder.\n"


def separate(trainer: Any) -> None:
    """Move the Trainer's output to this learner's folder."""
    name = f"learner-{os.environ.get('DILOCO_LEARNER', os.getpid())}"
    own = pathlib.Path(trainer.args.output_dir)
    own = own if own.name == name else own / name  # A second Trainer may share the first one's arguments.
    placeholder = own.parent / _PLACEHOLDER
    with contextlib.suppress(OSError):  # Ranks that never save may have a read-only folder.
        placeholder.mkdir(parents=True, exist_ok=True)
        (placeholder / "README.txt").write_text(_README)
        own.mkdir(exist_ok=True)
    trainer.args.output_dir = str(own)
    train = trainer.train

    @functools.wraps(train)
    def train_from_own_checkpoint(*arguments: Any, **options: Any) -> Any:
        resume = arguments[0] if arguments else options.get("resume_from_checkpoint")
        is_placeholder = (isinstance(resume, (str, os.PathLike)) and not _is_complete(placeholder)
                          and pathlib.Path(resume).resolve() == placeholder.resolve())
        if resume is True or is_placeholder:
            options.pop("resume_from_checkpoint", None)
            arguments = (_latest(own), *arguments[1:])
        return train(*arguments, **options)

    trainer.train = train_from_own_checkpoint


def _latest(folder: pathlib.Path) -> str | None:
    steps = (path.name.removeprefix("checkpoint-") for path in folder.glob("checkpoint-*") if _is_complete(path))
    step = max(filter(str.isdecimal, steps), key=int, default=None)
    return None if step is None else str(folder / f"checkpoint-{step}")


def _is_complete(checkpoint: pathlib.Path) -> bool:
    """A learner may have been killed while it saved. The Trainer writes its state last."""
    try:
        json.loads((checkpoint / "trainer_state.json").read_bytes())
    except (OSError, ValueError):
        return False
    return True
