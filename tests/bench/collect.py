#!/usr/bin/env python3
"""After the benchmarks: one file of all figures, the goals that are met, missed or without a figure,
and what has changed.

    collect.py FOLDER [--baseline FILE] [--write] [--only NAME...]

FOLDER holds one JSON file a benchmark; bench.json is made of them. --baseline compares with the figures stored
there: ratios with ratios, since they hold on any machine, and absolute figures only where the processor is the
same. --write stores this run's figures in the baseline instead. Never fails because of a figure."""
import argparse
import datetime
import json
import os
import pathlib
import platform
import re
import subprocess
import sys

WORSE = 1.2  # Marked from here on.

# Every named figure and its goal, the only place where they stand: a bound for its ratio, and what the ratio is.
# Paths that no default job takes have no speed goals.
GOALS = {}
UNBOUNDED = {}  # Figures that are published without a goal: whether a smaller ratio is better ("<="), and what it is.


def goals(names, sense, bound, what):
    for name in names.split():
        GOALS[name] = (sense, bound, what)


def unbounded(names: str, sense: str, what: str) -> None:
    UNBOUNDED.update(dict.fromkeys(names.split(), (sense, what)))


goals("broadcast_cpu", "<=", 1.3, "CPU s per GB of a learner's network thread, to that of one end of plain TCP")
goals("broadcast_cpu_tls", "<=", 1.3, "CPU s per GB over TLS 1.3, to plain TLS's")
goals("fairness_64", ">=", 0.8, "64 learners x 10 MB: the slowest one's share of updates, to the mean")
goals("control_p99_ms_64", "<=", 1.0, "99th percentile of a request to the syncer meanwhile, to 100 ms")
goals("recovery_first_push", "<=", 2.0, "1 GiB over 1 Gbit/s: a joiner's first merged push, to the transfer of its state")
goals("recovery_others_rate", ">=", 0.95, "the others' round rate meanwhile, to before and after")
goals("step_idle step_idle_copies", "<=", 1.0, "CPU time of diloco_step when nothing is due, to 100 us")
goals("step_exchange_copied step_exchange_copying", "<=", 3.5,
      "CPU time of one exchange for a trainer that copies its tensors, to one with tensors in memory")
goals("idle_step_overhead", "<=", 0.01, "PyTorch, 100 million parameters in 2 processes: a step's exchange when nothing is due, to the step")
goals("due_step_stall", "<=", 0.05, "the same where a fragment is pushed or updated")
goals("syncer_bytes_per_parameter", "<=", 9, "the syncer's peak memory, in bytes per parameter")
goals("cost_disk_merged cost_disk_pace", ">=", 0.95, "0.03 bytes of disk per parameter and step, to an unlimited disk")
goals("cost_disk_loss", "<=", 1.02, "final loss with that slow disk, to an unlimited disk")
goals("cost_memory_64", "<=", 1.5, "the syncer's peak memory with 64 learners on slow links, to 4")
goals("cost_traffic_whole_run", ">=", 20, "bytes of a bf16 ring all-reduce, to ours, over a whole run on fast links")
goals("cost_traffic_loss", "<=", 1.005, "final loss of that run, to float32")
goals("cost_merged_1000", ">=", 0.95, "merged share with 1,000 learners")
goals("state_store_memory", "<=", 1.2, "a syncer's peak while it stores an optimizer's state, over its usual peak")
goals("results_growth", "<=", 1.5, "the syncer's CPU time per stored result at 4,000 files, over that at 400")
goals("sizing_memory_min sizing_disk_min", ">=", 1.1, "what a syncer is given, over its measured peak")
goals("sizing_memory_max sizing_disk_max", "<=", 1.8, "what a syncer is given, over its measured peak")
goals("links_pace", ">=", 0.95, "slow links: steps per second once joined, to unlimited links")
goals("links_loss", "<=", 1.02, "slow links: final loss of the worst row, to unlimited links")
goals("links_misprediction", "<=", 5, "slow links: largest error of a predicted merged share, in points, at default settings")
goals("links_traffic_saving", ">=", 125, "bytes of a bf16 ring all-reduce, to ours, within 3 % of the loss")
goals("links_speedup_ddp", ">=", 10, "slow links: PyTorch DDP's time to a validation loss, to ours")
goals("links_speedup_torchft", ">=", 1.5, "the same for torchft's streaming DiLoCo, tuned for the link")
goals("jax_loss", "<=", 1.0, "four JAX learners: final loss, to data-parallel Optax at equal tokens")
goals("jax_stall", "<=", 1.2, "100 million parameters: a JAX learner's stall per exchange, to a PyTorch learner's")
goals("jax_recompiles", "<=", 0, "programs that JAX learners compile after a fragment's first exchange in a codec")
goals("loss_torchtitan loss_torchtitan_moe loss_nanochat loss_nnx loss_deepspeed", "<=", 1.02,
      "a recipe in a disturbed job: final loss, to the framework alone")
