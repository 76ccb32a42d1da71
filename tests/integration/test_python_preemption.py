#!/usr/bin/env python3
"""What a preemption costs a PyTorch learner: no step if it has notice, no long wait for a lost rank, and no wait for
a peer's optimizer state."""
import functools
import os
import signal
import time

from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco, shard, torch

# isort: split
from diloco._core import handover
from diloco._model import unexchanged

RATE, SLOW = 2.0**-10, {"fragments": 3, "interval": 1000, "warmup": {"steps": 0}}


def model_of_three_fragments():
    model = torch.nn.ParameterList(torch.zeros(64, 64) for _ in range(3))
    whole = torch.nn.Sequential(model)
    return shard(whole) if "RANK" in os.environ else whole


def count_steps():
    """Every step adds RATE to every weight. The last rank alone gets the notice."""
    os.environ["DILOCO_GRACE_SECONDS"] = "180"
    model, steps = model_of_three_fragments(), 0
    with diloco.Learner(model) as learner:
        first = {unexchanged.whole(weight).mean().item() / RATE for weight in model.parameters()}
        while not learner.ended:
            with torch.no_grad():
                for weight in model.parameters():
                    weight += RATE
            steps += 1
            if steps == 7 and int(os.environ.get("RANK", 0)) + 1 == int(os.environ.get("WORLD_SIZE", 1)):
                os.kill(os.getpid(), signal.SIGTERM)
            learner.step(tokens=1)
    return sorted(first), steps


def test_the_last_steps_reach_the_successor(build):
    exact = {"compression": "none", "broadcastCompression": "none",
             "outerOptimizer": {"type": "sgd", "learningRate": 1}}
    with Job(build, learners=1, **SLOW, **exact) as job:
        for life, ranks in enumerate((1, 2, 1)):
            first, steps = job.train(count_steps, f"life{life}", ranks)
            check(steps == 7 and all(abs(value - 7 * life) < 1e-3 for value in first), f"{life}: {first}, {steps}")
            job.until(lambda life=life: job.status()["tokensMerged"] == job.status()["tokens"] > 7 * life, "the merges")


def reduce_forever():
    torch.distributed.init_process_group("gloo")
    with diloco.Learner(torch.nn.Linear(4, 4)) as learner:
        while learner.step(tokens=1):
            if learner.steps == 3 and torch.distributed.get_rank() == 1:
                os.kill(os.getpid(), signal.SIGSTOP)  # Like a lost machine, it closes no connection.
            if learner.steps == 3:
                open("blocking", "x").close()
            torch.distributed.all_reduce(torch.zeros(1))


def test_a_rank_that_waits_for_a_lost_one_ends(build):
    with Job(build, learners=1, **SLOW) as job:
        job.fork_learner("learner", 0, reduce_forever, ranks=2)
        job.until((job.folder / "blocking").exists, "the collective that never ends")
        job.signal("learner.0", signal.SIGTERM)
        job.wait_exit("learner.0", 60, code=128 + signal.SIGTERM)
        check("this rank is blocked" in job.log("learner.0"), job.log("learner.0"))


def train_with_state(is_donor, waits="0"):
    """Returns what the learner starts with."""
    handover.WINDOW_BYTES, os.environ["DILOCO_WAIT_FOR_STATE"] = 8 << 10, waits
    model, average = model_of_three_fragments(), torch.nn.Linear(2, 2)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3, weight_decay=0.5)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9999)
    torch.nn.init.constant_(average.weight, 5 if is_donor else 0)
    with diloco.Learner(model, optimizer=optimizer, state={"average": average}) as learner:
        states = optimizer.state.values()
        found = {"moments": any(unexchanged.whole(state["exp_avg"]).any() for state in states),
                 "counts": any(state["step"] > 0 for state in states), "average": average.weight[0, 0].item(),
                 "position": learner.steps == scheduler.last_epoch > 0, "lost": learner._state.registry.lost,
                 "decay": optimizer.param_groups[0]["weight_decay"]}
        optimizer.param_groups[0]["weight_decay"] = 0.25
        while not learner.ended and (is_donor or learner._steps < 2):
            for weight in model.parameters():
                weight.grad = torch.ones_like(weight)
            optimizer.step()
            scheduler.step()
            time.sleep(0.02)
            learner.step(tokens=1)
    return found


def test_a_joiner_does_not_wait_for_large_moments(build):
    with Job(build, learners=3, **SLOW) as job:
        job.fork_learner("donor", 0, functools.partial(train_with_state, True))
        job.until(lambda: job.learner(0)["step"] > 2, "the donor's first steps")
        for name, ranks, waits in (("single", 1, False), ("sharded", 2, False), ("patient", 1, True)):
            job.fork_learner(name, 1, functools.partial(train_with_state, False, str(int(waits))), ranks)
            for rank in range(ranks):
                found = job.result(f"{name}.{rank}")
                check(found == {"moments": waits, "counts": waits, "average": 5, "position": True, "lost": [],
                                "decay": 0.25}, f"{name}, rank {rank}: {found}")


if __name__ == "__main__":
    main([test_the_last_steps_reach_the_successor, test_a_rank_that_waits_for_a_lost_one_ends,
          test_a_joiner_does_not_wait_for_large_moments])
