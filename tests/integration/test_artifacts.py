#!/usr/bin/env python3
"""Logs and results outlive the pods that wrote them: the real agent and syncer, exports, and the bucket."""
import contextlib
import io
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
from unittest import mock

from lib.ensemble import TEXT, Ensemble, check, main, manifest, stretched, wait
from lib.pods import KEEPS_ARTIFACTS, pod_environment
from lib.runs import Runs, small_job

PACKAGE = pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"
sys.path.insert(0, str(PACKAGE))
from diloco._core import artifacts  # noqa: E402

PREFIX = "import diloco, os, sys, time\nout = diloco.results_dir()\n"
NAMES = ["eval.json", "a b/c+d&e=%2F?#;.txt", "\u00e9t\u00e9/\u65e5\u672c", "-rf", ".hidden", "...", "$(x)\\'\"",
         "n" * 240]


class Job(Ensemble):
    def __init__(self, build, tls=True):
        super().__init__(build, manifest(TEXT, training={"tokenBudget": 4000}, learners={"replicas": 1}), tls=tls)
        self.stored = self.folder / "state-0" / "artifacts"

    def __enter__(self):
        self.start_syncer(prefix=(*KEEPS_ARTIFACTS, "DILOCO_EXPORT_LISTEN=127.0.0.1:0"))
        return self

    def start_pod(self, name, script, learner=0, **more):
        variables = {**pod_environment(self, learner), "TMPDIR": self.folder, "DILOCO_UID": name, "PYTHONPATH": PACKAGE,
                     "PYTHONUNBUFFERED": 1, **more}
        return self.start(name, ["env", *(f"{key}={value}" for key, value in variables.items()),
                                 self.bin.parent / "tools" / "diloco-agent", "supervise", sys.executable, "-c", script])

    def run_pod(self, name, script, code=0, learner=0):
        self.start_pod(name, script, learner)
        self.wait_exit(name, 90, code)

    def client(self, *holder):
        with mock.patch.dict(os.environ, pod_environment(self, holder=holder)):
            return contextlib.closing(artifacts.Client(patience=stretched(30)))

    def texts(self, pattern):
        return [path.read_text() for path in sorted(self.stored.glob(pattern))]

    def export(self, out, is_remote=True):
        address = re.findall(r"serving exports at=(\S+)", self.log("syncer-0"))[-1]
        source = ["--from", address, "--token-file", self.token_file] if is_remote else ["--state-dir", "state-0"]
        done = subprocess.run([self.bin / "diloco-export", *source, "--out", out], cwd=self.folder, text=True,
                              capture_output=True, timeout=stretched(60), check=False)
        check(done.returncode == 0, done.stderr)
        return done.stderr


def tree(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*")
            if path.is_file() and path.name != ".index"}


def refusal(function, *arguments, **options):
    try:
        function(*arguments, **options)
    except OSError as error:
        return str(error)
    return "nothing was refused"


def test_results_and_tracebacks_come_down_with_the_weights(build):
    large = random.Random(1).randbytes(2 * artifacts.CHUNK_BYTES + 5)
    expected = {**{name: name.encode() for name in NAMES}, "empty": b"", "large": large}
    with Job(build) as job:
        job.start_learner(0)
        job.wait_exit("learner-0", 120)  # The syncer stays for what scripts write after training.
        job.run_pod("pod", PREFIX + f"""import random
for name in {NAMES!a}:
    (out / name).parent.mkdir(exist_ok=True)
    (out / name).write_bytes(name.encode())
(out / "empty").touch()
(out / "large").write_bytes(random.Random(1).randbytes({len(large)}))
{{}}["labels"]""", code=1)
        for out, is_remote in (("remote", True), ("local", False), ("remote", True)):
            warnings = re.findall("warning: .*", job.export(out, is_remote))
            check(all("may be incomplete: its script failed" in one for one in warnings), warnings)
            check(tree(job.folder / out / "artifacts/results") == expected, f"{out} has other results")
            check(not list((job.folder / out).rglob("*.log")), f"{out} has logs")
        crashes = job.texts("crashes/*")
        check(len(crashes) == 1 and re.search(r"(?s)line 9, in <module>.*KeyError: 'labels'", crashes[0]), crashes)
        (job.folder / "local/artifacts/.run").write_text("7")
        (job.folder / "local/artifacts/results/eval.json").write_text("another run's")
        job.export("local", is_remote=False)
        check((job.folder / "local/run-7/artifacts/results/eval.json").read_text() == "another run's", "overwritten")
        (job.folder / "remote/artifacts/.run").unlink()
        (job.folder / "remote/artifacts/results/eval.json").write_text("the user's")
        check("is not from an export" in job.export("remote"), "no warning")
        check((job.folder / "remote/artifacts/results/eval.json").read_text() == "the user's", "overwritten")
        job.signal("syncer-0", signal.SIGTERM)
        job.wait_exit("syncer-0", 30)


