"""Runs diloco-agent as a pod would: orders arrive in a file that is replaced, and its state is read over HTTP."""
import contextlib
import itertools
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import urllib.request

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from lib.ensemble import check, main, wait

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Logs its start and each SIGTERM, which it ignores, and has a child in another session, as torchrun does.
STUBBORN = """
import os, signal, subprocess, time
signal.signal(signal.SIGTERM, lambda *_: os.write(1, b"term\\n"))
child = subprocess.Popen(["sleep", "600"], start_new_session=True)
print("start", os.environ["SIZE"], os.getpid(), child.pid, flush=True)
time.sleep(600)
"""
# Needs a while to leave after SIGTERM, and a second one would end it at once.
ORDERLY = """
import os, pathlib, signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
if sys.argv[1] == "registered":
    pathlib.Path(os.environ["DILOCO_TRAINERS_DIR"], str(os.getpid())).touch()
print("start", flush=True)
signal.sigwait({signal.SIGTERM})
signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
time.sleep(0.4)
print("left", flush=True)
"""
WRAPPERS = (
    ('cd . && "$@"; exit', "registered"),
    ('cd . && "$@"; exit', "unregistered"),
    ('"$@" | cat', "registered"),
    ("trap : TERM; \"$@\"; sleep 600", "registered"),
    ("\"$@\" & trap 'sleep 0.1; kill $!' TERM; wait; wait", "registered"),
    ("\"$@\" & trap 'sleep 0.1; kill $!' TERM; wait; wait", "unregistered"),
)


class Pod:
    def __init__(self, folder):
        self.folder = folder
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]

    def order(self, text):
        (self.folder / "next").write_text(text)
        (self.folder / "next").replace(self.folder / "order")

    def ask(self, path="status"):
        with contextlib.suppress(OSError), DIRECT.open(f"http://127.0.0.1:{self.port}/{path}", timeout=10) as answer:
            return answer.read().decode()
        return None

    def reaches(self, state):
        wait(lambda: self.ask() == f"pod {state}", 30, state)

    def lines(self):
        return [line.split() for line in (self.folder / "log").read_text().splitlines()]


@contextlib.contextmanager
def running(build, *command, linger=600, is_elastic=True):
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as name:
        pod = Pod(pathlib.Path(name))
        subprocess.run([f"{build}/tools/diloco-agent", "install", pod.folder / "agent"], check=True)
        pod.order("run 1")
        mode = ["run", pod.folder / "order", str(pod.port), str(linger)] if is_elastic else ["supervise"]
        with (pod.folder / "log").open("w") as log:
            pod.agent = subprocess.Popen(
                [pod.folder / "agent", *mode, *command],
                stdout=log, env=os.environ | {"DILOCO_UID": "pod", "SIZE": "4"})
        try:
            yield pod
        finally:
            pod.order("stop 99 0")
            pod.agent.terminate()
            pod.agent.wait(30)


def test_a_resize_leaves_no_process_and_starts_with_the_new_size(build):
    with running(build, sys.executable, "-c", STUBBORN) as pod, contextlib.ExitStack() as idlers:
        first = wait(pod.lines, 30, "the first start")[0]
        for _ in range(20):
            idlers.enter_context(socket.create_connection(("127.0.0.1", pod.port)))
        check(pod.ask("exit") == "pod 1 running", "idle connections or a dismissal disturbed the agent")
        pod.order("stop 1 1")
        pod.reaches("1 idle")
        check(not any(os.path.exists(f"/proc/{pid}") for pid in first[2:]), f"processes are left of {first}")
        pod.order("run 2 SIZE=3")
        pod.reaches("2 running")
        second = wait(lambda: [line for line in pod.lines()[1:] if line[0] == "start"], 30, "the second start")[0]
        check((first[1], second[1]) == ("4", "3"), f"sizes: {pod.lines()}")


def test_the_trainer_gets_one_sigterm(build):
    with running(build, sys.executable, "-c", STUBBORN) as pod:
        wait(pod.lines, 30, "the start")
        pod.order("stop 1 600")
        wait(lambda: ["term"] in pod.lines(), 30, "SIGTERM")
        pod.agent.terminate()
        for _ in range(3):
            pod.reaches("1 running")
        check(pod.lines().count(["term"]) == 1, f"signals: {pod.lines()}")


def test_a_notice_reaches_the_trainer_once_behind_a_shell(build):
    for is_resize, (wrapper, kind) in itertools.product((False, True), WRAPPERS):
        command = ["sh", "-c", wrapper, "sh", sys.executable, "-c", ORDERLY, kind]
        with running(build, *command, is_elastic=is_resize) as pod:
            wait(pod.lines, 30, "the start")
            if is_resize:
                pod.order("stop 1 600")
                pod.reaches("1 idle")
            else:
                pod.agent.terminate()
                pod.agent.wait(30)
            check(pod.lines() == [["start"], ["left"]], f"{wrapper}, {kind}, resize: {is_resize}: {pod.lines()}")


def test_the_pod_ends_with_the_trainers_code(build):
    with running(build, "sh", "-c", "exit 3") as pod:
        pod.reaches("1 ended")
        pod.ask("exit")
        check(pod.agent.wait(30) == 3, "a dismissed agent lost the code")
    with running(build, "sh", "-c", "exit 3", is_elastic=False) as pod:
        check(pod.agent.wait(30) == 3, "an agent without orders lost the code")
    with running(build, "sh", "-c", "kill -SEGV $$", linger=0) as pod:
        check(pod.agent.wait(30) == 139, "an agent without an operator lost the signal")
    with running(build, "/missing", linger=0) as pod:
        check(pod.agent.wait(30) == 127, "a missing command")
    with running(build, "sleep", "600") as pod:
        pod.reaches("1 running")
        pod.agent.terminate()
        check(pod.agent.wait(30) == 143, "a deleted pod")


def test_a_trainer_that_lost_its_peer_can_start_again(build):
    with running(build, "sh", "-c", 'echo "$SIZE"; exit 1') as pod:
        pod.reaches("1 ended")
        pod.order("stop 1 15")
        pod.reaches("1 idle")
        pod.ask("exit")
        pod.order("run 2 SIZE=2")
        pod.reaches("2 ended")
        check(pod.lines() == [["4"], ["2"]], f"starts: {pod.lines()}")


TESTS = [value for name, value in list(globals().items()) if name.startswith("test_")]
if __name__ == "__main__":
    main(TESTS)
