#!/usr/bin/env python3
"""Pipeline stages, expert parallelism and FSDP1 export the model that the plain script trains, and no step is lost
while the exchange overlaps training."""
import functools
import os
import signal
import time

from lib.ensemble import check, main
from lib.tape import read_tape
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, shard, torch

# isort: split
from torch import distributed, nn
from torch.distributed import pipelining
from torch.distributed.fsdp import FullyShardedDataParallel, ShardingStrategy
from torch.distributed.fsdp.wrap import ModuleWrapPolicy

from diloco._core import library

CPU, STEPS, WORDS, WIDTH = torch.device("cpu"), 6, 40, 24


class Layer(nn.Module):
    def __init__(self):
        super().__init__()
        self.experts = nn.ModuleDict({str(i): nn.Linear(WIDTH, WIDTH) for i in range(2)})
        self.register_buffer("shift", torch.randn(WIDTH))

    def forward(self, x):
        own = x.clone()
        y = sum(expert(own).tanh() for expert in self.experts.values())
        if len(self.experts) == 1:  # The other rank has the other expert.
            y = y + (summed(y.detach()) - y.detach())
            own.register_hook(summed)
        return x + y + self.shift


def summed(tensor):
    tensor = tensor.clone()
    distributed.all_reduce(tensor)
    return tensor


class Model(nn.Module):
    """The whole model, or the stage that has `layers`."""

    def __init__(self, layers=range(4), is_tied=False):
        super().__init__()
        torch.manual_seed(1)
        self.embed = nn.Embedding(WORDS, WIDTH)
        self.layers = nn.ModuleDict({str(i): Layer() for i in range(4)})
        self.layers["3"].requires_grad_(False)
        self.head = nn.Linear(WIDTH, WORDS, bias=False)
        if is_tied:
            self.head.weight = self.embed.weight
        for i in set(range(4)) - set(layers):
            del self.layers[str(i)]
        self.embed, self.head = self.embed if 0 in layers else None, self.head if 3 in layers else None

    def forward(self, x):
        for module in filter(None, (self.embed, *self.layers.values(), self.head)):
            x = module(x)
        return x


def whole(model=None):
    """Returns what the Learner gets, and a function that computes gradients and the loss."""
    model = model or Model()

    def compute(inputs, targets):
        loss = nn.functional.cross_entropy(model(inputs), targets)
        loss.backward()
        return loss
    return model, compute


def pipeline():
    """Interleaved: rank 0 has stages 0 and 2."""
    numbers = range(distributed.get_rank(), 4, 2)
    parts = [Model([i]) for i in numbers]
    stages = [pipelining.PipelineStage(part, i, 4, CPU) for i, part in zip(numbers, parts)]
    schedule = pipelining.ScheduleLoopedBFS(stages, 2, loss_fn=nn.functional.cross_entropy)

    def compute(inputs, targets):
        losses = []
        schedule.step(inputs) if 0 in numbers else schedule.step(target=targets, losses=losses)
        return sum(losses) / 2 if losses else None
    return parts, compute


def experts():
    model = Model()
    for layer in model.layers.values():
        del layer.experts[str(1 - distributed.get_rank())]
    return whole(model)


def fsdp1(is_tied=False, **options):
    return whole(FullyShardedDataParallel(Model(is_tied=is_tied), auto_wrap_policy=ModuleWrapPolicy({Layer}),
                                          device_id=CPU, **options))


def train(layout, steps=10**6, pause=0.0, preempted_at=None):
    """All ranks see the same batches. Returns the learner whose optimizer state it got."""
    if "WORLD_SIZE" in os.environ:
        distributed.init_process_group("gloo")
    model, compute = layout()
    modules = nn.ModuleList(model if isinstance(model, list) else [model])
    optimizer = torch.optim.SGD([own for own in modules.parameters() if own.requires_grad], lr=0.02, momentum=0.5)
    with diloco.Learner(model, optimizer=optimizer, data_parallel=1) as learner:
        while learner.ended is None and learner.steps < steps:
            inputs = torch.randint(WORDS, (8,), generator=torch.Generator().manual_seed(learner.steps))
            loss = compute(inputs, inputs * 3 % WORDS)
            optimizer.step()
            optimizer.zero_grad()
            if isinstance(model, FullyShardedDataParallel):
                with torch.no_grad():  # As for validation, which leaves parameters unsharded.
                    model(inputs)
            time.sleep(pause)
            if learner.steps + 1 == preempted_at:
                signal.raise_signal(signal.SIGTERM)
            learner.step(tokens=1, loss=loss)
    state = {name: tensor for module in modules for name, tensor in module.state_dict().items()}
    torch.save(state, f"{os.environ.get('DILOCO_UID', 'plain')}.{os.environ.get('RANK', 0)}.pt")
    return learner.info.recovered_from


