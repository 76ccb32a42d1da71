#!/usr/bin/env python3
"""`diloco run` shows the warnings that a custom trainer leaves in the run's folder."""
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, check, main, manifest
from test_run import Run, wait


def test_warnings_reach_the_terminal_once(build):
    script = 'printf "first\\033[2J\\n%s remedy\\nunfinished" "$0" > "$DILOCO_RUN/logs/warnings.txt"; exec sleep 60'
    with Run(build, manifest(TEXT, learners={"replicas": 1}), ["--", "sh", "-c", script, "long " * 80]) as run:
        wait(lambda: "remedy" in run.text(), 30, "the end of the long warning")
        shown = "".join(event["text"] for event in run.events() if event["event"] == "warning")
        check(shown == "first [2J" + "long " * 80 + " remedy", shown)
        check("warning: first" in run.text(), run.text())


if __name__ == "__main__":
    main([test_warnings_reach_the_terminal_once])
