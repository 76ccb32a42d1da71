"""The suite's view into a script: records what each process does, injects faults, and judges the export.

A script runs in one of three roles. `job`: as a learner. `alone`: it trains without a job, waits for the job's end and
judges the export. `judge`: it only judges."""
import collections
import faulthandler
import json
import os
import pathlib
import signal
import statistics
import time
import warnings

FOLDER, ROLE = pathlib.Path(os.environ["SUITE_DIR"]), os.environ["SUITE_ROLE"]
FINAL, RANK = FOLDER / "run" / "final", int(os.environ.get("RANK", 0))
LIVES = json.loads(os.environ.get("SUITE_LIVES", "[[0, 2]]"))  # From which progress on so many should have trained.
FAULT, FAULT_AT = os.environ.get("SUITE_FAULT"), 0.25
PID = os.getpid()
life = {
    "learner": int(os.environ.get("DILOCO_LEARNER", -1)),
    "rank": RANK,
    "pid": PID,
    "began": time.time(),
    "steps": 0,
}


def write(name, content):
    partial = FOLDER / f"partial-{PID}"
    partial.write_text(json.dumps(content))
    partial.replace(FOLDER / f"{name}.json")


def note(**facts):
    life.update(facts)
    if ROLE == "job":
        write(f"life-{PID}", life)


def watch(kind):
    """Wrap the constructor and `step` of a learner class."""
    if ROLE != "job":
        return
    create, step, inside, whole, waits = kind.__init__, kind.step, [], [], collections.Counter()
    last = slowed = 0

    def created(learner, *arguments, **options):
        began = time.monotonic()
        create(learner, *arguments, **options)
        note(join_seconds=round(time.monotonic() - began, 1), is_late=learner.info.tokens_all > 0,
             peer=learner.info.recovered_from, has_moments=_has_moments(options.get("optimizer"), learner))

    def stepped(learner, *arguments, **options):
        nonlocal last, slowed
        info, loss = learner.info, options.get("loss", arguments[-1] if arguments else None)
        progress = info.tokens_all / info.token_budget
        life["steps"] += 1
        if life["steps"] == 3:
            note(device=loss.device.type if hasattr(loss.device, "type") else loss.device.platform)
            if hasattr(exchange := learner._exchange, "placement"):
                note(base=exchange.device.device.type if exchange.placement.on_device else "host")
            if RANK == 0:
                (FOLDER / f"trains-{PID}").touch()
        if progress > 0.4:
            (FOLDER / "midway").touch()
        if FAULT and progress > FAULT_AT and life["learner"] == 1 and not (FOLDER / "fault").exists():
            (FOLDER / "fault").touch()
            _inject(loss)
        began = time.monotonic()
        try:
            if os.environ.get("SUITE_SYNCS") and life.get("device") == "cuda":
                result = _counting_waits(waits, lambda: step(learner, *arguments, **options))
            else:
                result = step(learner, *arguments, **options)
        except SystemExit:
            note(has_result=learner.has_result, ended=learner.ended)
            raise
        inside.append(time.monotonic() - began)
        whole.append(time.monotonic() - (last or began))
        if learner.ended is not None or life["steps"] % 50 == 0:
            info = learner.info
            note(
                pushes=info.pushes_total,
                updates=info.updates_total,
                refused=max(info.refused, life.get("refused", 0)),
                inside_ms=round(1000 * statistics.median(inside), 1),
                step_ms=round(1000 * statistics.median(whole), 1),
                waits=dict(waits.most_common(8)),
            )
        # A step takes milliseconds and a start many seconds, so one learner would finish the job before another came.
        wanted = max(count for start, count in LIVES if progress >= start)
        if learner.ended is None and len(list(FOLDER.glob("trains-*"))) < wanted:
            slowed += 1
            time.sleep(0.1 + 0.003 * slowed)
        last = time.monotonic()
        return result

    kind.__init__, kind.step = created, stepped


def _has_moments(optimizer, learner):
    if hasattr(learner._state, "leaves"):
        return any(leaf.ndim and bool(leaf.any()) for leaf in learner._state.leaves)
    moments = [state["exp_avg_sq"] for state in getattr(optimizer, "state", {}).values() if "exp_avg_sq" in state]
    return bool(moments) and all(bool(getattr(one, "_local_tensor", one).any()) for one in moments)


def _inject(loss):
    import torch
    print(f"suite: injecting {FAULT}", flush=True)
    if FAULT == "sigterm":
        os.kill(PID, signal.SIGTERM)
    elif FAULT == "oom":  # Far more than any card has, so nothing is taken from other processes.
        torch.empty(1 << 50, dtype=torch.uint8, device=loss.device)
    else:  # On a GPU, the error appears in a later call.
        torch.zeros(4, device=loss.device)[torch.full((1,), 99, device=loss.device)]


def _counting_waits(waits, call):
    import torch
    with warnings.catch_warnings(record=True) as seen:
        warnings.simplefilter("always")
        torch.cuda.set_sync_debug_mode("warn")
        try:
            return call()
        finally:
            torch.cuda.set_sync_debug_mode("default")
            waits.update(f"{os.path.basename(one.filename)}:{one.lineno}" for one in seen
                         if "called a synchronizing" in str(one.message))


def await_job():
    faulthandler.cancel_dump_traceback_later()
    while not (FOLDER / "over").exists():
        time.sleep(0.1)
    return any(FINAL.glob("*.safetensors"))


# --- PyTorch ---

def conclude(model, learner, task):
    """Call after the loop. `task` has build(), held_out(model) and load()."""
    import torch
    if ROLE == "alone":
        loss = task.held_out(model)
        if torch.distributed.is_initialized():
            torch.distributed.destroy_process_group()
        if RANK == 0:
            write("alone", {"loss": loss, "seconds": round(time.time() - life["began"], 1)})
            judge(task)
        return
    note(has_result=learner.has_result, ended=learner.ended)
    if learner.has_result:
        tensors = {
            name.removeprefix("module."): (hasattr(value, "to_local"), getattr(value, "_local_tensor", value).cpu())
            for name, value in model.state_dict().items()
        }
        torch.save((RANK, int(os.environ.get("WORLD_SIZE", 1)), tensors), FOLDER / f"weights-{PID}.pt")
        note(loss=task.held_out(model))
    if torch.distributed.is_initialized():
        torch.distributed.destroy_process_group()


def judge(task):
    import torch
    torch.set_default_device(None)
    start = task.held_out(task.build())
    if not await_job():
        return write("judge", {"start": start})
    model, differences = task.load(), {}
    exported = {name: value.cpu() for name, value in model.state_dict().items()}
    for path in FOLDER.glob("weights-*.pt"):
        rank, size, tensors = torch.load(path, map_location="cpu")
        worst = [0.0, ""] if tensors.keys() == exported.keys() else [1e9, "other names"]
        for name in tensors.keys() & exported.keys():
            is_shard, own = tensors[name]
            right = (exported[name].chunk(size)[rank] if is_shard else exported[name]).to(own.dtype)
            worst = max(worst, [float((own.double() - right.double()).abs().nan_to_num(1e9).max()), name])
        differences[path.stem] = worst
    write("judge", {"start": start, "loss": task.held_out(model), "differences": differences,
                    "parameters": sum(one.numel() for one in model.parameters())})


def main(train, task):
    judge(task) if ROLE == "judge" else train()


faulthandler.enable()
faulthandler.dump_traceback_later(max(float(os.environ.get("SUITE_STACKS_AT", 1e10)) - time.time(), 1))
note()
