#!/usr/bin/env python3
"""What a syncer remembers across a restart: the job's end, the checkpoints to keep, and the job's steps."""
import json
import urllib.error
import urllib.request

from lib.ensemble import TEXT, Ensemble, check, main, manifest

PACE = ["--step-seconds", "0.02"]


def job(**syncer):
    return manifest(TEXT, training={"tokenBudget": 10**9}, learners={"replicas": 1}, syncer=syncer)


def attempt(name):
    return ("env", f"DILOCO_ATTEMPT={name}") if name else ()


def kill(e, name):
    e.processes[name].kill()
    e.wait_exit(name, 10, None)


def order(e, path):
    request = urllib.request.Request(f"http://{e.addresses[0]}{path}", method="POST",
                                     headers={"Authorization": f"Bearer {e.token}"})
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code


def train_until_round(e, goal):
    e.start_learner(0, extra=PACE)
    e.wait(lambda: e.status()["round"] >= goal, 60, f"round {goal}")


def run_syncer_to_its_end(e, name):
    """Return the result file of a syncer that ends by itself."""
    result = e.folder / "result"
    e.start("again", [*attempt(name), "DILOCO_RESULT_TOTALS=1", e.bin / "diloco-syncer", "--job", e.job_file,
                      "--shard", 0, "--listen", e.addresses[0], "--token-file", e.token_file,
                      "--state-dir", e.folder / "state-0", "--result-file", result])
    e.wait_exit("again", 60)
    lines = result.read_text().splitlines()
    return lines[0], json.loads(lines[-1])


def test_a_stop_outlasts_the_syncer_until_the_next_attempt(build):
    for dies_early in (False, True):
        with Ensemble(build, job()) as e:
            e.start_syncer(prefix=attempt("a:0"))
            train_until_round(e, 4)
            if dies_early:
                e.signal("learner-0", 19)  # The last rounds wait for it.
            check(order(e, "/stop") == 202, "the stop was refused")
            if dies_early:
                kill(e, "syncer-0")
                kill(e, "learner-0")
            else:
                e.wait_exit("syncer-0", 60)
                e.wait_exit("learner-0", 60)
            first = run_syncer_to_its_end(e, "a:0")
            e.start_learner(0, extra=PACE)
            second = run_syncer_to_its_end(e, "a:0")
            check(first[0] == "requested" and first == second, f"{first}, then {second}")
            kill(e, "learner-0")
            for name in ("a:7", None):
                e.start_syncer(prefix=attempt(name))
                train_until_round(e, e.status()["round"] + 3)
                kill(e, "learner-0")
                kill(e, "syncer-0")


def test_a_kept_checkpoint_outlasts_retention_and_a_restart(build):
    with Ensemble(build, job(checkpointSeconds=0.2)) as e:
        def ids():
            return [one["id"] for one in json.loads(e.get("/checkpoints"))["checkpoints"]]

        def tick(text):
            return int(text.partition(".")[2]) // 16

        def pass_ticks(count):
            goal = tick(e.status()["lastCheckpoint"]) + count
            e.wait(lambda: tick(e.status()["lastCheckpoint"]) >= goal, 120, f"tick {goal}")

        e.start_syncer()
        e.start_learner(0, extra=PACE)
        # An odd tick is the first to become a spare.
        kept = e.wait(lambda: [one for one in ids() if tick(one) % 2 == 1], 60, "a checkpoint")[-1]
        for bad in ("x", "1.1,", "1.1,,1.3", ",".join(["1.1"] * 17), "1." + "0" * 200 + "1"):
            check(order(e, f"/keep-checkpoints?ids={bad}") == 409, f"'{bad}' was taken")
        check(order(e, f"/keep-checkpoints?ids=9.9,{kept}") == 202, "the list was refused")
        kill(e, "syncer-0")
        e.start_syncer(listen=e.addresses[0])
        check(e.status()["keptCheckpoints"] == f"9.9,{kept}", e.status())
        pass_ticks(16)
        check(kept in ids(), f"{kept} is not among {ids()}")
        check(order(e, "/keep-checkpoints?ids=") == 202, "the empty list was refused")
        e.wait(lambda: kept not in ids(), 60, "its removal")


def test_steps_go_on_when_the_learner_is_replaced(build):
    with Ensemble(build, job()) as e:
        e.start_syncer()
        e.start_learner(0, extra=PACE)
        e.wait(lambda: e.status()["jobSteps"] >= 150, 120, "150 merged steps")
        kill(e, "learner-0")
        e.wait(lambda: e.status()["connected"] == 0, 60, "the learner's end")
        before = e.status()
        e.start_learner(0, uid="another", extra=PACE)
        tokens_per_step = before["tokens"] / e.learner(0)["step"]
        e.wait(lambda: e.status()["tokens"] >= before["tokens"] + 60 * tokens_per_step, 120, "60 more steps")
        after = e.status()
        taken = (after["tokens"] - before["tokens"]) / tokens_per_step
        check(abs(after["step"] - before["jobSteps"] - taken) <= 0.25 * taken,
              f"{taken} steps took the job from {before['jobSteps']} to {after['step']}")
        check(e.metrics()["diloco_step"] >= after["step"], "the metric lags")


if __name__ == "__main__":
    main([test_a_stop_outlasts_the_syncer_until_the_next_attempt,
          test_a_kept_checkpoint_outlasts_retention_and_a_restart, test_steps_go_on_when_the_learner_is_replaced])
