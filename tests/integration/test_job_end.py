#!/usr/bin/env python3
"""The end of a local run: Succeeded comes last, finished weights stay, and commands at rest do what they say."""
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib import folder_bucket
from lib.ensemble import check, main, skip, wait
from lib.runs import STOPPED, Runs, check_intact, digests, small_job

BRIEF = {"tokenBudget": 1500}
# The built-in trainer stands in for a script's loop, and the case supplies the lines after it.
SCRIPT = 'echo $$ >> starts; "$0" learn --step-seconds 0.02 || exit; '


class Ends(Runs):
    def __init__(self, build, shards=1, has_bucket=False):
        job = small_job(shards)
        job["spec"]["sync"]["finishSeconds"] = 5
        if not has_bucket:
            del job["spec"]["bucket"]
        super().__init__(build, job)
        self.final = self.folder / "run/final"

    def script(self, last_lines="true", **spec):
        self.paced = ["--no-tty"]
        self.launch("run", "--", "sh", "-c", SCRIPT + last_lines, f"{self.diloco}-worker", **spec)

    def outcome(self):
        found = json.loads(self.ask("status", "run", "--json"))["outcome"]
        return found["phase"], found["reason"]

    def starts(self):
        return [int(pid) for pid in self.read("starts").split()]

    def await_file(self, name):
        wait((self.folder / name).exists, 60, name)


def is_finished(folder):
    return json.loads((folder / "lineage.json").read_text())["finished"]


def tensors(folder):
    content = (folder / "model.safetensors").read_bytes()
    return content[8 + int.from_bytes(content[:8], "little"):]


def test_a_failed_script_fails_the_job_and_a_resume_finishes_it(build):
    with Ends(build) as runs:
        runs.script("test -e mended || { echo no such metric; exit 1; }; touch saved", training=BRIEF)
        runs.await_exit("run", 1, "no such metric")
        check(runs.outcome() == ("Failed", "ScriptFailed") and not is_finished(runs.final), runs.outcome())
        runs.ask("export", "run", "--out", "again")
        check(not is_finished(runs.folder / "again"), "the export of a failed job is labeled finished")
        trained = tensors(runs.final)
        (runs.folder / "mended").touch()
        runs.launch("run", training=BRIEF)
        runs.await_exit("run", 0)
        check((runs.folder / "saved").exists() and is_finished(runs.final), "the resume did not finish the script")
        check(tensors(runs.final) == trained, "it trained on")
        starts = runs.starts()
        runs.launch("run", training=BRIEF)
        runs.await_exit("run", 0)
        check(runs.starts() == starts, "a script that had finished was run again")


def test_a_main_learner_that_is_preempted_after_training_is_started_again(build):
    with Ends(build, shards=2) as runs:
        runs.script("test -e evaluating || { touch evaluating; exec sleep 600; }; "
                    'until "${0%-worker}" status run --json | tee saved | tr -d " \\n" | '
                    "grep -qP '\"uid\":\"learner-0.2\"((?!\"uid\").)*\"main\":true'; do sleep 0.1; done",
                    training=BRIEF)
        runs.await_file("evaluating")
        wait(lambda: runs.outcome()[0] == "Finishing", 60, "the end of training")
        runs.ask("kill", "run", "learner", "0")
        runs.await_exit("run", 0)
        check(len(runs.starts()) == 2, runs.starts())
        check("learner-0.2" in {one["uid"] for one in json.loads(runs.read("saved"))["learners"] if one.get("main")},
              "the successor is not the main learner")
        check("warning" not in runs.read("run.out"), runs.read("run.out"))


def test_a_stop_after_training_is_no_success(build):
    with Ends(build) as runs:
        runs.script("touch evaluating; exec sleep 600", training=BRIEF)
        runs.await_file("evaluating")
        wait(lambda: runs.outcome()[0] == "Finishing", 60, "the end of training")
        runs.processes["run"].send_signal(signal.SIGINT)
        runs.await_exit("run", STOPPED)
        check(tensors(runs.final) and not is_finished(runs.final), "no unfinished export")


