"""Trains with LLaMA-Factory as a learner of a job. It takes the arguments of `llamafactory-cli train`:

    python3 -m diloco.llamafactory sft.yaml
"""
from __future__ import annotations

import re
from typing import Any

from llamafactory.extras.misc import is_env_enabled
from llamafactory.hparams import read_args
from llamafactory.train.tuner import run_exp

from ._core.library import Error, in_job
from ._libraries.versions import LLAMAFACTORY
from .huggingface import TrainerCallback


def _check(arguments: Any) -> None:
    """Refuse what does not run the Trainer's loop in this process."""
    LLAMAFACTORY.warn_if_untested()
    flags = f"--stage {arguments.get('stage')}" if isinstance(arguments, dict) else " ".join(arguments)
    if re.search(r"--stage[ =]ppo\b", flags):
        raise Error("LLaMA-Factory's stage ppo has a loop of its own, which cannot join a job: use dpo or kto")
    for name in ("USE_RAY", "USE_MCA", "USE_V1"):
        if is_env_enabled(name):
            raise Error(f"with {name}, LLaMA-Factory cannot join a job: unset it")


def _main() -> None:
    arguments = read_args()
    if in_job():
        _check(arguments)
    run_exp(arguments, callbacks=[TrainerCallback()])


if __name__ == "__main__":
    _main()
