#!/usr/bin/env python3
"""Seeded differential tests: scripts drawn at random give the same model with diloco as without it. With several
learners, they train on the same items at the same rates, or the audit warns.

SEEDS=FIRST:END draws other scripts."""
import collections
import copy
import functools
import itertools
import json
import os
import pathlib
import signal
import time

from lib.ensemble import check, main
from lib.ledger import check_balance, ledger
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, torch

# isort: split
from lib.drawn_loop import BATCH, EPOCHS, Loop
from lib.drawn_script import Script

SEEDS = range(*map(int, os.environ.get("SEEDS", "0:12").split(":")))
STEPS = 24


def batches(loader):
    while True:
        yield from loader


def plain(seed, steps):
    script = Script(seed, 2 * STEPS)
    for items in itertools.islice(batches(script.loader()), steps):
        script.step(items)
    torch.save(script.model.state_dict(), "plain.pt")


def alone(seed, preempted_at=None):
    script = Script(seed, 2 * STEPS)
    loader = script.loader()
    with diloco.Learner(script.model, data=loader, optimizer=script.container) as learner:
        for items in batches(loader):
            script.step(items)
            if learner.steps + 1 == preempted_at:
                signal.raise_signal(signal.SIGTERM)
            if not learner.step(tokens=1):
                break
    torch.save(script.model.state_dict(), "own.pt")
    return learner.steps


def compare_with_plain(build, seed, preempted_at=None):
    with Job(build, STEPS, learners=1, fragments=1 + seed % 3, **LOSSLESS) as job:
        if preempted_at is not None:
            job.train(functools.partial(alone, seed, preempted_at), "preempted")
        steps = job.train(functools.partial(alone, seed))
        final = job.export()
        merged = check_balance(job)[0]["counted"] // Script(seed, STEPS).batch
        check(STEPS <= merged <= steps, f"seed {seed}: {merged} of {steps} steps were merged")
        job.call(functools.partial(plain, seed, merged))
        check_close(final, job.load("plain.pt"), f"seed {seed}, export and plain script", 1e-4)
        check_close(final, job.load("own.pt"), f"seed {seed}, export and learner", 1e-6)


def test_one_learner_equals_the_plain_script(build):
    for seed in SEEDS:
        compare_with_plain(build, seed)


def test_a_preemption_changes_nothing(build):
    """Weights, buffers, optimizers, schedules, scaler and data all continue where they were."""
    for seed in SEEDS:
        compare_with_plain(build, seed, preempted_at=2 + seed % 17)


def overlapping(seed):
    """Trains with and without diloco side by side, until several updates have arrived in the middle of training."""
    torch.manual_seed(seed)
    model = torch.nn.Sequential(torch.nn.Linear(8, 8), torch.nn.BatchNorm1d(8))
    model.register_buffer("seen", torch.zeros(()))
    twin = copy.deepcopy(model)
    optimizers = [torch.optim.SGD(own.parameters(), lr=0.01) for own in (model, twin)]
    with diloco.Learner(model) as learner:
        while learner.info.updates_total < 10:
            batch = torch.randn(32, 8)
            for own, optimizer in zip((model, twin), optimizers):
                optimizer.zero_grad()
                (own(batch) - batch).square().mean().backward()
                own.seen += 1
                optimizer.step()
            time.sleep(0.005)
            learner.step(tokens=1)
        check_close(model.state_dict(), twin.state_dict(), "learner and plain script", 1e-4)


def test_steps_during_an_exchange_are_kept(build):
    with Job(build, learners=1, fragments=2, interval=8, compression="none", broadcastCompression="none",
             outerOptimizer={"type": "sgd"}) as job:
        job.train(functools.partial(overlapping, SEEDS[0]))


def among_others(seed):
    script, uid = Script(seed, 400), os.environ["DILOCO_UID"]
    loader = script.loader(10**6, shuffle=True)
    with diloco.Learner(script.model, data=loader, optimizer=script.container) as learner, \
            open(f"{uid}.steps", "w", buffering=1) as record:
        first = [learner.info.recovered_from, learner.steps, script.training_state()]
        for items in loader:
            script.step(items)
            print(json.dumps([learner.steps + 1, items.tolist(), script.training_state()]), file=record)
            time.sleep(0.005)
            if not learner.step(tokens=len(items)):
                break
    torch.save(script.model.state_dict(), f"{uid}.pt")
    return first


def recorded(job, uid):
    return [json.loads(line) for line in pathlib.Path(job.folder, f"{uid}.steps").read_text().split("\n")[:-1]]


