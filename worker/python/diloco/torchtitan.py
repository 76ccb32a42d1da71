"""Runs a recipe of torchtitan 0.4 as a learner. torchtitan's own entry point, loop and loader stay in charge:

    def llama3_8b_diloco():
        return diloco.torchtitan.configure(llama3_8b())
"""
from __future__ import annotations

import contextlib
import copy
import dataclasses
import inspect
import itertools
import os
from collections.abc import Iterable, Iterator
from typing import Any

from ._core.library import Refused, announce, in_job, log
from ._data.sharded import Shards
from ._data.stream import Stream
from ._libraries.versions import TORCHTITAN
from ._trainers.tokens import gather
from .learner import Learner
from .tracker import Tracker

try:
    from torchtitan import trainer, training_engine
    from torchtitan.components.data.dataset import DatasetMixConfig
    from torchtitan.components.data.loader import GrainDataLoader
    from torchtitan.config.override import derive
    from torchtitan.observability.metrics import BaseLogger
    from torchtitan.tools import filesystem
except ImportError as error:
    raise ImportError(str(TORCHTITAN.lacks(error))) from error

__all__ = ["Trainer", "configure"]

_WANDB_VARIABLES = {"entity": "WANDB_TEAM", "project": "WANDB_PROJECT", "name": "WANDB_RUN_NAME",
                    "notes": "WANDB_RUN_NOTES", "job_type": "WANDB_RUN_JOB_TYPE"}  # As torchtitan reads them.


def configure(config: Any, *, shards: int | None = None, **options: Any) -> Trainer.Config:
    """Return a recipe that trains as a learner, and outside a job as `config` does.

    Args:
        config: A `Trainer.Config` of torchtitan.
        shards: Splits the dataset as for so many data-parallel ranks, and leases those shards. With 16 or more for each
            rank, a learner reads only its own. For a Hugging Face stream, pass its number of files. By default every
            learner reads the recipe's whole stream and skips the batches of the others.
        options: For diloco.Learner, except `data`.

    Raises:
        TypeError: If `config` builds another trainer, whose behavior would be lost, or an option is unknown.
        ValueError: If the dataset cannot be split into `shards`.
    """
    if type(config) is not trainer.Trainer.Config:
        raise TypeError(f"configure() takes torchtitan's Trainer.Config, not a {type(config).__qualname__}: derive "
                        "your trainer from diloco.torchtitan.Trainer instead")
    configured: Trainer.Config = derive(config, Trainer.Config, shards=shards, learner_options=options)
    return configured


class _Engine(training_engine.TrainingEngine):
    """In a job, torchtitan's checkpointer provides the initial weights and saves the result. That goes to a subfolder,
    since a resumed learner would take it for a full checkpoint, and saving prunes older ones."""

    learner: Learner | None = None

    def load_checkpoint(self) -> bool:
        return self.learner is None and bool(super().load_checkpoint())

    def save_checkpoint(self, *, last_step: bool = False) -> bool:
        if self.learner is None:
            return bool(super().save_checkpoint(last_step=last_step))
        if self.config.checkpointer is None or not (self.learner.has_result and self.learner.is_main_learner):
            return False
        self.checkpointer.folder = filesystem.join(self.checkpointer.folder, "result")
        return bool(super().save_checkpoint(last_step=True))


