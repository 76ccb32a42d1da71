"""A callback with which the Trainer of Hugging Face's transformers trains a learner of a job."""
from __future__ import annotations

import contextlib
import inspect
import itertools
import os
import pathlib
import sys

import torch
import transformers

from . import chance
from ._core.job import manifest_settings, planned_learners, require_tokens
from ._core.library import Error, Interrupted, in_job, log
from ._data import loaders
from ._data.stream import Stream
from ._libraries import transformers as internals
from ._model import pretrained
from ._model.description import exported_config
from ._trainers import tokens as counting
from ._trainers import trainer_publishing
from ._trainers.decisions import name_export
from ._trainers.driver import Driver
from ._trainers.plan import Plan
from ._trainers.trainer_best import Best
from ._trainers.trainer_folders import Folders
from ._trainers.trainer_schedule import Lengths, Schedule
from ._trainers.trainer_tracking import Tracking
from .data import Sampler


class TrainerCallback(transformers.TrainerCallback):
    """Trainer(..., callbacks=[diloco.TrainerCallback()])

    Without DILOCO_JOB in the environment it does nothing. In a job

    - training begins with the job's weights and ends with the job, whose length the Trainer shows
    - early stopping ends the job; its patience and the best checkpoint survive restarts
    - after a stop or a preemption, `train` ends the script by raising diloco.Interrupted
    - the Trainer's data are the job's: the learners train on each item once before any comes again
    - the Trainer's learning rate follows the job's progress, so a learner that joins late has that of the others
    - W&B and MLflow get one run for the job
    - each learner keeps its checkpoints in a folder below output_dir; the final saves go to output_dir itself
    - with load_best_model_at_end, the job exports the best model
    - after `diloco run`, from_pretrained opens the run's folder `final`; `whole` for a model of which a part is frozen

    share_data   False: the job does not assign data. Each learner reads a dataset or a Hugging Face stream in an order
                 of its own. Any other stream is read as it is, so it has to differ between learners
    tokens       function: how many tokens a batch has; default: the elements of all its token inputs
    stream       options for diloco.Stream, as a dict
    others       as for diloco.Learner"""

    def __init__(self, share_data=True, *, tokens=None, stream=None, **others):
        self.learner = None
        if tokens is None:
            require_tokens("TrainerCallback", manifest_settings())
        self._share_data, self._count, self._stream, self._others = share_data, tokens, stream or {}, others
        self._tokens, self._losses = 0, []  # Those of the step that is being computed.
        self._trainer = self._schedule = self._driver = self._plan = self._source = self._tracking = self._best = None
        self._is_training = False

    # --- the Trainer's events, in their order ---

    def on_init_end(self, args, state, control, **kwargs):
        if in_job():
            self._attach(_calling_trainer())

    def on_train_begin(self, args, state, control, model=None, train_dataloader=None, optimizer=None, lr_scheduler=None,
                       processing_class=None, **kwargs):
        if not in_job():
            return
        trainer = _calling_trainer()
        if trainer is not self._trainer:
            self._attach(trainer)
            self._folders.enter_own()
            log.warning("diloco.TrainerCallback was added after Trainer(...), so this learner leaves when its own "
                        "epochs are over. Pass it in callbacks=[...] to train to the end of the job")
        _check_options(trainer, self._others.get("state") or {})
        if self._driver is not None:  # auto_find_batch_size starts over after running out of memory.
            self._driver.close()
        if self._plan is None:
            self._plan, self._source = Plan(state.max_steps), self._data(args, train_dataloader)
        args.ignore_data_skip = True  # The job knows what was trained on before a checkpoint.
        is_trainers = lr_scheduler is not self._script_scheduler
        self._schedule = Schedule(trainer, self._plan, is_trainers)
        model = trainer.model_wrapped if trainer.is_deepspeed_enabled else model
        self._driver = Driver(model, self._plan, trainer.callback_handler.callbacks, **{
            "data": self._source if self._share_data else False, "data_parallel": internals.data_parallel(trainer),
            "optimizer": optimizer, "scheduler": False if self._schedule.drives_rate else None,
            "tokenizer": processing_class, **self._others})
        self.learner = self._driver.learner
        if is_trainers and not self._schedule.drives_rate:
            self._driver.warn_of_length()
        if self._count is None:
            require_tokens("TrainerCallback", self.learner.settings)
        if not self._share_data:
            reorder = _reorder_stream if loaders.is_stream(train_dataloader) else _reorder
            reorder(train_dataloader, self.learner.info)
        self._tokens, self._losses, self._is_training = 0, [], True
        if self._tracking is not None:
            self._tracking.begin(self.learner)
        self._lengths.continue_at(self._driver.first_step)
        self._best = Best(trainer, self.learner) if args.metric_for_best_model else None
        self._follow(state)

    def on_pre_optimizer_step(self, args, state, control, optimizer=None, **kwargs):
        if not self._is_training:
            return
        if self.learner.ended is not None:
            optimizer.zero_grad()  # The job was over when this learner came: its final parameters stay as they are.
        elif self.learner._progress.own == 0:
            self._plan.measure(self.learner._data.tokens_of_all_ranks(self._tokens))
            self._follow(state)

    def on_step_end(self, args, state, control, model=None, processing_class=None, **kwargs):
        if not self._is_training:
            return
        loss = self._trainer.accelerator.reduce(sum(self._losses), "mean") if self._losses else None
        goes_on, was_last = self._driver.step(self._tokens, loss), state.global_step >= state.max_steps
        self._tokens, self._losses = 0, []
        self._follow(state)
        if not goes_on:
            control.should_training_stop = True
            control.should_save |= args.save_strategy != "no"
            control.should_evaluate |= args.eval_strategy == "steps" and self.learner.has_result
            self._finish(state, model, processing_class)  # Before load_best_model_at_end replaces the final parameters.
        elif was_last:  # The Trainer has taken this step for its last, so it decides again.
            control.should_training_stop = control.should_save = control.should_evaluate = False
            transformers.DefaultFlowCallback().on_step_end(args, state, control)

    def on_train_end(self, args, state, control, model=None, processing_class=None, **kwargs):
        if self._is_training:
            self._finish(state, model, processing_class)

    # --- inside ---

    def _has_the_result(self):
        return self.learner is not None and self.learner.has_result and self.learner.is_main_learner

    def _follow(self, state):
        self._lengths.expose(self._plan.total(state.global_step))
        self._schedule.follow()

    def _attach(self, trainer):
        self._trainer, self._lengths, self._plan = trainer, Lengths(trainer), None
        internals.check(trainer)
        self._script_scheduler = internals.script_scheduler(trainer)
        self._folders = Folders(trainer)
        trainer_publishing.restrict(trainer, self._folders, lambda: self.learner if self._trainer is trainer else None)
        self._wrap_lengths(trainer)
        self._wrap_events(trainer)
        self._wrap_step(trainer)

    def _wrap_lengths(self, trainer):
        """The Trainer computes its length once, before it builds the scheduler or calls any callback."""
        compute, write_log = trainer.set_initial_training_values, trainer.log

        def initial_values(args, loader, *arguments, **options):
            self._lengths.restore()
            self._source = self._data(args, loader)
            if isinstance(self._source, Sampler):
                self._source._share_passes(planned_learners())
            batch = counting.estimate(loader, self._source, self._count or self._inputs)

            def make(steps, epoch_steps):
                if batch is None:
                    return Plan(steps)
                batches = len(loader) / epoch_steps if epoch_steps else args.gradient_accumulation_steps
                return Plan(steps, batch.tokens * batches * internals.data_parallel(trainer), batch.error)

            self._plan, values = self._lengths.plan(lambda: compute(args, loader, *arguments, **options), make)
            return values

        def corrected_log(logs, *arguments, **options):
            self._lengths.correct_speed(logs)
            return write_log(logs, *arguments, **options)

        trainer.set_initial_training_values, trainer.log = initial_values, corrected_log

    def _wrap_events(self, trainer):
        """Other callbacks may come before this one and read the state, or after it and stop the training."""
        call_event = trainer.callback_handler.call_event

        def call(event, args, state, control, **options):
            if event == "on_train_begin" and self._plan is not None:
                self._lengths.expose(self._plan.length)
                self._tracking = self._tracking or Tracking(trainer)
            elif event == "on_log" and self._tracking is not None:
                self._tracking.log(options["logs"])
            elif event == "on_train_end" and self._tracking is not None:
                self._tracking.stop()
            elif event == "on_step_end" and self._is_training:
                self._lengths.correct_epoch()
            if event == "on_train_end" and self._has_the_result():
                self._folders.leave_own()
            if self._best is not None:
                self._best.before(event)
            control = call_event(event, args, state, control, **options)
            if self._best is not None:
                self._best.after(event)
            if event == "on_train_end":
                if self._has_the_result() and self.learner.is_main:
                    name_export(self._best and self._best.loaded_folder())
                self._best = None  # Later evaluations are no part of training.
                if self._tracking is not None:
                    self._tracking.end()
            # A stop in the middle of a step takes effect at its end.
            is_between_steps = event in ("on_step_end", "on_log", "on_evaluate", "on_save", "on_epoch_end")
            if self._is_training and control.should_training_stop and is_between_steps:
                control.should_training_stop = self._driver.stop()
                if self.learner.ended is not None:
                    self._finish(state, trainer.model, trainer.processing_class)
            return control

        def interruptible_call(*arguments, **options):
            try:
                return call(*arguments, **options)
            except Interrupted:
                if self._is_training:
                    self._finish(trainer.state, trainer.model, trainer.processing_class)
                if self._tracking is not None:
                    self._tracking.stop()
                    self._tracking.end()
                raise

        trainer.callback_handler.call_event = interruptible_call

    def _wrap_step(self, trainer):
        """No event carries a step's batch or loss, so they are taken from training_step. That also covers subclasses
        that compute the loss in their own way."""
        training_step = trainer.training_step

        def counted_step(model, inputs, *arguments, **options):
            if not self._is_training:
                return training_step(model, inputs, *arguments, **options)
            with self._counting(inputs):
                loss = training_step(model, inputs, *arguments, **options)
            self._losses.append(loss.detach())  # Already divided by the number of accumulated batches.
            return loss

        trainer.training_step = counted_step

    def _inputs(self, batch):
        """The elements of the batch's token inputs. A decoder's inputs are derived from the labels unless given."""
        model = self._trainer.model
        name = getattr(model, "main_input_name", "input_ids")
        has_decoder = name == "input_ids" and getattr(getattr(model, "config", None), "is_encoder_decoder", False)
        is_derived = has_decoder and not counting.inputs(batch, "decoder_input_ids")
        return counting.inputs(batch, name) + (counting.inputs(batch, "labels") if is_derived else 0)

    @contextlib.contextmanager
    def _counting(self, batch):
        """Counts the tokens of `batch`. If it does not show them, as when a trainer generates its samples from prompts,
        those that reach the model are counted."""
        model = self._trainer.model
        tokens = (self._count or self._inputs)(batch)
        if self._count or tokens:
            self._tokens += tokens
            yield
            return
        calls = []

        def see(_model, arguments, options):
            if torch.is_grad_enabled():
                calls.append(self._inputs([*arguments, options]) or counting.first_tensor([*arguments, options]))

        with model.register_forward_pre_hook(see, with_kwargs=True):
            yield
        tokens = sum(calls) or counting.first_tensor(batch)
        if not tokens:
            raise Error("cannot count the tokens of a batch, so the job would never end: say how, with "
                        "diloco.TrainerCallback(tokens=lambda batch: ...)")
        self._tokens += tokens

    def _data(self, args, loader):
        if not self._share_data:
            return None
        if not loaders.is_stream(loader):
            return Sampler._of(loader, args.gradient_accumulation_steps, ends_steps=True)
        stream = Stream(loader, accumulate=args.gradient_accumulation_steps, **self._stream)
        stream.epoch_batches = sys.maxsize  # The Trainer would spin through empty steps after a stream's end.
        return stream

    def _finish(self, state, model, processing_class):
        self._is_training = False
        self._driver.close()
        if self.learner.has_result:
            self._lengths.expose(max(state.global_step, 1))
        run = os.environ.get("DILOCO_RUN")
        # The learner has saved a model with a format of its own.
        if run and state.is_world_process_zero and self.learner.has_result and not pretrained.has_own_format(model):
            save(model, processing_class, run)


