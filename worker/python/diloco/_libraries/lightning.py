"""All use of Lightning's private names."""
from __future__ import annotations

import dataclasses
from typing import Any

from .versions import LIGHTNING

OPTIMIZER_WRAPPERS = ("LightningOptimizer", "_FabricOptimizer", "FabricOptimizer")


def check(trainer: Any) -> None:
    package = type(trainer.state).__module__.partition(".")[0]  # It is also published as pytorch_lightning.
    library = dataclasses.replace(LIGHTNING, module=package)
    library.warn_if_untested()
    library.require(trainer, "_checkpoint_connector.restore_optimizers_and_schedulers",
                    "_data_connector._prepare_dataloader")
    library.require(trainer.fit_loop, "_data_source.dataloader", "_combined_loader", "_data_fetcher", "_can_stop_early",
                    "setup_data", "on_advance_end", "epoch_loop.on_advance_end", "epoch_loop._batches_that_stepped")


def restore_optimizers_now(trainer: Any) -> None:
    """Load a checkpoint's optimizers and schedulers, and keep Lightning from doing so later."""
    checkpoints = trainer._checkpoint_connector
    checkpoints.restore_optimizers_and_schedulers()
    checkpoints.restore_optimizers_and_schedulers = lambda: None


def data_source(trainer: Any) -> Any:
    """Return the object whose `dataloader()` gives Lightning the training data."""
    return trainer.fit_loop._data_source


def with_distributed_sampler(trainer: Any, loader: Any) -> Any:
    return trainer._data_connector._prepare_dataloader(loader, shuffle=True, mode=trainer.state.stage)


def forget_data(trainer: Any) -> None:
    trainer.fit_loop._combined_loader = None


def restart_data(trainer: Any) -> None:
    if trainer.fit_loop._combined_loader is not None:
        iter(trainer.fit_loop._data_fetcher)


def set_logged_step(trainer: Any, step: int) -> None:
    trainer.fit_loop.epoch_loop._batches_that_stepped = step


def can_stop_early(trainer: Any) -> bool:
    return trainer.fit_loop._can_stop_early
