"""A sample of tests/integration/test_views.py with the real operator: one job is degraded, fails and is stopped, and
each time all views agree. Its script's warnings reach the owner."""

import json
import pathlib
import sys
import tempfile

INTEGRATION = pathlib.Path(__file__).resolve().parents[1] / "integration"
sys.path[:0] = [str(pathlib.Path(__file__).resolve().parent), str(INTEGRATION)]
from lib import kube, stock_image, views
from lib.browser import Browser
from lib.kube import Namespace, Release, check, wait
from test_commands import JOB, Owner
from test_firewall import DILOCO, IMAGE


def check_views(me, browser):
    status = me.namespace.job(JOB)["status"]
    record = status["outcome"]
    views.check_conditions(status)
    views.check_commands(lambda *words: me.call(" ".join(words))[1], record)
    with views.dashboard([DILOCO, "dashboard", f"ddj/{JOB}", "-n", me.namespace.name]) as address:
        check(views.fetch(address, "history")["outcome"] == record, f"the dashboard does not have {record}")
        page = browser.open(address)
        views.check_page(page, record)
        browser.close(page)
    return record


def go_through_the_outcomes(me, browser):
    def outcome():
        return me.namespace.job(JOB).get("status", {}).get("outcome", {})

    (me.folder / "train.py").write_text((INTEGRATION / "lib/warner.py").read_text())
    # Python may load a sanitized library.
    sanitizer = {"name": "ASAN_OPTIONS", "value": "verify_asan_link_order=0:detect_leaks=0"}
    pool = {"name": "p", "replicas": 1, "template": {"spec": {"containers": [{"name": "learner", "env": [sanitizer]}]}}}
    job = kube.job("mine", replicas=1, pools=[pool], training={"tokenBudget": 10**12})
    (me.folder / "job.yaml").write_text(json.dumps(job))
    with me.started("submit", "job.yaml", "--image", IMAGE, "--", "python3", "train.py", "crash") as submit:
        wait("the warnings", 120, lambda: "warning: step 1 is slow" in submit.said())
        wait("the crashes", 180, lambda: outcome().get("degraded") and "raise KeyError" in outcome()["output"])
        wait("the trouble in the terminal", 60, lambda: f"{outcome()['reason']}: " in submit.said())
        check(submit.said().count("warning: this comes before the join") == 1, submit.said())
    # The kubelet collects dead containers once a minute, and can remove one before it has reported its end.
    lost = wait("a crash that the kubelet explains", 120,
                lambda: next((one for one in outcome()["lost"] if "gives no reason" not in one["cause"]), None))
    check(lost["node"] and "KeyError: 'labels'" in lost["cause"], lost)
    views.shows("status", me.call("status")[1], "Degraded", lost["node"], lost["cause"], "step 1 is slow")
    events = [text for reason, text, _ in me.namespace.events(JOB) if reason == "LearnerWarning"]
    check(sorted(events) == ["step 1 is slow", "this comes before the join"], events)

    code, said = me.call("submit --keep-code -- python3 train.py usage")
    wait("the last status", 60, lambda: outcome()["atRest"] and not me.namespace.learners(JOB))
    record = check_views(me, browser)
    check(code == 1 and record["reason"] == "BadInput" and "no such option" in record["output"], record)
    check(sum("no such option" in one["cause"] for one in record["lost"]) == 1, record["lost"])
    views.shows("submit", said, "Failed", *views.cause(record))

    me.resume("--keep-code -- python3 train.py healthy", lambda: "healthy" in views.warnings(outcome()))
    me.expect("stop", 0, "stopping")
    wait("the stop", 120, lambda: outcome()["atRest"])
    check(check_views(me, browser)["reason"] == "StopRequested", outcome())


def all_views_agree():
    stock_image.make(IMAGE, DILOCO.with_name("diloco-worker"))
    with Release.serving("views"), Namespace("views", text=False) as namespace, Browser() as browser:
        with tempfile.TemporaryDirectory() as name:
            go_through_the_outcomes(Owner(namespace, pathlib.Path(name, "me")), browser)


if __name__ == "__main__":
    if not kube.OWN_CLUSTER:
        sys.exit("this scenario needs the test cluster on this machine, for its image")
    kube.main(all_views_agree)
