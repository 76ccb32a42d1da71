#!/usr/bin/env python3
"""tests/bench/collect.py: what it marks as worse, which goals it calls missed, and that a figure never fails it.
tests/bench/results_page.py: that the README and the results page cannot differ from the result files."""
import json
import math
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import check, main, stretched  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
COLLECT = ROOT / "tests" / "bench" / "collect.py"


def figure(name, value, unit, ratio=None, ratio_to="yardstick"):
    return {"name": name, "value": value, "min": value, "max": value, "unit": unit, "ratio": ratio,
            "ratio_to": None if ratio is None else ratio_to}


class Bench:
    """A folder of results, and a baseline beside it."""

    def __init__(self, folder):
        self.folder = pathlib.Path(folder)
        self.baseline = self.folder / "base" / "baseline.json"
        self.baseline.parent.mkdir()

    def collect(self, figures, *arguments):
        (self.folder / "some.json").write_text(json.dumps(figures))
        (self.folder / "durable.json").write_text('{"notes": "of tests, not of a bench"}')
        done = subprocess.run([sys.executable, COLLECT, self.folder, "--baseline", self.baseline, *arguments], capture_output=True,
                              text=True, timeout=stretched(30), check=False)
        check(done.returncode == 0, f"exit code {done.returncode}: {done.stderr}")
        compared = done.stdout.split("goals:")[0].splitlines()
        return {line.split()[0]: line for line in compared if line.strip()}, done.stdout


OLD = [figure("push_cpu", 0.4, "CPU s/GB", 1.0), figure("merge_mean_1t", 30, "ms", 0.9), figure("memory_read_1t", 30, "GB/s"),
       figure("syncer_binary_mb", 2, "MB"), figure("sites_join_ratio", 500, "ms", 1.2),
       figure("merge_mean_bf16_1t", 36, "ms", 0.87, "memory_read_1t"), figure("merge_mean_int8_1t", 28, "ms", 1.1, "memory_read_1t")]
NEW = [figure("push_cpu", 0.1, "CPU s/GB", 1.31), figure("merge_mean_1t", 30, "ms", 0.7), figure("memory_read_1t", 20, "GB/s"),
       figure("syncer_binary_mb", 1, "MB"), figure("sites_join_ratio", 900, "ms", 1.25),
       figure("merge_mean_bf16_1t", 28, "ms", 1.1, "memory_read_1t"), figure("merge_mean_int8_1t", 36, "ms", 0.87, "memory_read_1t")]
WORSE = {"push_cpu": True, "merge_mean_1t": True, "memory_read_1t": True, "syncer_binary_mb": False, "sites_join_ratio": False,
         # The ratio of these two is one of rates though they are times: the first got faster, the second slower.
         "merge_mean_bf16_1t": False, "merge_mean_int8_1t": True}


def test_worse_and_missed(build):
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(folder)
        bench.collect(OLD, "--write")
        lines, text = bench.collect(NEW)
        for name, worse in WORSE.items():
            check(("WORSE" in lines[name]) == worse, f"{name}: {lines[name]}")
        missed = text.split("goals:")[1]
        check("push_cpu " in missed and "merge_mean_1t" in missed, "missed goals are not named")
        check("sites_join_ratio " not in missed.split("without a figure")[0], "a goal that is met is called missed")
        check("start_seconds" in missed.split("without a figure")[1], "a missing figure is not named")
        kept = {e["name"]: e for e in json.loads((bench.folder / "bench.json").read_text())}
        check(set(kept) == set(WORSE) and kept["push_cpu"]["ratio"] == 1.31, f"bench.json: {kept}")


def test_another_machine_compares_ratios_only(build):
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(folder)
        bench.collect(OLD, "--write")
        baseline = json.loads(bench.baseline.read_text())
        baseline["machine"]["cpu"] = "another one"
        bench.baseline.write_text(json.dumps(baseline))
        lines, text = bench.collect(NEW)
        check("memory_read_1t" not in lines, "an absolute figure was compared with another machine's")
        check("WORSE" in lines["push_cpu"] and "only ratios" in text, text)


