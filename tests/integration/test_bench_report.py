#!/usr/bin/env python3
"""tests/bench/collect.py: what it marks as worse, which goals fail it, and which commit a stored figure gets.
tests/bench/gates.py: that a gate starts afresh, and that a timing fails only against the last release.
tests/bench/results_page.py: that the README and the results page cannot differ from the result files."""
import contextlib
import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from lib.ensemble import check, main, stretched  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
COLLECT = ROOT / "tests" / "bench" / "collect.py"
sys.path.insert(0, str(COLLECT.parent))
import figures as noting  # noqa: E402
import gates  # noqa: E402
import goals  # noqa: E402


def figure(name, value, unit, ratio=None, ratio_to="yardstick"):
    return {"name": name, "value": value, "min": value, "max": value, "unit": unit, "ratio": ratio,
            "ratio_to": None if ratio is None else ratio_to}


class Bench:
    """A folder of results, and a baseline beside it."""

    def __init__(self, folder):
        self.folder = pathlib.Path(folder)
        self.baseline = self.folder / "base" / "baseline.json"
        self.baseline.parent.mkdir()

    def collect(self, figures, *arguments, file="some", code=0):
        (self.folder / f"{file}.json").write_text(json.dumps(noting.stamped(figures)))
        (self.folder / "durable.json").write_text('{"notes": "of tests, not of a bench"}')
        done = subprocess.run([sys.executable, COLLECT, self.folder, "--baseline", self.baseline, *arguments], capture_output=True,
                              text=True, timeout=stretched(30), check=False)
        check(done.returncode == code, f"exit code {done.returncode}: {done.stdout} {done.stderr}")
        compared = done.stdout.split("goals:")[0].splitlines()
        return {line.split()[0]: line for line in compared if line.strip()}, done.stdout


OLD = [figure("push_cpu", 0.4, "CPU s/GB", 1.0), figure("links_speedup_ddp", 12, "times", 12), figure("memory_read_1t", 30, "GB/s"),
       figure("syncer_binary_mb", 2, "MB"), figure("sites_join_ratio", 500, "ms", 1.2),
       figure("faster_pass", 36, "ms", 0.87, "memory_read_1t"), figure("slower_pass", 28, "ms", 1.1, "memory_read_1t")]
NEW = [figure("push_cpu", 0.1, "CPU s/GB", 1.31), figure("links_speedup_ddp", 9, "times", 9), figure("memory_read_1t", 20, "GB/s"),
       figure("syncer_binary_mb", 1, "MB"), figure("sites_join_ratio", 900, "ms", 1.25),
       figure("faster_pass", 28, "ms", 1.1, "memory_read_1t"), figure("slower_pass", 36, "ms", 0.87, "memory_read_1t")]
WORSE = {"push_cpu": True, "links_speedup_ddp": True, "memory_read_1t": True, "syncer_binary_mb": False, "sites_join_ratio": False,
         # The ratio of these two is one of rates though they are times: the first got faster, the second slower.
         "faster_pass": False, "slower_pass": True}


def test_worse_and_missed(build):
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(folder)
        bench.collect(OLD, "--write")
        lines, text = bench.collect(NEW)
        for name, worse in WORSE.items():
            check(("WORSE" in lines[name]) == worse, f"{name}: {lines[name]}")
        _, said = bench.collect([figure("join_8b", 41, "s", 41)], "--only", "scale", file="scale_8b", code=1)
        verdicts = {line.split()[0]: line for line in said.split("goals:")[1].strip().splitlines()}
        check("MISSED" in verdicts["join_8b"], "a missed goal is not named")
        check("NOT MEASURED" in verdicts["kernels_8b"], "a missing figure is not named")
        check("cost_memory_64" not in verdicts, "a goal of a benchmark that did not run is judged")
        (bench.folder / "scale_8b.json").unlink()
        bench.collect(NEW)
        check(not text.split("goals:")[1].strip(), "a figure without a goal is judged")
        kept = {e["name"]: e for e in json.loads((bench.folder / "bench.json").read_text())}
        check(set(kept) == set(WORSE) and kept["push_cpu"]["ratio"] == 1.31, f"bench.json: {kept}")


