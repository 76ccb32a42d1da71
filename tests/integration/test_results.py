#!/usr/bin/env python3
"""The results folder is right, or says what it lacks: real agents, syncers, runs, exports and buckets."""
import contextlib
import functools
import hashlib
import io
import itertools
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "compat"))
from lib.ensemble import check, main, stretched, wait
from lib.pods import KEEPS_ARTIFACTS, pod_environment
from lib.runs import Runs, small_job
from stored_run import FIXTURES, SHARDS, call, unpack
from test_artifacts import PACKAGE, PREFIX, Job, refusal, tree

# isort: split
from diloco._core import results_folder, results_plan

MIB = 1 << 20
# A script that runs each numbered file of Python that the test puts into its folder.
OBEDIENT = PREFIX + """import itertools, pathlib
for number in itertools.count():
    order = pathlib.Path(os.environ["TMPDIR"], f"{os.environ['DILOCO_UID']}.{number}.py")
    print("awaiting", number)
    while not order.exists():
        order.parent.stat()  # It ends with the test.
        time.sleep(0.02)
    exec(order.read_text())
"""


class Pods(Job):
    def begin(self, name, learner=0):
        self.start_pod(name, OBEDIENT, learner)
        wait(lambda: "awaiting 0" in self.log(name), 60, f"the start of {name}")

    def tell(self, name, code):
        number = self.log(name).count("awaiting") - 1
        (self.folder / "order").write_text(code)
        (self.folder / "order").rename(self.folder / f"{name}.{number}.py")
        wait(lambda: f"awaiting {number + 1}" in self.log(name), 60, code)

    def results(self):
        return tree(self.stored / "results")

    def await_results(self, expected):
        def is_there():
            with contextlib.suppress(FileNotFoundError):
                return self.results() == expected

        wait(is_there, 90, f"the results {sorted(expected)}")

    def train(self):
        self.start_learner(0)
        self.wait_exit("learner-0", 120)

    def restart_syncer(self, meanwhile):
        self.signal("syncer-0", signal.SIGKILL)
        self.wait_exit("syncer-0", 30, None)
        meanwhile()
        self.start_syncer(prefix=(*KEEPS_ARTIFACTS, "DILOCO_EXPORT_LISTEN=127.0.0.1:0"))


def run_locally(runs, name, script, spec):
    """Run the job to the end of its budget, after a line of shell in the results folder. Return the output."""
    runs.paced = []
    runs.launch(name, "--", "sh", "-c", f'(cd "$DILOCO_RESULTS_DIR"; {script}); '
                f"DILOCO_STEP_SECONDS=0.02 exec {runs.diloco}-worker learn",
                **spec)
    runs.await_exit(name, 0)
    return runs.read(f"{name}.out")


def short_job(tokens, **spec):
    return {"training": {"tokenBudget": tokens}, "learners": {"replicas": 1}, **spec}


def test_a_local_export_has_exactly_the_current_results(build):
    with Runs(build, small_job(), lease_seconds=45) as runs:
        said = run_locally(runs, "run", "echo 1 > eval; echo 1 > 'best [1]* '; echo 1 > edited; ln -s / link; "
                           "echo 1 > \"$(printf 'a\\nb')\"; mkdir many; cd many; seq 50 | xargs touch",
                           short_job(4000))
        check("results/a\\x0ab was not stored" in said and "results/link was not stored" in said, said)
        final, uploaded = runs.folder / "run/final/artifacts/results", runs.bucket() / "final/artifacts/results"
        check(len(tree(final)) == 53 and tree(uploaded) == tree(final), "an odd name cost other results")
        (final / "edited").write_text("the user's")
        for folder in (final, uploaded):
            (folder / "notes").write_text("the user's")
        said = run_locally(runs, "run", "rm -r *; mkdir eval; echo 2 > eval/a; echo 2 > many", short_job(8000))
        expected = {"eval/a": b"2\n", "many": b"2\n"}
        check(tree(final) == {**expected, "edited": b"the user's", "notes": b"the user's"}, tree(final))
        check(tree(uploaded) == tree(final) and "not stored" not in said, f"{tree(uploaded)} {said}")
        check([tree(one) for one in runs.bucket().glob("artifacts/run-*/results")] == [expected], "the mirror differs")
        shutil.copytree(runs.folder / "run", runs.folder / "copy", symlinks=True)
        (runs.folder / "run").rename(runs.folder / "moved")
        for name in ("copy", "moved"):
            (runs.folder / name / "results/name").write_text(name)
            runs.ask("export", name, "--out", f"{name}-out")
            check(tree(runs.folder / f"{name}-out/artifacts/results") == {**expected, "name": name.encode()}, name)


