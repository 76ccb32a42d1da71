#!/usr/bin/env python3
"""The dashboard of a job in a real browser: what it shows, to whom, and what it does when the syncer is away. Chromium
is a Debian package; tests/deps.sh installs it."""
import collections
import contextlib
import pathlib
import signal
import sys
import time
import urllib.parse

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib import made_up_history as made_up  # noqa: E402
from lib import views  # noqa: E402
from lib.browser import Browser  # noqa: E402
from lib.ensemble import TEXT, Ensemble, check, main, manifest  # noqa: E402
from lib.views import READY  # noqa: E402

PACED = ("--step-seconds", "0.05")  # Learners that leave room for the browser.
Served = collections.namedtuple("Served", "address")

# What the row of a learner looks like at a time: the colour near the upper edge of its bar, which a gap leaves empty.
COLOUR = """(() => {
  const chart = charts[0], row = chart.rows.find(row => row.learner.learner === %d), ratio = devicePixelRatio;
  if (!row) return "no such row";
  const point = [chart.across.at(%f), chart.top + row.y + row.size / 2 - 5].map(place => Math.round(place * ratio));
  return [...chart.canvas.getContext("2d").getImageData(...point, 1, 1).data].join();
})()"""


@contextlib.contextmanager
def opened(server, token=made_up.TOKEN, troubles_expected=False, **options):
    """The page in a window of its own. Whatever a test does, the page asks no other host and leaves no error in the
    console."""
    page = BROWSER.open(f"{server.address}#token={token}", **options)
    try:
        yield page
        hosts = {urllib.parse.urlsplit(address).netloc for address in page.requests if not address.startswith("data:")}
        check(hosts == {urllib.parse.urlsplit(server.address).netloc}, f"the page asked {hosts}")
        check(troubles_expected or not page.troubles, f"in the console: {page.troubles}")
    finally:
        BROWSER.close(page)


def test_a_real_run_shows_who_was_lost_and_who_came(build):
    """Both are on the page soon after the syncer knows of them; the benchmark of the page says how soon."""
    states = "Object.fromEntries(state.history.learners.map(one => [one.learner, one.spans.state]))"
    job = manifest(TEXT, training={"tokenBudget": 10**12}, learners={"replicas": 3})
    with Ensemble(build, job) as ensemble:
        ensemble.start_syncers()
        for learner in range(3):
            ensemble.start_learner(learner, extra=PACED)
        with opened(Served(f"http://{ensemble.addresses[0]}/"), token=ensemble.token) as page:
            page.wait(f"Object.values({states}).filter(spans => spans.at(-1) === 'training').length === 3", 40, "three that train")
            ensemble.signal("learner-1", signal.SIGKILL)
            ensemble.start_learner(3, extra=PACED)
            page.wait(f"{states}[1].at(-1) === 'lost'", 20, "the gap of the one that was killed")
            page.wait(f"{states}[3]?.at(-1) === 'training'", 20, "the newcomer")
            page.wait("charts[0].rows.length === 4", 10, "four rows")
            seen = page.value(states)
            check(all("lost" not in seen[learner] for learner in ("0", "2")), f"the others should have gone on: {seen}")
            page.wait(r"/^[1-9]\d* %$/.test(byId('merged').innerText) && byId('merged-note').innerText.includes('lowest')", 20,
                      "the merged share")


def test_a_page_of_several_syncers_says_whose_rounds_it_shows(build):
    """A syncer knows all learners, and the rounds of its own fragments."""
    job = manifest(TEXT, training={"tokenBudget": 10**12}, learners={"replicas": 2}, syncer={"shards": 2})
    with Ensemble(build, job) as ensemble:
        ensemble.start_syncers()
        for learner in range(2):
            ensemble.start_learner(learner, extra=PACED)
        for shard, address in enumerate(ensemble.addresses):
            with opened(Served(f"http://{address}/"), token=ensemble.token) as page:
                page.wait(f"{READY} && state.history.recentRounds.round.length > 5", 60, "some rounds")
                said = page.value("document.getElementById('shards').innerText")
                check("2 syncers" in said and f"those of syncer {shard}" in said, f"syncer {shard} says: {said}")
                shown = set(page.value("state.history.recentRounds.fragment"))
                own = {fragment["fragment"] for fragment in ensemble.status(shard)["fragments"]}
                check(shown and shown <= own, f"fragments {shown}, but syncer {shard} has {own}")
                check(page.value("state.history.learners.length") == 2, "a page has all learners")


