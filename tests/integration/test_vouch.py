#!/usr/bin/env python3
"""Learners whose pushes oppose the others', as with different data: who is merged, and what `diloco vouch` changes."""
import os
import pathlib
import re
import signal
import sys
from unittest import mock

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "compat")]
from lib.ensemble import TEXT, check, main, manifest, wait  # noqa: E402
from lib.sites import Home  # noqa: E402
from stored_run import query  # noqa: E402

PROGRAM = ["--", sys.executable, str(HERE / "lib/program.py"), "wait=0.02"]
INVALID, STOPPED = 2, 5
MERGING = "merging pushes that disagree with the others', from learner"


def job(replicas, shards=1, **sync):
    return manifest(TEXT, training={"tokenBudget": 10**12}, syncer={"shards": shards},
                    sync={"timeoutSeconds": 30, **sync}, learners={"max": 5, "replicas": replicas})


def await_warning(home, text):
    wait(lambda: all(text in home.status(shard).get("warning", "") for shard in range(home.shards)), 60, text)


def refusals(home):
    return [home.status(shard)["verdicts"].get("direction", 0) for shard in range(home.shards)]


def check_all_merged(home, number):
    before = refusals(home)
    for _ in range(12):
        home.await_merge(number)
    check(refusals(home) == before, f"refusals went from {before} to {refusals(home)}")


def stop(home):
    home.ask("stop", "run")
    home.await_exit("run", STOPPED)


def lose_state(home):
    state = home.folder / "run/state/shard-0"
    (syncer,), = query(state, "SELECT process FROM epochs ORDER BY epoch DESC LIMIT 1")
    os.kill(syncer, signal.SIGSTOP)
    state.rename(home.folder / "lost")
    os.kill(syncer, signal.SIGKILL)
    wait(lambda: home.status()["warning"].startswith("failed over"), 90, "the takeover")


def test_a_site_is_refused_until_the_owner_vouches(build):
    with mock.patch.dict(os.environ, DILOCO_TERMS="1,1"), Home(build, job(3, shards=2)) as home:
        home.listen(*PROGRAM)
        home.await_merge(0)
        home.invite("lab")
        home.invite("other")
        home.join("lab", *PROGRAM, "oppose=500")
        await_warning(home, "`diloco vouch RUN|ddj/JOB lab`")
        check(all(refusals(home)), "nothing was refused")
        check("no active invitation" in home.ask("vouch", "run", "lap", code=INVALID), "a misspelled site")
        check(home.ask("vouch", "run", "lab") == "vouched: site lab, learners 500-500\n", "its output")
        await_warning(home, f"{MERGING} 500")
        home.ask("invite", "run", "--site", "lab", "--renew")
        check_all_merged(home, 500)
        lose_state(home)
        check_all_merged(home, 500)
        listed = home.ask("invitations", "run")
        check(re.findall(r"(?m)^(\w+) .* vouched$", listed) == ["lab"], listed)
        home.ask("revoke", "run", "lab")
        check("no active invitation" in home.ask("vouch", "run", "lab", code=INVALID), "a revoked site")


def test_own_learners_are_merged_also_in_a_stored_job(build):
    with mock.patch.dict(os.environ, DILOCO_TERMS="1"), Home(build, job(4)) as home:
        home.listen(*PROGRAM, "oppose=3")
        wait(lambda: MERGING in home.read("run.out"), 60, "the warning on the terminal")
        await_warning(home, f"{MERGING} 3")
        check(home.status()["warningCode"] == "dissent", home.status())
        check(refusals(home) == [0], refusals(home))
        stop(home)
        # Schema 11 has the same tables.
        query(home.folder / "run/state/shard-0", "UPDATE meta SET value = 11 WHERE key = 'schema'")
        home.run("--resume", "run", "--listen", "127.0.0.1:0", *PROGRAM, "oppose=3")
        check_all_merged(home, 3)
        check(refusals(home) == [0], refusals(home))


def test_an_open_job_takes_no_vouch(build):
    with Home(build, job(1, trust="open")) as home:
        home.listen(*PROGRAM)
        home.invite("lab")
        check("sync.trust is open" in home.ask("vouch", "run", "lab", code=INVALID), "the reason")


if __name__ == "__main__":
    main([test_a_site_is_refused_until_the_owner_vouches, test_own_learners_are_merged_also_in_a_stored_job,
          test_an_open_job_takes_no_vouch])
