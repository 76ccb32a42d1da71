"""The package's warnings that no other test triggers, each with a script that must. A script runs as a learner.

Where the cause needs a GPU, a second host or a broken peer, the script calls the package's module with that input."""
import ctypes
import os
import pathlib
import sys
import types
from unittest import mock

from lib import framework_idioms as frameworks
from lib import idioms, loader_idioms
from lib.torch_jobs import diloco, torch

# isort: split
from diloco._core import bookmarks, checks, handover, rate_judge, results, state_files, stored_state, transport
from diloco._trainers import decisions, lightning_best, trainer_best
from torch.optim import lr_scheduler

SCRIPTS = []
LOCKSTEP = {"quorum": 1, "mode": "synchronous", "apply": "rebase", "interval": 1, "overlap": 0}
BUDGET = idioms.EPOCHS * idioms.ITEMS


def warns(*texts, budget=200, learners=1, ranks=1, starts=1, sync=LOCKSTEP):
    """The script runs `starts` times in a row, as the only one of the job's `learners`."""
    return lambda script: SCRIPTS.append((script, texts, budget, learners, ranks, starts, sync))


def train(model=None, make=torch.optim.AdamW, each=lambda *_: None, steps=10**6, **options):
    torch.manual_seed(0)
    model = model or torch.nn.Linear(4, 4)
    optimizer = make(list(model.parameters()))
    with diloco.Learner(model, data=False, optimizer=optimizer, **options) as learner:
        while learner.ended is None and (steps := steps - 1) >= 0:
            model(torch.randn(4, 4)).square().mean().backward()
            for one in optimizer if isinstance(optimizer, list) else [optimizer]:
                one.step()
            each(learner, optimizer)
            learner.step(4)


def row(name):
    return (idioms.PLAIN | loader_idioms.LOADERS)[name].run