def test_another_machine_compares_ratios_only(build):
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(folder)
        bench.collect(OLD, "--write")
        baseline = json.loads(bench.baseline.read_text())
        baseline["figures"]["memory_read_1t"]["machine"] = baseline["figures"]["push_cpu"]["machine"] = "another one"
        bench.baseline.write_text(json.dumps(baseline))
        lines, text = bench.collect(NEW)
        check("memory_read_1t" not in lines, "an absolute figure was compared with another machine's")
        check("WORSE" in lines["push_cpu"] and "syncer_binary_mb" in lines, text)
        bench.collect(NEW[:1], "--write")
        stored = json.loads(bench.baseline.read_text())["figures"]
        check(stored["memory_read_1t"]["machine"] == "another one" != stored["push_cpu"]["machine"], stored)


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


def at_bound(name, factor=1):
    """A figure that is worse than its goal's bound by this factor."""
    bound = goals.GOALS[name]
    ratio = bound.limit * factor if bound.sense == "<=" else bound.limit / factor
    return figure(name, ratio, "", ratio)


def exit_code(program, *arguments):
    with mock.patch.object(sys, "argv", ["", *map(str, arguments)]), contextlib.redirect_stdout(io.StringIO()):
        try:
            program.main()
        except SystemExit as ending:
            return ending.code


def test_each_goal_fails_when_missed_or_not_measured(build):
    import collect

    for file, gate in goals.GATES.items():
        with tempfile.TemporaryDirectory() as folder:
            def codes(lines, file=file, folder=folder):
                lines = [*lines, figure("yardstick", 1, "s")]
                with mock.patch.object(gates, "run_once", return_value={line["name"]: line for line in lines}), \
                        mock.patch.object(gates, "run_last_release", return_value={}):
                    return exit_code(gates, "run", file, "--build", f"{folder}/release"), exit_code(collect, f"{folder}/results")

            check(codes(map(at_bound, gate.goals)) == (0, 0), f"{file} fails at its bounds")
            for name in gate.goals:
                others = [at_bound(other) for other in gate.goals if other != name]
                check(codes([*others, at_bound(name, 1.01)]) == (1, 1), f"{name} is missed, and passes")
                check(codes(others) == (1, 1), f"{name} is not measured, and passes")


def test_a_timing_fails_only_against_the_last_release(build):
    import collect

    for file, name in (("syncer", "outer_step_cpu"), ("pytorch", "due_step_stall")):
        for first, ours, last, code in ((1, 9, 9, 0), (9, 1, 0.5, 0), (2, 2, 1.9, 0), (2, 2, 1.7, 1)):
            order = []

            def run(who, factors, order=order, name=name):
                order.append(who)
                return {name: at_bound(name, factors[len(order) > 1])}

            with tempfile.TemporaryDirectory() as folder, \
                    mock.patch.object(gates, "run_once", lambda *_, factors=(first, ours): run("new", factors)), \
                    mock.patch.object(gates, "run_last_release", lambda _, factors=(last, last): run("old", factors)):
                codes = exit_code(gates, "run", file, "--build", f"{folder}/release"), exit_code(collect, f"{folder}/results")
            check(codes == (code, code), f"{name} at {first}, then {ours} against {last}: {codes}")
            check(order[1:] == ([] if first == 1 else ["old", "new", "new", "old"] * 2), order)


def test_a_busy_machine_does_not_decide_a_goal(build):
    """Each run is a figure's distance from its bound, and the CPU seconds of other work meanwhile."""
    busy = 1e6
    for runs, verdict in (([(1, busy)], "met"), ([(2, 0)], "MISSED"), ([(2, busy), (1, busy)], "met"),
                          ([(2, busy), (2, 0)], "MISSED"), ([(2, busy)] * 3, "NOT MEASURED")):
        figures = mock.Mock(side_effect=[{"cost_memory_64": at_bound("cost_memory_64", factor)} for factor, _ in runs])
        clock = mock.Mock(side_effect=[seconds for _, other in runs for seconds in (0, other)])
        with tempfile.TemporaryDirectory() as folder, mock.patch.object(gates, "run_once", figures), \
                mock.patch.object(gates, "foreign_cpu_seconds", clock), contextlib.redirect_stdout(io.StringIO()):
            found = gates.measure("cost_memory", pathlib.Path(folder) / "release")
        said = goals.judge("cost_memory_64", found.get("cost_memory_64"))[1]
        check(said == verdict and figures.call_count == len(runs), f"{runs}: {said} after {figures.call_count} runs")