def test_a_failure_is_a_gap_in_one_row_and_a_newcomer_a_row(_build):
    history = made_up.make(learners=3, seconds=60, kills=0, late=0)
    with made_up.Server(history) as server, opened(server) as page:
        page.wait(READY, 20)
        bar = page.value(COLOUR % (1, history["now"] - 5))
        lost, now = history["now"], time.time() + 10
        newcomer = {**history["learners"][0], "learner": 3, "spans": {"from": [lost], "to": [None], "state": ["training"]}}
        spans = history["learners"][1]["spans"]
        spans["to"][-1] = lost
        for name, value in (("from", lost), ("to", None), ("state", "lost")):
            spans[name].append(value)
        server.runs = [{**history, "now": now, "learners": [*history["learners"], newcomer]}]
        page.wait("charts[0].rows.length === 4", 10, "a row for the newcomer")
        middle = (lost + now) / 2
        check(page.value(COLOUR % (1, middle)) != bar, "no gap in the row of the learner that was lost")
        check(page.value(COLOUR % (0, middle)) == bar, "the others' rows should go on")
        check(page.value(COLOUR % (3, middle)) == bar, "the newcomer should be there")
        check(page.value(COLOUR % (3, lost - 10)) != bar, "the newcomer was not there before")


def test_a_failed_job_says_why(_build):
    """Its syncer was only told to stop. The operator knows of learner 1, and only the syncer of learner 2."""
    history = changed(changed(made_up.make(learners=3, seconds=60, kills=0, late=0, ended=True), 1, "lost"), 2, "lost")
    record = {"phase": "Failed", "atRest": True, "failed": True, "degraded": False, "reason": "CrashLoop", "restarts": 6,
              "message": "CrashLoop", "error": "exit code 1: KeyError", "output": "  File <module>\nKeyError",
              "warnings": [{"text": "<b>run this</b>", "site": "north", "time": history["now"]}],
              "gpuHours": {"pools": [{"pool": "spot", "held": 9, "training": 7.5, "starting": 1, "lost": 0.25}]},
              "lost": [{"learner": 1, "time": history["now"], "node": "node-a", "cause": "OOMKilled"}]}
    with made_up.Server({**history, "result": "requested", "outcome": record}) as server, opened(server) as page:
        views.check_page(page, record)
        rows = page.value("[...byId('lost').rows].slice(1).map(row => [...row.cells].slice(1).map(cell => cell.innerText))")
        check(rows == [["1", "node-a", "OOMKilled"], ["2", "–", "learner 2: lost"]], rows)
        hours = page.value("byId('hours').innerText").split()[5:]
        check(hours == ["spot", "9.00", "7.50", "1.00", "0.25"], hours)
        check("site north says: <b>run" in page.value("byId('warning-list').innerText"), "a site's text is not marked")
        check(page.value("document.title").startswith("Failed"), "the tab does not say so")


def test_the_title_follows_the_job_in_a_background_tab(_build):
    history = made_up.make(learners=2, seconds=60, kills=0, late=0)
    history["tokenBudget"] = 4 * history["intervals"]["tokens"][-1]
    with made_up.Server(history) as server, opened(server, frame_delay_ms=10**9) as page:
        page.wait("document.title === '25 % demo'", 20)
        server.runs = [{**history, "now": history["now"] + 1, "ended": True, "result": "failed"}]
        page.wait("document.title === 'Failed: demo'", 20)


def test_the_learning_rate_lies_under_the_loss_if_it_is_known(_build):
    history = made_up.make(learners=2, seconds=60, kills=0, late=0)
    older = {**history, "intervals": {name: column for name, column in history["intervals"].items() if name != "learningRate"}}
    for served, is_shown in ((history, True), (older, False)):
        with made_up.Server(served) as server, opened(server) as page:
            page.wait(READY, 20)
            check(page.value("charts.slice(1, 3).map(chart => chart.title)") == ["Loss", "Learning rate"], "another order")
            check(page.value("charts[2].canvas.checkVisibility()") == is_shown, f"the chart should be shown: {is_shown}")


def changed(history, learner, state):
    """The same history, a second later, in which a learner has just got into another state."""
    now = history["now"] + 1
    learners = [dict(entry) for entry in history["learners"]]
    spans = {name: list(column) for name, column in learners[learner]["spans"].items()}
    spans["to"][-1] = now
    for name, value in (("from", now), ("to", None), ("state", state)):
        spans[name].append(value)
    learners[learner].update(state=state, spans=spans)
    event = {"time": now, "kind": "lost" if state == "lost" else "join", "learner": learner, "text": f"learner {learner}: {state}"}
    return {**history, "now": now, "learners": learners, "events": [*history["events"], event]}


def test_a_screen_reader_finds_every_chart_and_control(_build):
    """Each chart has its title as its name, and says in words what it shows. Tab leads to all that can be used."""
    history = made_up.make(learners=4, seconds=900, kills=0, late=0)
    with made_up.Server(changed(history, 2, "lost"), history) as server, opened(server) as page:
        page.wait(READY, 20)
        page.wait("charts.every(chart => chart.words.textContent !== '')", 10)
        nodes = page.accessible()
        named = {node["name"]: node for node in nodes if node["role"] == "slider"}
        titles = page.value("charts.map(chart => chart.title)")
        check(sorted(named) == sorted(titles) and len(titles) >= 8, f"charts {titles}, but a screen reader finds {sorted(named)}")
        check("3 of 4 learners train, learner 2 lost" in named["Learners"]["description"], f"told: {named['Learners']}")
        check("validation 1." in named["Loss"]["description"], f"told: {named['Loss']}")
        silent = [node for node in nodes if node["focusable"] and not node["name"] and node["role"] != "RootWebArea"]
        check(not silent, f"controls without a name: {silent}")
        wanted = page.value("""(window.places = [...document.querySelectorAll("button, input, select, summary, canvas, [tabindex]")]
                                 .filter(place => place.checkVisibility() && !place.closest("details:not([open]) > div"))).length""")
        reached = set()
        for _ in range(wanted):
            page.press("Tab")
            reached.add(page.value("places.indexOf(document.activeElement)"))
        check(reached == set(range(wanted)), f"Tab reaches {sorted(reached)} of {wanted}")


