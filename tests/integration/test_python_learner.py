#!/usr/bin/env python3
"""The Python package diloco with a real syncer: models that are wrapped, sharded or whole train in one ensemble, and
hold the same bits."""
import atexit
import functools
import json
import os
import pathlib
import re
import signal
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import Ensemble, check, main, manifest  # noqa: E402
from lib import safetensors, warm  # noqa: E402
from lib import torch_learner  # noqa: E402
from lib.torch_jobs import diloco, refusal  # noqa: E402

import torch.distributed.tensor.parallel  # noqa: E402, F401  (Once, and not in every fork.)

PARAMETERS = 15  # That learners exchange of the model in torch_learner.py; its frozen ones are not exchanged.
PLAIN_STEP = {"outerOptimizer": {"type": "sgd"}}  # With this, the Witness can predict every bit.


def on_both_steps(test):
    """Runs a case that predicts no bits with the plain outer step and with the default one."""
    @functools.wraps(test)
    def both(build):
        for step in (PLAIN_STEP, {}):
            print(f"{test.__name__}: {'sgd' if step else 'the default outer step'}", flush=True)
            test(build, step)

    return both


def job(tokens, step=PLAIN_STEP):
    """A job whose trainers bring model and data."""
    made = manifest("unused", "torch", training={"tokenBudget": tokens}, sync={"fragments": 4, "interval": 8, **step})
    for key in ("model", "data"):
        del made["spec"]["training"][key]
    return made


def exported(e):
    """The trained tensors of the export, which has the frozen ones, too."""
    found = safetensors.exported(e)
    check(found.pop("frozen.weight") and found.pop("frozen.bias"), f"{sorted(found)}")
    return found


def fork(e, name, function, **environment):
    def run():
        try:
            function()
        finally:
            atexit._run_exitfuncs()  # A script would run them, and a fork does not.

    warm.fork(e, name, run, DILOCO_JOB="torch", DILOCO_ENDPOINTS=e.endpoints(), DILOCO_TOKEN_FILE=e.token_file,
              DILOCO_LIBRARY=os.environ.get("DILOCO_LIBRARY", e.bin.parent / "lib" / "libdiloco.so"), **environment)


def start(e, name, layout, processes=1, **wants):
    """Starts a learner: the processes NAME.0, NAME.1, ... `odd`: what process 1 is told besides."""
    wants = {"layout": layout, "out": str(e.folder / name), "meet": str(e.folder / f"{name}.meet"), **wants}
    wants["predicts"] = "outerOptimizer" in e.job["spec"]["sync"]
    if processes == 1:
        wants["pause"] = 0.02  # Otherwise it takes the CPU and most of the budget from the sharded learners.
    for rank in range(processes):
        own = wants | (wants.get("odd", {}) if rank == 1 else {})
        fork(e, f"{name}.{rank}", functools.partial(torch_learner.main, own), RANK=rank, WORLD_SIZE=processes)


def outcome(e, name, processes=1, seconds=240):
    """What each process of a learner has seen."""
    for rank in range(processes):
        e.wait_exit(f"{name}.{rank}", seconds)
    return [json.loads((e.folder / f"{name}.{rank}").read_text()) for rank in range(processes)]


def check_learner(name, processes, final, ended="the job has succeeded"):
    """All processes of a learner have seen the same tensors at the same steps, and end with the exported ones."""
    first = processes[0]
    check(ended in first["ended"] and first["steps"] > 30, f"{name}: {first['ended']} after {first['steps']} steps")
    check(first["compared"] > 0 and len(first["seen"]) > 4, f"{name}: {first['compared']} values, {len(first['seen'])} updates")
    # It begins at ln 64 = 4.2.
    check(first["last"] < 3, f"{name}: the loss went from {first['first']} to {first['last']}")
    check(len(first["tensors"]) == PARAMETERS, f"{name}: {list(first['tensors'])}")
    for rank, process in enumerate(processes):
        check(process["seen"] == first["seen"], f"{name}: process {rank} has seen other updates than process 0")
        other = [tensor for tensor in final if process["tensors"][tensor] != final[tensor]]
        check(not other, f"{name}, process {rank}: not what is exported: {other}")