def test_a_local_export_names_what_a_failure_may_have_cut(build):
    for ending in ("kill -KILL $$", "kill -TERM $$"):
        with Runs(build, small_job(), lease_seconds=45) as runs:
            run_locally(runs, "run", "echo the whole file > best", short_job(4000))
            said = run_locally(runs, "run", "[ -e new ] && exit; echo whole > next; sleep 0.1; mv next renamed; "
                               f"exec 3> best 4> new; echo part >&3; echo part >&4; {ending}; sleep 60",
                               short_job(8000))
            found = tree(runs.folder / "run/final/artifacts/results")
            check(found == {"best": b"the whole file\n", "new": b"part\n", "renamed": b"whole\n"}, found)
            named = set(re.findall(r"results/(\w+) (?:may be incomplete|was not stored)", said))
            check(named == {"best", "new"}, said)


def test_a_local_export_names_what_a_signal_may_have_cut(build):
    """The handler's own save is whole, and so is one that the script finishes before it trains on."""
    step = f"{sys.executable} -c 'from diloco._core.results import MainGate; MainGate().admits(False, True)'"
    for handler, is_cut in (("exit 0", True), (f"PYTHONPATH={PACKAGE} {step}; exit 0", False)):
        with Runs(build, small_job(), lease_seconds=45) as runs:
            run_locally(runs, "run", "echo whole > best", short_job(4000))
            runs.launch("run", "--", "sh", "-c", f'cd "$DILOCO_RESULTS_DIR"; trap "echo whole > last; {handler}" TERM; '
                        "exec 3> best 4> new; echo a longer part >&3; echo part >&4; kill -TERM $PPID; "
                        "while sleep 0.1; do :; done", **short_job(8000))
            runs.processes["run"].wait(stretched(90))
            said = run_locally(runs, "run", ":", short_job(8000))
            found = tree(runs.folder / "run/final/artifacts/results")
            check(found == {"best": b"whole\n" if is_cut else b"a longer part\n", "new": b"part\n", "last": b"whole\n"},
                  f"{handler}: {found}")
            named = set(re.findall(r"results/(\w+) (?:may be incomplete|was not stored)", said))
            check(named == ({"best", "new"} if is_cut else set()), f"{handler}: {said}")


def test_a_killed_run_names_what_its_script_was_saving(build):
    with Runs(build, small_job(), lease_seconds=45) as runs:
        said = run_locally(runs, "run", "echo the whole file > best", short_job(4000))
        check("incomplete" not in said, said)
        runs.launch("run", "--", "sh", "-c", 'cd "$DILOCO_RESULTS_DIR"; exec 3> best 4> new; echo part >&3; '
                    "echo part >&4; kill -KILL $PPID; exec sleep 60", **short_job(8000))
        runs.await_exit("run", -signal.SIGKILL)
        said = run_locally(runs, "run", ":", short_job(8000))
        found = tree(runs.folder / "run/final/artifacts/results")
        check(found == {"best": b"the whole file\n", "new": b"part\n"}, found)
        check("results/best was not stored" in said and "results/new may be incomplete" in said, said)


