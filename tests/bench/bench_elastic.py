#!/usr/bin/env python3
"""Measures what preemptions cost this project, torchft and DDP: bench_elastic.py --build build/release [SYSTEM...]

Seeded traces of preemptions and returns (elastic_trace.py) are replayed against real processes (elastic_systems.py)
that train the same model (elastic_trainer.py). Steps are padded with sleep, so several runs share the machine. Each
run is stored in build/results/elastic/ when it ends. Figures go to build/results/elastic.json."""
import argparse
import concurrent.futures
import json
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

import elastic_systems
import elastic_trace
import elastic_trainer
import torch
import warm_start
from elastic_trace import AWAY_SHARE, BATCH, MACHINES, MACHINES_MIN, SITES, STEP_SECONDS
from figures import note
from safetensors.torch import load_file

SYSTEMS = {"diloco": elastic_systems.Diloco, "ddp": elastic_systems.Ddp, "torchft": elastic_systems.Torchft,
           "fixed": elastic_systems.FixedDiloco, "undisturbed": elastic_systems.Diloco}
COMPARED = ("diloco", "torchft", "ddp")
STAGGER_SECONDS = 3  # Runs of one trace would otherwise restart their processes at the same moments.
WAIT_SECONDS = 120  # For the first step, and for a job to use the rest of its budget.