def test_a_benchmark_starts_without_its_old_results(build):
    with tempfile.TemporaryDirectory() as folder:
        tree = pathlib.Path(folder)
        results, program = tree / "build/results", tree / "build/release/bench/start"
        results.mkdir(parents=True)
        program.parent.mkdir(parents=True)
        (tree / "Makefile").write_text("programs library:\n")

        def prepare(script):
            program.write_text(f"#!/bin/sh\n{script}\n")
            program.chmod(0o755)
            for name in ("start", "start_part", "step"):
                (results / f"{name}.json").write_text(json.dumps([at_bound("syncer_idle_mb")]))

        def run_all():
            return subprocess.run([COLLECT.with_name("run.sh"), program.parents[1], "start"], cwd=ROOT, capture_output=True,
                                  env={**os.environ, "BENCH_COMMIT": "measured"}, timeout=stretched(30), check=False).returncode

        writes = f"cp {results}/step.json {results}/start.json"
        for script, code in (("exit 0", 1), (f"{writes}; exit 1", 1), (writes, 0)):
            prepare(script)
            with mock.patch.object(gates, "ROOT", tree):
                check(exit_code(gates, "run", "start", "--build", program.parents[1]) == code, f"the gate, after {script}")
        prepare("exit 0")
        check(run_all() == 1 and [path.name for path in results.iterdir()] == ["step.json"], "run.sh keeps old results")
        prepare(writes)
        check(run_all() == 0 and json.loads((results / "start.json").read_text())[0]["commit"] == "measured", "no stamp")