def train_together(build, learners, tokens=90000, **wants):
    """`learners`: {name: (layout, processes)}"""
    with Ensemble(build, job(tokens), text=False) as e:
        e.start_syncers()
        for seed, (name, (layout, processes)) in enumerate(learners.items(), 1):
            start(e, name, layout, processes, seed=seed, awaits=[str(e.folder / one) for one in learners], **wants)
        ends = {name: outcome(e, name, processes) for name, (_, processes) in learners.items()}
        e.wait_exit("syncer-0", 30)
        final = exported(e)
        check(len(final) == PARAMETERS, f"{sorted(final)}")
        for name, processes in ends.items():
            check_learner(name, processes, final)
            check(processes[-1]["metrics"]["diloco/progress"] > 0.5, f"{name}: {processes[-1]['metrics']}")


def test_learners_that_are_cut_differently(build):
    """One learner by rows over two processes (FSDP2), one by tensor parallelism over two, one whole."""
    train_together(build, {"rows": ("fsdp", 2), "columns": ("tensor", 2), "whole": ("whole", 1)})


def test_learners_that_are_wrapped_differently(build):
    """torch.compile, DDP over two processes, and a plain model."""
    train_together(build, {"compiled": ("compiled", 1), "parallel": ("ddp", 2), "plain": ("whole", 1)})


def test_sharded_twice(build):
    """Four processes: FSDP2 on top of tensor parallelism, and two copies of a sharded model (HSDP)."""
    train_together(build, {"both": ("both", 4), "replicated": ("replicated", 4)}, tokens=90000)


def test_a_lost_process_ends_its_learner_alone(build):
    """One of two processes is killed: the other one ends with a message, the other learner trains on, and the lost one
    comes back in another layout."""
    with Ensemble(build, job(10**9), text=False) as e:
        e.start_syncers()
        start(e, "steady", "whole")
        start(e, "lost", "fsdp", 2, seed=2, odd={"die": 40})
        e.wait_exit("lost.1", 240, code=-signal.SIGKILL)
        e.wait_exit("lost.0", 60, code=1)
        check(re.search("Connection (closed|reset) by peer", e.log("lost.0")), e.log("lost.0"))
        check("leaves the job before its end" not in e.log("lost.0"), e.log("lost.0"))
        start(e, "back", "tensor", 2, seed=3)
        uid = f":{e.processes['back.0'].pid}:"
        e.wait(lambda: any(uid in entry["uid"] and entry["step"] > 60 for entry in e.status()["learners"]), 120, "the lost learner")
        e.stop_job()
        ends = {"steady": outcome(e, "steady"), "back": outcome(e, "back", 2)}
        e.wait_exit("syncer-0", 30)
        final = exported(e)
        for name, processes in ends.items():
            check_learner(name, processes, final, ended="stop")


@on_both_steps
def test_a_process_that_hangs_ends_its_learner(build, step):
    """The first of two processes stops for good, and the other one ends after the timeout of torch.distributed. Joining
    took longer than that, and nobody minded."""
    with Ensemble(build, job(10**9, step), text=False) as e:
        e.start_syncers()
        start(e, "learner", "ddp", 2, timeout=8, joins=10, hang=5, odd={"hang": 0})
        e.wait_exit("learner.1", 120, code=1)
        check("another one has ended or is stuck" in e.log("learner.1"), e.log("learner.1"))
        check("step=4" in e.log("syncer-0"), "it trained before that")


@on_both_steps
def test_a_learner_is_told_to_end(build, step):
    """SIGTERM to both of its processes: it leaves the job between two steps, and the program ends as usual."""
    with Ensemble(build, job(10**9, step), text=False) as e:
        e.start_syncers()
        start(e, "learner", "ddp", 2)
        e.wait(lambda: e.learner(0)["step"] > 20, 120, "it trains")
        for rank in range(2):
            e.signal(f"learner.{rank}", signal.SIGTERM)
        for process in outcome(e, "learner", 2):
            check("has left job torch" in process["ended"], process["ended"])
        check("why=preempted" in e.log("syncer-0"), e.log("syncer-0"))


