#!/usr/bin/env python3
"""Every view of a job tells the same story, for each way in which a job ends or degrades.

The ways come from the planner's reasons (tool_outcomes.c) and from the manual's table of problems. Local runs are
real. On a mock API server, the commands get the status that the operator's own code writes. The real cluster has a
sample in tests/cluster/test_views.py."""

import contextlib
import json
import pathlib
import re
import signal
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib import views
from lib.browser import Browser
from lib.ensemble import TEXT, check, main, manifest
from test_run import ENDLESS, STOPPED, Run, wait
from test_run_program import PROGRAM, own_job
from test_submit_resume import submitted

REFERENCE = (pathlib.Path(__file__).resolve().parents[2] / "docs/kubernetes-reference.md").read_text()


def documented(pattern):
    return set(re.findall(r"`([A-Z]\w+)`", " ".join(re.findall(pattern, REFERENCE, re.MULTILINE))))


def statuses(build):
    """Returns a status for each end and each trouble."""
    table = REFERENCE.partition("### Problems")[2].partition("###")[0]
    problems = re.findall(r"`(\w+)`", " ".join(re.findall(r"^\| (`.*?) \|", table, re.MULTILINE)))
    done = subprocess.run([f"{build}/tools/outcomes", *problems], capture_output=True, text=True, check=True)
    return [json.loads(line)["status"] for line in done.stdout.splitlines()]


@contextlib.contextmanager
def mock_job(build):
    with submitted(build) as (me, server):
        with views.dashboard([me.diloco, "dashboard", "ddj/mine-1"], stderr=subprocess.DEVNULL) as address:
            yield me, server, address


def test_a_clusters_views_agree(build):
    found = statuses(build)
    reasons = {status["outcome"]["reason"] for status in found}
    wanted = documented(r"^\| `(?:Degraded|Succeeded|Failed)` \| (.*?) \|")
    check(len(wanted) > 10 and wanted <= reasons, f"no case has {wanted - reasons}")
    with mock_job(build) as (me, server, address):
        for status in found:
            server.job["status"], record = status, status["outcome"]
            views.check_conditions(status)
            views.check_commands(lambda command, *options: me.call(command, "ddj/mine-1", *options).stdout, record)
            check(views.fetch(address, "outcome") == record, f"the dashboard does not have {record}")
            if record["failed"]:
                said = me.call("submit", "--resume", "mine-1", "--keep-code").stdout
                views.shows("submit", said, "Failed", *views.cause(record), *views.warnings(record))


def test_an_older_operators_job_still_says_why(build):
    with mock_job(build) as (me, server, address):
        for status in statuses(build):
            record = status.pop("outcome")
            server.job["status"] = status
            found = views.fetch(address, "outcome")
            same = ("phase", "atRest", "failed", "degraded", "reason", "restarts")
            check(all(found[key] == record[key] for key in same), f"{found} instead of {record}")


def test_the_page_agrees_with_a_cluster(build):
    with Browser() as browser, mock_job(build) as (_, server, address):
        for status in statuses(build):
            if status["outcome"]["message"] != "the operator says why":  # These differ only in their reason.
                server.job["status"] = status
                page = browser.open(address)
                views.check_page(page, status["outcome"])
                check(not page.value("byId('outcome').querySelector('b')"), "an error became markup")
                browser.close(page)


# --- local runs ---


def stop(run):
    run.training(2)
    run.ask("stop", "run")


def kill_supervisor(run):
    run.training(2)
    wait(lambda: json.loads((run.dir / "status.json").read_text())["connected"] == 2, 30, "the stored status")
    run.process.kill()
    wait(lambda: not run.pids(), 30, "the end of its processes")


def miss_the_deadline(run):
    """Then the syncer notices it first."""
    run.training(2)
    run.process.send_signal(signal.SIGSTOP)
    try:
        wait(lambda: not run.pids(), 60, "the syncer's end")
    finally:
        run.process.send_signal(signal.SIGCONT)


def with_broken_evaluator(build, folder):
    """Returns a --bin-dir whose evaluator exits with 2."""
    for program in pathlib.Path(build).resolve().glob("bin/*"):
        (folder / program.name).symlink_to(program)
    worker = folder / "diloco-worker"
    real = worker.resolve()
    worker.unlink()
    worker.write_text(f'#!/bin/sh\n[ "$1" != evaluate ] && exec {real} "$@"\nexit 2\n')
    worker.chmod(0o755)
    return folder