def check_holds(job, name, final):
    own = job.load(f"{name}.pt")
    check_close(own, {key: final[key] for key in own}, f"{name} and the export")


def test_the_export_is_that_of_the_plain_script(build):
    """Half-way, a learner of another layout takes over the weights and the momentum."""
    tied = functools.partial(fsdp1, is_tied=True)
    original = functools.partial(tied, use_orig_params=True, sharding_strategy=ShardingStrategy.SHARD_GRAD_OP)
    for first, second, is_tied in ((pipeline, fsdp1, False), (experts, pipeline, False), (original, tied, True)):
        with Job(build, STEPS, learners=1, fragments=3, **LOSSLESS) as job:
            job.train(functools.partial(train, first, preempted_at=STEPS // 2), "first", ranks=2)
            job.train(functools.partial(train, second), ranks=2)
            final = job.export()
            steps = sum(push.steps for push in read_tape(job.folder / "state-0").participants if push.fragment == 0)
            job.call(functools.partial(train, lambda is_tied=is_tied: whole(Model(is_tied=is_tied)), steps))
            check_close(final, job.load("plain.0.pt"), f"{first}, export and plain script", 1e-4)
            for rank in range(2):
                check_holds(job, f"learner.{rank}", final)
            check("is trained differently" not in job.log("learner.0"), job.log("learner.0"))


def test_all_layouts_train_together(build):
    layouts = {"pipeline": pipeline, "whole": whole, "fsdp1": lambda: fsdp1(use_orig_params=True),
               "experts": experts}
    with Job(build, learners=4, fragments=3) as job:
        for number, (uid, layout) in enumerate(layouts.items()):
            job.fork_learner(uid, number, functools.partial(train, layout, pause=0.05), ranks=1 + (layout != whole))
            job.until(lambda number=number: job.learner(number)["step"] > 10, f"steps of {uid}")
        check(job.learner(0)["loss"] > 0, "the loss of the last stage is not reported")
        job.post("/finish")
        donors = {name: job.result(name) for name in job.processes if "." in name}
        final = job.export()
        for name, donor in donors.items():
            check_holds(job, name, final)
            check(donor >= 0 or "pipeline" in name, f"{name} got no optimizer state")


def test_tensors_that_only_look_like_copies(build):
    def attempts():
        distributed.init_process_group("gloo")
        rank, model = distributed.get_rank(), Model([1])
        stages = [pipelining.PipelineStage(Model([1]), rank, 2, CPU),
                  pipelining.PipelineStage(Model([rank]), rank, 4, CPU)]
        messages = [refusal(functools.partial(diloco.Learner, given))
                    for given in (stages[0].submod, stages[1].submod, [Model(), Model()])]
        with diloco.Learner(model) as learner:
            for _ in range(5):
                model.layers["1"].experts["1"].bias.data += rank
                learner.step(tokens=1)
        return messages

    with Job(build, interval=100) as job:
        expected = ("stages 0 and 1 both have a parameter layers.1", "stage 2 of 4 is not part", "two modules in")
        for message, words in zip(job.train(attempts, ranks=2), expected):
            check(words in message, message)
        check("layers.1.experts.1.bias is trained differently" in job.log("learner.0"), job.log("learner.0"))


def count_steps(values, step, info):
    """Adds 1 per step. With one learner and no outer momentum, no merge changes that sum, whenever it is applied."""
    values.zero_()
    while info().updates_total < 8:
        values += 1
        time.sleep(0.02)
        step()
        check((values[::7] - info().step).abs().max() < 0.01, f"{values.min()} to {values.max()} at step {info().step}")


def test_no_step_is_lost_in_the_background(build):
    def sharded(place):
        os.environ["DILOCO_BASE_COPY"] = place
        model = shard(nn.Linear(300, 11, bias=False))
        values = model.weight.detach().to_local().zero_()
        with diloco.Learner(model) as learner:
            count_steps(values, lambda: learner.step(tokens=1), lambda: learner.info)

    def through_the_c_interface():
        values, info = torch.zeros(1 << 20), library.Info()
        link = library.Link(library.job_options(library.LEARNER, "C"))
        link.call("register", b"w", values.data_ptr(), 1, (library.U64 * 1)(len(values)), library.WEIGHT, 0)
        link.call("join", info)
        count_steps(values, lambda: link.call("step", 1, 1.0, info), lambda: info)
        link.close()

    for learner, ranks in ((lambda: sharded("host"), 2), (lambda: sharded("device"), 2), (through_the_c_interface, 1)):
        with Job(build, learners=1, interval=4, outerOptimizer={"type": "sgd"}) as job:
            job.train(learner, ranks=ranks)


if __name__ == "__main__":
    main([test_the_export_is_that_of_the_plain_script, test_all_layouts_train_together,
          test_tensors_that_only_look_like_copies, test_no_step_is_lost_in_the_background])