def cpu_ticks():
    """Returns the machine's idle time and its total."""
    ticks = [int(word) for word in pathlib.Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def read_steps(folder):
    """Returns the logged steps, without those that were repeated after a restart from a checkpoint."""
    path = folder / "steps.jsonl"
    steps = [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []
    return list({step["number"] or -index: step for index, step in enumerate(steps)}.values())


def replay(system, trace, seconds):
    """Returns the time of the first step, from which the trace counts."""
    system.start()
    deadline, events = time.monotonic() + WAIT_SECONDS, list(trace)
    while not (steps := read_steps(system.folder)):
        if time.monotonic() > deadline:
            raise TimeoutError("training did not start")
        system.supervise()
        time.sleep(0.1)
    began = steps[0]["end"] - STEP_SECONDS
    while trace and (now := time.monotonic() - began) < seconds:
        if events and now >= events[0].at:
            system.apply(events.pop(0))
        else:
            system.supervise()
            time.sleep(min(0.1, events[0].at - now) if events else 0.1)
    system.finish(WAIT_SECONDS if trace else WAIT_SECONDS + seconds)
    return began


@torch.no_grad()
def validation_loss(model, weights):
    text = elastic_trainer.text(validation=True)
    model.load_state_dict(weights)
    batch = torch.stack([text[index * (len(text) // 64)] for index in range(64)])
    return elastic_trainer.loss_of(model, batch).item()


def run(options, name, seed, path):
    """Runs one system on one trace, and stores its steps and losses in `path`. The logs of a failed run are kept."""
    folder = pathlib.Path(tempfile.mkdtemp(prefix=f"elastic-{name}-{seed}-"))
    trace = [] if name == "undisturbed" else elastic_trace.draw(seed, options.seconds)
    steps = round((1 - AWAY_SHARE) * options.seconds / STEP_SECONDS)  # So the budget lasts for the whole trace.
    budget, before = steps * SITES * MACHINES * BATCH * elastic_trainer.LENGTH, cpu_ticks()
    print(f"{name}, trace {seed}: logs are in {folder}", flush=True)
    with SYSTEMS[name](options.build, options.server, folder, seed, budget) as system:
        began = replay(system, trace, options.seconds)
    idle, total = (now - then for now, then in zip(cpu_ticks(), before))
    model, final = elastic_trainer.make_model(seed), folder / "run" / "final" / "model.safetensors"
    snapshots = map(torch.load, folder.glob("snapshot-*") if name in COMPARED else ())
    result = {
        "steps": [{**step, "started": step["started"] - began, "end": step["end"] - began}
                  for step in read_steps(folder)],
        "curve": sorted((at - began, validation_loss(model, weights)) for at, weights in snapshots),
        "final_loss": validation_loss(model, load_file(final)) if final.exists() else None, "cpu": 1 - idle / total}
    path.write_text(json.dumps(result))
    seconds = options.seconds if trace else result["steps"][-1]["end"]
    print(f"{name}, trace {seed}: goodput {elastic_trace.goodput(result['steps'], trace, seconds):.3f}, "
          f"CPUs {result['cpu']:.0%} busy", flush=True)
    if not options.keep_logs:
        shutil.rmtree(folder)


def predicted_goodput(options, restart_seconds, *shape):
    """Asks `diloco sim`, which gets only the statistics of the traces. Its goodput counts absent machines too."""
    answer = subprocess.run(
        [options.build / "bin" / "diloco-sim", f"--chips={SITES * MACHINES}", "--machine=1", f"--learners={SITES}",
         f"--mtbi={(1 - AWAY_SHARE) * options.seconds}s", f"--return={AWAY_SHARE * options.seconds}s",
         f"--step={STEP_SECONDS}s", f"--rescale={restart_seconds}s", "--parameters=87k", "--days=1", "--json", *shape],
        check=True, stdout=subprocess.PIPE).stdout
    return json.loads(answer)["forms"][0]["goodput"] / (1 - AWAY_SHARE)


def figures_of_trace(options, seed, runs):
    """Returns {name: (value, unit)} for the runs of one trace."""
    trace, ours = elastic_trace.draw(seed, options.seconds), runs["diloco"]
    curves = {name: runs[name]["curve"] for name in COMPARED}
    target, times = elastic_trace.seconds_to_same_loss(curves, options.seconds)
    restart = elastic_trace.restart_seconds(ours["steps"])
    figures = {
        "elastic_resize_seconds": (statistics.mean(elastic_trace.resize_times(ours["steps"], trace)), "s"),
        "elastic_restart_seconds": (restart, "s"),
        "elastic_loss": (ours["final_loss"] / runs["undisturbed"]["final_loss"], "times"),
        "preempt_trace_seconds": (options.seconds, "s"),
        "preempt_target_loss": (target, "nats"),
        "preempt_cpu_busy": (max(result["cpu"] for result in runs.values()), "share")}
    for name, key in (("diloco", "elastic_goodput"), ("fixed", "elastic_goodput_fixed"),
                      ("torchft", "preempt_goodput_torchft"), ("ddp", "preempt_goodput_ddp")):
        figures[key] = elastic_trace.goodput(runs[name]["steps"], trace, options.seconds), "of the time"
    steps = runs["undisturbed"]["steps"]
    figures["elastic_goodput_undisturbed"] = elastic_trace.goodput(steps, [], steps[-1]["end"]), "of the time"
    for name in COMPARED:
        ranks = sum(step["ranks"] for step in runs[name]["steps"] if step["end"] <= times[name])
        figures[f"preempt_tokens_{name}"] = ranks * BATCH * elastic_trainer.LENGTH, "tokens"
        figures[f"preempt_seconds_{name}"] = times[name], "s"
        if name != "diloco":
            figures[f"preempt_speedup_{name}"] = times[name] / times["diloco"], "times"
    for suffix, shape in (("", ["--elastic", f"--min-machines={MACHINES_MIN}", "--settle=1s"]), ("_fixed", [])):
        figures[f"elastic_predicted{suffix}"] = predicted_goodput(options, restart, *shape), "of the time"
    return figures


def mean_figures(traces):
    """Returns the mean and the range of each figure. Goals bound a figure's ratio, which here is the figure itself."""
    lines = {}
    for name, (_, unit) in traces[0].items():
        values = [figures[name][0] for figures in traces]
        lines[name] = {"name": name, "value": statistics.mean(values), "min": min(values), "max": max(values),
                       "unit": unit}
    error = 100 * abs(lines["elastic_predicted"]["value"] - lines["elastic_goodput"]["value"])
    lines["elastic_misprediction"] = {"name": "elastic_misprediction", "value": error, "unit": "points"}
    for name, yardstick in (("elastic_resize_seconds", "a second"), ("elastic_goodput", "available time"),
                            ("elastic_loss", "an undisturbed run"), ("elastic_misprediction", "a percentage point"),
                            ("preempt_speedup_ddp", "preempt_seconds_diloco"),
                            ("preempt_speedup_torchft", "preempt_seconds_diloco")):
        lines[name].update(ratio=lines[name]["value"], ratio_to=yardstick)
    return list(lines.values())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=lambda text: pathlib.Path(text).resolve(), default="build/release")
    parser.add_argument("systems", nargs="*", default=list(SYSTEMS), help=f"of {', '.join(SYSTEMS)}; figures need all")
    parser.add_argument("--traces", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=225, help="length of a trace")
    parser.add_argument("--at-once", type=int, default=3, help="runs side by side")
    parser.add_argument("--resume", action="store_true", help="do not repeat the runs that are stored")
    parser.add_argument("--keep-logs", action="store_true")
    options = parser.parse_args()
    if unknown := set(options.systems) - set(SYSTEMS):
        parser.error(f"no such system: {', '.join(unknown)}")
    stored, seeds = options.build.parent / "results" / "elastic", range(1, 1 + options.traces)
    stored.mkdir(parents=True, exist_ok=True)
    paths = {(name, seed): stored / f"{name}-{options.seconds:g}s-{seed}.json"
             for seed in seeds for name in options.systems}
    elastic_trainer.preload()
    with tempfile.TemporaryDirectory() as sockets, concurrent.futures.ThreadPoolExecutor(options.at_once) as pool:
        options.server, runs = pathlib.Path(sockets) / "server", {}
        warm_start.serve(options.server, elastic_trainer.main)
        for key, path in paths.items():
            if not (options.resume and path.exists()):
                path.unlink(missing_ok=True)
                runs[key] = pool.submit(run, options, *key, path)
                time.sleep(STAGGER_SECONDS)
    if errors := [f"{paths[key].stem}: {done.exception()!r}" for key, done in runs.items() if done.exception()]:
        sys.exit("\n".join([*errors, "--resume repeats only these runs"]))
    if set(options.systems) == set(SYSTEMS):
        note(options.build, "elastic", mean_figures([
            figures_of_trace(options, seed, {name: json.loads(paths[name, seed].read_text()) for name in SYSTEMS})
            for seed in seeds]))


if __name__ == "__main__":
    main()