def test_a_new_baseline_keeps_the_figures_that_did_not_run(build):
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(folder)
        _, text = bench.collect(OLD)
        check("now/baseline" not in text and "goals:" in text, "there is nothing to compare with")
        bench.collect(OLD, "--write")
        bench.collect(NEW[:1], "--write")
        stored = json.loads(bench.baseline.read_text())["figures"]
        check(stored["push_cpu"]["value"] == 0.1 and stored["sites_join_ratio"]["value"] == 500, stored)
        check(all(entry["commit"] for entry in stored.values()), stored)


def test_slow_links_miss_their_goals_visibly(build):
    sys.path.insert(0, str(COLLECT.parent))
    import collect

    def judged(**losses):
        rows = [figure(f"links_{row}_{key}", 1, "", ratio) for row, loss in losses.items()
                for key, ratio in (("loss", loss), ("merged", 1), ("pace", 1), ("saving", 130 if row == "narrow" else 40))]
        lines = collect.link_headlines({row["name"]: row for row in rows}, list(losses), list(losses))
        return collect.sort_goals({line["name"]: line for line in lines})[1]

    check(judged(wide=1, narrow=1.01) == [], "a goal that is met is called missed")
    for wide in (1, 1.04):
        check(judged(wide=wide, narrow=1.1) == ["links_loss", "links_traffic_saving"], judged(wide=wide, narrow=1.1))


def test_the_arithmetic_of_preemptions(build):
    sys.path.insert(0, str(COLLECT.parent))
    import elastic_trace
    from elastic_trace import Event

    elastic_trace.STEP_SECONDS = 0.5
    for seed in (1, 2, 3):
        one_step = [{"end": 1, "ranks": 1}]
        check(math.isclose(elastic_trace.goodput(one_step, elastic_trace.draw(seed, 100), 100), 0.5 / 640), "not away for a fifth")
    # Site 0 loses a machine at 10 s, and its next step ends at 13.5 s. Site 1 never stops.
    trace = [Event(10, 0, 3, False)]
    steps = [{"group": group, "started": started, "end": half / 2, "ranks": ranks} for group, started, ranks, halves in
             ((0, -3, 4, range(1, 21)), (0, 10.1, 3, range(27, 50)), (1, -3, 4, range(1, 50))) for half in halves]
    check(math.isclose(elastic_trace.goodput(steps, trace, 20), 141 / 150), "goodput")
    check(elastic_trace.resize_times(steps, trace) == [1.5] and elastic_trace.restart_seconds(steps) == 3, "times of a resize")
    curves = {"fast": [(at, 100 - 2 * at) for at in range(30)], "slow": [(at, 100 - at) for at in range(30)]}
    check(elastic_trace.seconds_to_same_loss(curves, 21) == (80, {"fast": 10, "slow": 20}), "time to the same loss")


def test_a_figure_that_differs_from_the_results_is_found(build):
    def results(*arguments):
        return subprocess.run([sys.executable, COLLECT.with_name("results_page.py"), tree, *arguments], capture_output=True,
                              text=True, timeout=stretched(30), check=False)

    with tempfile.TemporaryDirectory() as folder:
        tree = pathlib.Path(folder)
        for part in ("docs", "tests/bench", "tests/experiment"):
            shutil.copytree(ROOT / part, tree / part)
        shutil.copy(ROOT / "README.md", tree)
        check(results("--check").returncode == 0, "the results are stale: run make results")
        for page in (tree / "README.md", tree / "docs/results.md"):
            right = page.read_text()
            page.write_text(re.sub(r"[\d.]+ times", "999 times", right, count=1))
            done = results("--check")
            check(done.returncode == 1 and page.name in done.stderr and page.read_text() != right, done.stderr)
            check(results().returncode == 0 and page.read_text() == right, f"{page.name} was not restored")


if __name__ == "__main__":
    main([test_worse_and_missed, test_another_machine_compares_ratios_only, test_a_new_baseline_keeps_the_figures_that_did_not_run,
          test_slow_links_miss_their_goals_visibly, test_the_arithmetic_of_preemptions,
          test_a_figure_that_differs_from_the_results_is_found])
