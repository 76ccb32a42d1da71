#!/usr/bin/env python3
"""`diloco run --resume`: a run that was killed, or stopped, goes on where it was; what may change, and what may not."""
import json
import pathlib
import shutil
import signal
import sqlite3
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, check, main, manifest, stretched  # noqa: E402
from test_run import ENDLESS, PACED, STOPPED, Run, wait  # noqa: E402
from test_run_program import PACE, PROGRAM, own_job  # noqa: E402


def tape(run, shard=0):
    return sqlite3.connect(f"file:{run.dir}/state/shard-{shard}/tape.db?mode=ro", uri=True)


def committed(run, shard=0):
    """{fragment: (version, hash)} of the newest commits, and the totals."""
    with tape(run, shard) as db:
        newest = {f: (v, h) for f, v, h in db.execute("SELECT fragment, max(version), hash FROM commits GROUP BY fragment")}
        return newest, db.execute("SELECT rounds_merged, tokens_merged FROM totals").fetchone()


def resume(run, *arguments):
    """Goes on with the run in place of the old process."""
    run.process.wait(stretched(10))
    with open(run.output, "ab") as out:
        run.process = subprocess.Popen([run.diloco, "run", "--resume", "run", *arguments], cwd=run.folder,
                                       stdin=subprocess.DEVNULL, stdout=out, stderr=out)


def uids_of(run, part):
    """The uids of the connected learners, once there are three that hold `part`."""
    uids = {e["uid"] for e in run.status()["learners"] if e["state"] == "connected" and part in e["uid"]}
    return uids if len(uids) == 3 else None


def test_killed_runs_go_on_twice(build):
    """The supervisor and all its processes are killed, twice; nothing committed is missing, and the job succeeds."""
    job = manifest(TEXT, training={"tokenBudget": 300000}, syncer={"shards": 2}, learners={"replicas": 3, "max": 4})
    with Run(build, job, PACED) as run:
        for life in (2, 3):
            rounds = committed(run)[1][0] if life > 2 else 0
            wait(lambda: run.status()["round"] >= 2 * rounds + 8, 60, "rounds")
            run.process.kill()  # The children go with it.
            run.process.wait(stretched(10))
            wait(lambda: not run.pids(), 10, "the end of all processes")
            told = run.ask("status", "run")
            check("Interrupted" in told and "--resume" in told, f"status of a run that was cut off: {told}")
            view = json.loads(run.ask("status", "run", "--json"))["run"]
            check(view["over"] and view["phase"] == "Interrupted", f"{view}")
            check("Interrupted" in run.ask("top", "run"), "top waits for a run that is no more")
            before = [committed(run, s) for s in (0, 1)]
            token = (run.dir / "token").read_text()
            with tape(run) as db:
                possible = dict(db.execute("SELECT name, value FROM counters"))["possible_ns"]
            resume(run, *PACED)
            wait(lambda: any(e["event"] == "resumed" and f"start {life}" in e["text"] for e in run.events()), 20, "the event")
            uids = wait(lambda: uids_of(run, f".{life}."), 30, "all learners, of this life")
            for s in (0, 1):
                newest, totals = committed(run, s)
                with tape(run, s) as db:
                    for fragment, (version, digest) in before[s][0].items():
                        row = db.execute("SELECT hash FROM commits WHERE fragment = ? AND version = ?", (fragment, version)).fetchone()
                        check(row == (digest,) and newest[fragment][0] >= version, f"fragment {fragment} version {version} is {row}")
                check(totals[0] >= before[s][1][0] and totals[1] >= before[s][1][1], f"{before[s][1]} then {totals}")
            check((run.dir / "token").read_text() == token, "the token is another one")
            with tape(run) as db:  # Goodput is over all lives, not anew.
                later = dict(db.execute("SELECT name, value FROM counters"))
            check(later["possible_ns"] >= possible > 0 and later["busy_ns"] > 0, f"goodput begins anew: {possible} {later}")
            check(len(uids) == 3, f"{uids}")
        run.exit(120)
        report = run.report()
        check(report["phase"] == "Succeeded" and report["tokens"] >= 300000, f"{report['phase']} {report['tokens']}")
        check((run.dir / "final" / "model.safetensors").stat().st_size > 0, "no weights")