def test_a_file_that_is_saved_during_its_upload_stays_whole(build):
    with Pods(build) as job:
        job.begin("pod")
        job.tell("pod", "(out / 'last').write_bytes(b'old')")
        job.await_results({"last": b"old"})
        job.tell("pod", "file = (out / 'last').open('wb', buffering=0); file.write(b'half'); (out / 'x').touch()")
        job.await_results({"last": b"old", "x": b""})
        job.tell("pod", "(out / 'x').unlink()")
        job.await_results({"last": b"old"})  # Several passes have seen the save that is still open.
        job.tell("pod", "file.close()")
        job.await_results({"last": b"half"})

        def is_under_way():
            with contextlib.suppress(FileNotFoundError):
                return any(one.stat().st_size > 0 for one in job.stored.glob(".uploads/*/*"))

        job.tell("pod", f"(out / 'last').write_bytes(b'A' * {96 * MIB})")
        wait(is_under_way, 60, "the upload", every=0.001)
        job.signal("syncer-0", signal.SIGSTOP)
        before = (job.stored / "results/last").stat().st_ino
        job.tell("pod", f"(out / 'last').write_bytes(b'B' * {96 * MIB})")
        job.signal("syncer-0", signal.SIGCONT)
        wait(lambda: (job.stored / "results/last").stat().st_ino != before, 90, "a commit", every=0.001)
        check(len(set((job.stored / "results/last").read_bytes())) == 1, "it is a mix of two saves")
        job.tell("pod", "(out / 'y').touch()")
        job.await_results({"last": b"B" * 96 * MIB, "y": b""})


def test_no_ending_lets_a_part_replace_a_whole_file(build):
    """The part is larger than the whole file."""
    def save(ending):
        return (f"with (own / 'best').open('w') as old, (own / 'new').open('w') as new:\n"
                f"    for file in (old, new): print('a longer part', file=file, flush=True)\n    {ending}\n")

    stored_new = "while not os.path.exists(f'{stored}/new'): time.sleep(0.05)\n    "
    notice = "print('notice'); time.sleep(600)"
    await_verdict = "while not glob.glob(f'{stored}/../../replaced/*/{own.name}/best'): time.sleep(0.05)"
    head = PREFIX + ("import atexit, glob, signal, subprocess\nown = out / os.environ['DILOCO_UID']\n"
                     "stored = f\"{os.environ['TMPDIR']}/state-0/artifacts/results/{own.name}\"\n")
    endings = {
        "killed": (save("os.kill(os.getpid(), 9)"), 137), "notice": (save(notice), 143), "error": (save("1 / 0"), 1),
        "stalled": (save(stored_new + notice), 143), "exit": (save("sys.exit(3)"), 3),
        "handler": ("signal.signal(15, lambda *_: sys.exit())\n" + save(stored_new + notice), 0),
        "quick-handler": ("signal.signal(15, lambda *_: sys.exit(143))\n" + save(notice), 143),
        "slow-handler": ("signal.signal(15, lambda *_: sys.exit())\ntry:\n    exec(" + repr(save(notice))
                         + ")\nfinally:\n    time.sleep(4)", 0),
        "slow-exit": (f"atexit.register(exec, {await_verdict!r}, globals())\n" + save("1 / 0"), 1),
        "launcher": (f"subprocess.run([sys.executable, '-c', {head + save('os._exit(1)')!r}])\n{await_verdict}", 0)}
    with Pods(build) as job:
        job.train()
        job.run_pod("first", PREFIX + f"for name in {[*endings, 'orderly', 'survivor', 'saver']}:\n"
                    "    (out / name).mkdir(); (out / name / 'best').write_text('whole')")
        for name, (script, _) in endings.items():
            job.start_pod(name, head + script)
        for name, (script, code) in endings.items():
            if notice in script:
                wait(lambda name=name: "notice" in job.log(name), 90, f"the save of {name}")
                job.signal(name, signal.SIGTERM)
            job.wait_exit(name, 90, code)
        survives = "signal.signal(15, lambda *_: got.append(1))\n" + save(
            "print('notice')\n    while not got: time.sleep(0.05)") + (
            "from diloco._core.results import MainGate\nMainGate().admits(False, True)  # As the last step does.")
        saves = f"signal.signal(15, lambda *_: ((own / 'best').write_text('new'), sys.exit()))\n{notice}"
        for name, script in (("survivor", f"got = []\n{survives}"), ("saver", saves)):
            job.start_pod(name, head + script)
            wait(lambda name=name: "notice" in job.log(name), 90, f"the save of {name}")
            job.signal(name, signal.SIGTERM)
            job.wait_exit(name, 90, 0)
        job.run_pod("orderly", head + "(own / 'best').write_text('new'); sys.exit(143)", code=143)
        said, found = job.export("out"), job.results()
        for name in endings:
            check(found[f"{name}/best"] == b"whole" and f"{name}/best was set aside" in said, f"{name}: {said}")
            check(f"{name}/new may be incomplete" in said, f"{name}: {said}")
        check(found["survivor/best"] == b"a longer part\n" and found["saver/best"] == b"new", found)
        check("survivor" not in said and "saver" not in said, said)
        check(found["orderly/best"] == b"new" and "orderly" not in said and not job.status().get("warning"), said)


