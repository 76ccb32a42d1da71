"""Takes every optimizer of a library through a join, a stop and a resume: test_optimizers.py --build DIR CASE.

The cases need separate environments (test_libraries.sh). ROWS="NAME ..." selects some of the Trainer's."""
import functools
import importlib
import inspect
import os
import pathlib
import sys
from unittest import mock

os.environ.update(HF_HUB_OFFLINE="1", TORCHDYNAMO_DISABLE="1")
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main
from lib.optimizer_rows import check_rows, plain_loop
from lib.torch_jobs import Job, diloco, torch


def optimizers(module, base):
    return {name: kind for name, kind in vars(module).items()
            if inspect.isclass(kind) and issubclass(kind, base) and kind is not base}


def test_pytorch(build):
    found = check_rows(build, {name: functools.partial(plain_loop, lambda model, kind=kind: kind(model.parameters()))
                               for name, kind in optimizers(torch.optim, torch.optim.Optimizer).items()})
    check(len(found.pop("passed")) >= 13 and found == {"starts fresh with a warning": ["LBFGS"]}, f"{found}")


def test_torchtitan(build):
    def row(kind, options, *hooks):
        plain_loop(lambda model: kind.Config(pattern=".*", **options).build(params=model.parameters()), *hooks)

    module = importlib.import_module("torchtitan.components.optim.optimizer")
    found = check_rows(build, {f"{name} {options}": functools.partial(row, kind, options)
                               for name, kind in optimizers(module, module.BaseOptimizer).items()
                               for options in ({}, {"moment_dtype": "bfloat16"})
                               if all(hasattr(kind.Config, key) for key in options)})
    check(len(found["passed"]) >= 2, f"{found}")


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.embedding, self.mlp = torch.nn.Embedding(8, 64), torch.nn.Linear(64, 64)  # Smaller state keeps 32 bits.

    def forward(self, input_ids):
        return {"loss": self.mlp(self.embedding(input_ids)).square().mean()}


def with_trainer(transformers, name, before, after):
    class Watch(transformers.TrainerCallback):
        def on_step_begin(self, *_, optimizer, **__):
            before(optimizer)

        def on_optimizer_step(self, *_, model, optimizer, **__):
            try:
                after(callback.learner, model, optimizer)
            finally:
                if callback.learner is not None:
                    callback.learner.close()

    callback = diloco.TrainerCallback(share_data=False)
    arguments = transformers.TrainingArguments("out", optim=name, optim_target_modules=["mlp"], learning_rate=1e-3,
                                               lr_scheduler_type="constant", use_cpu=True, report_to=[],
                                               disable_tqdm=True)
    transformers.Trainer(Model(), arguments, train_dataset=[{"input_ids": torch.arange(8)}] * 16,
                         callbacks=[callback, Watch()]).train()


def test_trainer(build):
    transformers = importlib.import_module("transformers")
    for module in ("transformers.trainer", "diloco.huggingface", "bitsandbytes"):  # Each fork would import them again.
        importlib.import_module(module)
    names = os.environ.get("ROWS", "").split() or [name.value for name in transformers.training_args.OptimizerNames]
    found = check_rows(build, {name: functools.partial(with_trainer, transformers, name) for name in names})
    check(len(found.get("passed", ())) >= len(names) // 2, f"{found}")


def test_paged_state_is_allocated_once(build):
    def paged_buffers(kind):
        allocate, calls = kind.get_state_buffer, []

        def counted(optimizer, *arguments, **options):
            calls.append(optimizer.is_paged)
            return allocate(optimizer, *arguments, **options)

        with mock.patch.object(kind, "get_state_buffer", counted):
            plain_loop(lambda model: kind(model.parameters()), id, lambda *_: None)
        return sum(calls)

    paged = importlib.import_module("bitsandbytes").optim.PagedAdamW
    for kind in (paged, type("Own", (paged,), {})):
        with Job(build, learners=1) as job:
            count = functools.partial(paged_buffers, kind)
            check(job.train(count) == job.call(count) == 2, kind.__name__)


if __name__ == "__main__":
    main([test_pytorch, test_torchtitan, test_trainer, test_paged_state_is_allocated_once])
