"""Takes an optimizer through a start, a join, a stop and a resume, and compares its state at each.

A row is a function that trains one step. It calls `before(optimizer)` and `after(learner, model, optimizer)` around
that step."""
import functools
import os
import pathlib
import time

from lib.ensemble import check
from lib.torch_jobs import Job, check_close, diloco, torch

# isort: split
from diloco._optim.family import Family
from diloco.shards import local


class Done(Exception):
    """Ends a row after its step."""


def plain_loop(make, before, after):
    torch.manual_seed(0)
    model = torch.nn.Embedding(8, 8)
    optimizer = make(model)
    model.sparse = isinstance(optimizer, torch.optim.SparseAdam)

    def closure():
        optimizer.zero_grad()
        (loss := model(torch.arange(8)).square().mean()).backward()
        return loss

    with diloco.Learner(model, data=False, optimizer=optimizer) as learner:
        before(optimizer)
        closure()  # A hook may look at the gradients.
        optimizer.step(closure)
        after(learner, model, optimizer)


def state_of(optimizer):
    states = [one.state.get(tensor, {}) for one in Family(optimizer).members for group in one.param_groups
              for tensor in group["params"]]
    tensors = {f"{number}.{key}": local(torch.as_tensor(value)).detach() for number, state in enumerate(states)
               for key, value in state.items() if isinstance(value, (torch.Tensor, int, float))}
    return {name: tensor.clone() if type(tensor) is torch.Tensor else tensor.dequantize()
            for name, tensor in tensors.items()}


def run(row):
    uid = os.environ.get("DILOCO_UID", "alone")

    def after(learner, model, optimizer):
        check(all(tensor.isfinite().all() for tensor in model.parameters()), "the step has spoiled the weights")
        torch.save(state_of(optimizer), f"{uid}.after")
        torch.save(model.state_dict(), f"{uid}.weights")
        while uid == "first" and learner.step(tokens=1):
            time.sleep(0.02)
        raise Done

    try:
        row(lambda optimizer: torch.save(state_of(optimizer), f"{uid}.before"), after)
    except Done:
        return None
    except Exception as error:
        if uid != "alone" and (not isinstance(error, diloco.Error) or pathlib.Path(f"{uid}.before").exists()):
            raise
        return repr(error)
    raise AssertionError("the row took no step")


def outcome(build, row):
    script = functools.partial(run, row)
    with Job(build, heartbeatSeconds=0.2) as job:
        if error := job.call(script):
            return "not runnable", error
        job.fork_learner("first", 0, script)
        job.until(lambda: job.status()["tokens"] > 4 or job.processes["first.0"].poll() == 0, "the first steps")
        if job.processes["first.0"].poll() == 0:
            return "refused", job.result("first.0")
        check_close(job.load("first.weights"), job.load("alone.weights"), "the first step", 1e-6)
        job.fork_learner("joiner", 1, script)
        check(job.result("joiner.0") is None, "the joiner was refused")
        job.stop_job()
        job.result("first.0")
        job.wait_exit("syncer-0", 60)
        job.start_syncers()
        check(job.train(script, "resumed") is None, "the resume was refused")
        if "neither handed to joiners nor saved" in job.log("first.0"):
            return "starts fresh with a warning", ""
        expected = job.load("first.after")
        for uid in ("joiner", "resumed"):
            found = job.load(f"{uid}.before")
            for name in [name for name in expected if name.endswith(".z")]:  # This copy of the weights follows merges.
                check_close({name: found[name]}, {name: expected[name]}, uid, 0.05)
                found[name] = expected[name]
            check_close(found, expected, uid, 1e-6)
        return "passed", ""


def check_rows(build, rows):
    """Returns the names of the rows by their outcome."""
    found = {}
    for name, row in rows.items():
        try:
            kind, reason = outcome(build, row)
        except Exception as error:
            kind, reason = "failed", str(error)
        found.setdefault(kind, []).append(name)
        print(f"row {name}: {kind} {' '.join(reason.split())[:200]}", flush=True)
    print("rows:", {kind: len(names) for kind, names in found.items()})
    check("failed" not in found, f"{found.get('failed')}")
    return found
