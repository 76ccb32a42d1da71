"""A callback with which the Trainer of Hugging Face's transformers trains a learner of a job."""
from __future__ import annotations

import contextlib
import inspect
import itertools
import os
import sys
import tempfile
from collections.abc import Mapping

import torch
import transformers

from . import chance
from ._data import loaders
from ._data.stream import Stream
from ._model.description import exported_config
from ._model.fsdp1 import is_flattened
from ._runtime.job import manifest_settings, require_tokens
from ._trainers import trainer_folders
from ._trainers.trainer_schedule import Schedule
from .data import Sampler
from .learner import Learner
from .library import Error, in_job, log

ENDLESS = 10**9  # Steps that no learner makes.


class TrainerCallback(transformers.TrainerCallback):
    """Trainer(..., callbacks=[diloco.TrainerCallback()])

    Without DILOCO_JOB in the environment it does nothing. In a job

    - training begins with the ensemble's parameters and ends with the job, whatever max_steps and num_train_epochs say
    - the Trainer's data are the job's: the ensemble trains on each item once before any comes again
    - the Trainer's learning rate follows the ensemble's progress, so a learner that joins late has that of the others
    - output_dir gets a folder for each learner
    - after `diloco run`, from_pretrained opens the run's folder `final`; `whole` for a model of which a part is frozen

    share_data   False: the job does not assign data. Each learner reads a dataset or a Hugging Face stream in an order
                 of its own. Any other stream is read as it is, so it has to differ between learners
    tokens       function: how many tokens a batch has; default: the elements of the model's main input
    stream       options for diloco.Stream, as a dict
    others       as for diloco.Learner"""

    def __init__(self, share_data=True, *, tokens=None, stream=None, **others):
        self.learner = None
        if tokens is None:
            require_tokens("TrainerCallback", manifest_settings())
        self._share_data, self._count, self._stream, self._others = share_data, tokens, stream or {}, others
        self._tokens, self._losses = 0, []  # Those of the step that is being computed.
        self._trainer = self._schedule = None
        self._is_training = False

    # --- the Trainer's events, in their order ---

    def on_init_end(self, args, state, control, **kwargs):
        if in_job():
            self._attach(_calling_trainer())
            args.max_steps = ENDLESS

    def on_train_begin(self, args, state, control, model=None, train_dataloader=None, optimizer=None, lr_scheduler=None,
                       processing_class=None, **kwargs):
        if not in_job():
            return
        trainer = _calling_trainer()
        if trainer is not self._trainer:
            self._attach(trainer)
            log.warning("diloco.TrainerCallback was added after Trainer(...), so this learner leaves when its own "
                        "epochs are over. Pass it in callbacks=[...] to train to the end of the job")
        _check_options(trainer)
        if self.learner is not None:  # auto_find_batch_size starts over after running out of memory.
            self.learner.close()
        args.ignore_data_skip = True  # The job knows what was trained on before a checkpoint.
        self._schedule = Schedule(trainer, self._script_steps, lr_scheduler is not self._script_scheduler)
        self.learner = Learner(model, **{
            "data": self._data(args, train_dataloader), "data_parallel": _data_parallel(trainer),
            "optimizer": optimizer, "scheduler": False if self._schedule.drives_rate else None,
            "tokenizer": processing_class, **self._others})
        if self._count is None:
            require_tokens("TrainerCallback", self.learner.settings)
        if not self._share_data:
            reorder = _reorder_stream if loaders.is_stream(train_dataloader) else _reorder
            reorder(train_dataloader, self.learner.info)
        self._tokens, self._losses, self._is_training = 0, [], True

    def on_pre_optimizer_step(self, args, state, control, optimizer=None, **kwargs):
        if not self._is_training:
            return
        if self.learner.ended is not None:
            optimizer.zero_grad()  # The job was over when this learner came: its final parameters stay as they are.
        elif not self._schedule.has_begun:
            self._schedule.begin(self.learner, self._tokens)

    def on_step_end(self, args, state, control, model=None, processing_class=None, **kwargs):
        if not self._is_training:
            return
        loss = self._trainer.accelerator.reduce(sum(self._losses), "mean") if self._losses else None
        goes_on = self.learner.step(self._tokens, loss)
        self._tokens, self._losses = 0, []
        if self._schedule.has_begun:
            self._schedule.step()
        if goes_on:
            return
        control.should_training_stop = True
        control.should_save = args.save_strategy != "no"
        control.should_evaluate |= args.eval_strategy == "steps" and self.learner.has_result
        self._finish(state, model, processing_class)  # Before load_best_model_at_end replaces the final parameters.

    def on_train_end(self, args, state, control, model=None, processing_class=None, **kwargs):
        if self._is_training:
            self._finish(state, model, processing_class)

    # --- inside ---

    def _attach(self, trainer):
        """No event carries a step's batch or loss, so they are taken from training_step. That also covers subclasses
        that compute the loss in their own way."""
        self._trainer, self._script_steps = trainer, trainer.args.max_steps
        self._script_scheduler = None if trainer._created_lr_scheduler else trainer.lr_scheduler
        trainer_folders.separate(trainer)
        training_step = trainer.training_step

        def counted_step(model, inputs, *arguments, **options):
            if not self._is_training:
                return training_step(model, inputs, *arguments, **options)
            with self._counting(inputs):
                loss = training_step(model, inputs, *arguments, **options)
            self._losses.append(loss.detach())  # Already divided by the number of accumulated batches.
            return loss

        trainer.training_step = counted_step

    @contextlib.contextmanager
    def _counting(self, batch):
        """Counts the tokens of `batch`. If it does not show them, as when a trainer generates its samples from prompts,
        those that reach the model are counted."""
        model = self._trainer.model
        name = getattr(model, "main_input_name", "input_ids")
        tokens = self._count(batch) if self._count else _elements(batch, name)
        if self._count or tokens:
            self._tokens += tokens
            yield
            return
        calls = []

        def see(_model, arguments, options):
            if torch.is_grad_enabled():
                calls.append(_elements(options, name) or _first_tensor([*arguments, *options.values()]))

        with model.register_forward_pre_hook(see, with_kwargs=True):
            yield
        tokens = sum(calls) or _first_tensor(batch.values() if isinstance(batch, Mapping) else batch)
        if not tokens:
            raise Error("cannot count the tokens of a batch, so the job would never end: say how, with "
                        "diloco.TrainerCallback(tokens=lambda batch: ...)")
        self._tokens += tokens

    def _data(self, args, loader):
        if not self._share_data:
            return None
        if not loaders.is_stream(loader):
            return Sampler.of(loader, args.gradient_accumulation_steps)
        stream = Stream(loader, accumulate=args.gradient_accumulation_steps, **self._stream)
        stream.epoch_batches = sys.maxsize  # The Trainer would spin through ENDLESS empty steps after a stream's end.
        return stream

    def _finish(self, state, model, processing_class):
        self._is_training = False
        self.learner.close()
        run = os.environ.get("DILOCO_RUN")
        if run and state.is_world_process_zero and self.learner.has_result:
            save(model, processing_class, run)