def test_a_stored_figure_keeps_the_commit_that_measured_it(build):
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(folder)
        (bench.folder / "by_a_test.json").write_text(json.dumps([figure("unstamped", 1, "s")]))
        bench.collect([OLD[0] | {"commit": "earlier", "machine": "another", "after": "0.4.0"}, OLD[1]], "--write")
        stored = json.loads(bench.baseline.read_text())["figures"]
        check({name: entry["commit"] for name, entry in stored.items()} == {"push_cpu": "earlier", "links_speedup_ddp": noting.COMMIT}
              and stored["push_cpu"]["after"] == "0.4.0", stored)

        def git(*words):
            return subprocess.check_output(["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *words],
                                           cwd=folder, text=True).strip()

        for name in ("page.md", "code.c"):
            (bench.folder / name).write_text("old")
        for words in (("init", "-q"), ("add", "page.md", "code.c"), ("commit", "-qm", "First")):
            git(*words)
        for name, suffix in (("page.md", ""), ("code.c", "-dirty")):
            (bench.folder / name).write_text("new")
            with mock.patch.object(noting, "ROOT", bench.folder):
                check(noting.current_commit() == git("rev-parse", "--short=7", "HEAD") + suffix, f"after an edit of {name}")


def test_slow_links_miss_their_goals_visibly(build):
    import collect

    def judged(**losses):
        rows = [figure(f"links_{row}_{key}", 1, "", ratio) for row, loss in losses.items()
                for key, ratio in (("loss", loss), ("merged", 1), ("pace", 1), ("saving", 130 if row == "narrow" else 40))]
        lines = collect.link_headlines({row["name"]: row for row in rows}, list(losses), list(losses))
        return [line["name"] for line in lines if not goals.MEASUREMENTS[line["name"]].holds(line["ratio"])]

    check(judged(wide=1, narrow=1.01) == [], "a goal that is met is called missed")
    for wide in (1, 1.04):
        check(judged(wide=wide, narrow=1.1) == ["links_loss", "links_traffic_saving"], judged(wide=wide, narrow=1.1))


def test_the_arithmetic_of_preemptions(build):
    import elastic_trace
    from elastic_trace import Event, Trace

    trace = Trace(6, 3, 100, [Event(10, 0, False), Event(10, 1, False), Event(60, 0, True)])
    check(trace.available_steps() * elastic_trace.STEP == 600 - 50 - 90 and trace.losses() == 1, "available time")
    handover = Trace(2, 1, 100, [Event(10, 0, False), Event(20, 0, True), Event(50, 1, False)])
    check([elastic_trace.total_losses(handover, lambda present, _: set(present), joining) for joining in (20, 40)]
          == [0, 1], "a machine that is still joining does not save the model")
    for name in elastic_trace.TRACES:
        drawn, present = elastic_trace.draw(name, 1, 12, 7200), set(range(12))
        check(drawn == elastic_trace.draw(name, 1, 12, 7200) != elastic_trace.draw(name, 2, 12, 7200), "seeds")
        for event in drawn.events:
            check((event.machine in present) != event.is_back, f"{name}: {event}")
            present ^= {event.machine}
    month = elastic_trace.draw("trickle", 1, 32, 30 * 86400)
    there = month.available_steps() * elastic_trace.STEP / month.seconds
    life = there * month.seconds / sum(not event.is_back for event in month.events) / 3600
    check(23 < there < 25 and 1.5 < life < 1.9, f"{there} of 32 machines are there, each for {life} hours")
    for present, current, gbits, used in (({0, 1, 2, 3, 4}, set(), 10, {0, 1}), ({0, 1, 2, 3, 4}, set(), 40, {0, 1, 2, 3, 4}),
                                          ({0, 1, 2, 3}, {2, 3}, 10, {2, 3}), ({0, 1, 2}, {2}, 10, {0, 1})):
        check(elastic_trace.synchronous_machines(trace, present, current, gbits) == used, f"{present}, {current}, {gbits}")
    curves = {"fast": [(at, 100 - 2 * at) for at in range(30)], "slow": [(at, 100 - at) for at in range(30)]}
    check(elastic_trace.seconds_to_same_loss(curves, 21) == (80, {"fast": 10, "slow": 20}), "time to the same loss")


def test_the_simulator_extends_a_trace(build):
    import elastic_forecast
    from elastic_trace import Event, Trace

    trace = Trace(4, 1, 7200, [Event(1000, 0, False), Event(3000, 0, True)])
    kept = {system: elastic_forecast.kept(pathlib.Path(build), trace, system, 10) for system in elastic_forecast.FORMS}
    check(abs(kept["ours"] - (1 - 120 / (4 * 7200 - 2000))) < 0.002, f"only the returning machine starts: {kept}")
    check(0.8 < kept["ddp"] < 0.95 < kept["hsdp"] < kept["ours"], kept)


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
            page.write_text(re.sub(r"\d+(?= % (against|of the work))", "999", right, count=1))
            done = results("--check")
            check(done.returncode == 1 and page.name in done.stderr and page.read_text() != right, done.stderr)
            check(results().returncode == 0 and page.read_text() == right, f"{page.name} was not restored")
        path = tree / "tests/bench/baseline.json"
        last_release = noting.releases()[1]
        path.write_text(re.sub(r'"after": "[^"]*"', '"after": "0.0.1"', path.read_text()))
        check(results().returncode == 0 and "this release passes 0," in (tree / "tests/bench/goals.md").read_text(),
              "a figure of an earlier release meets a goal")
        check("not yet measured" in (tree / "docs/results.md").read_text(), "earlier figures pass for current ones")
        path.write_text(re.sub(r'"after": "[^"]*"', f'"after": "{last_release}"', path.read_text()))
        goals = (tree / "tests/bench/goals.md").read_text()
        check(results().returncode == 0 and (tree / "tests/bench/goals.md").read_text() != goals, "no goal is measured")


if __name__ == "__main__":
    main([test_worse_and_missed, test_another_machine_compares_ratios_only, test_a_new_baseline_keeps_the_figures_that_did_not_run,
          test_each_goal_fails_when_missed_or_not_measured, test_a_timing_fails_only_against_the_last_release,
          test_a_busy_machine_does_not_decide_a_goal,
          test_a_benchmark_starts_without_its_old_results, test_a_stored_figure_keeps_the_commit_that_measured_it,
          test_slow_links_miss_their_goals_visibly, test_the_arithmetic_of_preemptions, test_the_simulator_extends_a_trace,
          test_a_figure_that_differs_from_the_results_is_found])
