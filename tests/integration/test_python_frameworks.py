#!/usr/bin/env python3
"""Seeded differential tests: scripts for the Trainer and for Lightning mean the same in a job as alone.

SEEDS=FIRST:END draws other scripts."""
import collections
import math
import os
import signal
import time

from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, torch

# isort: split
from lib.drawn_frameworks import LightningScript, Net, TrainerScript, collate, dataset, transformers

from diloco._core import state_files
from diloco.lightning import count_tokens

SEEDS = range(*map(int, os.environ.get("SEEDS", "0:6").split(":")))
KINDS = (TrainerScript, LightningScript)
PLAIN = {"items": 400, "batch": 4, "accumulate": 1, "epochs": 2, "max_steps": -1, "varies": False, "limit": None,
         "optimizer": "adamw", "callback": "none", "schedule": "one cycle", "sampler": "fold"}
PASS_TOKENS = 200 * 4  # With these settings.


def compare(build, kind, seed):
    with Job(build) as outside:
        alone, weights = outside.call(lambda: kind(seed).run("alone.pt")), outside.load("alone.pt")
        stops = kind(seed).callback == "early stopping"
        budget = (outside.call(lambda: kind(seed, stops=False).run("whole.pt")) if stops else alone)["tokens"]
    with Job(build, budget, learners=1, **LOSSLESS) as job:
        joined = job.train(kind(seed).run)
        for key in ("items", "rates", "lengths", *(["card"] if "card" in alone and not stops else [])):
            pairs = zip(joined[key], alone[key])
            first = next((f"{one} for {other} at {i}" for i, (one, other) in enumerate(pairs) if one != other), "")
            # After an early stop, the last hook sees the real length.
            is_equal = joined[key] == alone[key] or (stops and key == "lengths" and joined[key][:-1] == alone[key][:-1])
            check(is_equal, f"{key}: {len(joined[key])} for {len(alone[key])}, {first}")
        check_close(job.export(), weights, "the export and the script alone", 1e-4)
    return budget > alone["tokens"]


def test_one_learner_equals_the_script_alone(build):
    failures, early_stops = [], 0
    for seed in SEEDS:
        for kind in KINDS:
            try:
                early_stops += compare(build, kind, seed)
            except AssertionError as error:
                failures.append(f"seed {seed}, {kind(seed)}: {error}")
    check(not failures, "\n".join(failures))
    check(early_stops > 0 or len(SEEDS) < 6, "no script has stopped early")


def test_the_budget_decides_the_length(build):
    """A script for two epochs, with the budget of five, does what one for five does."""
    for kind in KINDS:
        settings = {**PLAIN, "items": 100}  # Each epoch ends with a short batch.
        with Job(build, 5 * 50 * 4, learners=1, **LOSSLESS) as job:
            alone = job.call(lambda kind=kind, own=settings: kind(0, **{**own, "epochs": 5}).run("alone.pt"))
            joined = job.train(kind(0, **settings).run)
            for key in alone.keys() - {"metrics"}:
                check(joined[key] == alone[key], f"{kind.__name__}, {key}: {joined[key]} for {alone[key]}")
            if "metrics" in alone:
                samples = [one["metrics"]["train_samples_per_second"] / one["metrics"]["train_steps_per_second"]
                           for one in (joined, alone)]
                check(math.isclose(*samples, rel_tol=0.01), f"{joined['metrics']} for {alone['metrics']}")


def train_two(job, script):
    for number in range(2):
        job.fork_learner(f"l{number}", number, script)
    return [job.result(f"l{number}.0") for number in range(2)]


def slowly(script):
    """The syncer reports the job's tokens only four times a second, so the job must last some seconds."""
    see = script.see
    script.see = lambda batch: (see(batch), time.sleep(0.1))
    return script.run


def test_learners_share_the_epochs_of_the_script(build):
    """No held-out item is trained, and each learner's schedule and epochs reach their end."""
    for kind in KINDS:
        with Job(build, 2 * PASS_TOKENS, data={"leaseSequences": 40}, quorum=2, **LOSSLESS) as job:
            records = train_two(job, slowly(kind(0, **PLAIN)))
        seen = collections.Counter(item for record in records for batch in record["items"] for item in batch)
        check(set(seen) == set(range(0, 400, 2)) and sum(seen.values()) < 440, f"{seen}")
        for record in records:
            _, epoch, *lengths = record["lengths"][-1]
            check(1 <= epoch < 2.2 and 50 <= max(lengths) < 56 and record["rates"][-1][0] < 0.002, f"{record}")


def killed(kind):
    state_files.INTERVAL_MIN, state_files.TIME_SHARE = 0, math.inf  # Or the saved position would depend on the speed.
    script = kind(0, **PLAIN)
    see = script.see
    script.see = lambda batch: see(batch) if len(script.record["items"]) < 60 else signal.raise_signal(9)
    script.run()


def test_lightning_continues_its_schedule_with_larger_steps(build):
    """Step 60 of 100 becomes step 30 of 50."""
    larger = {**PLAIN, "batch": 8}
    with Job(build, 2 * PASS_TOKENS, learners=1, **LOSSLESS) as job:
        alone = job.call(lambda: LightningScript(0, **larger).run("alone.pt"))["rates"]
        job.fork_learner("killed", 0, lambda: killed(LightningScript))
        job.wait_exit("killed.0", 120, code=-signal.SIGKILL)
        rates = job.train(LightningScript(0, **larger).run)["rates"]
    check(len(rates) == 20 and all(alone[step + 1] <= rate <= alone[step - 1]
                                   for step, rate in enumerate(rates[2:-1], 32)), f"{rates} for {alone[30:]}")


