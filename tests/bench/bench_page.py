#!/usr/bin/env python3
"""The dashboard in Chromium, with a made-up history of 64 learners, 30 days and 1,500 failures.

    bench_page.py [--build DIR] [--turns 5]

Figures go to build/results/page.json:
    page_drawn      from opening the page to the first complete picture (the median of the turns)
    page_drawn_cpu  processor time of the page's process for that; holds on a busy machine, too
    page_redrawn    drawing everything anew, as it happens each second
    page_notices    from the moment at which the server knows of a lost learner until its row shows it (the longest)
    page_memory     what the page's process holds after 50 more pictures"""
import argparse
import pathlib
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "integration"))
from figures import note  # noqa: E402
from lib import made_up_history as made_up  # noqa: E402
from lib.browser import Browser  # noqa: E402

DRAWN = "performance.getEntriesByName('drawn')[0]?.startTime"


def page_process(browser):
    """The largest process that draws pages: seconds of processor time since its start, and its memory in MB, where what
    it shares with the browser's other processes counts in part."""
    def look(process):
        lines = pathlib.Path(f"/proc/{process['id']}/smaps_rollup").read_text(encoding="ascii").splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024, process["cpuTime"]

    processes = browser.ask("SystemInfo.getProcessInfo")["processInfo"]
    memory, cpu = max(look(process) for process in processes if process["type"] == "renderer")
    return cpu, memory


def lose(history, learner):
    """The same history, a little later, in which a learner was just lost."""
    now = history["now"] + 2
    learners = [dict(entry) for entry in history["learners"]]
    spans = {name: list(column) for name, column in learners[learner]["spans"].items()}
    spans["to"][-1] = history["now"]
    for name, value in (("from", history["now"]), ("to", None), ("state", "lost")):
        spans[name].append(value)
    learners[learner].update(state="lost", spans=spans)
    return {**history, "now": now, "learners": learners}


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("--turns", type=int, default=5)
    options = parser.parse_args()
    history = made_up.make(learners=64, seconds=30 * 86400, kills=1500, late=6)
    drawn, worked, noticed = [], [], []
    with made_up.Server(history) as server, Browser() as browser:
        for _ in range(options.turns):
            page = browser.open(f"{server.address}#token={made_up.TOKEN}", frame_delay_ms=0)
            page.wait(DRAWN, 60)
            drawn.append(page.value(DRAWN) / 1000)
            worked.append(page_process(browser)[0])
            if len(drawn) < options.turns:
                browser.close(page)
        redrawn = page.value("(() => { const begun = performance.now(); for (let i = 0; i < 50; i++) render(); "
                             "return (performance.now() - begun) / 50; })()")
        memory = page_process(browser)[1]
        for learner in range(options.turns):
            server.runs = [lose(server.runs[0], learner)]
            begun = time.monotonic()
            page.wait(f"state.history.learners[{learner}].state === 'lost'", 60)
            noticed.append(time.monotonic() - begun)
    note(options.build, "page", [
        {"name": "page_drawn", "value": statistics.median(drawn), "unit": "s", "ratio_to": "1 s", "ratio": statistics.median(drawn)},
        {"name": "page_drawn_cpu", "value": statistics.median(worked), "unit": "s", "ratio_to": "1 s", "ratio": statistics.median(worked)},
        {"name": "page_redrawn", "value": redrawn, "unit": "ms", "ratio_to": "1 s", "ratio": redrawn / 1000},
        {"name": "page_notices", "value": max(noticed), "unit": "s", "ratio_to": "2 s", "ratio": max(noticed) / 2},
        {"name": "page_memory", "value": memory, "unit": "MB", "ratio_to": "200 MB", "ratio": memory / 200}])


if __name__ == "__main__":
    main()