SHORT = {"training": {"tokenBudget": 10000}}
# The job, the arguments, what is done to the run, its exit code, and a part of the story.
ENDS = {
    "CrashLoop": (own_job(**ENDLESS), ["--", *PROGRAM, "fail"], None, 1, "RuntimeError: the reason"),
    "BadInput": (own_job(**ENDLESS), ["--", *PROGRAM, "usage"], None, 2, "unrecognized arguments"),
    "Refused": (own_job(**ENDLESS), ["--", "sh", "-c", "echo another model; exit 3"], None, 3, "another model"),
    "NotJoined": (own_job(**ENDLESS), ["--", *PROGRAM, "idle"], None, 1, "diloco.Learner"),
    "TimedOut": (own_job(activeDeadlineSeconds=4, **ENDLESS), ["--", *PROGRAM], miss_the_deadline, 4, ""),
    "Completed": (own_job(**SHORT), ["--", *PROGRAM], None, 0, ""),
    "StopRequested": (own_job(**ENDLESS), ["--", *PROGRAM], stop, STOPPED, ""),
    "DeadlineExceeded": (own_job(activeDeadlineSeconds=2, **ENDLESS), ["--", *PROGRAM], None, 4, ""),
    "SyncerFailed": (own_job(sync={"quorum": 2, "finishSeconds": 1}, **SHORT), ["--", *PROGRAM, "wide", "wait=0.002"],
                     None, 1, "merging has stopped"),
    "EvaluatorFailed": (manifest(TEXT, **SHORT), ["--bin-dir", "bin"], None, 1, "evaluator ended with exit code 2"),
    "ScriptFailed": (own_job(**SHORT), ["--", "sh", "-c", '"$@" && echo no such metric; exit 1', "sh", *PROGRAM],
                     None, 1, "no such metric"),
    "ExportFailed": (own_job(**SHORT), ["--", "sh", "-c", 'mkdir -p "$DILOCO_RUN/final/model.safetensors/x"; exec "$@"',
                                        "sh", *PROGRAM], None, 1, "export"),
    "Interrupted": (own_job(**ENDLESS), ["--", *PROGRAM], kill_supervisor, -signal.SIGKILL, "--resume"),
}


def check_reports(run, record):
    check(run.report()["outcome"] == record, f"report.json does not have {record}")
    cause = views.cause(record) if record["failed"] else []
    losses = [one[key] for one in record["lost"] for key in ("node", "cause")]
    views.shows("report.md", (run.dir / "report.md").read_text(), f"{record['phase']} ({record['reason']})", *cause,
                f"| restarts | {record['restarts']} |", *losses, *views.warnings(record))
    views.shows("the terminal", run.text(), record["phase"], *cause, *views.warnings(record))


def check_end(build, reason, browser=None):
    job, arguments, disturb, code, part = ENDS[reason]
    run = Run(build, job, arguments)
    if "--bin-dir" in arguments:
        (run.folder / "bin").mkdir()
        with_broken_evaluator(build, run.folder / "bin")
    with run:
        if disturb:
            disturb(run)
        run.exit(90, code)
        record = run.status()["outcome"]
        expected = ("DeadlineExceeded", "TimedOut") if code == 4 else (reason,)  # A busy machine may swap these.
        check(record["reason"] in expected and record["atRest"] and part in " ".join(views.cause(record)), record)
        check(record["failed"] == (code not in (0, STOPPED)), record)
        views.check_commands(lambda command, *options: run.ask(command, "run", *options), record)
        if reason != "Interrupted":
            check_reports(run, record)
        with views.dashboard([run.diloco, "dashboard", "run"], cwd=run.folder) as address:
            check(views.fetch(address, "outcome") == record, f"the dashboard does not have {record}")
            if browser:
                page = browser.open(address)
                views.check_page(page, record)
                browser.close(page)


def test_a_crashed_runs_views_agree(build):
    check_end(build, "CrashLoop")


def test_every_end_of_a_run_is_the_same_in_all_views(build):
    reasons = {status["outcome"]["reason"] for status in statuses(build) if status["outcome"]["atRest"]}
    check(reasons - {"Suspended"} <= set(ENDS), f"no run ends by {reasons - set(ENDS)}")  # Only a cluster suspends.
    with Browser() as browser:
        for reason in ENDS:
            check_end(build, reason, browser)


ONE_FAILS = ["--", "sh", "-c", 'test "$DILOCO_LEARNER" = 1 && echo "no such file" && exit 2; exec "$@"', "sh", *PROGRAM]
TROUBLES = {  # The job and the arguments.
    "LearnersGivenUp": (own_job(sync={"quorum": 1}, **ENDLESS), ONE_FAILS),
    "BelowMinimum": (own_job(sync={"quorum": 1}, learners={"min": 2}, **ENDLESS), ONE_FAILS),
    "TrainingTrouble": (own_job(sync={"quorum": 2}, **ENDLESS), ONE_FAILS),
    "EvaluatorFailed": (own_job(**ENDLESS), ["--evaluator", "sh -c 'echo no data; exit 2'", "--", *PROGRAM]),
}


def test_a_degraded_runs_views_agree_while_it_runs(build):
    with Browser() as browser:
        for reason, (job, arguments) in TROUBLES.items():
            with Run(build, job, arguments) as run:
                wait(lambda it=reason: it in run.text() and run.status()["outcome"]["reason"] == it, 60, reason)
                record = run.status()["outcome"]
                record["message"] = re.split(r"\d{3}", record["message"])[0]  # Its figures grow.
                check(record["degraded"] and not record["failed"], record)
                views.shows("status", run.ask("status", "run"), "Degraded", *views.cause(record))
                page = browser.open(re.search(r"dashboard: (\S+)", run.text()).group(1))
                page.wait(f"byId('verdict').textContent === 'Degraded: {reason}'", 30, reason)
                views.check_page(page, record)
                browser.close(page)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