def test_a_restarted_learner_continues_the_counts(build):
    for kind in KINDS:
        with Job(build, 2 * PASS_TOKENS, learners=1, **LOSSLESS) as job:
            alone = job.call(lambda kind=kind: kind(0, **PLAIN).run("alone.pt"))
            job.fork_learner("killed", 0, lambda kind=kind: killed(kind))
            job.wait_exit("killed.0", 120, code=-signal.SIGKILL)
            record = job.train(kind(0, **PLAIN).run)
        check(record["items"] == alone["items"][60:], f"{kind.__name__}: {record['items']}")
        check(record["lengths"][-1] == alone["lengths"][-1] or record["lengths"][-1][0] == alone["lengths"][-1][0]
              and math.isclose(record["lengths"][-1][1], alone["lengths"][-1][1]), f"{record['lengths']}")


def test_early_stopping_needs_most_learners(build):
    def script(kind, callback):
        settings = {**PLAIN, "items": 40, "epochs": 10**4, "sampler": "sequential", "schedule": "constant"}
        return lambda: kind(0, **{**settings, "callback": callback}).run()

    for kind in KINDS:
        with Job(build, 10**4 * 160, interval=4, heartbeatSeconds=0.2) as job:
            job.fork_learner("never", 0, script(kind, "none"))
            job.until(lambda: job.learner(0)["step"] > 0, "the first learner")
            job.fork_learner("first", 1, script(kind, "early stopping"))
            job.until(lambda: "asked to stop early" in job.log("first.0"), "the first vote")
            pushes = job.learner(1)["pushesMerged"]
            job.until(lambda pushes=pushes: job.learner(1)["pushesMerged"] > pushes + 8, "training after it")
            job.fork_learner("second", 2, script(kind, "early stopping"))
            steps = [len(job.result(f"{uid}.0")["rates"]) for uid in ("never", "first", "second")]
            check(min(steps) > 0 and "the learners have stopped early" in job.log("syncer-0"), f"{steps} steps")
            check_close(job.export(), job.load("first.pt"), "the export and a learner", 1e-6)


def test_a_stop_after_a_signal_does_not_end_the_job(build):
    def script():
        class Preempted(transformers.TrainerCallback):
            def on_step_end(self, args, state, control, **_):
                if state.global_step == 5:
                    signal.raise_signal(signal.SIGUSR1)
                control.should_training_stop |= bool(notices)

        notices, callback = [], diloco.TrainerCallback()
        signal.signal(signal.SIGUSR1, lambda *_: notices.append(True))
        arguments = transformers.TrainingArguments("out", save_strategy="no", report_to=[], use_cpu=True)
        trainer = transformers.Trainer(Net(), arguments, collate, dataset(400), callbacks=[callback, Preempted()])
        return trainer.train().global_step, callback.learner.ended

    with Job(build, learners=1, **LOSSLESS) as job:
        check(job.train(script) == [5, "left before the job's end"], f"{job.result('learner.0')}")


def test_lightning_with_two_ranks_and_other_data(build):
    """Lightning adds its own distributed sampler. A learner with other data, as after an unseeded split, is refused."""
    def script(items, ranks):
        options = {"devices": ranks, "strategy": "ddp"} if ranks > 1 else {}
        os.environ["GROUP_RANK"] = os.environ["TORCHELASTIC_RUN_ID"] = "0"
        return LightningScript(0, **{**PLAIN, "items": items, "sampler": "subset"}, trainer_options=options).run()

    with Job(build, 3 * 52 * 4, learners=1, **LOSSLESS) as job:
        job.train(lambda: script(61, 2), ranks=2)
        seen = collections.Counter(item for rank in range(2) for batch in job.result(f"learner.{rank}")["items"]
                                   for item in batch)
        check(seen == dict.fromkeys(range(9, 61), 3), f"{seen}")
    with Job(build) as job:
        job.fork_learner("first", 0, lambda: script(400, 1))
        job.until(lambda: job.learner(0)["pushesMerged"] > 0, "a merged push")
        job.fork_learner("other", 1, lambda: refusal(lambda: script(500, 1)))
        check("fixed seed" in (text := job.result("other.0")) and "share_data=False" in text, text)


def test_all_inputs_count_as_tokens(_build):
    ids = torch.zeros(2, 5)
    for batch, tokens in (({"anchor_input_ids": ids, "anchor_attention_mask": ids, "positive_input_ids": ids[:1]}, 15),
                          ([{"input_ids": ids, "labels": ids}, {"pair": {"input_ids": ids}}], 20), ((ids, ids[0]), 10)):
        check(count_tokens(batch) == tokens, f"{batch}")


if __name__ == "__main__":
    main([test_lightning_continues_its_schedule_with_larger_steps,
          test_one_learner_equals_the_script_alone, test_the_budget_decides_the_length,
          test_learners_share_the_epochs_of_the_script, test_a_restarted_learner_continues_the_counts,
          test_early_stopping_needs_most_learners, test_a_stop_after_a_signal_does_not_end_the_job,
          test_lightning_with_two_ranks_and_other_data, test_all_inputs_count_as_tokens])