goals("items_once_torchtitan items_once_torchtitan_moe items_once_nanochat items_once_nnx items_once_deepspeed",
      ">=", 0.99, "share of one pass that this job trains on exactly once")
for figure, bounds, meaning in (
        ("kept", (0.90, 0.92, 0.93), "share of the available machines' steps that reach the model"),
        ("speedup_ddp", (1.6, 1.05, 1.5), "time of DDP with restarts to a validation loss, to ours"),
        ("speedup_hsdp", (0.95, 1.0, 1.35), "time of torchft's HSDP to a validation loss, to ours"),
        ("speedup_diloco", (1.0, 1.0, 1.0), "time of torchft's DiLoCo to a validation loss, to ours")):
    for trace, least in zip(("trickle", "zonal", "regions"), bounds):
        goals(f"preempt_{figure}_{trace}", ">=", least, f"preemptions without notice: {meaning}")
goals("elastic_loss", "<=", 1.01, "preemptions: final loss of the worst trace, to an undisturbed run at equal tokens")
goals("ramp_boots_13", "<=", 2.5, "time to fill a scavenging pool of 13 nodes, in boot times")
goals("ramp_boots_100", "<=", 3.5, "time to fill a scavenging pool of 100 nodes, in boot times")
goals("spot_hours_used", ">=", 0.95, "spot node time used in a day, to a Deployment that always asks for the maximum")
goals("paid_idle_share", "<=", 0.02, "share of the ordered nodes' ready time without a pod")
goals("fallback_boots", "<=", 2, "time from a reported stock-out to full strength, in boot times")
goals("shared_hours_gpu shared_hours_node shared_hours_two_nodes", ">=", 0.95,
      "GPU time trained in a shared cluster, to a low-priority Deployment")
goals("stuck_node_hours", "<=", 20, "node hours that a pool of 32 pays in six hours if its pods cannot start")
goals("sites_join_ratio", "<=", 1.3, "remote sites: connection to first step, to the link's time for the model")
goals("sites_revoke_seconds", "<=", 5, "remote sites: seconds from `diloco revoke` until `diloco join` has exited")
goals("site_copies_up site_copies_down", "<=", 1.2, "bytes of a site of four learners, to those of a lone learner")
goals("site_rejoin_copies", "<=", 0.05, "models that cross the link for a replacement")
goals("site_copies_machines site_copies_buffers site_copies_congested", "<=", 1.25,
      "bytes of a site of four learners in the worse direction, to those of a lone learner without buffers")
goals("far_throughput_long", ">=", 0.75, "a site's download 400 ms away, to iperf3 with eight streams")
goals("site_loss", "<=", 1.01, "final loss of a site's learners, to the same learners at home")
goals("site_merged_relay_kills", ">=", 0.97, "merged share of a site whose relay is killed every 20 rounds")
goals("relay_bytes_per_parameter", "<=", 9, "the relay's peak memory, in bytes per parameter")
goals("plan_error_steady plan_error_kills plan_error_slow plan_error_larger", "<=", 0.05,
      "diloco sim RUN: the larger error of goodput and tokens per second, to what was measured")
goals("simulate_30_days_seconds", "<=", 1.0, "diloco sim: 30 days of 2.4 million chips with all methods, 2 to 16 learners, to a minute")
goals("release_merge release_encode", "<=", 1.05, "CPU time of the release build with its worst codec, to the local build's")
goals("syncer_idle_mb", "<=", 1.0, "memory of a syncer with nobody connected, to 16 MB")
goals("page_drawn", "<=", 1.0, "the dashboard with 64 learners and 30 days: from opening it to the first picture, to 1 s")
goals("page_drawn_cpu", "<=", 1.0, "CPU time of the page for that, to 1 s")
goals("page_redrawn", "<=", 0.1, "redrawing it, to the refresh interval of 1 s")
goals("page_notices", "<=", 1.0, "from the syncer noticing a lost learner to the gap in its row, to 2 s")
goals("page_memory", "<=", 1.0, "memory of that page, to 200 MB")
goals("outer_step_cpu", "<=", 0.85, "CPU time of an outer step, to that of DiLoCo's over Gloo")
goals("join_8b", "<=", 40, "scale model, 8 B at steps of 1 s: seconds to a joiner's first merged push")
goals("join_70b", "<=", 160, "scale model, 70 B at steps of 5 s: the same, with rank 0's scatter")
goals("fleet_interval_8b", "<=", 30, "scale model, 8 B: the longest achieved interval from 4 to 16 learners")
goals("merged_8b", ">=", 0.98, "scale model, 8 B: the merged share of that job")
goals("syncer_cost_8b", "<=", 0.02, "the price of that job's syncers, to that of its GPUs at full size")
goals("bits_8b", ">=", 4, "scale model, 8 B: the fewest bits per parameter meanwhile, in either direction")
goals("kernels_8b", "<=", 400, "8 B on eight GPUs: the exchange's kernels per step on the busiest rank")
goals("state_store_rate", ">=", 0.7, "scale model: storing optimizer state, to the sum of four volumes' rates")