def test_files_that_stay_open_are_stored_again_and_again(build):
    """They replace the closed files of an earlier pod."""
    begin = PREFIX + """import sqlite3
bases = [sqlite3.connect(out / f"{mode}.db", isolation_level=None) for mode in ("delete", "wal")]
bases[1].execute("pragma journal_mode = wal")
"""
    with Pods(build) as job:
        job.run_pod("first", begin + "for one in bases: one.execute('create table rows (x)'); one.close()\n"
                    "(out / 'log').write_text('earlier')")
        job.start_pod("second", begin + """from diloco._core.results import MainGate
gate, log = MainGate(), (out / "log").open("w", buffering=1)
while out.exists():
    for one in bases: one.execute("insert into rows values (1)")
    print(file=log)
    gate.admits(False, False)  # As learner.step does.
    time.sleep(0.2)""")
        for name in ("third", "fourth"):
            earlier_log = job.results()["log"]
            wait(lambda: job.texts("results/log") != [earlier_log.decode()], 90, "a snapshot")  # noqa: B023
            job.run_pod(name, PREFIX + "import shutil\nout = shutil.copytree(out, out.with_name('copy'))\n"
                        + begin.removeprefix(PREFIX) + "for one in bases: assert 0 <= len(one.execute('select * from "
                        "rows').fetchall()) - len((out / 'log').read_text()) <= 1")
        check(job.texts("replaced/*/log") == ["earlier"] and not job.status().get("warning"), tree(job.stored).keys())


def test_a_syncer_completes_an_interrupted_commit(build):
    with Pods(build) as job, job.client() as client:
        lines = [results_plan.Entry("F", size=1, hash=hashlib.sha256(b"x").hexdigest(), name=f"results/{name}").line()
                 for name in ("a", "b/c", "missing", "../x")]
        for name in ("a", "b/c"):
            client.call("write", f"results/{name}", b"x", size=1, batch=7)
        check("expired" in refusal(client.call, "commit", body=b"".join(lines[:3]), batch=7), "it lacks a file")
        check("only results" in refusal(client.call, "commit", body=b"R" + lines[3][1:], batch=7), "a bad path")
        check(not job.results(), "a part of the batch is stored")
        (job.stored / "results").mkdir(exist_ok=True)
        (job.stored / "results/b").symlink_to("nowhere")  # The second line fails.
        client.patience = stretched(1)
        refusal(client.call, "commit", body=b"".join(lines[:2]), batch=7)
        job.await_results({"a": b"x"})
        job.restart_syncer((job.stored / "results/b").unlink)
        job.await_results({"a": b"x", "b/c": b"x"})


def test_the_old_copy_stays_until_its_successor_is_stored(build):
    with Pods(build) as job:
        job.train()
        job.run_pod("pod", PREFIX + "(out / 'best-1').write_text('1'); (out / 'log').write_text('2')")
        job.run_pod("pod", PREFIX + "(out / 'best-2').open('wb').truncate(2 << 30); (out / 'best-1').unlink()\n"
                    "(out / 'log').rename(out / ('n' * 250))")
        said = job.export("out")
        check(sorted(tree(job.folder / "out/artifacts/replaced").values()) == [b"1", b"2"], said)
        check(all(f"/{name} was set aside: it was deleted while" in said for name in ("best-1", "log")), said)
        check(all(f"results/{name} was not stored" in said for name in ("best-2", "n" * 250)), said)
        job.run_pod("pod", PREFIX + "(out / 'best-2').write_text('3'); (out / ('n' * 250)).unlink()")
        check("not stored" not in (said := job.export("out")) and not job.status().get("warning"), said)
        check(tree(job.folder / "out/artifacts/results") == {"best-2": b"3"}, tree(job.folder / "out/artifacts"))