def test_every_ending_leaves_the_end_of_its_log(build):
    endings = {"pass": (0, "logs"), "import flash_atn": (1, "crashes"), "os._exit(2)": (2, "crashes"),
               "os.kill(os.getpid(), 9)": (137, "crashes"), "time.sleep(600)": (143, "logs")}
    with Job(build) as job:
        for learner, (ending, (code, area)) in enumerate(endings.items()):
            name = f"pod-{learner}"
            job.start_pod(name, f"import os, time\nprint('x' * 3000000)\nprint('last words')\n{ending}", learner)
            if code == 143:
                wait(lambda name=name: "last words" in job.log(name), 60, "the script")
                job.signal(name, signal.SIGTERM)
            job.wait_exit(name, 90, code)
            texts = job.texts(f"*/learner-{learner}.*")
            check(texts == job.texts(f"{area}/learner-{learner}.*") and len(texts) == 1, f"{ending}: {len(texts)}")
            check("last words" in texts[0] and len(texts[0]) == 128 << 10, f"{ending}: {texts[0][-200:]}")
            check(job.log(name).count("x") >= 3000000, "the container's own output is incomplete")
            (job.folder / f"{name}.log").unlink()
        (job.folder / "diloco-pod-0/logs/learner-0.earlier.log").write_text("killed with its container")
        job.run_pod("pod-0", "pass")
        check(job.texts("crashes/learner-0.*") == ["killed with its container"], "an earlier start's log is missing")


def test_results_continue_in_the_next_pod_and_none_is_lost(build):
    append = PREFIX + "with (out / 'curve').open('a') as file: file.write(os.environ['DILOCO_UID'])\n"
    with Job(build) as job:
        go = job.folder / "go"
        job.start_pod("late", PREFIX + f"print('ready')\nwhile not os.path.exists('{go}'): time.sleep(0.05)\n" + append)
        wait(lambda: "ready" in job.log("late"), 60, "a pod that sees no results")
        job.start_pod("a", append + "(out / 'old').touch()\ntime.sleep(600)", 1)
        wait(lambda: tree(job.stored / "results") == {"curve": b"a", "old": b""}, 60, "an upload while it runs")
        job.signal("syncer-0", signal.SIGKILL)
        job.wait_exit("syncer-0", 30, None)
        shutil.rmtree(job.stored)  # As after a failover.
        job.signal("a", signal.SIGTERM)
        job.start_syncer(prefix=KEEPS_ARTIFACTS)
        job.wait_exit("a", 90, 143)
        job.run_pod("b", append + "(out / 'old').rename(out / 'new')", learner=1)
        job.run_pod("b", append, learner=1)  # A restart of its container.
        check(tree(job.stored / "results") == {"curve": b"abb", "new": b""}, tree(job.stored / "results"))
        check(not job.texts("replaced/*/*"), "a known version was kept")
        go.touch()
        job.wait_exit("late", 90)
        check(job.texts("results/curve") == ["late"] and job.texts("replaced/*/curve") == ["abb"], tree(job.stored))


def test_bad_paths_and_exceeded_limits_are_reported(build):
    with Job(build) as job, job.client() as client:
        def write(name, size=1):
            return client.call("write", name, b"x", upload=1, size=size)

        write("results/file")
        write("results/folder/file")
        for name in ("", "results", "results/", "../tape.db", "/results/x", "other/x", "results/../../tape.db",
                     "results/./x", "results//x", "results/x/", "results/a\nb", "results/" + "n" * 241):
            for verb in ("write", "read", "remove"):
                check("rename the file" in refusal(client.call, verb, name, version=1), f"{verb} {name!r}")
        check("hexadecimal" in refusal(write, "results/a\0b") and "read-only" in refusal(write, "replaced/x"), "taken")
        check("at most 4 MiB" in refusal(client.call, "write", "results/x", bytes(5 << 20), size=5 << 20), "taken")
        check("expired" in refusal(client.call, "write", "results/x", b"x", upload=2, offset=1, size=2), "a hole")
        check("raise syncer.storage.size" in refusal(write, "training/optimizers-x", 1 << 60), "no limit")
        check(set(tree(job.stored)) == {"results/file", "results/folder/file"}, tree(job.stored))

        write("results/file/x")
        write("results/folder")
        check(sorted(tree(job.stored / "results")) == ["file/x", "folder"] and job.texts("replaced/*/file") == ["x"]
              and job.texts("replaced/*/folder/file") == ["x"], f"what was in the way is lost: {tree(job.stored)}")

        job.run_pod("pod", PREFIX + "(out / 'huge').open('wb').truncate(2 << 30)\n(out / 'link').symlink_to('/')\n"
                    "(out / 'small').touch()")
        wait(lambda: re.search("2 results are lacking.* was not stored", job.status()["warning"]), 30, "the warning")
        job.start_learner(0)
        job.wait_exit("learner-0", 120)
        for text in (job.log("pod"), job.export("out"), job.export("out", is_remote=False)):
            check(re.search("results/huge.*up to 1024 MiB", text) and re.search("results/link.*is a link", text), text)
        check((job.folder / "out/artifacts/results/small").exists(), "one refusal cost another file")

        for name in ("logs/oldest", "crashes/older"):
            client.write(name, io.BytesIO(bytes(64 << 20)), 64 << 20)
        write("logs/new")
        check(not (job.stored / "logs/oldest").exists() and (job.stored / "crashes/older").exists(), "wrong eviction")


