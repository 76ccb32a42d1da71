#!/usr/bin/env python3
"""The dashboard of a run: its history shows who was lost and who came, also after a restart of the syncer and when the
run is over; and nobody sees it without a token."""
import json
import pathlib
import re
import shutil
import subprocess
import sys
import urllib.error
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import TEXT, check, main, manifest, stretched  # noqa: E402
from test_run import ENDLESS, PACED, STOPPED, Run, wait  # noqa: E402

ADDRESS = re.compile(r"dashboard: (http://127\.0\.0\.1:\d+)/#token=(\S+)")


class Page:
    """What a browser would ask, with the address that a program has printed."""

    def __init__(self, text):
        self.base, self.token = ADDRESS.search(text).groups()

    def get(self, path, token=None):
        """Returns the status and the text. `token` "": none is shown."""
        token = self.token if token is None else token
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        try:
            with urllib.request.urlopen(urllib.request.Request(self.base + path, headers=headers),
                                        timeout=stretched(10)) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def history(self, query=""):
        status, text = self.get("/history" + query)
        check(status == 200, f"{status}: {text}")
        return json.loads(text)

    def learner(self, number):
        """The learner's part of the history, or None."""
        return next((one for one in self.history()["learners"] if one["learner"] == number), None)

    def keeps_strangers_out(self):
        for token in ("", "wrong", self.token[:-1] + ("0" if self.token[-1] != "0" else "1")):
            for path in ("/history", "/history?after=1"):
                status, text = self.get(path, token)
                check(status == 401 and "learner" not in text and "loss" not in text, f"{status} with {token!r}: {text}")
        status, text = self.get("/", "")
        check(status == 200 and "<!doctype html>" in text.lower(), "the page needs a token, or is none")


def states(learner):
    return learner["spans"]["state"] if learner else []


def shows_the_loss(learner):
    """Trained, was gone for a while, and trains again."""
    found = states(learner)
    return "lost" in found and "training" in found[:found.index("lost")] and found[-1] == "training"


def test_history_shows_the_lost_and_the_newcomer(build):
    slow = ["--learner-arg", "--step-seconds", "--learner-arg", "0.1"]  # The case mostly waits for timers.
    with Run(build, manifest(TEXT, **ENDLESS), slow) as run:
        wait(lambda: ADDRESS.search(run.text()), 30, "the page's address")
        page = Page(run.text())
        page.keeps_strangers_out()
        run.training(2)
        wait(lambda: "training" in states(page.learner(1)), 30, "learner 1 in the history")
        run.ask("kill", "run", "learner", "1")
        wait(lambda: shows_the_loss(page.learner(1)), 60, "the gap of learner 1")
        run.ask("scale", "run", "3")
        wait(lambda: "training" in states(page.learner(2)), 60, "the newcomer in the history")
        before = page.history()
        saved = run.dir / "state/shard-0/history.json"
        wait(lambda: json.loads(saved.read_text())["now"] > before["now"], 30, "the saved history")
        run.ask("kill", "run", "syncer", "0")
        wait(lambda: any(event["kind"] == "restart" for event in page.history()["events"]), 60, "the syncer's restart")
        run.training(3, 60)
        wait(lambda: shows_the_loss(page.learner(1)), 60, "learner 1 to train again in the history")
        after = page.history()
        check(after["begun"] == before["begun"], "the history began anew")
        check(shows_the_loss(page.learner(1)) and states(page.learner(2))[0] == "joining", f"{after['learners']}")
        check(after["intervals"]["tokens"][-1] == max(after["intervals"]["tokens"]), "tokens were lost")
        recent = page.history(f"?after={after['now']}")
        check(recent["from"] and recent["from"] <= after["now"] and recent["learners"], "no recent part")
        run.ask("stop", "run")
        run.exit(60, STOPPED)
        shutil.rmtree(run.dir / "state")  # Large, and not needed for looking back.
        page_of_a_run_that_is_over(run)