def test_pods_store_again_what_a_syncer_has_lost(build):
    with Pods(build) as job:
        job.train()
        job.run_pod("gone", PREFIX + "for name in ('theirs', 'deleted', 'only-there'): (out / name).write_text('1')")
        shutil.copytree(job.stored, job.folder / "older")
        job.begin("pod")
        job.run_pod("gone", PREFIX + "(out / 'only-there').write_text('2')")
        job.tell("pod", "(out / 'best').write_text('0.87'); (out / 'deleted').unlink()")
        current = {"theirs": b"1", "best": b"0.87"}
        job.await_results({**current, "only-there": b"2"})
        job.tell("pod", "(out / 'z').touch()")  # After this, the pod has saved all that it knows.
        job.await_results({**current, "only-there": b"2", "z": b""})

        def restore():
            shutil.rmtree(job.stored)
            (job.folder / "older").rename(job.stored)

        for loss in (restore, lambda: shutil.rmtree(job.stored)):
            job.restart_syncer(loss)
            job.await_results({**current, "only-there": b"1", "z": b""})
            wait(lambda: "results/only-there of round" in job.status()["warning"], 60, "the job's warning")
            warnings = re.findall("warning: .*", job.export("out"))
            check(len(warnings) == 1 and re.search("only-there of round [1-9].* was lost", warnings[0]), warnings)


def test_a_rollback_sets_later_results_aside(build):
    with Runs(build, small_job()) as runs:
        runs.paced = []
        runs.launch("run", "--", "env", "DILOCO_STEP_SECONDS=0.02", f"{runs.diloco}-worker", "learn",
                    bucket={"url": ""})
        runs.train("run")
        results = runs.folder / "run/results"
        (results / "100.pt").write_text("early")
        runs.train("run")
        runs.ask("checkpoint", "run", "--name", "early")
        runs.train("run")
        (results / "200.pt").write_text("late")
        runs.stop("run")
        runs.launch("run", "--checkpoint", "early", bucket={"url": ""})
        runs.train("run")
        runs.stop("run")
        said = runs.read("run.out")
        check(re.search(r"200.pt was set aside: it was written after checkpoint", said) and "100.pt" not in said, said)
        check(tree(results) == {"100.pt": b"early"}, tree(results))
        runs.ask("export", "run", "--out", "out")
        check(list(tree(runs.folder / "out/artifacts/replaced").values()) == [b"late"], "it is not kept")
    with Pods(build, tls=False) as job:
        job.run_pod("before", PREFIX + "(out / '100.pt').write_text('early')")
        job.start_learner(0, extra=("--step-seconds", "0.3"))
        wait(lambda: job.status()["round"] > 0, 60, "a round")
        job.post("/checkpoint?name=early")
        wait(lambda: "early" in job.get("/checkpoints"), 60, "the checkpoint")
        job.wait_exit("learner-0", 120)
        job.run_pod("after", PREFIX + "(out / '200.pt').write_text('late')")
        job.restart_syncer(lambda: call(job.bin / "diloco-export", "--state-dir", job.stored.parent,
                                        "--roll-back", "early"))
        job.run_pod("resumed", PREFIX + "assert os.listdir(out) == ['100.pt']")
        check("200.pt was set aside" in job.export("out"), "the export is silent")