def _calling_trainer():
    """The Trainer does not pass itself to its callbacks."""
    frame = inspect.currentframe()
    while frame is not None:
        if isinstance(frame.f_locals.get("self"), transformers.Trainer):
            return frame.f_locals["self"]
        frame = frame.f_back
    raise Error("diloco.TrainerCallback needs a transformers.Trainer: in any other loop, use diloco.Learner")


def _check_options(trainer):
    if trainer.is_deepspeed_enabled:
        raise Error("DeepSpeed keeps its own copy of the parameters, which would undo every merge: use DDP or FSDP2")
    if trainer.args.load_best_model_at_end:
        log.warning("load_best_model_at_end does not affect final/, which holds the job's last weights. Each learner "
                    "loads its own best checkpoint: call trainer.save_model() to keep it")


def _data_parallel(trainer):
    args = trainer.args
    if not hasattr(trainer, "get_total_train_batch_size"):  # Older versions have no tensor parallelism.
        return args.world_size
    return trainer.get_total_train_batch_size(args) // (trainer._train_batch_size * args.gradient_accumulation_steps)


def _elements(batch, name):
    return _first_tensor([batch.get(name)]) if isinstance(batch, Mapping) else 0


def _first_tensor(values):
    """The number of elements in the first tensor among `values`, or 0."""
    return next((value.numel() for value in values if isinstance(value, torch.Tensor) and value.dim() > 0), 0)


def save(model, processing_class, run):
    """Makes the run's folder `final` one that from_pretrained opens. The syncers bring the weights that were trained.
    Where others are frozen, those alone would open as a model that is random for the rest: an adapter (PEFT) is saved
    as such, and any other model as a whole, in `whole`."""
    is_whole = all(parameter.requires_grad for parameter in model.parameters())
    is_adapter = hasattr(model, "peft_config")
    if not is_whole and any(hasattr(tensor, "placements") or is_flattened(tensor) for tensor in model.parameters()):
        if is_adapter:
            log.warning("a sharded adapter is not saved in PEFT's format: call trainer.save_model() after training")
        return
    folder = os.path.join(run, "final" if is_whole or is_adapter else "whole")
    for part in (exported_config(model) if is_whole else model, processing_class):
        if hasattr(part, "save_pretrained"):
            _save_at_once(part, folder)


def _save_at_once(part, folder):
    """All learners save the same at the same time, so each file is put in place when it is complete."""
    with tempfile.TemporaryDirectory(dir=os.path.dirname(folder)) as own:
        part.save_pretrained(own)
        for place, _, names in os.walk(own):
            target = os.path.normpath(os.path.join(folder, os.path.relpath(place, own)))
            os.makedirs(target, exist_ok=True)
            for name in names:
                os.replace(os.path.join(place, name), os.path.join(target, name))


def _reorder_stream(loader, info):
    """A stream cannot be shuffled as a whole, so each of N learners takes every Nth batch first, and the others in
    later passes. That is only safe for Hugging Face streams, which are known to be repeatable."""
    loader = loaders.unwrap(loader)
    dataset, batches = loader.dataset, type(loader).__iter__
    stride = max(1, info.learners) if loaders.is_a(dataset, "datasets", "IterableDataset") else 1

    def iterate(_):
        for epoch in itertools.count():  # As in TrainerCallback._data, the Trainer must not see an end.
            if hasattr(dataset, "set_epoch"):
                dataset.set_epoch(epoch)
            is_empty = True
            for offset in range(info.learner, info.learner + stride):
                for batch in itertools.islice(batches(loader), offset % stride, None, stride):
                    is_empty = False
                    yield batch
            if is_empty:
                raise Error("the stream has ended before the job: let it start over, or lower training.tokenBudget")

    loaders.override(loader, __iter__=iterate)


def _reorder(loader, info):
    """Accelerate's sampler has a seed of its own, which is the same on all learners."""
    batches = loader.batch_sampler
    while hasattr(batches, "batch_sampler"):
        batches = batches.batch_sampler
    sampler = getattr(batches, "sampler", None)
    if hasattr(sampler, "initial_seed"):
        sampler.initial_seed = chance.mixed(sampler.initial_seed, info.learner, info.tokens_all) >> 1
