"""Runs a recipe of torchtitan 0.4 as a learner. torchtitan's own entry point, loop and loader stay in charge:

    def llama3_8b_diloco():
        return diloco.torchtitan.configure(llama3_8b())
"""
from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from torchtitan import trainer, training_engine
from torchtitan.components.data.dataset import DatasetMixConfig
from torchtitan.components.data.loader import GrainDataLoader
from torchtitan.config.override import derive
from torchtitan.tools import filesystem

from ._core.library import in_job
from ._data.sharded import Shards
from ._data.stream import Stream
from .learner import Learner

__all__ = ["Trainer", "configure"]


def configure(config: Any, *, shards: int | None = None) -> Trainer.Config:
    """Return a recipe that trains as a learner, and outside a job as `config` does.

    Args:
        config: A `Trainer.Config` of torchtitan.
        shards: Splits the dataset as for so many data-parallel ranks, and leases those shards. With 16 or more for each
            rank, a learner reads only its own. For a Hugging Face stream, pass its number of files. By default every
            learner reads the recipe's whole stream and skips the batches of the others.

    Raises:
        TypeError: If `config` builds another trainer, whose behavior would be lost.
        ValueError: If the dataset cannot be split into `shards`.
    """
    if type(config) is not trainer.Trainer.Config:
        raise TypeError(f"configure() takes torchtitan's Trainer.Config, not a {type(config).__qualname__}: derive "
                        "your trainer from diloco.torchtitan.Trainer instead")
    configured: Trainer.Config = derive(config, Trainer.Config, shards=shards)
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

        def __post_init__(self) -> None:
            trainer.Trainer.Config.__post_init__(self)
            if self.shards is None:
                return
            if not isinstance(self.dataloader, GrainDataLoader.Config):
                raise ValueError("only a GrainDataLoader can be split into shards: leave out shards=")
            if _has_mix(self.dataloader.dataset):
                raise ValueError("each shard of a DatasetMixConfig would end with its smallest dataset, and skip the "
                                 "rest of the others: leave out shards=")

    engine_cls = _Engine

    def train(self) -> None:
        if not in_job():
            super().train()
            return
        engine, mesh = self.engine, self.engine.parallelism_context
        rank, ranks = (mesh.get_mesh("dp").get_local_rank(), mesh.get_mesh("dp").size()) if mesh.dp_enabled else (0, 1)
        self._microbatches = self.gradient_accumulation_steps * self.num_pp_microbatches
        self._shards = Shards(self._open, ranks if self.config.shards is None else self.config.shards, rank=rank,
                              ranks=ranks)
        engine.load_checkpoint()
        optim = engine.optim
        with Learner(engine.model_parts, data=Stream(self._shards, accumulate=self._microbatches), data_parallel=ranks,
                     optimizer=optim.optimizers, scheduler=optim.lr_schedulers,
                     state={} if optim.ema is None else {"ema": optim.ema}) as learner:
            engine.learner, engine.num_completed_steps = learner, learner.steps
            if optim.ema is not None and learner.steps == 0:
                optim.ema.load_state_dict({})  # It starts from the job's weights, not from this process's.
            super().train()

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
        return _Microbatches(config.build(dp_rank=index, dp_world_size=count, tokenizer=self.tokenizer,
                                          max_context_length=training.max_context_length,
                                          num_tokens_per_microbatch=training.num_tokens_per_microbatch_per_dp_rank))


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
