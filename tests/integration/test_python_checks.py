#!/usr/bin/env python3
"""What a PyTorch learner finds out about its script: the shared scenarios, and ranks that run their own collectives."""
import functools
import os
import signal
import time

from lib import scenarios
from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, torch

# isort: split
import torch.distributed as dist

from diloco._core.checks import LOSSES_COMPARED, DataParallelism
from diloco._core.orders import Orders


def script(data):
    """The model is not called as a module, so that no hook sees its input, as under torch.compile."""
    torch.manual_seed(0)
    model, sampler = torch.nn.Linear(scenarios.BATCH, 4), diloco.Sampler(range(10**6), scenarios.BATCH)
    optimizer, indices = torch.optim.SGD(model.parameters(), lr=0.01), iter(sampler)
    learner = diloco.Learner(model, data=data and sampler, optimizer=optimizer)

    def step(values, rate, shows_batch):
        batch, optimizer.param_groups[0]["lr"] = torch.tensor(values), rate
        [next(indices) for _ in values]
        (model.weight @ batch).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        learner.step(len(batch), batch=batch if shows_batch else None)

    return learner, step


def test_the_scenarios_of_all_frameworks(build):
    scenarios.run_all(functools.partial(Job, build), Job.fork_learner, script)


def own_collectives(shares_loss):
    """Returns the tokens that the learner has counted. The first loss is zero on both ranks."""
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    model, generator = torch.nn.Linear(4, 4), torch.Generator().manual_seed(dist.get_rank())
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    with diloco.Learner(model, optimizer=optimizer) as learner:
        for step in range(20):
            loss = model(torch.randn(3, 4, generator=generator)).square().mean() * min(step, 1)
            loss.backward()
            for tensor in [*(one.grad for one in model.parameters()), *[loss.detach()] * shares_loss]:
                dist.all_reduce(tensor)
            optimizer.step()
            optimizer.zero_grad()
            learner.step(3, loss)
            time.sleep(0.005)
        return learner._progress.own


def test_ranks_with_their_own_collectives_count_all_tokens(build):
    with Job(build, learners=1) as job:
        for shares_loss, tokens in ((False, 3 + 19 * 6), (True, 20 * 3)):
            counted = job.train(functools.partial(own_collectives, shares_loss), uid := f"l{shares_loss}", ranks=2)
            check(counted == tokens and ("data_parallel=N" in job.log(f"{uid}.0")) == shares_loss, f"{uid}: {counted}")


class ShardedMomentum(torch.optim.Optimizer):
    """Each rank keeps the momentum of its own rows, or with `is_sharded` false, all keep that of the first row."""

    def __init__(self, parameters, is_sharded):
        super().__init__(parameters, {"lr": 0.01, "row": dist.get_rank() * is_sharded})

    def step(self):
        group = self.param_groups[0]
        for own in group["params"]:
            self.state[own].setdefault("momentum", torch.zeros(4)).add_(own.grad[group["row"]])
            own.data -= group["lr"] * own.grad


def momentum_at_start(is_sharded):
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    model = torch.nn.Linear(4, 2, bias=False)
    optimizer = ShardedMomentum(model.parameters(), is_sharded)
    with diloco.Learner(model, optimizer=optimizer, data_parallel=2) as learner:
        first = optimizer.state[model.weight].get("momentum", torch.zeros(4)).tolist()
        while learner.ended is None:
            model.weight.grad = torch.tensor([[0.1] * 4, [-0.1] * 4])
            optimizer.step()
            if learner.info.step == 10:
                os.kill(os.getpid(), signal.SIGTERM)
            learner.step(1)
    return first


def test_state_that_differs_between_ranks_is_not_copied_to_all(build):
    for is_sharded in (False, True):
        with Job(build, learners=1) as job:
            for uid in ("first", "second"):
                job.train(functools.partial(momentum_at_start, is_sharded), uid, ranks=2)
            check(any(job.result("second.1")) != is_sharded, f"rank 1 starts from {job.result('second.1')}")
            check(("ranks hold different values" in job.log("first.0")) == is_sharded, job.log("first.0"))


def test_ranks_with_equal_losses_count_as_one(_build):
    for losses, are_whole, expected in (([1, 1, 2, 2], True, 2), ([1, 2, 3, 4], True, 4), ([1, 2, 3, 3], True, 1),
                                        ([-1, -1, 2, 2], False, 1), ([float("nan")] * 4, True, 1)):
        ranks = Orders()
        ranks.size, ranks.gather_numbers = 4, lambda _, losses=losses: losses
        found = DataParallelism(ranks, are_whole)
        counts = [found.step(0) for _ in range(LOSSES_COMPARED) if not found.is_settled]
        check(found.is_settled and counts[-1] == expected, f"{losses}: {counts}")


if __name__ == "__main__":
    main([test_the_scenarios_of_all_frameworks, test_ranks_with_their_own_collectives_count_all_tokens,
          test_state_that_differs_between_ranks_is_not_copied_to_all, test_ranks_with_equal_losses_count_as_one])