@on_both_steps
def test_a_joiner_takes_over_the_optimisers_state(build, step):
    """A learner of two processes begins with AdamW's state as new; one that is whole takes it over,
    in its own layout."""
    with Ensemble(build, job(10**9, step), text=False) as e:
        e.start_syncers()
        start(e, "first", "fsdp", 2, takes_over=True)
        e.wait(lambda: e.learner(0)["step"] > 50, 120, "the first learner trains")
        start(e, "second", "whole", takes_over=True, seed=2)
        e.wait(lambda: e.learner(1)["step"] > 20, 120, "the second one does")
        e.stop_job()
        first, second = outcome(e, "first", 2), outcome(e, "second")[0]["moments"]
        check(first[0]["moments"] == first[1]["moments"] == {"step": 0, "exp_avg": 0, "exp_avg_sq": 0}, f"{first[0]['moments']}")
        check(second["step"] > 40 and second["exp_avg"] > 0 and second["exp_avg_sq"] > 0, f"{second}")


@on_both_steps
def test_a_learner_that_is_not_finite_any_more_ends(build, step):
    """Started again, it has the ensemble's parameters and a new state of its optimiser."""
    with Ensemble(build, job(10**9, step), text=False) as e:
        e.start_syncers()
        start(e, "spoilt", "whole", spoil=30)
        e.wait_exit("spoilt.0", 240, code=1)
        check("pushes of this learner were refused" in e.log("spoilt.0"), e.log("spoilt.0"))


def hasty():
    model = torch_learner.Model()
    learner = diloco.Learner(model)
    for wrong in (lambda: model.load_state_dict(torch_learner.Model().state_dict()), lambda: learner.step(5)):
        print(refusal(wrong))
        model.frozen.requires_grad_(True)
    learner.close()


@on_both_steps
def test_what_would_part_the_learners_is_refused(build, step):
    """A checkpoint that is loaded after joining, and parameters that are trained but not exchanged."""
    with Ensemble(build, job(10**9, step), text=False) as e:
        e.start_syncers()
        fork(e, "hasty", hasty)
        e.wait_exit("hasty", 120)
        check("load_state_dict would replace the ensemble's parameters" in e.log("hasty"), e.log("hasty"))
        check("frozen.weight is trained, but was not" in e.log("hasty"), e.log("hasty"))


@on_both_steps
def test_an_evaluator_follows(build, step):
    """An evaluator of two processes reports what it measures, and ends with the exported parameters."""
    with Ensemble(build, job(200000, step), text=False) as e:
        e.start_syncers()
        start(e, "learner", "whole")
        start(e, "evaluator", "fsdp", 2, evaluate=True)
        outcome(e, "learner")
        first, second = outcome(e, "evaluator", 2)
        e.wait_exit("syncer-0", 30)
        check(first["losses"] == second["losses"] and len(first["losses"]) > 3, f"{first['losses']}")
        check(max(first["losses"][-3:]) < 2 and "evaluated loss=" in e.log("syncer-0"), f"{first['losses']}")
        check(first["tensors"] == second["tensors"] == exported(e), "both processes hold the exported parameters")


@on_both_steps
def test_processes_that_do_not_fit_together(build, step):
    """One process has made another model, or has other first values: both end before training, and name the tensor."""
    with Ensemble(build, job(200000, step), text=False) as e:
        e.start_syncers()
        start(e, "shapes", "whole", 2, odd={"width": 52})
        start(e, "values", "whole", 2, odd={"seed": 9})
        for name, words in (("shapes", "process 0 has blocks.0.up.weight [50, 30] where process 1 has blocks.0.up.weight [52, 30]"),
                            ("values", "embed.weight has other values on process")):
            for rank in range(2):
                e.wait_exit(f"{name}.{rank}", 120, code=1)
                check(words in e.log(f"{name}.{rank}"), e.log(f"{name}.{rank}"))
        check(e.status()["learners"] == [], "nobody has joined")


if __name__ == "__main__":
    main([test_learners_that_are_cut_differently, test_learners_that_are_wrapped_differently, test_sharded_twice,
          test_a_lost_process_ends_its_learner_alone, test_a_process_that_hangs_ends_its_learner,
          test_a_learner_is_told_to_end, test_a_learner_that_is_not_finite_any_more_ends, test_what_would_part_the_learners_is_refused,
          test_a_joiner_takes_over_the_optimisers_state,
          test_an_evaluator_follows, test_processes_that_do_not_fit_together])