def test_what_may_change(build):
    job = manifest(TEXT, learners={"replicas": 2, "max": 4}, **ENDLESS)
    with Run(build, job, PACED) as run:
        wait(lambda: run.status()["round"] >= 4, 60, "rounds")
        check("under way" in run.ask("run", "--resume", "run", code=2), "a run that is under way is taken over")
        run.process.send_signal(signal.SIGINT)
        run.exit(30, code=STOPPED)
        other = {**job, "spec": {**job["spec"], "sync": {**job["spec"]["sync"], "overlap": 5}}}
        (run.folder / "other.json").write_text(json.dumps(other))
        check("spec.sync.overlap cannot change" in run.ask("run", "--resume", "run", "other.json", code=2), "a frozen field")
        check("no run" in run.ask("run", "--resume", ".", "job.json", code=2), "a folder without a run")
        check("--dir" in run.ask("run", "--resume", "run", "--dir", "x", code=2), "two folders")
        # More learners, a budget and the interval: these may change.
        job["spec"]["sync"]["interval"] = 16
        job["spec"]["learners"]["replicas"] = 3
        (run.folder / "more.json").write_text(json.dumps(job))
        resume(run, "more.json", *PACED)
        run.training(3)  # Under the endless budget, since a fast machine would finish before the test looks.
        run.process.send_signal(signal.SIGINT)
        run.exit(30, code=STOPPED)
        before = run.report()["tokens"]
        job["spec"]["training"]["tokenBudget"] = before + 100000
        (run.folder / "more.json").write_text(json.dumps(job))
        resume(run, "more.json")
        run.exit(90)
        report = run.report()
        check(report["phase"] == "Succeeded" and before < report["tokens"], f"{report['phase']} {before} {report['tokens']}")
        check(json.loads((run.dir / "job.json").read_text())["spec"]["learners"]["replicas"] == 3, "job.json is the old one")


def test_budget_that_is_reached_already(build):
    """A run that is over, resumed as it is and with a smaller budget: over again within seconds, with the
    weights, and it says why."""
    job = manifest(TEXT, training={"tokenBudget": 40000}, learners={"replicas": 2, "max": 2})
    with Run(build, job) as run:
        run.exit(90)
        rounds = run.report()["status"]["round"]
        job["spec"]["training"]["tokenBudget"] = 20000
        (run.folder / "less.json").write_text(json.dumps(job))
        for life, manifest_name in ((2, ()), (3, ("less.json",))):
            shutil.rmtree(run.dir / "final")
            before = len(run.events())
            resume(run, *manifest_name)
            run.exit(20)
            check(run.report()["phase"] == "Succeeded" and run.report()["status"]["round"] == rounds, f"{run.report()}")
            check((run.dir / "final" / "model.safetensors").stat().st_size > 0, f"life {life}: no weights")
            texts = [e["text"] for e in run.events()[before:]]
            check(any("token budget reached" in text for text in texts), f"life {life}: {texts}")


def test_a_longer_budget_brings_no_second_warmup(build):
    """The default warm-up follows the budget that the job began with: 3/8 of 400 steps, which a longer one leaves."""
    job = manifest(TEXT, training={"tokenBudget": 400 * 2 * 4 * 32}, sync={"warmup": {"steps": -1}},
                   learners={"replicas": 2, "max": 4})
    with Run(build, job, PACED) as run:
        wait(lambda: run.status()["phase"] == "Training", 60, "the end of warm-up")
        run.process.send_signal(signal.SIGINT)
        run.exit(30, code=STOPPED)
        job["spec"]["training"]["tokenBudget"] = 10**12
        (run.folder / "longer.json").write_text(json.dumps(job))
        resume(run, "longer.json")
        phase = wait(lambda: run.status()["phase"] if run.status()["phase"] in ("Warmup", "Training") else None, 60, "training")
        check(phase == "Training", f"phase {phase}")
        with tape(run) as db:
            kept = db.execute("SELECT value FROM meta WHERE key = 'warmup_steps'").fetchone()
        check(kept == ("150",), f"warm-up steps {kept}")
        run.process.send_signal(signal.SIGINT)
        run.exit(30, code=STOPPED)