unbounded("push_cpu", "<=", "CPU s per GB of a learner's network thread, to that of one end of plain TCP")
unbounded("push_cpu_tls", "<=", "CPU s per GB over TLS 1.3, to plain TLS's")
unbounded("recovery_serving_step recovery_serving_step_cpu", "<=",
          "a step of the learner that serves, in wall-clock and CPU time")
unbounded("large_stall_over_copy", "<=", "training-thread time per exchange, to copying the shard out and back")
unbounded("large_rank0_memory", "<=", "peak memory of rank 0, to the other ranks' mean")
unbounded("large_donor_memory", "<=", "a donor's peak memory while it serves a joiner, to its usual peak")
unbounded("syncer_cores_per_billion", "<=",
          "cores of a syncer per billion parameters, with four learners and steps of 1 s")
unbounded("links_merged_min", ">=", "slow links: share of the worst learner's tokens that reached the model")
unbounded("links_overwrite_700k_misprediction links_overwrite_350k_misprediction", "<=",
          "slow links with `apply: overwrite`: error of the predicted merged share, in points")
unbounded("jax_mixed_loss", "<=",
          "two JAX and two PyTorch learners, one at half speed: final loss, to four PyTorch learners")
unbounded("sites_merged_min", ">=", "remote sites: share of the worst site's tokens that reached the model")
unbounded("far_throughput far_throughput_lossy", ">=", "a site's download 100 ms away, to iperf3 with eight streams")
unbounded("learner_memory", "<=",
          "what libdiloco holds for 100 million parameters that a trainer copies, to the formula in diloco.h")
unbounded("slowest_plan_seconds", "<=",
          "diloco sim: the slowest of the largest plan and 60 random ones, to ten seconds")
unbounded("start_seconds", "<=", "`diloco run` of the demo's job to the first inner step, to 1 s")

# Units of which more is better.
RATES = ("GB/s", "tokens/s", "1/s", "of ", "GFLOP/s")


def machine():
    model = platform.processor() or platform.machine()
    for line in pathlib.Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        if line.startswith("model name"):
            model = line.split(":", 1)[1].strip()
            break
    return f"{len(os.sched_getaffinity(0))} {model.replace('(R)', '').replace(' Processor', '')} cores"


def previous_release() -> str:
    """The release before the changelog's newest section. Figures that were stored after it are current."""
    changelog = (pathlib.Path(__file__).resolve().parents[2] / "CHANGELOG.md").read_text(encoding="utf-8")
    return str(re.findall(r"^## (\S+)", changelog, re.M)[1])


def is_figure(entry):
    return isinstance(entry, dict) and isinstance(entry.get("name"), str) and isinstance(entry.get("value"), (int, float))


def read_figures(folder):
    """{figure: entry} and {figure: benchmark}; files that are not of a benchmark are passed by."""
    figures, origin = {}, {}
    for path in sorted(folder.glob("*.json")):
        if path.name in ("bench.json", "demo.json", "experiment.json"):
            continue
        try:
            entries = json.loads(path.read_text(encoding="utf-8"))
        except ValueError:
            print(f"{path}: no JSON, left out")
            continue
        if isinstance(entries, list):
            for entry in filter(is_figure, entries):
                figures[entry["name"]] = entry
                origin[entry["name"]] = path.stem
    return figures, origin


def more_is_better(entry, key, figures):
    """Whether a larger `key` ("ratio" or "value") of a figure is an improvement. A ratio may compare rates although
    the figure itself is a time: a merge of 36 ms is 0.87 of the rate at which memory is read. Its goal says so, or
    else its yardstick."""
    if key == "ratio" and (known := GOALS.get(entry["name"]) or UNBOUNDED.get(entry["name"])):
        return known[0] == ">="
    measured = figures.get(entry["ratio_to"], entry) if key == "ratio" else entry
    return measured["unit"].startswith(RATES) and not entry["name"].endswith("_waited")