def test_a_hung_script_is_ended_and_a_slow_one_is_not(build):
    program = [sys.executable, pathlib.Path(__file__).with_name("lib").resolve() / "program.py", "after=14"]
    for more, code, text in (([], 1, "the script is hung"), (["polls"], 0, "")):
        with Ends(build) as runs, mock.patch.dict(os.environ, DILOCO_HANG_SECONDS="1"):
            runs.paced = ["--no-tty"]
            runs.launch("run", "--", *program, *more, training={"tokenBudget": 30000})
            runs.await_exit("run", code, text)
            check((runs.folder / "run/saved-0").exists() == (code == 0), more)


def test_succeeded_waits_for_the_export(build):
    with Ends(build) as runs:
        programs = runs.folder / "bin"
        programs.mkdir()
        for program in pathlib.Path(runs.diloco).parent.glob("diloco-*"):
            if program.name != "diloco-export":
                (programs / program.name).symlink_to(program)
        (programs / "diloco-export").write_text(
            f'#!/bin/sh\n[ -e works ] && exec {runs.diloco}-export "$@"\n'
            "touch exporting; until [ -e fails ]; do sleep 0.1; done; exit 1\n")
        (programs / "diloco-export").chmod(0o755)
        runs.diloco = shutil.copy(runs.diloco, programs)
        runs.script(training=BRIEF)
        runs.await_file("exporting")
        check(runs.outcome()[0] == "Finishing", runs.outcome())
        runs.kill("run")
        wait(lambda: runs.outcome()[0] == "Interrupted", 30, "the status of a killed run")
        (runs.folder / "fails").touch()
        runs.launch("run", training=BRIEF)
        runs.await_exit("run", 1)
        check(runs.outcome() == ("Failed", "ExportFailed"), runs.outcome())
        (runs.folder / "works").touch()
        runs.launch("run", training=BRIEF)
        runs.await_exit("run", 0)
        check(runs.outcome() == ("Succeeded", "Completed") and is_finished(runs.final), runs.outcome())


def test_an_early_finish_lasts_and_unfinished_weights_go_beside_it(build):
    for has_script in (False, True):
        with Ends(build, shards=2) as runs:
            runs.script() if has_script else runs.launch("run")
            runs.train("run")
            runs.ask("checkpoint", "run", "--name", "early")
            runs.train("run")
            runs.ask("stop", "run", "--finish")
            runs.await_exit("run", 0)
            check(is_finished(runs.final), "weights that were finished on purpose are labeled unfinished")
            trained, tokens = tensors(runs.final), runs.tokens("run")
            runs.launch("run")
            runs.await_exit("run", 0)
            check((tensors(runs.final), runs.tokens("run")) == (trained, tokens), "the resume trained on")

            runs.ask("export", "run", "--out", "mine")
            kept = digests(runs.folder, "mine/*") | digests(runs.final, "*.safetensors")
            check("finished weights" in runs.ask("export", "run", "--out", "mine", "--checkpoint", "early", code=2), "")
            runs.launch("run", training={"tokenBudget": 2 * 10**9})
            runs.train("run")
            runs.stop("run")
            check_intact(kept, "after a stopped extension")
            beside = runs.final / "run-unfinished"
            check(is_finished(runs.final) and not is_finished(beside) and tensors(beside) != trained, beside)


def test_a_rollback_undoes_the_success(build):
    with Ends(build) as runs:
        runs.script(training=BRIEF)
        runs.await_exit("run", 0)
        runs.ask("checkpoint", "run", "--name", "early")
        runs.launch("run", training={"tokenBudget": 3000})
        runs.await_exit("run", 0)
        (runs.folder / "run/rolling-back").write_text("early")
        check("repeat the rollback" in runs.ask("export", "run", "--out", "mixed", code=2), "it was not refused")
        runs.ask("rollback", "run", "--checkpoint", "early")
        runs.ask("export", "run", "--out", "earlier")
        check(runs.outcome()[0] == "Stopped" and not is_finished(runs.folder / "earlier"), runs.outcome())
        runs.launch("run", training={"tokenBudget": 3000})
        runs.await_exit("run", 0)
        check(runs.tokens("run") >= 3000 and len(runs.starts()) == 3, "it did not train again")


