#!/usr/bin/env python3
"""Checks with real processes that a job admits the right learners and reports what reached its model."""
import itertools
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import urllib.request

from lib.ensemble import TEXT, Ensemble, check, main, manifest
from test_bucket import tensor_data
from test_run import PACED, STOPPED, Run, wait

PROGRAM = str(pathlib.Path(__file__).resolve().parent / "lib" / "program.py")
FAILED, REFUSED = 1, 3  # Exit codes.


def test_a_job_that_merges_nothing_fails(build: str) -> None:
    """One of two learners is refused, so the other spends the budget without ever reaching the quorum."""
    job = manifest(TEXT, training={"tokenBudget": 10000}, sync={"quorum": 2, "finishSeconds": 1}, syncer={"shards": 2})
    with Run(build, job, ["--", sys.executable, PROGRAM, "wide", "wait=0.002"]) as run:
        run.exit(60, FAILED)
        report = run.report()
        check(report["phase"] == "Failed" and "merging has stopped" in report["failure"], f"{report['failure']}")
        check("lower the quorum" in run.text(), "the terminal names the remedy")


def test_a_wrong_seed_that_comes_first_blocks_nothing(build: str) -> None:
    with Ensemble(build, manifest(TEXT, training={"tokenBudget": 10000})) as e:
        e.start_syncers()
        right, e.job_file = e.job_file, e.folder / "wrong.json"
        e.job_file.write_text(json.dumps(manifest(TEXT, training={"seed": 7})))
        e.start_learner(0)
        e.wait_exit("learner-0", 30, code=REFUSED)
        check("spec.training.seed 1, here 7" in e.log("learner-0"), "the refusal names the field")
        e.job_file = right
        e.start_learner(1)
        e.wait_exit("learner-1", 60)


def test_a_learner_that_loses_its_work_is_named_everywhere(build: str) -> None:
    """Learner 2 is started by hand, with a learning rate that gets all its pushes rejected."""
    job = manifest(TEXT, training={"tokenBudget": 10**12})
    with Run(build, job, PACED) as run:
        run.training(2)
        wait(lambda: run.status()["round"] > 16, 30, "some rounds")
        job["spec"]["training"]["innerOptimizer"]["learningRate"] = 10
        (run.folder / "broken.json").write_text(json.dumps(job))
        address = (run.dir / "ports" / "shard-0").read_text().split()[0]
        command = [f"{run.diloco}-worker", "learn", "--job", "broken.json", "--endpoints", f"ws://{address}",
                   "--token-file", str(run.dir / "token"), "--step-seconds", "0.02", "--settings", "manifest"]

        def metrics() -> str:
            with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as answer:
                return str(answer.read().decode())

        with subprocess.Popen(command, cwd=run.folder, stderr=subprocess.DEVNULL) as broken:
            try:
                wait(lambda: run.status()["degraded"] == "LowMergedShare", 60, "the condition")
                wait(lambda: re.search(r"learner 2's training .*\(link .*learning\srate.*\n +2  connected [^\n]* 0 %",
                                       run.ask("status", "run"), re.DOTALL), 60, "its warning and its row")
                wait(lambda: 'diloco_learner_low_merged_ratio{learner="2"' in metrics(), 60, "the alert's metric")
            finally:
                broken.kill()
        run.process.terminate()
        run.exit(60, STOPPED)
        shares = {entry["learner"]: entry["mergedShare"] for entry in run.report()["learners"]}
        check(shares[2] == 0 and shares[0] > 0 and shares[1] > 0, f"{shares}")
        check("| merged share (" in (run.dir / "report.md").read_text(), "the report has the job's share")
        weights = re.findall(r"(?m)^\| [01] \|.* % \| (\d+) % \|$", (run.dir / "report.md").read_text())
        check(len(weights) == 2 and abs(sum(map(int, weights)) - 100) <= 2, f"the report's weights are {weights}")


def test_a_shard_that_was_down_until_the_end_gets_its_work_again(build: str) -> None:
    """The learner waits for it, but is lost before it returns."""
    job = manifest(TEXT, training={"tokenBudget": 60000}, learners={"replicas": 1}, syncer={"shards": 2},
                   sync={"timeoutSeconds": 2, "finishSeconds": 2})
    with Run(build, job, ["--learner-arg", "--step-seconds", "--learner-arg", "0.02"]) as run:
        wait(lambda: run.status()["round"] > 2, 60, "the first rounds")
        shard = next(pid for pid in run.pids()
                     if b"--shard\0001\0" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes())
        os.kill(shard, signal.SIGSTOP)
        try:
            wait(lambda: "waits for syncer 1" in run.status()["outcome"]["message"], 120, "the wait for the shard")
            run.ask("kill", "run", "learner", "0")
        finally:
            os.kill(shard, signal.SIGKILL)
        run.exit(120, 0)
        check("another shard has missed work" in (run.dir / "logs/syncer-0.log").read_text(), "no work was made up")


