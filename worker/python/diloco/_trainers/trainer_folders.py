"""Gives each learner its own folder below the output_dir of Hugging Face's Trainer while it trains.

Afterwards the main learner gets the script's output_dir back, so everything that the script saves there has one writer.

Scripts such as run_clm.py inspect output_dir before any callback runs, and refuse to start if it is neither empty nor
holds a checkpoint. So output_dir gets a placeholder checkpoint, which stands for the latest one.
"""
from __future__ import annotations

import contextlib
import functools
import json
import os
import pathlib
from typing import Any

import huggingface_hub.utils

_PLACEHOLDER = "checkpoint-0"
_README = "A placeholder made by diloco. Resuming from it resumes each learner from its own learner-N folder.\n"
_OWN_FILES = "learner-[0-9]*/*"


class Folders:
    """The output folders of one Trainer.

    Attributes:
        scripts: The output_dir that the script has set.
        own: This learner's folder below it.
    """

    def __init__(self, trainer: Any) -> None:
        self._trainer, train = trainer, trainer.train
        self._locate()
        # The Trainer keeps only its own checkpoints out of an upload of output_dir.
        if _OWN_FILES not in huggingface_hub.utils.DEFAULT_IGNORE_PATTERNS:
            huggingface_hub.utils.DEFAULT_IGNORE_PATTERNS.append(_OWN_FILES)

        @functools.wraps(train)
        def train_in_own_folder(*arguments: Any, **options: Any) -> Any:
            self.enter_own()
            if self._asks_for_latest(arguments[0] if arguments else options.get("resume_from_checkpoint")):
                options.pop("resume_from_checkpoint", None)
                arguments = (_latest(self.own, self.scripts), *arguments[1:])
            return train(*arguments, **options)

        trainer.train = train_in_own_folder

    def enter_own(self) -> None:
        self._locate()
        self._trainer.args.output_dir = self.own

    def leave_own(self) -> None:
        self._trainer.args.output_dir = self.scripts

    def _locate(self) -> None:
        name, given = f"learner-{os.environ.get('DILOCO_LEARNER', os.getpid())}", self._trainer.args.output_dir
        # A second Trainer may share the first one's arguments.
        self.scripts: str = (os.path.dirname(given) or ".") if os.path.basename(given) == name else given
        self.own = os.path.join(self.scripts, name)
        self._placeholder = pathlib.Path(self.scripts, _PLACEHOLDER)
        with contextlib.suppress(OSError):  # Ranks that never save may have a read-only folder.
            self._placeholder.mkdir(parents=True, exist_ok=True)
            (self._placeholder / "README.txt").write_text(_README)
            os.makedirs(self.own, exist_ok=True)

    def _asks_for_latest(self, resume: object) -> bool:
        return resume is True or (isinstance(resume, (str, os.PathLike)) and not _is_complete(self._placeholder)
                                  and pathlib.Path(resume).resolve() == self._placeholder.resolve())


def _latest(*folders: str) -> str | None:
    """Return the complete checkpoint with the highest step. Of equal ones, the first folder's counts."""
    found = [(int(step), str(path)) for folder in folders for path in pathlib.Path(folder).glob("checkpoint-*")
             if (step := path.name.removeprefix("checkpoint-")).isdecimal() and _is_complete(path)]
    return max(found, key=lambda one: one[0])[1] if found else None


def _is_complete(checkpoint: pathlib.Path) -> bool:
    """A learner may have been killed while it saved. The Trainer writes its state last."""
    try:
        json.loads((checkpoint / "trainer_state.json").read_bytes())
    except (OSError, ValueError):
        return False
    return True