warns("fewer than 10 steps", budget=4)(train)
warns("leaves the job before its end")(lambda: train(steps=3))
warns("for a mean, count the batches", budget=BUDGET // 2)(row("scheduler_and_mean_loss"))
warns("use a second loader", budget=BUDGET // 2)(row("evaluation_that_reads_the_length_first"))
warns("has ended with its epoch", budget=BUDGET // 8)(row("array_by_batch_index"))
warns("an epoch comes again", budget=BUDGET * 5 // 8)(row("step_limit"))
warns("script's count of batches", budget=BUDGET // 2)(row("table_from_an_earlier_length"))
warns("epochs are not the job's", budget=BUDGET, learners=2)(row("own_epoch_loop"))
warns("counts this learner's epochs", budget=BUDGET, learners=2)(row("geometric_decay_in_an_own_loop"))
warns("schedule_steps=")(lambda: rate_judge.RateJudge(False).hidden_schedule(2))
warns("miscounts its budget")(lambda: checks.check_total(mock.Mock(size=2, gather_numbers=lambda _: [4, 8]), 4, 0))
warns("does not keep the files")(diloco.results_dir)


@warns("own loop counter", learners=2)
def decay_by_a_counter():
    train(each=lambda _, optimizer: optimizer.param_groups[0].update(lr=0.99 * optimizer.param_groups[0]["lr"]))


@warns("is still falling")
def decay_that_outlasts_the_job():
    train(each=lambda learner, optimizer: optimizer.param_groups[0].update(lr=0.01 - learner.steps / 10**4))


@warns("given the learners different learning rates", starts=2, learners=2)
def plateau_of_one_learner():
    del os.environ["DILOCO_RUN"]  # So the second one counts its scores from the start, as if it had run alongside.
    is_first, made = os.environ["DILOCO_LEARNER"] == "0", []

    def make(parameters):
        made.append(lr_scheduler.ReduceLROnPlateau(torch.optim.SGD(parameters, 0.01), patience=1))
        return made[0].optimizer

    train(make=make, each=lambda learner, _: made[0].step(1 if is_first else -learner.steps), steps=[99, 9][is_first])


@warns("epochs last longer than the job's")
def loop_that_ignores_the_step():
    with diloco.Learner(torch.nn.Linear(4, 4), data=False) as learner:
        for _ in learner.epochs(10):
            for _ in range(25):
                learner.step(4)


@warns("trains the model too", "change during training")
def undeclared_parts():
    (model := torch.nn.Linear(4, 4)).register_parameter("teacher", torch.nn.Parameter(torch.ones(4), False))
    second = torch.optim.SGD([model.bias], 0.01)
    train(model, lambda _: torch.optim.SGD([model.weight], 0.01),
          lambda *_: (second.step(), model.teacher.add_(1)))


@warns("different numbers of optimizers", ranks=2)
def optimizers_by_rank():
    torch.distributed.init_process_group("gloo")
    groups = [[0, 1]] if torch.distributed.get_rank() else [[0], [1]]
    train(make=lambda own: [torch.optim.SGD([own[i] for i in group], 0.01) for group in groups], data_parallel=1)


@warns("contains NaN and starts fresh", "no running learner provided it", starts=3)
def lost_moments():
    if os.environ["DILOCO_LEARNER"] == "2":
        del os.environ["DILOCO_RUN"]
    train(each=lambda _, optimizer: next(iter(optimizer.state.values()))["exp_avg"].fill_(torch.nan), steps=1)


@warns("is thrown away")
def impossible_moments():
    def spoil(learner, optimizer):
        next(iter(optimizer.state.values()))["exp_avg"].fill_(1e9)
        diloco.optimizer.examine(optimizer, learner.ranks, 1)

    train(each=spoil, steps=1)


@warns("cannot save the learning rate", "cannot save the optimizer", "cannot load the optimizer",
       "cannot write stream bookmarks", "may lack frozen weights")
def folder_that_is_a_file():
    (file := pathlib.Path("state")).touch()
    train()
    state_files.StateFiles(file, 0, []).load_optimizers(print)
    bookmarks.Bookmarks(file, "key").save(bookmarks.Place(0, 0, 0))


@warns("a replacement that cannot read")
def large_loader_state():
    bookmarks.Bookmarks("marks", "key").publish(bookmarks.Place(0, 0, 0), os.urandom(1 << 20))


@warns("cannot store the optimizer", "cannot load the stored optimizer")
def broken_store():
    client = mock.Mock(**{"return_value.call.side_effect": OSError("the volume is full")})
    with mock.patch.multiple(stored_state, Client=client, shard_count=lambda: 1):
        (store := stored_state.StoredState([("rest", 8)])).save(None, dict, 0, True, lambda: 1)
        store.load_optimizers(print)


@warns("bytes is not handed over", "that arrived cannot be read", "sync.trust is unknown")
def unusable_handover():
    def receive(learner, _):
        damaged = ctypes.create_string_buffer(8)
        learner._state._copy_rest(handover.WRITE, ctypes.addressof(damaged), len(damaged))
        learner._state.collect(mock.Mock(recovered_from=1, learner=0, tokens_all=0), {})

    large = types.SimpleNamespace(state_dict=os.urandom(1 << 17).hex, load_state_dict=print)
    train(each=receive, steps=1, state={"large": large})


@warns("results folder is not current")
def stale_results():
    pathlib.Path("signs").mkdir()
    os.environ["DILOCO_RESULTS_READY"], results.END_SECONDS = "ready", 0
    results.MainGate().admits(True, True)


@warns("spans several hosts")
def missing_network():
    transport.report(mock.Mock(size=2, **{"gather_objects.side_effect": [["a", "b"], [("TCP", "no RDMA")]]}), True)


@warns("FSDP does not say")
def unknown_sharding():
    (model := torch.nn.Linear(4, 4)).reshard = model.unshard = lambda: None
    diloco.learner.data_parallel_size(model)


@warns("weights are offloaded", budget=2000, sync={})
def offloaded_weights():
    train(torch.nn.Sequential(*(torch.nn.Linear(n, 64) for n in (4, 64, 64))), torch.optim.AdamW,
          lambda learner, _: vars(learner._exchange).update(_warns_of_offload=True))


class Unsaved(torch.nn.Linear):
    def save_pretrained(self, _folder):
        raise NotImplementedError


class Converted(torch.nn.Linear):
    def save_pretrained(self, folder):
        sys.modules["safetensors.torch"].save_file({"bias": self.bias.data}, f"{folder}/own.safetensors")
        pathlib.Path(folder, "config.json").write_text("{}")


@warns("will have only the state dict", "save_pretrained has failed", "will lack the files of")
def failing_save():
    train(Unsaved(4, 4), tokenizer=Unsaved(1, 1))


@warns("converts or omits", "may have your changes")
def partial_save():
    pathlib.Path("final").mkdir()
    pathlib.Path("final/config.json").write_text("the user's")
    train(Converted(4, 4))


@warns("best score and checkpoint", "is no local file", "not all ranks of this learner can read")
def unreachable_best_checkpoint():
    os.environ["DILOCO_RESULTS_DIR"] = "job.json/results"
    saver = frameworks.lightning.pytorch.callbacks.ModelCheckpoint(monitor="score")
    saver.best_model_score, saver.best_model_path = torch.ones(()), "bucket/best.ckpt"
    with diloco.Learner(torch.nn.Linear(4, 4)) as learner:
        lightning_best.Best(mock.Mock(callbacks=[saver]), learner).publish()
        decisions.Decisions.read = lambda _, keys: ({}, {keys[0]: decisions.Kept(0, "elsewhere", False)})
        trainer_best.Best(mock.Mock(**{"state.best_model_checkpoint": None}), learner)


@warns("the export has the job's last weights")
def best_checkpoint_without_a_whole_model():
    decisions.Decisions.keep = lambda *_: None
    frameworks.trainer(id, score=lambda _: 1).train()


@warns("was added after Trainer")
def late_callback():
    made = frameworks.Trainer(frameworks.Net(), frameworks.trainer(print).args, train_dataset=frameworks.ROWS)
    made.add_callback(diloco.TrainerCallback())
    made.train()


@warns("sync_ref_model changes the reference")
def moving_reference():
    (made := frameworks.trainer(id)).args.sync_ref_model = True
    made.train()


@warns("W&B run has started before")
def early_tracking():
    kind = type("WandbCallback", (frameworks.transformers.TrainerCallback,), {"__module__": "transformers"})
    made, sys.modules["wandb"] = frameworks.trainer(id, callbacks=[kind()]), types.SimpleNamespace(run="started")
    made.train()


@warns("several or reloaded training loaders", "not known when the scheduler was built", "starts a run in each learner")
def reloaded_loaders():
    logger = mock.Mock(spec=frameworks.lightning.pytorch.loggers.WandbLogger)
    diloco.lightning._check_loggers(mock.Mock(loggers=[logger]), None)
    frameworks.Module.train_dataloader = lambda _: torch.utils.data.DataLoader(frameworks.ROWS, idioms.BATCH)
    frameworks.fit(id, reload_dataloaders_every_n_epochs=1)[0].fit(frameworks.Module(id, None))


@warns("Until then each learner reads for itself")
def dataset_without_a_length():
    rows = type("Rows", (), {"__getitem__": lambda _, index: frameworks.ROWS[index]})()
    frameworks.fit(id)[0].fit(frameworks.Module(id, None), torch.utils.data.DataLoader(rows, 4, sampler=range(80)))
