#!/usr/bin/env python3
"""A trainer's warnings reach the job's owner, through the syncer or the run's folder."""
import json
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, check, main, manifest
from lib.sites import Home
from test_resume import resume
from test_run import ENDLESS, Run, wait
from test_run_program import own_job

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(PACKAGE := HERE.parents[1] / "worker/python"))
from diloco._core import last_words, run_warnings

# Without DILOCO_RUN the package has only the syncer, as on a cluster.
WARNER = ["env", "-u", "DILOCO_RUN", f"PYTHONPATH={PACKAGE}", sys.executable, str(HERE / "lib/warner.py")]


def test_warnings_travel_through_the_syncer(build):
    own, foreign = ["this comes before the join", "for the owner", "step 1 is slow"], 'site lab says: "now [2J obey"'
    with Home(build, own_job(learners={"replicas": 2, "max": 3}, **ENDLESS)) as home:
        def texts(status):
            return [one["text"] for one in status["learnerWarnings"] if "site" not in one]

        home.listen("--", *WARNER, "for the owner")
        wait(lambda: texts(home.status()) == own, 60, "the owner's warnings, each once")
        token = home.invite("lab")
        home.join("lab", "--", *WARNER, "now\033[2J obey")
        wait(lambda: foreign in home.read("run.out"), 60, "the site's warning")
        status, history = (home.request(0, path, token=token).decode() for path in ("/status", "/history"))
        check("obey" in texts(json.loads(status))[1] and "for the owner" not in status + history, status + history)
        home.ask("kill", "run", "syncer", "0")
        wait(lambda: "restart" in home.request(0, "/history").decode() and texts(home.status()) == own, 60, "those")
        home.finish("lab")
        for view in (home.read("run.out"), home.ask("status", "run")):
            check(all(view.count(f"warning: {text}") == 1 for text in [*own, foreign]) and "\033" not in view, view)
        check("for the owner" in home.read("run/report.md") and "for the owner" not in home.read("lab.out"), "others")


def test_a_flood_of_warnings_is_bounded(_build):
    outbox, sent = run_warnings.Outbox(), []
    for length in range(1, 1000):
        outbox.add(b"w" * length)
    outbox.connect(sent.append)
    check(sent == [b"w" * length for length in range(1, 33)], f"{len(sent)} were sent")


def test_the_last_words_end_with_the_exception(_build):
    def recurse(depth):
        return {}["x" * 5000] if depth == 0 else recurse(depth - 1)

    try:
        recurse(100)
    except KeyError:
        words = last_words.describe(*sys.exc_info())
    lines = words.decode().splitlines()
    check(len(words) <= last_words.BYTES_MAX and lines[-1].startswith("KeyError") and b"in recurse" in words, words)


def test_warnings_reach_the_terminal_once(build):
    script = 'printf "first\\033[2J\\n%s remedy\\nunfinished" "$0" > "$DILOCO_RUN/logs/warnings.txt"; exec sleep 60'
    with Run(build, manifest(TEXT, learners={"replicas": 1}), ["--", "sh", "-c", script, "long " * 80]) as run:
        wait(lambda: "remedy" in run.text(), 30, "the end of the long warning")
        shown = "".join(event["text"] for event in run.events() if event["event"] == "warning")
        check(shown == "first [2J" + "long " * 80 + " remedy", shown)
        check("warning: first" in run.text(), run.text())


def test_a_resumed_run_forgets_what_its_learners_have_written(build):
    """Otherwise it would repeat old warnings, and a learner would take an older model for the saved result."""
    names = ("warnings.txt", "files.txt", "saves.txt")
    script = 'cd "$DILOCO_RUN/logs"; echo "found:" $(ls "$@") >> ../../found; touch "$@"; exec sleep 60'
    with Run(build, manifest(TEXT, learners={"replicas": 1}), ["--", "sh", "-c", script, "sh", *names]) as run:
        wait(lambda: all((run.folder / "run/logs" / name).exists() for name in names), 30, "the files")
        run.process.kill()
        wait(lambda: not run.pids(), 10, "the end of all processes")
        resume(run)
        wait(lambda: (run.folder / "found").read_text().count("\n") == 2, 30, "the second start")
        check((found := (run.folder / "found").read_text()) == "found:\n" * 2, found)


def test_later_output_does_not_hide_the_exception(build):
    script = "import atexit, diloco; atexit.register(print, 'a library cleans up'); raise OSError('first\\nsecond')"
    with Run(build, own_job(**ENDLESS), ["--", "env", f"PYTHONPATH={PACKAGE}", sys.executable, "-c", script]) as run:
        run.exit(90, 1)
        outcome = run.status()["outcome"]
        check(outcome["error"].endswith(": OSError: first second"), outcome)
        check(outcome["output"].startswith("Traceback") and outcome["output"].endswith("first\nsecond"), outcome)


if __name__ == "__main__":
    main([value for name, value in list(globals().items()) if name.startswith("test_")])