def test_only_the_owners_learners_have_access(build):
    with Job(build, tls=False) as job:
        with job.client("--learner", "3") as banned, job.client("--evaluator", "0") as evaluator:
            evaluator.write("results/x", io.BytesIO(), 0)
            check(list(banned.list("results")) == ["results/x"], "a learner cannot list")
            job.post("/ban?learner=3")
            check("own learners" in refusal(banned.list, "results"), "a ban does not hold")
        for holder in ("--admin", "--read-only"):
            with job.client(holder) as client:
                for verb in ("list", "read", "write", "remove", "index", "recall", "report", "lead",
                             "offer", "claim", "release"):
                    check("own learners" in refusal(client.call, verb, "results/y", b"y", size=1), f"{holder} {verb}")
        job.token_file.write_text("secret-of-another-job")
        with job.client() as stranger:
            check("token" in refusal(stranger.call, "write", "results/y"), "a stranger wrote")
        check(set(tree(job.stored)) == {"results/x"}, tree(job.stored))
    with Job(build) as job:
        job.token_file.write_text("secret-of-another-job")
        with job.client() as client:
            client.patience = stretched(1)
            check("not a syncer of this job" in refusal(client.list, "results"), "the key is not checked")


def test_an_invited_site_has_no_access(build):
    with Runs(build, small_job()) as runs:
        runs.launch("run", "--listen", "127.0.0.1:0")
        runs.train("run")
        (runs.folder / "token").write_text(runs.invite("lab"))
        with mock.patch.dict(os.environ, DILOCO_ENDPOINTS=f"ws://{runs.read('run/ports/shard-0')}",
                             DILOCO_TOKEN_FILE=str(runs.folder / "token")):
            check("own learners" in refusal(artifacts.Client().call, "write", "results/x"), "a site wrote")


def test_a_script_is_told_when_results_would_be_lost(build):
    with Job(build) as job:
        job.signal("syncer-0", signal.SIGKILL)
        job.wait_exit("syncer-0", 30, None)
        job.start_syncer()
        job.run_pod("older-syncer", PREFIX, code=1)
        check("store no files" in job.log("older-syncer").splitlines()[-1], job.log("older-syncer"))
        job.run_pod("no-results", "import diloco")
        job.start_pod("own-volume", PREFIX + "(out / 'x').touch()", DILOCO_RESULTS_DIR=job.folder / "volume")
        job.wait_exit("own-volume", 90)
        check((job.folder / "volume/x").exists(), "the template's folder is not used")
        for variables, code, text in (({"DILOCO_JOB": "j", "DILOCO_ARTIFACTS": "1"}, 1, "give it a `command`"),
                                      ({"DILOCO_JOB": "j"}, 0, "does not keep the files"), ({}, 0, r"\A\Z")):
            done = subprocess.run([sys.executable, "-c", PREFIX], env={"PYTHONPATH": PACKAGE, **variables}, text=True,
                                  cwd=job.folder, capture_output=True, check=False)
            check(done.returncode == code and re.search(text, done.stderr), done)


def test_results_go_to_the_bucket_and_are_restored(build):
    with Runs(build, small_job(), lease_seconds=45) as runs:
        runs.paced = []
        script = f'basename "$DILOCO_RUN" >> "$DILOCO_RESULTS_DIR/runs"; DILOCO_STEP_SECONDS=0.02 exec {runs.diloco}'
        for name in ("first", "second"):
            runs.launch(name, "--", "sh", "-c", script + "-worker learn")
            runs.train(name)
            (runs.folder / name / "results/last").write_text(name)
            runs.stop(name)
            subprocess.run([f"{runs.diloco}-export", "--state-dir=state/shard-0", "--out=final", "--upload=job.json"],
                           cwd=runs.folder / name, check=True)  # As on a cluster.
        first, second = {"runs": b"first\n", "last": b"first"}, {"runs": b"first\nsecond\n", "last": b"second"}
        mirrors = [tree(folder) for folder in sorted(runs.bucket().glob("artifacts/run-*/results"))]
        check(mirrors == [first, second], mirrors)
        check(tree(runs.bucket() / "final/artifacts/results") == second, tree(runs.bucket() / "final").keys())
        moved = [tree(folder) for folder in runs.bucket().glob("final/run-*/artifacts/results")]
        check(moved == [first], moved)


if __name__ == "__main__":
    main([test_results_and_tracebacks_come_down_with_the_weights, test_every_ending_leaves_the_end_of_its_log,
          test_results_continue_in_the_next_pod_and_none_is_lost, test_bad_paths_and_exceeded_limits_are_reported,
          test_only_the_owners_learners_have_access, test_a_script_is_told_when_results_would_be_lost,
          test_an_invited_site_has_no_access, test_results_go_to_the_bucket_and_are_restored])