def survive_a_kill(build, seed):
    with Job(build, fragments=3) as job:
        for uid, number in (("steady", 0), ("killed", 1), ("back", 1)):
            job.fork_learner(uid, number, functools.partial(among_others, seed))
            job.until(lambda uid=uid: (job.folder / f"{uid}.steps").read_text().count("\n") > 50, f"steps of {uid}")
            if uid == "killed":
                job.signal("killed.0", signal.SIGKILL)
        job.post("/finish")
        job.result("steady.0")
        donor, step, state = job.result("back.0")
        steps = {uid: recorded(job, uid) for uid in ("steady", "killed", "back")}
        check(donor == 0 and state == steps["steady"][step - 1][2], f"seed {seed}: not the state of step {step}")

        final, script = job.export(), Script(seed, 400)
        untrained, loss = script.evaluate(script.model.state_dict()), script.evaluate(final)
        check(loss < 0.7 * untrained, f"seed {seed}: the loss went from {untrained} to {loss}")
        for uid in ("steady", "back"):
            check_close(final, job.load(f"{uid}.pt"), f"seed {seed}, export and {uid}", 1e-6)

        leases, counted = check_balance(job)[1], []
        for uid, rows in steps.items():
            count = sum(lease["counted"] for lease in leases if lease["uid"] == uid)
            counted += [item for _, items, _ in rows for item in items][:count]
        check(len(set(counted)) == len(counted) > 100 * script.batch,
              f"seed {seed}: {len(set(counted))} of {len(counted)}")


def test_several_learners_and_a_kill(build):
    """With default compression: the joiner has its donor's exact state, and the export is the learners' model."""
    for seed in SEEDS[::4]:
        survive_a_kill(build, seed)


def run_loop(build, loop):
    """Returns the steps of the script alone, the job's steps in order, how many a kill lost, the audit and the log."""
    with Job(build, EPOCHS * loop.items, learners=loop.learners) as job:
        (job.folder / "logs").mkdir()
        job.call(loop.run)
        uids, victim = [f"l{number}" for number in range(loop.learners)], loop.learners - 1
        for number, uid in enumerate(uids):
            job.fork_learner(uid, number, functools.partial(loop.run, may_die=number == victim))
        if loop.killed_at is not None:
            job.wait_exit(f"l{victim}.0", 120, code=-signal.SIGKILL)
            job.fork_learner("back", victim, loop.run)
            uids.append("back")
        steps = []
        for uid in uids:
            job.wait_exit(f"{uid}.0", 120, code=-signal.SIGKILL if "back" in uids and uid == f"l{victim}" else 0)
            steps.append(recorded(job, uid))
        job.wait_exit("syncer-0", 120)
        lost = 0
        if loop.killed_at is not None:
            merged = loop.batches_in(lease for lease in ledger(job)[2] if lease["uid"] == f"l{victim}")
            lost, steps[victim] = len(steps[victim]) - merged, steps[victim][:merged]
        audit = json.loads((job.folder / "state-0" / "status.json").read_text())["audit"]
        logged = "".join(path.read_text() for path in job.folder.glob("logs/warnings.txt"))
        return recorded(job, "alone"), sorted(itertools.chain(*steps)), lost, audit, logged


def share_off_course(alone, steps):
    """The share of steps whose rate the script alone has nowhere near the same point of its training."""
    rates, off = [rate for _, rate, _ in alone], 0
    slack, tolerance = round(0.1 * len(rates)), 0.05 * max(rates)  # Learners hear of each other's steps late.
    for index, (_, rate, _) in enumerate(steps):
        near = rates[max(min(index, len(rates) - 1) - slack, 0):index + slack + 1]
        off += not min(near) - tolerance <= rate <= max(near) + tolerance
    return off / len(steps)


def compare_loop(build, seed):
    loop = Loop(seed)
    alone, steps, lost, audit, logged = run_loop(build, loop)
    expected, found = (collections.Counter(item for _, _, items in rows for item in items) for rows in (alone, steps))
    missed, repeated = (expected - found).total(), (found - expected).total()
    off, warnings = share_off_course(alone, steps), audit.get("warnings", {})
    print(f"seed {seed}: {loop}: {missed} missed, {repeated} repeated, {off:.0%} of the rates off, "
          f"warnings {list(warnings)}; {audit['summary']}", flush=True)
    # Lost steps use up some of the budget. The job makes up for them only if it knows the size of a pass.
    check(missed <= loop.items // 100 + lost * BATCH, f"seed {seed}: {missed} items were missed")
    check(repeated <= loop.margin_steps * BATCH, f"seed {seed}: {repeated} items were repeated")
    is_warned = not loop.follows_job and bool(warnings.keys() & {"rate", "zeroRate"})
    check(off <= 0.1 or is_warned, f"seed {seed}: other rates, and the warnings {warnings}")
    if loop.follows_job and loop.killed_at is None:
        check(not warnings and not logged, f"seed {seed}: a clean run has the warnings {warnings} {logged}")


def test_plain_loops_agree_with_the_script_alone_or_are_warned_of(build):
    for seed in SEEDS[len(SEEDS) // 3:]:
        compare_loop(build, seed)


if __name__ == "__main__":
    main([test_one_learner_equals_the_plain_script, test_a_preemption_changes_nothing,
          test_several_learners_and_a_kill, test_steps_during_an_exchange_are_kept,
          test_plain_loops_agree_with_the_script_alone_or_are_warned_of])
