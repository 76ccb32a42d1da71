#!/usr/bin/env python3
"""Makes the pictures of the dashboard in docs/, one light and one dark: `make pictures`, or `make pictures RUN=FOLDER`.

    pictures.py --build DIR [--run RUN]

They show a run that is over, from the history that its syncer has kept. Without RUN, the job of `make demo-sites`
trains first."""
import argparse
import json
import pathlib
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/integration"))
from lib import made_up_history as served  # noqa: E402
from lib.browser import Browser  # noqa: E402

WIDTH, SCALE = 1160, 1
BYTES_MAX = 300_000  # Both pictures together: people load them with the README.


def train(build):
    subprocess.run([sys.executable, ROOT / "tests/bench/bench_sites.py", "--build", build], check=True)
    return build.resolve().parent / "results/sites-run"


def take(history):
    """Writes the upper part of the page, down to the loss and the sites."""
    size = 0
    with served.Server(history) as server, Browser() as browser:
        for name, dark in (("dashboard.png", False), ("dashboard-dark.png", True)):
            page = browser.open(f"{server.address}#token={served.TOKEN}", width=WIDTH, height=1200, scale=SCALE, dark=dark, still=True)
            page.wait("performance.getEntriesByName('drawn').length", 30)
            height = page.value("Math.max(...['story', 'places'].map(id => document.getElementById(id).getBoundingClientRect().bottom))")
            page.picture(ROOT / "docs" / name, clip=(0, 0, WIDTH, round(height) + 16))
            size += (ROOT / "docs" / name).stat().st_size
            browser.close(page)
    print(f"pictures: docs/dashboard.png and docs/dashboard-dark.png, {size // 1000} kB together")
    if size > BYTES_MAX:
        sys.exit(f"pictures: that is more than {BYTES_MAX // 1000} kB; lower SCALE in docs/site/pictures.py")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", type=pathlib.Path, default=ROOT / "build/release")
    parser.add_argument("--run", type=pathlib.Path, help="the folder of a run that is over")
    options = parser.parse_args()
    run = options.run or train(options.build)
    kept = [path for path in (run / "history.json", run / "state/shard-0/history.json") if path.exists()]
    if not kept:
        sys.exit(f"pictures: {run} has no history.json: name the folder of a run that has ended, as RUN=runs/demo-3")
    take(json.loads(kept[0].read_text(encoding="utf-8")))


if __name__ == "__main__":
    main()