def test_the_export_is_the_model_that_the_script_has_chosen(build):
    with Ends(build) as runs:
        best = runs.folder / "best"
        best.mkdir()
        files = {"model-00001-of-00001.safetensors": "weights", "config.json": "{}",
                 "model.safetensors.index.json": '{"weight_map": {"w": "model-00001-of-00001.safetensors"}}'}
        for name, text in {**files, "training_args.bin": "", "trainer_state.json": "{}"}.items():
            (best / name).write_text(text)
        runs.script('[ -e chooses ] || exit 0; cp -r best "$DILOCO_RESULTS_DIR"; '
                    'echo best > "$DILOCO_RESULTS_DIR/exported-model"', training=BRIEF)
        runs.await_exit("run", 0)
        (runs.folder / "chooses").touch()
        (runs.final / "config.json").unlink()  # It is the built-in model's.
        (runs.final / "model.safetensors.4194304.tmp").touch()  # No process has this id.
        runs.launch("run", training={"tokenBudget": 3000})
        runs.await_exit("run", 0, "best model")
        runs.ask("export", "run", "--out", "again")
        for folder in (runs.final, runs.folder / "again"):
            found = {path.name: path.read_text() for path in folder.glob("[!.]*")
                     if path.is_file() and path.name != "lineage.json"}
            check(found == files and is_finished(folder) and tensors(folder / "last"), f"{folder}: {found}")
        (runs.folder / "run/results/best/model-00001-of-00001.safetensors").unlink()
        runs.ask("export", "run", "--out", "lacking")
        check(tensors(runs.folder / "lacking") == tensors(runs.final / "last"), "a model without weights is exported")


def test_a_new_run_refuses_the_finished_model_in_its_bucket(build):
    with Ends(build, shards=2, has_bucket=True) as runs:
        runs.launch("first")
        runs.train("first")
        runs.ask("stop", "first", "--finish")
        runs.await_exit("first", 0)
        kept = digests(runs.bucket() / "final")
        runs.launch("second")
        runs.await_exit("second", 2, "an earlier run of this job has finished")
        check_intact(kept, "after the refusal")
        runs.launch("longer", training={"tokenBudget": 2 * 10**9})
        runs.train("longer")
        check(runs.restored_tokens("longer") > 0, "a higher budget did not continue the first run")


def test_no_shard_waits_for_one_whose_last_upload_has_failed(build):
    with Ends(build, shards=2, has_bucket=True) as runs:
        runs.job["spec"]["sync"]["finishSeconds"] = 600  # Shard 0 would wait for longer than that.
        broken = folder_bucket.WRAPPER.format(command="copy", action='case "$*" in *shard-1-of-2*) exit 1; esac',
                                              rclone=shutil.which("rclone"))
        (runs.folder / "rclone").write_text(broken)
        (runs.folder / "rclone").chmod(0o755)
        with mock.patch.dict(os.environ, PATH=f"{runs.folder}:{os.environ['PATH']}"):
            runs.launch("run", training=BRIEF)
        runs.await_exit("run", 0, "the last checkpoint was not uploaded")


def test_a_run_on_a_full_disk_can_be_exported(build):
    with Ends(build) as runs:
        disk = runs.folder / "disk"
        disk.mkdir()
        runs.script('echo 0.9 > "$DILOCO_RESULTS_DIR/score"', training=BRIEF)
        runs.await_exit("run", 0)
        steps = ('mount -t tmpfs -o size=8m tmpfs disk || exit 77; cp -a run disk/; cat /dev/zero > disk/filler; '
                 '"$0" checkpoint disk/run --list && "$0" export disk/run --out out')
        done = subprocess.run(["unshare", "--map-root-user", "--mount", "sh", "-c", steps, runs.diloco],
                              cwd=runs.folder, capture_output=True, text=True, timeout=120, check=False)
        if done.returncode == 77 or "unshare failed" in done.stderr:
            skip("mounting a small disk needs a user namespace")
        check(done.returncode == 0 and tensors(runs.folder / "out") == tensors(runs.final), done.stderr)
        check(runs.read("out/artifacts/results/score") == "0.9", done.stderr)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
