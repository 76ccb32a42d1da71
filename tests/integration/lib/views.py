"""Checks that the views of a job show its record of the outcome. It serves local runs, a mock API server and the real
cluster alike."""

import contextlib
import json
import re
import subprocess
import urllib.request

from lib.ensemble import check, stretched

# The page is unhidden when its first answer arrives, and filled in with the next frame.
READY = "!document.getElementById('page').hidden && document.getElementById('job').textContent !== ''"


def squeezed(text):
    """Views wrap their lines, and Markdown escapes its own characters."""
    return re.sub(r"[\s\\]+", "", text)


def shows(view, text, *parts):
    missing = [part for part in parts if squeezed(part) not in squeezed(text)]
    check(not missing and "\033" not in text, f"{view} lacks {missing}:\n{text}")


def title(record):
    return "Degraded" if record["degraded"] else record["phase"]


def cause(record):
    message = record["message"].removeprefix(f"{record['reason']}: ")
    return [record["reason"], message, record["error"], *record["output"].splitlines()]


def warnings(record):
    return [f'site {one["site"]} says: "{one["text"]}"' if "site" in one else one["text"] for one in record["warnings"]]


@contextlib.contextmanager
def dashboard(command, **options):
    """Yields the address of the dashboard that this command serves."""
    with subprocess.Popen([*command, "--no-open"], stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield re.search(r"http://\S+", process.stdout.readline()).group()
        finally:
            process.terminate()


def fetch(address, path):
    base, _, token = address.partition("#token=")
    request = urllib.request.Request(base + path, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=stretched(60)) as answer:
        return json.load(answer)


def check_commands(ask, record):
    """`ask(command, *options)` returns what that command prints about the job, whose record does not change."""
    check(json.loads(ask("status", "--json"))["outcome"] == record, f"status --json does not have {record}")
    losses = [f"learner {one['learner']} on {one['node']}" for one in record["lost"][-5:]]
    losses += [one["cause"] for one in record["lost"][-5:]]
    restarts = [f"restarts: {record['restarts']}"] if record["restarts"] else []
    is_good_end = record["atRest"] and not record["failed"]
    story = [title(record), *([] if is_good_end else cause(record)), *warnings(record), *losses, *restarts]
    shows("status", ask("status"), *story)
    if record["atRest"] and record["phase"] != "Suspended":
        shows("top", ask("top"), *story, *cause(record))


def check_conditions(status):
    record = status["outcome"]
    kind = "Succeeded" if record["phase"] == "Stopped" else title(record)
    true = {one["type"]: one for one in status["conditions"] if one["status"] == "True"}
    check(set(true) - {"Ready", "Progressing"} == {kind}, f"{record} with the conditions {true}")
    check((status["phase"], true[kind]["reason"]) == (record["phase"], record["reason"]), f"{record} with {true}")
    check(kind == "Suspended" or true[kind]["message"] == record["message"], f"{record} with {true[kind]}")
    check(status["learners"]["restarts"] == record["restarts"], f"{record} with {status['learners']}")


def check_page(page, record):
    """`page` is the dashboard in a browser."""
    page.wait(READY, 60, "the page")
    text, is_bare = page.value("[byId('page').innerText, byId('page').className === 'bare']")
    shows("the page", text, title(record), *(cause(record) if record["failed"] or record["degraded"] else []))
    looks_failed = page.value("byId('heard').className === 'failed' && !byId('outcome').hidden")
    check(looks_failed == record["failed"], f"the page of {record}:\n{text}")
    check(record["phase"] == "Succeeded" or page.value("byId('heard').textContent") != "finished", text)
    if not is_bare:
        losses = [one[key] for one in record["lost"] for key in ("node", "cause")]
        shows("the page", text, *losses, *(one["text"] for one in record["warnings"]))