def test_a_script_that_starts_slowly_is_no_trouble(build):
    """The syncer still lists the learners from before the stop, with their steps."""
    delay = 5
    script = ["sh", "-c", f'[ ! -e slow ] || sleep {delay}; exec "$@"', "sh", *PROGRAM, PACE]
    with Run(build, own_job(**ENDLESS), ["--", *script]) as run:
        for life in (1, 2):
            rounds = committed(run)[1][0] if life == 2 else 0
            wait(lambda: run.status()["round"] >= rounds + 8, 60, "rounds")
            run.ask("stop", "run")
            run.exit(60, code=STOPPED)
            if life == 1:
                (run.folder / "slow").touch()
                resume(run)
        report = run.report()
        check(report["wallSeconds"] - report["secondsFromFirstStep"] >= delay, "the start counts as training")
        check(not run.has_event("Degraded: WaitingForQuorum"), "the start counts as trouble")


def check_rate(report, earlier_tokens):
    counted, trained = report["tokensPerSecond"] * report["wallSeconds"], report["tokens"] - earlier_tokens
    check(0.9 * trained < counted < 1.1 * trained, f"the rate counts {counted} tokens of {trained}")
    listed = sum(learner["tokens"] for learner in report["learners"])
    check(0.9 * trained < listed < 1.1 * trained, f"the learners' rows have {listed} tokens of {trained}")


def test_the_rate_is_that_of_the_last_start(build):
    """The earlier starts' tokens count towards the budget, but took none of this start's time."""
    script = ["sh", "-c", '[ ! -e broken ] || exit 1; exec "$@"', "sh", *PROGRAM, PACE]
    with Run(build, own_job(**ENDLESS), ["--", *script]) as run:
        rounds = earlier = 0
        for more_rounds in (24, 8):
            if rounds:
                resume(run)
            wait(lambda: run.status()["round"] >= rounds + more_rounds, 60, "rounds")
            run.ask("stop", "run")
            run.exit(60, code=STOPPED)
            report = run.report()
            check_rate(report, earlier)
            rounds, earlier = report["status"]["round"], report["tokens"]

        (run.folder / "broken").touch()
        resume(run)
        run.exit(120, code=1)
        check(run.report()["tokensPerSecond"] == 0, "a start without a step has a rate")
        check("may be damaged" not in run.output.read_text(), "a start without a step casts doubt on the weights")


def test_a_resume_between_two_polls_has_a_rate(build):
    """Its learner joins, trains and leaves so quickly that the command may never see it connected."""
    for shards in (1, 3):
        job = manifest(TEXT, training={"tokenBudget": 6000}, syncer={"shards": shards},
                       learners={"replicas": 1, "max": 1})
        with Run(build, job) as run:
            run.exit(90)
            for _ in range(3):
                earlier = run.report()["tokens"]
                job["spec"]["training"]["tokenBudget"] = earlier + 1500
                (run.folder / "more.json").write_text(json.dumps(job))
                resume(run, "more.json")
                run.exit(90)
                check_rate(run.report(), earlier)


def test_a_state_of_another_version(build):
    """It is refused with both numbers and left as it was, so that the version that knows it can go on with it."""
    job = manifest(TEXT, training={"tokenBudget": 40000}, learners={"replicas": 1, "max": 2})
    with Run(build, job) as run:
        run.exit(90)
        with sqlite3.connect(run.dir / "state" / "shard-0" / "tape.db") as db:
            db.execute("UPDATE meta SET value = '99' WHERE key = 'schema'")
        before = (run.dir / "job.json").read_text()
        job["spec"]["training"]["tokenBudget"] = 90000
        (run.folder / "more.json").write_text(json.dumps(job))
        resume(run, "more.json")
        run.exit(30, code=2)
        check("has schema 99, this program knows" in run.output.read_text(), run.output.read_text()[-2000:])
        check((run.dir / "job.json").read_text() == before, "a refused state has another job now")


if __name__ == "__main__":
    main([test_a_state_of_another_version, test_a_longer_budget_brings_no_second_warmup, test_killed_runs_go_on_twice, test_what_may_change, test_budget_that_is_reached_already,
          test_a_script_that_starts_slowly_is_no_trouble, test_the_rate_is_that_of_the_last_start,
          test_a_resume_between_two_polls_has_a_rate])
