#!/usr/bin/env python3
"""Every command finds a local run by every kind of name, and the commands that messages suggest work as printed."""
import contextlib
import re
import shlex
import signal
import subprocess

from lib.ensemble import TEXT, check, main, manifest, stretched
from test_run import ENDLESS, PACED, STOPPED, Run, wait

NAME = "my run"
# RUN stands for the name, and NEW for a word of each call's own.
RUNNING = ["status RUN", "logs RUN --no-follow", "scale RUN 2", "kill RUN learner 0 CONT", "token RUN --learner 7",
           "ban RUN 7", "checkpoint RUN --name NEW", "export RUN --out NEW", "invitations RUN",
           "invite RUN --site NEW --url https://127.0.0.1:1", "vouch RUN NEW", "revoke RUN NEW",
           "chaos RUN --for 1s --mtbi 1h --beside RUN"]
AT_REST = ["top RUN", "generate RUN --tokens 3", "replay RUN --verify-only", "sim RUN",
           "sim RUN --mtbi 8h --learners 2", "checkpoint RUN --list", "rollback RUN --list"]
BELOW = {"run", "stop", "dashboard"}
WITHOUT_A_RUN = {"submit", "check", "selftest", "join", "version"}


@contextlib.contextmanager
def started(run, *arguments):
    with run.output.open("w") as out, subprocess.Popen([run.diloco, *arguments], cwd=run.folder, stdout=out, stderr=out,
                                                       stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)


def suggested(text, command):
    return shlex.split(re.search(rf"diloco ({command} [^`\n]*)", text)[1])


def test_each_command_takes_each_name(build):
    run = Run(build, manifest(TEXT, syncer={"keepPushes": True}, **ENDLESS),
              [*PACED, "--dir", f"runs/{NAME}", "--listen", "127.0.0.1:0"])
    run.dir = run.folder / "runs" / NAME
    (run.folder / "run").symlink_to(run.dir)
    names = [NAME, f"runs/{NAME}", f"./runs/{NAME}/", str(run.dir), "run"]

    def call_all(lines):
        for number, name in enumerate(names):
            for line in lines:
                run.ask(*({"RUN": name, "NEW": f"new{number}"}.get(word, word) for word in line.split()))

    with run:
        listed = set(re.findall(r"^  diloco (\w+)", run.ask("help"), re.MULTILINE))
        check(listed == {line.split()[0] for line in RUNNING + AT_REST} | BELOW | WITHOUT_A_RUN, listed)
        wait(lambda: run.status()["tokens"] > 20_000, 60, "training")
        call_all(RUNNING)
        run.ask(*suggested(run.ask("rollback", NAME, code=2), "stop"))
        run.exit(60, code=STOPPED)
        call_all(AT_REST)
        run.ask(*suggested((run.dir / "report.md").read_text(), "generate"))
        refusal = run.ask("rollback", NAME, "--checkpoint", "absent", code=2).splitlines()[-1]
        check("new0" in run.ask(*suggested(refusal, "checkpoint")), refusal)
        run.ask("export", NAME, "--checkpoint", "new0", "--out", "early")
        for name in names:
            with started(run, "dashboard", name, "--no-open"):
                wait(lambda: "#token=" in run.text(), 30, "the dashboard")
            resume = suggested(run.ask("rollback", name, "--checkpoint", "new0"), "run")
            run.ask("export", name, "--out", "back")
            early, back = ((run.folder / one / "model.safetensors").read_bytes()[-4096:] for one in ("early", "back"))
            check(early == back, f"{name}: the weights are not the checkpoint's")
            with started(run, *(resume if name == str(run.dir) else ["run", "--resume", name]), *PACED) as process:
                run.training(2)
                run.ask("stop", name)
                check(process.wait(stretched(60)) == STOPPED, run.text())


if __name__ == "__main__":
    main([test_each_command_takes_each_name])