def link_headlines(figures, rows, connected):
    """The figures that the goals for slow links judge: the worst of the `rows`, and the best saving within 3 % of the
    loss. Merged share and pace count only in the rows whose links stay `connected`."""
    def found(key, names):
        return [figures[name] for row in names if "ratio" in figures.get(name := f"links_{row}_{key}", {})]

    def ratio(entry):
        return entry["ratio"]

    close = [row for row in rows if any(ratio(loss) <= 1.03 for loss in found("loss", [row]))]
    no_saving = {"value": 0, "unit": "times", "ratio": 0, "ratio_to": "ring all-reduce"}
    return [{**min(found("merged", connected), key=ratio), "name": "links_merged_min"},
            {**min(found("pace", connected), key=ratio), "name": "links_pace"},
            {**max(found("loss", rows), key=ratio), "name": "links_loss"},
            {**max(found("saving", close), key=ratio, default=no_saving), "name": "links_traffic_saving"}]


def sort_goals(figures):
    """The names of the goals that are met, missed and without a figure."""
    met, missed, missing = [], [], []
    for name, (sense, bound, _) in GOALS.items():
        ratio = figures.get(name, {}).get("ratio")
        if ratio is None:
            missing.append(name)
        else:
            (met if (ratio >= bound if sense == ">=" else ratio <= bound) else missed).append(name)
    return met, missed, missing


def judge_goals(figures):
    met, missed, missing = sort_goals(figures)
    print(f"\ngoals: {len(met)} of {len(GOALS)} met" + ("; missed:" if missed else ""))
    for name in missed:
        sense, bound, what = GOALS[name]
        print(f"  {name:28} {figures[name]['ratio']:8.3g}, goal {sense} {bound:g}: {what}")
    if missing:
        print("  without a figure (or its yardstick) in this run: " + " ".join(missing))


def compare(chosen, figures, baseline):
    """Prints how the `chosen` ones of all `figures` have changed; returns how many of them got worse."""
    here = machine()
    print(f"\nbaseline of {baseline['date']}; of figures from other machines than {here}, only ratios are compared")
    print(f"{'figure':30} {'now':>10} {'baseline':>10} {'now/baseline':>12}")
    worse = 0
    for name, entry in chosen.items():
        old = baseline["figures"].get(name)
        key = "ratio" if entry.get("ratio") is not None else "value"
        if old is None or old.get(key) is None or (key == "value" and old["machine"] != here):
            continue
        if old[key] == 0 or entry[key] == 0:
            continue
        change = entry[key] / old[key]
        is_worse = (1 / change if more_is_better(entry, key, figures) else change) > WORSE
        worse += is_worse
        kind = "" if key == "ratio" else " " + entry["unit"]
        print(f"{name[:30]:30} {entry[key]:10.4g} {old[key]:10.4g} {change:12.2f}{kind}{'  WORSE' if is_worse else ''}")
    print(f"{worse} worse by more than {100 * (WORSE - 1):.0f} %")
    return worse


def write_document(path, text, mark, mark_end):
    """Puts the text between the marks of a document."""
    document = path.read_text(encoding="utf-8")
    before, found, rest = document.partition(mark)
    _, ended, after = rest.partition(mark_end)
    if not found or not ended:
        sys.exit(f"{path}: the marks {mark} and {mark_end} are not there")
    path.write_text(f"{before}{mark}\n\n{text}\n\n{mark_end}{after}", encoding="utf-8")


def store(figures, path):
    """Figures of benchmarks that did not run stay, each with its own commit and machine."""
    date = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%d")
    commit = subprocess.run(["git", "rev-parse", "--short=7", "HEAD"], cwd=pathlib.Path(__file__).parent,
                            capture_output=True, text=True, check=False).stdout.strip() or "unknown"
    kept = json.loads(path.read_text(encoding="utf-8"))["figures"] if path.exists() else {}
    kept |= {name: {**entry, "commit": commit, "machine": machine(), "after": previous_release()}
             for name, entry in figures.items()}
    baseline = {"date": date, "figures": dict(sorted(kept.items()))}
    path.write_text(json.dumps(baseline, indent=1) + "\n", encoding="utf-8")
    print(f"baseline: {len(figures)} new figures in {path}")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--baseline", type=pathlib.Path)
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--only", nargs="*", default=[])
    options = parser.parse_args()
    figures, origin = read_figures(options.folder)
    if not figures:
        sys.exit(f"{options.folder}: no benchmark left any figures")
    path = options.folder / "bench.json"
    path.write_text(json.dumps(list(figures.values()), indent=1) + "\n", encoding="utf-8")
    print(f"\n{len(figures)} figures in {path}")
    chosen = {n: e for n, e in figures.items() if not options.only or origin[n].split("_")[0] in options.only}
    if options.write:
        store(chosen, options.baseline)
    elif options.baseline is not None and options.baseline.exists():
        compare(chosen, figures, json.loads(options.baseline.read_text(encoding="utf-8")))
    judge_goals(figures)


if __name__ == "__main__":
    main()
