#!/usr/bin/env python3
"""Sites follow a job through stops, edits and their own absence, both under `diloco join` and behind a relay."""
import json
import os
import pathlib
import re
import signal
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
from lib.ensemble import check, main, merge, wait  # noqa: E402
from lib.sites import Home  # noqa: E402
from test_sites import PROGRAM, REFUSED, free_address, get, job  # noqa: E402

UNREACHABLE, STOPPED = 4, 5


def stop(home):
    home.ask("stop", "run")
    home.await_exit("run", STOPPED)


def resume(home, **training):
    edited = json.loads(home.read("job.json"))
    merge(edited["spec"]["training"], training)
    (home.folder / "job.json").write_text(json.dumps(edited))
    home.run("--resume", "run", "job.json", *home.paced)


def start_relay(home, site):
    """Returns a function that reads its status, as the operator of a second cluster does."""
    (home.folder / "secret").mkdir()
    for key, value in json.loads(home.read(f"{site}.invitation"))["stringData"].items():
        (home.folder / "secret" / key).write_text(value)
    address = free_address()
    home.start("relay", [f"{home.diloco}-relay", "secret", address])
    return lambda: json.loads(get(address, "/status")[1])


def rate_of(manifest):
    return json.loads(manifest)["spec"]["training"]["innerOptimizer"]["learningRate"]


def test_sites_follow_a_stop_and_an_edit(build):
    with Home(build, job()) as home:
        home.listen()
        home.invite("lab", "--learners", 3)
        home.invite("cluster")
        relay = start_relay(home, "cluster")
        home.join("lab")
        home.await_merge(500)
        home.join("lab", "--wait", "1s", name="impatient")
        home.await_merge(501)
        wait(lambda: relay()["relay"]["home"] == "connected", 30, "the relay")

        stop(home)
        home.await_exit("impatient", STOPPED, "was stopped by its owner")
        wait(lambda: relay()["relay"]["stopped"], 30, "the relay to learn of the stop")
        check(not relay().get("result"), f"the second cluster would end its job: {relay().get('result')}")
        home.join("lab", name="early")
        wait(lambda: re.search("waiting up to .* unreachable .*--url", home.read("early.out")), 30, "a warning")

        resume(home, innerOptimizer={"learningRate": 0.0001})
        wait(lambda: home.status()["remote"] == 2, 60, "both machines")
        for number in (500, 501):
            home.await_merge(number)
        wait(lambda: relay()["relay"]["home"] == "connected", 30, "the relay's return")
        rates = [rate_of(text) for text in (home.read("lab/job.json"), home.read("early/job.json"),
                                            relay()["relay"]["manifest"])]
        check(rates == [0.0001] * 3, f"learners would start with the rates {rates}")

        stop(home)
        resume(home, data={"revision": 2})
        for name in ("lab", "early"):
            home.await_exit(name, REFUSED, "ask the job's owner for the new data and a new invitation")
        wait(lambda: relay()["relay"]["home"] == "refused", 30, "the relay's refusal")
        check("revision 2" in relay()["relay"]["error"], relay()["relay"]["error"])


def test_a_site_without_the_program_does_not_found_the_job(build):
    """Its owner forgot to name the program, and the manifest happens to have data for the built-in trainer."""
    with Home(build, job(replicas=0)) as home:
        home.listen("--", *PROGRAM)
        home.invite("lab", "--learners", 2)
        home.join("lab", name="forgetful")
        wait(lambda: "has its own training program" in home.read("forgetful/logs/learner-500.log"), 60, "the advice")
        home.join("lab", "--", *PROGRAM)
        home.await_merge(501)
        home.await_exit("forgetful", REFUSED, "tensor")
        home.finish("lab")


def test_a_site_hears_of_the_end_from_its_learner(build):
    with Home(build, job()) as home:
        home.listen()
        home.invite("lab")
        site = home.join("lab")
        home.await_merge(500)
        site.send_signal(signal.SIGSTOP)  # It misses every status from here on, but its learner trains.
        try:
            home.finish()
        finally:
            site.send_signal(signal.SIGCONT)
        home.await_exit("lab", 0, "has finished")
        home.join("lab", "--wait", "0s")  # The folder's result says nothing about a later join.
        home.await_exit("lab", UNREACHABLE, "is unreachable")


def signal_machine(home, name, number):
    pid = home.processes[name].pid
    for one in (pid, *map(int, pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split())):
        os.kill(one, number)


def displace(home, site):
    """A restart of the syncer forgets the sleeping laptop's lease, as 45 seconds would."""
    home.join(site, name="laptop")
    home.await_merge(500)
    signal_machine(home, "laptop", signal.SIGSTOP)
    try:
        home.ask("kill", "run", "syncer", 0)
        wait(lambda: home.status()["epoch"] == 2, 60, "the restart of the syncer")
        home.join(site, name="desktop")
        home.await_merge(500)
    finally:
        signal_machine(home, "laptop", signal.SIGCONT)


def test_a_machine_that_slept_gets_other_ids(build):
    with Home(build, job()) as home:
        home.listen()
        home.invite("lab", "--learners", 4)
        displace(home, "lab")
        home.await_merge(501)
        home.await_merge(500)
        check("started again" not in home.read("desktop.out"), "the other machine was disturbed")
        home.finish("laptop", "desktop")


def test_a_machine_that_slept_waits_for_a_free_id(build):
    with Home(build, job()) as home:
        home.listen()
        home.invite("lab")
        displace(home, "lab")
        wait(lambda: re.search("waiting up to .* the invitation is full", home.read("laptop.out")), 60, "a warning")
        home.processes["desktop"].terminate()
        home.await_exit("desktop", STOPPED, "has left")
        home.await_merge(500)
        home.finish("laptop")


if __name__ == "__main__":
    main([test_sites_follow_a_stop_and_an_edit, test_a_machine_that_slept_gets_other_ids,
          test_a_machine_that_slept_waits_for_a_free_id, test_a_site_without_the_program_does_not_found_the_job,
          test_a_site_hears_of_the_end_from_its_learner])
