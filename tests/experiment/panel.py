"""Trains the simulator's tasks as ordinary PyTorch scripts, with usual optimizer settings, for pytorch_runs.py."""
from __future__ import annotations

import torch
import torch._dynamo  # noqa: F401  Optimizers import it, which each forked learner would otherwise repeat.
from simulator_tasks import TASKS

import diloco
from loop import options_parser, schedule

KINDS = {"sgd": "bytes", "early_finish": "bytes", "fresh_head": "bert", "resnet_sgd": "resnet"}


def main(arguments: list[str]) -> dict[str, float]:
    parser = options_parser(batch=32, rate=0.01)
    parser.add_argument("kind", choices=KINDS)
    options = parser.parse_args(arguments)
    torch.set_flush_denormal(True)
    torch.manual_seed(options.seed)
    task, is_sgd = TASKS[KINDS[options.kind]](KINDS[options.kind]), options.kind.endswith("sgd")
    names = {name: "w_" + name.replace(".", "_") for name in task.weights}
    model = torch.nn.ParameterDict({names[name]: value for name, value in task.weights.items()})

    def loss_of(rows: torch.Tensor) -> torch.Tensor:
        return task.loss({name: model[own][None] for name, own in names.items()}, task.batch(rows[None]))[0]

    optimizer = (torch.optim.SGD(model.parameters(), options.rate, options.beta1, weight_decay=1e-4) if is_sgd else
                 torch.optim.AdamW(model.parameters(), options.rate, (options.beta1, 0.999), fused=True))
    learner = diloco.Learner(model, optimizer=optimizer, scheduler=False,
                             embeddings=[own for name, own in names.items() if name.startswith("emb")])
    random = torch.Generator().manual_seed(1000 * options.seed + learner.info.learner)
    goes_on = True
    while goes_on:
        follows_job = learner.in_job and options.kind != "early_finish"
        progress = learner.progress if follows_job else min(learner.steps / options.steps, 1)
        optimizer.param_groups[0]["lr"] = options.rate * schedule(progress, options.floor)
        loss = loss_of(torch.randint(task.size, (options.batch,), generator=random))
        loss.backward()
        if not is_sgd:
            torch.nn.utils.clip_grad_norm_(model.parameters(), 1)
        optimizer.step()
        optimizer.zero_grad()
        if not follows_job and learner.steps == options.steps - 1:
            learner.finish()
        goes_on = learner.step(options.batch, loss) and (learner.in_job or learner.steps < options.steps)
    learner.close()
    with torch.no_grad():
        return {"loss": loss_of(task.size + torch.arange(task.held_out)).item()}
