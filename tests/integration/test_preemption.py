#!/usr/bin/env python3
"""Built-in learners that get SIGTERM lose no step, their data count once, and the run replays to the bit."""
import signal

from lib.ensemble import TEXT, Ensemble, check, main, manifest
from test_replay import STEP_TOKENS, replay, rows

FRAGMENTS = 4


def preempt(e, *learners):
    for n in learners:
        e.wait(lambda n=n: (now := e.learner(n))["state"] == "connected" and now["pushesMerged"] > FRAGMENTS, 60,
               f"merged pushes of learner {n}")
    for n in learners:
        e.signal(f"learner-{n}", signal.SIGTERM)
    for n in learners:
        e.wait_exit(f"learner-{n}", 60)


def test_no_step_is_lost_with_notice(build):
    job = manifest(TEXT, training={"tokenBudget": 10**9}, syncer={"shards": 2},
                   sync={"fragments": FRAGMENTS, "interval": 24, "timeoutSeconds": 30})
    with Ensemble(build, job) as e:
        def start(n):
            e.start_learner(n, extra=["--step-seconds", 0.02, "--grace-seconds", 120])

        e.start_syncers()
        start(0)
        start(1)
        preempt(e, 1)
        start(1)  # It joins while the pushes of its predecessor wait for their rounds.
        e.wait(lambda: e.log("learner-1").count(" joined learner=") == 2, 60, "the successor's join")
        preempt(e, 0, 1)
        steps = sum(int(part.split()[0]) for n in (0, 1)
                    for part in e.log(f"learner-{n}").split("asked to leave step=")[1:])
        for shard in (0, 1):
            e.wait(lambda shard=shard: e.status(shard)["tokensMerged"] == steps * STEP_TOKENS, 60,
                   f"all {steps} steps merged")
            merged = rows(e, "select sum(tokens) from participants", shard)[0][0]
            check(merged == steps * STEP_TOKENS * FRAGMENTS // 2, f"shard {shard}: {merged} tokens of {steps} steps")
        data = e.wait(lambda: (now := e.status()["data"])["leased"] == 0 and now, 60, "the return of the leases")
        unleased = rows(e, "select count(*) from entries where kind = 'data' and a = 0")[0][0]
        check(unleased or data["counted"] == 4 * steps, f"{steps} steps of 4 sequences, but {data}")
        e.stop_job()
        for shard in (0, 1):
            e.wait_exit(f"syncer-{shard}", 60)
        result = replay(e)
        check(result["replayMismatches"] == 0 and result["processes"] == 3, f"{result}")


if __name__ == "__main__":
    main([test_no_step_is_lost_with_notice])