def _calling_trainer():
    """The Trainer does not pass itself to its callbacks."""
    frame = inspect.currentframe()
    while frame is not None:
        if isinstance(frame.f_locals.get("self"), transformers.Trainer):
            return frame.f_locals["self"]
        frame = frame.f_back
    raise Error("diloco.TrainerCallback needs a transformers.Trainer: in any other loop, use diloco.Learner")


def _check_options(trainer, state):
    is_handed_over = any(isinstance(one, torch.nn.Module) for one in state.values())
    if getattr(trainer.args, "sync_ref_model", False) and not is_handed_over:
        log.warning("sync_ref_model changes the reference model, and a replacement would start with the first one again: "
                    "pass it as TrainerCallback(state=dict(reference=ref_model)), or turn that option off")


def save(model, processing_class, run):
    """Makes the run's folder `final` one that from_pretrained opens. The syncers bring the weights that were trained.
    Where others are frozen, those alone would open as a model that is random for the rest: an adapter (PEFT) is saved
    as such, and any other model as a whole, in `whole`."""
    if pretrained.has_own_format(model):
        pretrained.save_own_format(model, processing_class, run)
        return
    is_whole = all(parameter.requires_grad for parameter in model.parameters())
    if is_whole or not pretrained.is_sharded(model):
        folder = pathlib.Path(run, "final" if is_whole or hasattr(model, "peft_config") else "whole")
        config = exported_config(model) if pretrained.is_transformers(model) else None
        for part in (config if is_whole else model, processing_class):
            pretrained.save_part(part, folder)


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
    if hasattr(sampler, "initial_seed") and (info.learner or info.tokens_all):
        sampler.initial_seed = chance.mixed(sampler.initial_seed, info.learner, info.tokens_all) >> 1