def test_a_model_fits_and_only_what_is_needed_travels(build):
    with Pods(build) as job, job.client() as client:
        job.train()
        limit = (1 << 30) + 4 * job.status()["parameters"]
        client.call("write", "results/x", b"x", upload=1, size=limit)
        check("keeps up to" in refusal(client.call, "write", "results/x", b"x", upload=1, size=limit + MIB), "no limit")

        sent, plain_call = [], client.call

        def counting_call(verb, name="", body=b"", **numbers):
            answer = plain_call(verb, name, body, **numbers)
            sent.append(len(body) if verb == "write" else len(answer) if verb == "read" else 0)
            return answer

        def traffic(function, *arguments):
            sent.clear()
            function(*arguments)
            return sum(sent)

        client.call = counting_call
        writer, reader = (results_folder.Results(job.folder / name, client, name) for name in ("a", "b"))
        for name in ("a", "b"):
            (job.folder / name / "results").mkdir(parents=True)
        with (job.folder / "a/results/log").open("ab", buffering=0) as log, (
                job.folder / "b/results/log").open("ab", buffering=0) as other:
            log.write(os.urandom(5 * MIB))
            (job.folder / "a/results/small").write_text("x")
            check(traffic(writer.flush, results_plan.Urgency.HANDOVER) == 5 * MIB + 1, sent)
            check(traffic(reader.flush, results_plan.Urgency.HANDOVER) == 0, "an empty file replaced the log")
            check(traffic(reader.fetch, MIB) == 1 and traffic(reader.fetch) == 5 * MIB, sent)
            log.write(b"more")
            check(traffic(writer.flush, results_plan.Urgency.HANDOVER) == traffic(reader.fetch) == 4, sent)
            other.write(b"last")  # It has had the file open all along.
            check(traffic(reader.flush, results_plan.Urgency.HANDOVER) == 4, sent)
            check(job.results()["log"] == (job.folder / "a/results/log").read_bytes() + b"last", "the log is wrong")
            other.close()
            (job.folder / "b/results/log").write_text("anew")
            reader.flush(results_plan.Urgency.ENDED)
            writer.fetch()
            log.write(b", and on")
            writer.flush(results_plan.Urgency.HANDOVER)
        check(job.results()["log"] == b"anew, and on", "it writes to a file that was replaced")
        check(not job.texts("replaced/*/*"), "something was set aside")


def test_a_script_waits_for_large_results_only_if_it_asks(build):
    """The agent's modules run as they are, apart from the size up to which every pod gets results."""
    with Pods(build) as job:
        job.run_pod("writer", PREFIX + "(out / 'small').write_text('x'); (out / 'large').write_text('x' * 100)")
        pod = job.folder / "pod"
        for name in ("results", "signs", "logs"):
            (pod / name).mkdir(parents=True)
        (pod / "logs/learner-0.1.2Z.log").touch()
        variables = {**os.environ, **pod_environment(job), "PYTHONPATH": str(PACKAGE),
                     "DILOCO_RESULTS_DIR": str(pod / "results"), "DILOCO_RESULTS_READY": str(pod / "ready")}
        code = "from diloco._core import uploader; uploader.SMALL_BYTES = 10; uploader.main()"
        with subprocess.Popen([sys.executable, "-c", code, pod, "learner-0.1.2Z.log"], env=variables,
                              stdin=subprocess.PIPE) as uploader:
            wait((pod / "ready").exists, 60, "the small results")
            check(sorted(tree(pod / "results")) == ["small"], "it has downloaded all")
            subprocess.run([sys.executable, "-c", PREFIX + "assert len(os.listdir(out)) == 2"], env=variables,
                           timeout=stretched(60), check=True)
            uploader.communicate(b"0")
        check(len(job.results()) == 2, "a result was removed")


def test_a_busy_syncer_does_not_use_up_a_downloads_patience(build):
    with Pods(build, tls=False) as job, job.client() as client, contextlib.ExitStack() as others:
        client.write("results/x", io.BytesIO(b"x"), 1)
        host, port = job.endpoints().removeprefix("ws://").split(":")
        token = pathlib.Path(pod_environment(job)["DILOCO_TOKEN_FILE"]).read_text().strip()
        upload = (f"POST /artifacts/write?name={b'results/y'.hex()} HTTP/1.1\r\nHost: x\r\n"
                  f"Authorization: Bearer {token}\r\nContent-Length: {4 * MIB}\r\n\r\n").encode()
        client.patience, pauses = 0.5, []

        def pause(seconds):
            pauses.append(seconds)
            plain_sleep(seconds)
            if sum(pauses) > 3 * client.patience:
                others.close()

        plain_sleep = time.sleep
        with mock.patch.object(time, "sleep", pause):
            for _ in itertools.takewhile(lambda _: not pauses, range(50)):
                # Uploads whose bodies do not arrive fill the queue.
                others.enter_context(socket.create_connection((host, port))).sendall(upload)
                check(list(client.list("results")) == ["results/x"], "a wrong answer")
                check(not pauses, "a read was refused")
                client.write("training/x", io.BytesIO(b"x"), 1)
        check(sum(pauses) > 3 * client.patience, f"it was not refused for long: {pauses}")