def page_of_a_run_that_is_over(run):
    """`diloco dashboard` shows what the run has left; a second run beside it, too."""
    output = run.folder / "dashboard"
    with open(output, "wb") as out:
        dashboard = subprocess.Popen([run.diloco, "dashboard", "run", "run", "--no-open"], cwd=run.folder, stdout=out,
                                     stderr=out)
    try:
        wait(lambda: ADDRESS.search(output.read_text()), 30, "the dashboard's address")
        page = Page(output.read_text())
        page.keeps_strangers_out()
        history = page.history("?run=1")
        check(history["ended"] and history["from"] is None, "the run is not over")
        found = states(page.learner(1))
        check("lost" in found and found[-1] == "left", f"the loss or the end is forgotten: {found}")
        check([one["run"] for one in json.loads(page.get("/runs")[1])["runs"]] == [0, 1], "not two runs")
        check(page.get("/history?run=2")[0] == 404, "there is a third run")
    finally:
        dashboard.terminate()
        dashboard.wait(stretched(10))
    check(dashboard.returncode == 0, f"diloco dashboard ended with {dashboard.returncode}")


def test_learners_are_shown_by_pool_and_site(build):
    """And the shares of their time are no more than all of it, in any interval."""
    pools = [{"name": "reserved", "replicas": 1, "site": "north"}, {"name": "spot", "replicas": 1}]
    with Run(build, manifest(TEXT, **{**ENDLESS, "learners": {"max": 4, "pools": pools}}), PACED) as run:
        wait(lambda: ADDRESS.search(run.text()), 30, "the page's address")
        page = Page(run.text())
        run.training(2)
        wait(lambda: sum(one is not None for one in page.history()["intervals"]["goodput"]) > 3, 60, "some intervals")
        history = page.history()
        wanted = {0: ("reserved", "north"), 1: ("spot", None)}
        places = {one["learner"]: (one["pool"], one["site"]) for one in history["learners"]}
        check(places == wanted, f"in the history: {places}")
        status = json.loads(run.ask("status", "run", "--json"))
        places = {one["learner"]: (one["pool"], one["site"]) for one in status["learners"]}
        check(places == wanted, f"in the status: {places}")
        check("reserved, north" in run.ask("status", "run"), "people do not see it")
        shares = list(zip(*(history["intervals"][name] for name in ("goodput", "waitMerges", "waitOthers", "absent"))))
        known = [sum(shares) for shares in shares if None not in shares]
        check(len(known) > 3 and max(known) < 1.001, f"shares of an interval: {shares}")


def test_the_bill_is_the_sum_over_the_shards(build):
    pools = [{"name": "a", "replicas": 1, "site": "north"}, {"name": "b", "replicas": 1, "site": "south"}]
    with Run(build, manifest(TEXT, **{**ENDLESS, "learners": {"pools": pools}, "syncer": {"shards": 2}}), PACED) as run:
        run.training(2)
        first = Page(run.text())
        wait(lambda: len(first.history()["sites"]) == 2, 60, "both sites")
        output = run.folder / "dashboard"
        with open(output, "w") as out:
            dashboard = subprocess.Popen([run.diloco, "dashboard", "run", "--no-open"], cwd=run.folder, stdout=out,
                                         stderr=subprocess.STDOUT)
        try:
            wait(lambda: ADDRESS.search(output.read_text()), 30, "the dashboard's address")
            page = Page(output.read_text())

            def has_both_shards():
                history = page.history()
                own, whole = (sum(site["bytesOut"] for site in history.get(key, [])) for key in ("sites", "jobSites"))
                return whole > 1.2 * own and all(site["billedBytesPerHour"] > 0 for site in history["jobSites"])

            wait(has_both_shards, 60, "the sums")
            check("jobSites" not in first.history(), "a shard claims to know the job's bill")
        finally:
            dashboard.terminate()
            dashboard.wait()


if __name__ == "__main__":
    main([test_history_shows_the_lost_and_the_newcomer, test_learners_are_shown_by_pool_and_site,
          test_the_bill_is_the_sum_over_the_shards])