class Trainer(trainer.Trainer):
    """torchtitan's trainer, which joins the job in `train` and continues until the job ends."""

    @dataclasses.dataclass(kw_only=True, slots=True)
    class Config(trainer.Trainer.Config):
        shards: int | None = None
        learner_options: dict[str, Any] = dataclasses.field(default_factory=dict)

        def __post_init__(self) -> None:
            trainer.Trainer.Config.__post_init__(self)
            known = inspect.signature(Learner).parameters.keys() - {"model", "data"}
            if unknown := self.learner_options.keys() - known:
                raise TypeError(f"configure() has no option {min(unknown)}: it takes shards, "
                                + ", ".join(sorted(known)))
            if self.shards is None:
                return
            if not isinstance(self.dataloader, GrainDataLoader.Config):
                raise ValueError("only a GrainDataLoader can be split into shards: leave out shards=")
            if _has_mix(self.dataloader.dataset):
                raise ValueError("each shard of a DatasetMixConfig would end with its smallest dataset, and skip the "
                                 "rest of the others: leave out shards=")

    engine_cls = _Engine
    _position: dict[int, Any]  # The loader's state for each data-parallel rank, if the job continues a checkpoint.

    def __init__(self, config: Any) -> None:
        self._uses_wandb = in_job() and config.metrics.enable_wandb
        if self._uses_wandb:  # torchtitan would start a run in each learner.
            config.metrics = dataclasses.replace(config.metrics, enable_wandb=False)
        super().__init__(config)

    def train(self) -> None:
        if not in_job():
            super().train()
            return
        TORCHTITAN.warn_if_untested()
        TORCHTITAN.require(trainer.Trainer, "engine_cls", "microbatch_generator", "train_step",
                           "should_continue_training")
        engine, mesh = self.engine, self.engine.parallelism_context
        rank, ranks = (mesh.get_mesh("dp").get_local_rank(), mesh.get_mesh("dp").size()) if mesh.dp_enabled else (0, 1)
        self._microbatches = self.gradient_accumulation_steps * self.num_pp_microbatches
        self._shards = Shards(self._open, ranks if self.config.shards is None else self.config.shards, rank=rank,
                              ranks=ranks)
        engine.load_checkpoint()
        optim, first = engine.optim, engine.num_completed_steps
        scheduled = optim.lr_schedulers.state_dict()["last_epoch"]
        with self._join(first) as learner, self._tracking(learner):
            engine.learner, engine.num_completed_steps = learner, first + learner.steps
            if learner._state.schedule is not None:
                learner._state.schedule.start_at(scheduled)
            if optim.ema is not None and engine.num_completed_steps == 0:
                optim.ema.load_state_dict({})  # It starts from the job's weights, not from this process's.
            super().train()

    def _join(self, first: int) -> Learner:
        """After a full checkpoint of step `first`, the job's data begin at the checkpoint's position."""
        self._position = {}
        if first and (self.config.shards is not None or not getattr(self.config.dataloader, "repeat", True)):
            log.warning("the data start over, and not at the position in the checkpoint of step %d. To continue them, "
                        "start a job without shards=, and with dataloader.repeat", first)
        elif first and "dataloader" not in self.config.checkpointer.exclude_from_loading:
            self._position = dict(gather((self._shards.rank, self.dataloader.state_dict())))
            try:
                learner = self._new_learner()
                announce(f"the job continues the schedule and the data of the checkpoint of step {first}")
                return learner
            except Refused as refusal:
                if refusal.reason != "data":
                    raise
            self._position = {}
            learner = self._new_learner()
            log.warning("the position in the checkpoint is ignored, because this job began at the start of the data")
            return learner
        return self._new_learner()

    def _new_learner(self) -> Learner:
        optim, given = self.engine.optim, self.config.learner_options
        state = {**({} if optim.ema is None else {"ema": optim.ema}), **(given.get("state") or {})}
        options = {"data_parallel": self._shards.ranks, "optimizer": optim.optimizers, "scheduler": optim.lr_schedulers,
                   **given, "state": state}
        return Learner(self.engine.model_parts, data=Stream(self._shards, accumulate=self._microbatches), **options)

    def _tracking(self, learner: Learner) -> contextlib.AbstractContextManager[Any]:
        if not self._uses_wandb:
            return contextlib.nullcontext()
        options: dict[str, Any] = {key: value for key, name in _WANDB_VARIABLES.items() if (value := os.getenv(name))}
        if tags := os.getenv("WANDB_RUN_TAGS"):
            options["tags"] = list(filter(None, map(str.strip, tags.split(","))))
        tracker = Tracker(learner, "wandb", rank=gather(self.engine.pp_has_last_stage).index(True),
                          config=self.config.to_dict(), **{"project": "torchtitan", **options})
        self.metrics_processor.logger = _TrackingLogger(self.metrics_processor.logger, tracker)
        return tracker

    def microbatch_generator(self, data_iterable: Iterable[Any]) -> Iterator[Any]:
        if self.engine.learner is not None:  # An iteration over the shards ends with the job's pass.
            data_iterable = (microbatch for _ in itertools.count() for _, microbatch in self._shards)
        yield from super().microbatch_generator(data_iterable)

    def train_step(self, data_iterator: Iterator[Any]) -> None:
        super().train_step(data_iterator)
        engine, mesh = self.engine, self.engine.parallelism_context
        if engine.learner is not None:
            # Each rank has its share of the loss, and in a pipeline only the last stage has one.
            loss = engine.loss * (self._shards.ranks * mesh.cp) if engine.pp_has_last_stage else None
            engine.learner.step(self._microbatches * self.config.training.num_tokens_per_microbatch_per_dp_rank, loss)

    def should_continue_training(self) -> bool:
        learner = self.engine.learner
        return bool(super().should_continue_training()) if learner is None else learner.ended is None

    def _open(self, index: int, count: int) -> _Microbatches:
        config, training = self.config.dataloader, self.config.training
        if self.config.shards is not None:
            # The loader refuses to end with several ranks, so it is told of one, and only its dataset of the shard.
            config = dataclasses.replace(config, dataset=_Shard(config.dataset, index, count), repeat=False)
            index, count = 0, 1
        loader = config.build(dp_rank=index, dp_world_size=count, tokenizer=self.tokenizer,
                              max_context_length=training.max_context_length,
                              num_tokens_per_microbatch=training.num_tokens_per_microbatch_per_dp_rank)
        if self._position:
            loader.load_state_dict(copy.deepcopy(self._position[index]))
        return _Microbatches(loader)


class _TrackingLogger(BaseLogger):
    """Passes torchtitan's metrics to its other loggers, and to the job's run."""

    def __init__(self, others: Any, tracker: Tracker) -> None:
        self._others, self._tracker = others, tracker

    def log(self, metrics: dict[str, Any], step: int) -> None:
        self._others.log(metrics, step)
        self._tracker.log(metrics)

    def close(self) -> None:
        self._others.close()


@dataclasses.dataclass(frozen=True)
class _Shard:
    """The configuration of a dataset's shard."""

    dataset: Any
    index: int
    count: int

    def build(self, *, context: Any, dataset_iteration_policy: Any) -> Any:
        policy = dataclasses.replace(dataset_iteration_policy, dp_rank=self.index, dp_world_size=self.count)
        return self.dataset.build(context=context, dataset_iteration_policy=policy)


class _Microbatches:
    """Yields each microbatch after its labels. Learners compare their data by tensors, and do not look into objects."""

    def __init__(self, loader: Any) -> None:
        self._loader, self.state_dict, self.load_state_dict = loader, loader.state_dict, loader.load_state_dict

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        try:
            for microbatch in self._loader:
                yield microbatch.labels, microbatch
        finally:
            self._loader.close()


def _has_mix(dataset: Any) -> bool:
    children = [dataset.dataset] if hasattr(dataset, "dataset") else getattr(dataset, "datasets", ())
    return isinstance(dataset, DatasetMixConfig) or any(map(_has_mix, children))