def test_a_shard_that_restarts_at_the_end_waits_for_the_learners(build: str) -> None:
    """The order to finish reaches it before the learners do, which still hold the work that it missed.
    Learner 0 brings enough, so the shard ends without the slow learner 1, which still gets the final model."""
    budget, learners = 100000, ("learner-0", "learner-1")
    job = manifest(TEXT, training={"tokenBudget": budget}, syncer={"shards": 2},
                   sync={"timeoutSeconds": 60, "finishSeconds": 120})
    with Ensemble(build, job) as e:
        e.start_syncers()
        e.start_evaluator()
        for n in range(2):
            e.start_learner(n, extra=["--step-seconds", (0.02, 0.5)[n]])
        e.wait(lambda: e.status()["tokens"] > 0.7 * budget, 60, "most of the training")
        e.signal("syncer-0", signal.SIGKILL)
        e.wait(lambda: e.status(1)["tokens"] >= budget, 60, "the budget")
        for name in learners:
            e.signal(name, signal.SIGSTOP)
        e.start_syncer(0)
        e.post(f"/finish?tokens={budget}")
        e.wait(lambda: "role=evaluator" in e.log("syncer-0").split(" listening ")[-1], 60, "the evaluator")
        e.signal("evaluator", signal.SIGSTOP)  # Its open connection keeps the shard up for the late learner.
        e.signal("learner-0", signal.SIGCONT)
        e.wait(lambda: "to=Ended" in e.log("syncer-0"), 60, "the end of shard 0")
        e.signal("learner-1", signal.SIGCONT)
        e.wait_exit("learner-1", 120)
        check("joined learner=1 " in e.log("syncer-0").split("to=Ended")[-1], "learner 1 was not late")
        e.signal("evaluator", signal.SIGCONT)
        for name in ("learner-0", "syncer-0", "syncer-1"):
            e.wait_exit(name, 120)
        check("merging has stopped" not in e.log("syncer-0"), "the missed work was not merged")


def end_without_the_evaluator(build: str, is_stopped: bool, is_signalled: bool) -> None:
    job = manifest(TEXT, training={"tokenBudget": 10**12 if is_stopped else 60000}, learners={"replicas": 1},
                   sync={"timeoutSeconds": 2, "finishSeconds": 2})
    with Run(build, job, PACED) as run:
        wait(lambda: "joined round=" in (run.dir / "logs/evaluator.log").read_text(), 60, "the evaluator")
        evaluator = next(pid for pid in run.pids()
                         if b"\0evaluate\0" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes())
        os.kill(evaluator, signal.SIGSTOP)
        if is_stopped:
            wait(lambda: re.search(r"left .*role=evaluator", (run.dir / "logs/syncer-0.log").read_text()), 60,
                 "the loss of the evaluator")
            last_seen = run.status()["round"]
            wait(lambda: run.status()["round"] > last_seen + 2, 60, "more rounds")
            run.ask("stop", "run")
        if is_signalled:
            wait(lambda: run.has_event("ended", "syncer-0"), 180, "the end of the syncer")
            os.kill(evaluator, signal.SIGTERM)
        else:
            wait(lambda: run.has_event("asked to stop", "evaluator"), 180, "the end of the job")
        os.kill(evaluator, signal.SIGCONT)
        run.exit(60, STOPPED if is_stopped else 0)
        run.ask("export", "run", "--out", "stored")
        check(tensor_data(run.dir / "final") == tensor_data(run.folder / "stored"),
              f"the export has other weights than the syncer ({is_stopped=}, {is_signalled=})")


def test_an_evaluator_that_misses_the_end_leaves_no_old_weights(build: str) -> None:
    """The evaluator is frozen until the run or a user tells it to leave, and then exports the weights that it has."""
    for is_stopped, is_signalled in itertools.product((False, True), repeat=2):
        end_without_the_evaluator(build, is_stopped, is_signalled)


def test_check_predicts_the_merged_share(build: str) -> None:
    def predict(sync: dict[str, str], link: str, parameters: str = "1B") -> tuple[int, str]:
        job = manifest(TEXT)
        job["spec"]["sync"] = sync
        with Ensemble(build, job, text=False) as e:
            options = ["--cluster", "--link", link, "--step", "2s", "--parameters", parameters]
            text = subprocess.check_output([e.bin / "diloco", "check", e.job_file, *options], text=True, timeout=300)
        return int(re.findall(r"merged share +(\d+) %", text)[0]), text

    share, text = predict({}, "190M")
    check(share >= 95 and "tunes this itself" in text, text)
    check("interval 12 within one site" in text and "GB an hour, at interval 24" in text, text)
    hourly = float(re.findall(r"after the warm-up +([\d.]+) GB", text)[0])
    check(abs(hourly - 39.84) < 0.5, text)  # 2.125 bits each way on such a link, 75 times an hour.
    check("behind one relay count as one" in text, text)
    large = predict({}, "1T", "1000B")[1]
    check(re.search(r"after the warm-up +7\d{4} GB", large), f"the figure is not 77344 GB without an exponent: {large}")
    share, text = predict({"apply": "overwrite"}, "190M")
    check(share < 50 and "leave the sync settings out" in text, text)
    check("cannot carry the job" in predict({}, "1M")[1], "a link that is far too slow is named")


TESTS = [value for name, value in list(globals().items()) if name.startswith("test_")]
if __name__ == "__main__":
    main(TESTS)