def test_a_screen_reader_is_told_of_losses_and_left_in_peace(_build):
    history = made_up.make(learners=4, seconds=60, kills=0, late=0)
    news, value = "document.getElementById('news').textContent", "document.activeElement.getAttribute('aria-valuetext')"
    with made_up.Server(history) as server, opened(server) as page:
        page.wait(READY, 20)
        page.value("charts[1].canvas.focus()")
        page.press("ArrowLeft")
        check(page.value(news) == "", "what was before the page was opened is no news")
        read = page.value(value)
        server.runs = [changed(history, 1, "lost")]
        page.wait(f"{news} === 'Learner 1 lost'", 10, "the news")
        for learner in (0, 2, 3):
            server.runs = [changed(server.runs[0], learner, "lost")]
            page.wait(f"state.history.learners[{learner}].state === 'lost'", 10)
        check(page.value(news) == "Learner 1 lost", f"what follows at once waits for one announcement, not: {page.value(news)}")
        check(page.value(value) == read, "a chart that is read should speak when a key moves it, and not with new data")


def test_a_wrong_token_shows_nothing_but_a_field_for_the_token(_build):
    with made_up.Server(made_up.make()) as server, opened(server, token="wrong", troubles_expected=True) as page:
        page.wait("document.getElementById('refusal').textContent !== ''", 20, "the refusal")
        shown = page.value("document.body.innerText")
        check("Token of the job" in shown and "learner" not in shown and "demo" not in shown, f"shown: {shown}")
        for letter in made_up.TOKEN:
            page.press(letter)
        page.press("Enter")
        page.wait(READY, 10, "the job, after the right token was typed")
        check(page.value("location.href") == server.address, "the token should have left the address bar")


def test_a_syncer_that_is_away_is_told_and_the_page_goes_on(_build):
    heard = "document.getElementById('heard').textContent"
    with made_up.Server(made_up.make()) as server, opened(server, troubles_expected=True) as page:
        page.wait(f"{heard} === 'live'", 20)
        server.away = True
        page.wait(f"{heard}.startsWith('not heard for')", 20)
        check(page.value("document.getElementById('job').textContent") == "demo", "what is known should stay")
        server.away = False
        page.wait(f"{heard} === 'live'", 20)


def test_runs_are_laid_over_each_other(_build):
    runs = [made_up.make(seconds=60, seed=seed) for seed in (1, 2)]
    with made_up.Server(*runs) as server, opened(server) as page:
        page.wait(READY, 20)
        legend = page.value("charts[1].legend.innerText")
        check("demo-1" in legend, f"the second run is not in the chart of the loss: {legend}")


def test_names_are_shown_as_text_and_keys_read_exact_values(_build):
    name = "<img src=x onerror=alert(1)>"
    history = made_up.make(learners=2, seconds=60, kills=0, late=0, job=name)
    history["learners"][0]["pool"] = history["events"][0]["text"] = name
    with made_up.Server(history) as server, opened(server, dark=True, width=390, phone=True) as page:
        page.wait(READY, 20)
        check(page.value("document.querySelectorAll('img').length") == 0, "a name became an element")
        check(page.value("document.documentElement.scrollWidth") <= 390, "the page is wider than a phone")
        page.value("charts[0].canvas.focus()")
        page.press("ArrowDown", "ArrowLeft")
        said = page.value("charts[0].canvas.getAttribute('aria-valuetext')")
        check(f"learner 0, {name}" in said and "training for" in said, f"the keys read: {said}")
        page.value("charts[1].canvas.focus()")
        page.press("ArrowLeft")
        said = page.value("charts[1].canvas.getAttribute('aria-valuetext')")
        check("validation" in said, f"the keys read: {said}")


if __name__ == "__main__":
    with Browser() as BROWSER:
        main([test_a_real_run_shows_who_was_lost_and_who_came, test_a_page_of_several_syncers_says_whose_rounds_it_shows,
              test_a_failure_is_a_gap_in_one_row_and_a_newcomer_a_row, test_a_failed_job_says_why,
              test_the_title_follows_the_job_in_a_background_tab,
              test_the_learning_rate_lies_under_the_loss_if_it_is_known,
              test_a_wrong_token_shows_nothing_but_a_field_for_the_token, test_a_syncer_that_is_away_is_told_and_the_page_goes_on,
              test_runs_are_laid_over_each_other, test_a_screen_reader_finds_every_chart_and_control,
              test_a_screen_reader_is_told_of_losses_and_left_in_peace,
              test_names_are_shown_as_text_and_keys_read_exact_values])