# --- versions 0.4.0 to 0.6.0 ---


def for_each_release(test):
    @functools.wraps(test)
    def run(build):
        for commit in ("b0d51ec3", "7c8f3435", "f3a6ea16", "f961029c", "ff37f574"):
            test(build, commit)

    return run


@contextlib.contextmanager
def earlier(build, commit):
    """Yield runs with the folders that tests/compat/stored_results.py has recorded, and the files of each area."""
    with Runs(build, small_job(SHARDS), lease_seconds=45) as runs:
        unpack(FIXTURES / f"results-{commit}.tar.xz", runs.folder)
        files = {name: content for name, content in tree(runs.folder / "volume/artifacts").items() if "/" in name}
        check({name.split("/")[0] for name in files} == {"results", "replaced", "logs", "crashes"}, files.keys())
        yield runs, files


@for_each_release
def test_the_results_and_logs_of_an_earlier_version_open_whole(build, commit):
    with earlier(build, commit) as (runs, files):
        before = tree(runs.folder / "volume/artifacts")
        call(f"{runs.diloco}-export", "--state-dir", "volume", "--out", "out", cwd=runs.folder)
        exported = {name: content for name, content in files.items() if not name.startswith(("logs/", "crashes/"))}
        check({**exported, ".run": b""}.keys() == tree(runs.folder / "out/artifacts").keys(), "the export differs")
        check(exported.items() <= tree(runs.folder / "out/artifacts").items(), "the export differs")
        check((runs.folder / "volume/artifacts/.index").exists() == (commit != "b0d51ec3"), "reading has migrated it")
        with Pods(build) as job, job.client() as client:
            job.restart_syncer(lambda: shutil.copytree(runs.folder / "volume/artifacts", job.stored,
                                                       dirs_exist_ok=True))
            job.run_pod("pod", "import diloco; diloco.results_dir()")
            results = tree(runs.folder / "volume/artifacts/results")
            check(tree(job.folder / "diloco-pod/results") == results, "a pod starts with other results")
            check(before.items() <= tree(job.stored).items() and client.list("crashes").keys() == {
                name for name in files if name.startswith("crashes/")}, "files are gone")
            # Only from 0.6.0 on does the index tell a link out of the folder, which is a loss, from a harmless one.
            warning = job.status().get("warning", "")
            check("results/link" in warning if commit not in ("b0d51ec3", "7c8f3435") else not warning,
                  f"{commit}: {warning!r}")

        results = tree(runs.folder / "run/results")
        (runs.folder / "run").rename(runs.folder / "resumed")
        for name in ("restored", "resumed"):  # From the bucket, and from the run's own folder.
            said = run_locally(runs, name, "rm best-1", short_job(10**4, **({"bucket": {"url": ""}} if name == "resumed"
                                                                           else {})))
            exported = tree(runs.folder / name / "final/artifacts/results")
            check(exported.items() >= results.items() - {("best-1", results["best-1"])}, f"{name}: {exported}")
            check("best-1" not in exported or "best-1 was already in the folder" in said, f"{name}: {said}")


if __name__ == "__main__":
    main([test_the_old_copy_stays_until_its_successor_is_stored, test_a_local_export_has_exactly_the_current_results,
          test_a_file_that_is_saved_during_its_upload_stays_whole, test_pods_store_again_what_a_syncer_has_lost,
          test_no_ending_lets_a_part_replace_a_whole_file, test_files_that_stay_open_are_stored_again_and_again,
          test_a_syncer_completes_an_interrupted_commit, test_a_local_export_names_what_a_failure_may_have_cut,
          test_a_killed_run_names_what_its_script_was_saving, test_a_local_export_names_what_a_signal_may_have_cut,
          test_a_rollback_sets_later_results_aside, test_a_model_fits_and_only_what_is_needed_travels,
          test_a_script_waits_for_large_results_only_if_it_asks,
          test_a_busy_syncer_does_not_use_up_a_downloads_patience,
          test_the_results_and_logs_of_an_earlier_version_open_whole])
