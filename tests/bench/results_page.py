#!/usr/bin/env python3
"""Generates docs/results.md, its plots and the README's results from the result files.

    results_page.py [--check] [ROOT]

Speed, traffic and goodput come from tests/bench/baseline.json, and loss from tests/experiment/results.json.
With --check nothing is written, and the exit status says whether any file differs from what would be."""
from __future__ import annotations

import argparse
import dataclasses
import html
import json
import pathlib
import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from collect import GOALS, sort_goals

README_BLOCK = re.compile(r"(?<=<!-- results: make results -->\n).*(?=<!-- end of results -->)", re.S)
METHODS = {"decoupled_64": "Decoupled DiLoCo, 64 learners", "decoupled_16": "Decoupled DiLoCo, 16 learners",
           "elastic_1": "Elastic data-parallel", "fault_tolerant_64": "Fault-tolerant data-parallel, 64 replicas",
           "diloco_64": "DiLoCo, 64 learners", "streaming_64": "Streaming DiLoCo, 64 learners",
           "data_parallel_1": "Data-parallel"}
SYSTEMS = {"ours": "Decoupled DiLoCo", "ddp": "DDP with restarts", "hsdp": "torchft 0.2.0, HSDP",
           "diloco": "torchft 0.2.0, DiLoCo"}
SIMULATED = ("ours", "ddp", "hsdp")
TRACES = ("trickle", "zonal", "regions")
VARIANTS = {"": "", "_notice": ", with notice", "_40g": ", 40 Gbit/s"}
LINKS = {  # A row of bench_links.py: the run, its links, and its seeds.
    "small_two_175k": ("68 k, 600 steps of 0.15 s", "two at 175 kbit/s", 3),
    "small_four_700k": ("", "four at 700 kbit/s", 3),
    "small_four_175k": ("", "four at 175 kbit/s", 3),
    "drop": ("", "four that drop from 1,750 to 175 kbit/s", 1),
    "asymmetric": ("", "four at 175 kbit/s up, 1,750 down", 1),
    "lossy": ("", "four at 700 kbit/s, 1 % packet loss", 1),
    "minority_44k": ("", "two at 44 kbit/s", 1),
    "narrow_49k": ("68 k, 1,600 steps of 0.15 s", "four at 49 kbit/s", 3),
    "narrow_22k": ("", "four at 22 kbit/s", 1),
    "cut": ("", "two at 700 kbit/s, cut for half of the run", 1),
    "large_two_100m": ("6.5 M, 150 steps of 0.5 s", "two at 100 Mbit/s", 1),
    "large_two_20m": ("", "two at 20 Mbit/s", 1),
    "large_two_5m": ("", "two at 5 Mbit/s", 1),
}
LOSS_ROWS = ("default", "default_m8", "default_m16", "default_m32", "default_large", "default_long", "default_10k",
             "long_m16", "5m", "low_traffic", "faults", "sgd", "early_finish", "fresh_head", "resnet_sgd",
             "moe_decoupled", "vision_decoupled", "resnet_decoupled", "full_finetune", "lora")


@dataclasses.dataclass
class Section:
    name: str  # Names the plot.
    title: str
    headline: str  # Also goes into the README.
    axis: str
    bars: list[tuple[str, float, bool]]  # Label, value, and whether it is this project.
    blocks: list[str]


class Figures:
    """The stored benchmark figures."""

    def __init__(self, path: pathlib.Path) -> None:
        self.stored = json.loads(path.read_text(encoding="utf-8"))
        self.machines: set[str] = set()

    def has(self, name: str) -> bool:
        return name in self.stored["figures"]

    def __call__(self, name: str, key: str = "value") -> Any:
        if not self.has(name):
            sys.exit(f"results: no figure {name} in baseline.json; run its benchmark with make bench-baseline")
        self.machines.add(self.stored["figures"][name]["machine"])
        return self.stored["figures"][name][key]

    def ranged(self, name: str, form: str) -> str:
        return f"{self(name):{form}} ({self(name, 'min'):{form}} to {self(name, 'max'):{form}}) {self(name, 'unit')}"

    def source(self, benchmarks: str) -> str:
        """Name the command, and the machines of all figures that were read since the last call."""
        machines, self.machines = sorted(self.machines), set()
        return f'Command: `make bench ONLY="{benchmarks}"`, on {" or ".join(machines)}.'


def table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    return "\n".join(f"| {' | '.join(map(str, row))} |" for row in (head, ["---"] * len(head), *rows))


def percent(share: float, digits: int = 0) -> str:
    return f"{100 * share:.{digits}f} %"


def failures(figure: Figures) -> Section:
    goodput = {name: figure(f"spot_goodput_{name}") for name in METHODS}
    return Section(
        "failures", "What preemptions cost",
        f"**Preemptions.** In a simulation of 16,000 accelerators that each fail every 100 days, 64 learners spend "
        f"{percent(goodput['decoupled_64'])} of the time training. Elastic data-parallel training reaches "
        f"{percent(goodput['elastic_1'])}, and plain data-parallel {percent(goodput['data_parallel_1'])}.",
        "Simulated goodput, in percent",
        [(METHODS[name], 100 * value, name.startswith("decoupled")) for name, value in goodput.items()],
        ["The simulation assumes 7 B parameters, steps of 10 s, and 20 minutes to replace a machine. "
         "[The cost of failures](failures.md) describes its model. These figures are from real processes:",
         table(["Event", "Result"], [
             ["A joiner's first merged push, over the transfer time of its 1 GiB of state at 1 Gbit/s",
              f"{figure('recovery_first_push'):.2f}"],
             ["The other learners' round rate meanwhile, on shared cores", percent(figure("recovery_others_rate"))],
             ["A remote site's time to its first step, over its link's time for the model in float32",
              f"{figure('sites_join_ratio'):.2f}"],
             ["Merged share of a site that was cut off for 20 s", percent(figure("sites_merged_min"))],
             ["`diloco revoke`, until the site has stopped", f"{figure('sites_revoke_seconds'):.1f} s"]]),
         "The three sites train 0.8 M parameters over emulated links of 1 to 5 Mbit/s; each row shows the worst. "
         + figure.source("sim recovery sites")])


def preemptions(figure: Figures, simulated: Section) -> Section:
    def spread(name: str) -> str:
        if not figure.has(name):
            return ""
        return f"{figure(name):.2f} ({figure(name, 'min'):.2f} to {figure(name, 'max'):.2f})"

    def kept(system: str, case: str) -> str:
        return f"preempt_kept_{case}" if system == "ours" else f"preempt_kept_{system}_{case}"

    def by_case(name: Callable[[str, str], str], systems: Sequence[str]) -> Iterable[list[str]]:
        rows = ([trace + label, *(spread(name(system, trace + suffix)) for system in systems)]
                for suffix, label in VARIANTS.items() for trace in TRACES)
        return (row for row in rows if any(row[1:]))

    rivals = list(SYSTEMS)[1:]
    is_delayed = all(figure.has(f"preempt_traffic_ours_regions{suffix}") for suffix in VARIANTS)
    losses = [f"{figure(f'elastic_loss_{trace}'):.3f} on {trace}" for trace in TRACES]
    lost = [f"{figure(name, 'max'):.1f} steps on {trace}" for trace in TRACES
            if figure.has(name := f"preempt_lost_steps_{trace}_notice")]
    return Section(
        "preemptions", simulated.title,
        f"**Preemptions.** With emulated preemptions in three regions, {percent(figure(kept('ours', 'regions')))} of "
        "the available work reaches a small model, and with torchft's DiLoCo "
        f"{percent(figure(kept('diloco', 'regions')))}.",
        "Percent of the available work that reaches the model",
        [(f"{place}: {label}", 100 * figure(kept(system, trace)), system == "ours")
         for trace, place in (("trickle", "One zone"), ("regions", "Three regions"))
         for system, label in SYSTEMS.items()],
        ["Six machines replay two hours of [spot traces](../tests/bench/README.md#preemptions), with one learner per "
         "machine and default settings. A small model trains, with the step, start and transfer times of 8 B "
         "parameters. Lost machines fall silent, without notice unless stated. Each cell is the mean (range) of "
         "three seeds. Regions are 100 ms apart"
         + ("." if is_delayed else ", except in the rows with notice or 40 Gbit/s, and for the final loss."),
         table(["Kept work", *SYSTEMS.values()], by_case(kept, list(SYSTEMS))),
         table(["Time to the same validation loss, over ours", *(SYSTEMS[rival] for rival in rivals)],
               by_case(lambda rival, case: f"preempt_speedup_{rival}_{case}", rivals)),
         "**Kept work is the safer guide.** The times include each system's optimizer, on one task whose loss flattens "
         "at a constant learning rate, so a slightly lower loss counts as a large speedup. Our final loss over an "
         f"undisturbed run's is {', '.join(losses)}."
         + (f" With notice, our worst run lost {', '.join(lost)}." if lost else ""),
         f"Between the regions we move {spread('preempt_traffic_ours_regions')} TB an hour, and torchft's DiLoCo "
         f"{spread('preempt_traffic_diloco_regions')}, scaled to 8 B parameters. That includes joins and all headers. "
         "Our learners connect directly, without a [relay](sites.md#the-relay).",
         "`diloco sim` extends the kept work to the traces' full size. It is optimistic: for example, it leaves out "
         "the time in `learner.step` and the first transfer of the weights.",
         table(["Simulated: six machines / full size", *(SYSTEMS[system] for system in SIMULATED)], (
             [trace, *(" / ".join(f"{figure(f'preempt_simulated_{system}_{trace}_{size}'):.2f}"
                                  for size in ("same", "full")) for system in SIMULATED)] for trace in TRACES)),
         figure.source("elastic"),
         "### At scale, and other failures", simulated.headline.partition("** ")[2],
         image(simulated, "results"), *simulated.blocks])


def gap(row: dict[str, Any]) -> str:
    return f"{percent(abs(row['ratio'] - 1), 1)} {'above' if row['ratio'] > 1 else 'below'}"


def loss(path: pathlib.Path) -> Section:
    title, more = "What loss to expect", "[Quality](quality.md) has the method, the hardware and all rows."
    rows = {row["name"].removeprefix("val_loss_"): row for row in json.loads(path.read_text(encoding="utf-8"))}

    def cells(row: dict[str, Any]) -> list[object]:
        baseline = rows[row["ratio_to"].removeprefix("val_loss_")]
        ratios = [run["loss"] / baseline["value"] for run in row["runs"]]
        spread = f" ({min(ratios):.3f} to {max(ratios):.3f})" if len(ratios) > 1 else ""
        return [row["method"], len(ratios), f"{row['ratio']:.3f}{spread}", baseline["method"],
                f"{row['traffic_saving']:.1f}"]

    shown = [rows[name] for name in LOSS_ROWS if name in rows and "rule" not in rows[name]]
    run = rows["default"]["runs"][0]
    size = f"{run['parameters'] / 1000:.0f} k parameters, {run['steps']} steps"
    decoupling = {"ratio": rows["default"]["value"] / rows["data_parallel_outer_step"]["value"]}
    return Section(
        "loss", title,
        f"**Loss.** At equal tokens, four learners of a text model ({size}) end {gap(rows['default'])} the loss of "
        "tuned data-parallel AdamW. The gain comes from the outer step, which was tuned on this model: they end "
        f"{gap(decoupling)} data-parallel training with the same step.",
        "Validation loss, in percent of the baseline's",
        [("Baseline", 100, False), *((row["method"], 100 * row["ratio"], True) for row in shown)],
        [table(["Run", "Seeds", "Loss ratio: mean (range)", "Baseline", "Traffic saving, whole run"],
               map(cells, shown)),
         f"Command: `make experiment-long`. {more}"])


def bandwidth(figure: Figures) -> Section:
    def cells(name: str) -> list[object]:
        merged, pace, loss_ratio = (figure(f"links_{name}_{key}", "ratio") for key in ("merged", "pace", "loss"))
        saving = f"{figure(f'links_{name}_whole_saving'):.0f}" if figure.has(f"links_{name}_whole_saving") else ""
        return [*LINKS[name], f"{round(100 * merged, 1):g} %", f"{pace:.2f}", f"{loss_ratio:.3f}", saving]

    ours, torchft, ddp = (figure(f"links_seconds_{name}") for name in ("diloco", "torchft", "ddp"))
    return Section(
        "bandwidth", "What bandwidth a job needs",
        f"**Slow links.** At an emulated 700 kbit/s, a small model reached the same loss "
        f"{figure('links_speedup_ddp'):.0f} times sooner than with DDP in bf16.",
        "Seconds until four learners at 700 kbit/s reach DDP's loss",
        [("Decoupled DiLoCo", ours, True), ("torchft 0.2.0, streaming DiLoCo in float32", torchft, False),
         ("PyTorch DDP, bf16 all-reduce over Gloo", ddp, False)],
        ["The model has 87 k parameters. "
         "Each method in the plot ran once, with steps of 0.15 s; torchft got the best of ten settings. The target is "
         "DDP's validation loss after 200 steps.",
         "In the table, four learners train without `sync` settings. Round trips take 24 ms, or 80 ms for the larger "
         "model. Steps are padded with sleep. Loss and pace (steps per second) are relative to unlimited links. Merged "
         "share and pace are the worst learner's. Traffic is that of the whole run, with headers. "
         "[Slow links](slow-links.md) has the rule for other sizes.",
         table(["Parameters and run", "Links", "Seeds", "Merged", "Pace", "Loss", "Traffic saving"], map(cells, LINKS)),
         "One seed varies by about 1 % in loss. A ratio below 1 probably comes from slow learners joining late, which "
         "leaves the fast ones more consecutive steps. At 44 kbit/s, joining takes most of the run, so the slow "
         "learners' last interval, which is not merged, is much of their work. The rows of 1,600 steps filled both "
         f"cores: the unlimited job took {1 / figure('links_long_pace'):.2f} s per step, which favors the slow links "
         "a little. " + figure.source("links")])


def syncer(figure: Figures) -> list[str]:
    rows = (("Cores after the warm-up", "cores_per_billion", ".2f"),
            ("Cores during the warm-up", "cores_per_billion_warmup", ".2f"),
            ("Peak memory, GB", "bytes_per_parameter", ".1f"),
            ("Volume at the end, GB", "stored_bytes_per_parameter", ".0f"),
            ("Seconds per round: transfer, merge and commit", "round_seconds", ".2f"),
            ("Seconds from killing it to its next round", "restart_seconds", ".0f"))
    return [
        "## What a syncer needs",
        "One syncer with a disk holds 1 B parameters at default settings. Its four learners sleep for 1 s per step. "
        "Each column is one run; jobs in Kubernetes always use TLS. [Capacity planning](capacity-planning.md#syncers) "
        "scales these figures.",
        table(["Syncer of 1 B parameters", "Without TLS", "With TLS"],
              ([label, *(f"{figure(f'syncer_{name}{tls}'):{form}}" for tls in ("", "_tls"))]
               for label, name, form in rows)),
        *sizing(figure), *cost(figure)]


def sizing(figure: Figures) -> list[str]:
    def cell(name: str) -> str:
        return f"{figure(name):.1f} GB; {figure(name, 'ratio'):.2f}"

    return [
        table(["Peak of a shard, 200 M parameters; default size over it", "Memory", "Volume"],
              ([f"{step.title()}, {label}", *(cell(f"sizing_{kind}_{step}_{shards}") for kind in ("memory", "disk"))]
               for step in ("default", "nesterov") for shards, label in ((1, "one shard"), (4, "four shards")))),
        "Each row is one run on a busy machine, until 12 checkpoints are kept. Memory is read after ten intervals with "
        "four learners. It includes mirrors with Nesterov; with the default step, those for slow links come on top."]


def cost(figure: Figures) -> list[str]:
    def times(name: str) -> str:
        return f"{figure(f'cost_{name}', 'ratio'):.3f}"

    return [
        table(["At default settings", "Result"], [
            ["A whole run of 2,400 steps on fast links, with headers", f"{figure('cost_traffic_whole_run'):.0f} times "
             f"fewer bytes than a bf16 ring all-reduce; loss {times('traffic_loss')} of that with float32"],
            ["600 steps with a disk of 0.03 bytes per parameter and step, over an unlimited disk",
             f"merged {times('disk_merged')}, pace {times('disk_pace')}, loss {times('disk_loss')}"],
            ["The syncer's peak memory with 64 learners of 10 M parameters at 2 Mbit/s",
             f"{figure('cost_memory_64'):.0f} MiB, {times('memory_64')} of that with 4"],
            ["Merged share of 1,000 learners of 24 k parameters", percent(figure("cost_merged_1000"), 1)]]),
        "The first two rows are means of three seeds with the 68 k-parameter model, whose jobs filled both cores. The "
        "slow disk costs loss because it allows no dense warm-up. The others are single runs with learners that sleep. "
        + figure.source("cost")]


def overhead(figure: Figures) -> Section:
    small, large, torchft = (figure(f"large_stall_over_copy{which}") for which in ("_40m", "", "_torchft"))
    return Section(
        "overhead", "What the overhead is",
        f"**Overhead.** With 400 M parameters on four CPU ranks and a sleep for compute, an exchange stalls training "
        f"for {large:.0f} ms, and torchft's for {torchft:.0f} ms.",
        "Milliseconds that one exchange stalls a learner",
        [("Decoupled DiLoCo, 40 M parameters", small, True), ("Decoupled DiLoCo, 400 M parameters", large, True),
         ("torchft 0.2.0, 400 M parameters", torchft, False)],
        ["The plot is from one run with FSDP2 and AdamW, in which each step exchanges one of 24 fragments. The stall "
         "is all of `learner.step`. torchft has one replica, so it transfers nothing. "
         "[Capacity planning](capacity-planning.md) extrapolates to larger models.",
         table(["Figure", "Result (range)", "Compared with"], [
             ["Peak memory of rank 0 in that run", f"{figure('large_rank0_memory', 'ratio'):.2f} times",
              "the other ranks"],
             ["Peak memory while serving a joiner", f"{figure('large_donor_memory', 'ratio'):.2f} times",
              "the usual peak"],
             ["Peak memory of the syncer", f"{figure('large_syncer_memory'):.1f} GB", ""],
             ["`learner.step` with nothing due, 100 M parameters", figure.ranged("idle_step_overhead", ".1f"),
              f"{figure('pytorch_step'):,.0f} ms for the training step"],
             ["An outer step of 8 learners with 25 M parameters, over TLS and to disk",
              figure.ranged("outer_step_cpu", ".2f"),
              f"{figure('gloo_outer_step_cpu'):.2f} for DiLoCo's in float32 over Gloo; "
              f"{figure('gloo_all_reduce_cpu'):.2f} for its all-reduce alone"],
             ["Encoding and sending a push over TLS", figure.ranged("push_cpu_tls", ".2f"),
              f"{figure('push_cpu'):.2f} without TLS"],
             ["Receiving an update over TLS", figure.ranged("broadcast_cpu_tls", ".2f"),
              f"{figure('broadcast_cpu'):.2f} without TLS"]]),
         "On CPUs, orthogonalizing and encoding overlap the sleep. Accelerators do that work in the training "
         "stream, so the stall does not carry over to them.",
         "All processes share the cores and use loopback. An outer step counts the CPU time of all of them. "
         + figure.source("large pytorch syncer transport")])


def regions(figure: Figures) -> list[str]:
    def throughput(name: str) -> str:
        return f"{figure(name):,.0f} Mbit/s; {figure(name, 'ratio'):.2f} of iperf3 with eight streams"

    return ["## What a site costs",
            "Four learners share a relay, 100 ms from their job. TCP has Linux's default settings, and packets of "
            "9,000 bytes. For the loss, they train the text model for 400 steps. Otherwise they sleep, with 100 M "
            "parameters, or 2 M for the kills, and the job has no sync warm-up. Loss and downloads are means of three "
            "runs.",
            table(["Figure", "Result"], [
                ["Bytes up; down",
                 f"{figure('site_copies_up'):.2f}; {figure('site_copies_down'):.2f} of a lone learner's"],
                ["Models that cross the link for a replacement", f"{figure('site_rejoin_copies'):.2f}"],
                ["Downloading the model", throughput("far_throughput")],
                ["The same with 0.01 % packet loss", throughput("far_throughput_lossy")],
                ["Final loss", f"{figure('site_loss'):.3f} of the same learners' at home"],
                ["Merged share, with the relay killed every 20 rounds", percent(figure("site_merged_relay_kills"), 1)],
                ["The relay's peak memory", f"{figure('relay_bytes_per_parameter'):.1f} bytes per parameter"]]),
            "The download lasts eight seconds, of which three go to opening connections and to their slow start. After "
            "that the two cores are the limit, since they also put the model into each learner's memory. "
            + figure.source("regions")]


def autoscaling(figure: Figures) -> list[str]:
    return ["## How fast a spot pool fills",
            "The real controller runs in virtual time behind models of Cluster Autoscaler and Karpenter. Nodes boot in "
            "210 s, or in 120 to 600 s for the ramps, and pull for 120 s. Each figure is the worst of its cases. The "
            "baseline is a Deployment that always asks for the maximum, over a day of each preemption trace.",
            table(["Figure", "Result"], [
                ["Filling 13 nodes; 100 nodes",
                 f"{figure('ramp_boots_13'):.1f}; {figure('ramp_boots_100'):.1f} boot times"],
                ["From a stock-out to full strength in a fallback pool", f"{figure('fallback_boots'):.1f} boot times"],
                ["Spot node time used", f"{percent(figure('spot_hours_used'), 1)} of the baseline's"],
                ["Time that pods are pending", f"{percent(figure('pending_pod_hours'), 0)} of the baseline's"],
                ["Time that ordered nodes are ready without a pod", percent(figure("paid_idle_share"), 1)]]),
            figure.source("autoscale")]


def frameworks(figure: Figures) -> list[str]:
    pages = {"torchtitan": "torchtitan", "nanochat": "nanochat", "nnx": "Flax NNX"}
    return ["## How the recipes train",
            "Two learners share the batch of a tiny model for one pass of 600 steps, through a late join, a kill and a "
            "resume. A learner that is alone keeps its half, and so takes more steps. Each row is one run.",
            table(["Framework", "Loss, to training alone", "Documents trained once"],
                  ([f"[{title}]({name}.md)", f"{figure(f'loss_{name}', 'ratio'):.3f}",
                    percent(figure(f"items_once_{name}"), 1)] for name, title in pages.items())),
            figure.source("frameworks")]


def goals(figure: Figures) -> list[str]:
    met, missed, missing = sort_goals(figure.stored["figures"])
    return ["## Goals",
            f"Of the {len(GOALS)} goals in `tests/bench/collect.py`, the stored figures meet {len(met)}, miss "
            f"{len(missed)} and lack {len(missing)}. Paths that no default job takes have no speed goals: "
            "`sgd`, float32 pushes and RDA.",
            table(["Missed", "Meaning", "Figure", "Goal"],
                  ([f"`{name}`", GOALS[name][2], f"{figure(name, 'ratio'):.4g}",
                    f"{'at least' if GOALS[name][0] == '>=' else 'at most'} {GOALS[name][1]:g}"] for name in missed))]


def plot(section: Section) -> str:
    """Return a bar chart in SVG. Its scale starts at 0."""
    left, width, step, most = 440, 260, 26, max(value for _, value, _ in section.bars)
    height = 44 + step * len(section.bars)
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="760" height="{height}" font-family="sans-serif" '
             'font-size="13" fill="#1f2328">', '<rect width="100%" height="100%" fill="#fff"/>',
             f'<text x="380" y="22" text-anchor="middle" font-weight="bold">{html.escape(section.axis)}</text>']
    for row, (label, value, is_ours) in enumerate(section.bars):
        top, length = 36 + step * row, width * value / most
        parts += [f'<text x="{left - 8}" y="{top + 14}" text-anchor="end">{html.escape(label)}</text>',
                  f'<rect x="{left}" y="{top}" width="{length:.0f}" height="19" '
                  f'fill="{"#0969da" if is_ours else "#8c959f"}"/>',
                  f'<text x="{left + length + 6:.0f}" y="{top + 14}">{round(value, 1):g}</text>']
    return "\n".join([*parts, "</svg>\n"])


def image(section: Section, folder: str) -> str:
    return f"![{section.axis}]({folder}/{section.name}.svg)"


def wrapped(text: str, indent: str = "") -> str:
    if text.startswith("|"):
        return text
    return textwrap.fill(text, 140, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def generate(root: pathlib.Path) -> dict[str, str]:
    """Return the text of each generated file."""
    figure = Figures(root / "tests/bench/baseline.json")
    simulated = failures(figure)
    sections = [preemptions(figure, simulated), loss(root / "tests/experiment/results.json"), bandwidth(figure),
                overhead(figure)]
    page = ["# Results", "<!-- Generated by `make results`; edit tests/bench/results_page.py instead. -->",
            "All models here are small and run on CPUs. A traffic saving is the bytes of a bf16 ring all-reduce at "
            "every step over the job's bytes, with each byte counted once. The "
            "[benchmarks](../tests/bench/README.md) have more figures, and the commit of each."]
    bullets = []
    for section in sections:
        page += [f"## {section.title}", section.headline.partition("** ")[2],
                 *([image(section, "results")] if section.bars else []), *section.blocks]
        link = f"docs/results.md#{section.title.lower().replace(' ', '-')}"
        bullets.append(wrapped("- " + re.sub(r"\*\*(.+?)\.\*\*", rf"**[\1]({link}).**", section.headline), "  "))
    page += [*syncer(figure), *regions(figure), *autoscaling(figure), *frameworks(figure), *goals(figure)]
    block = "\n".join(["", image(sections[0], "docs/results"), "", *bullets, "", ""])
    readme, count = README_BLOCK.subn(lambda _: block, (root / "README.md").read_text(encoding="utf-8"))
    if count != 1:
        sys.exit("results: README.md lacks the marks around its results")
    return {"README.md": readme, "docs/results.md": "\n\n".join(map(wrapped, page)) + "\n",
            **{f"docs/results/{section.name}.svg": plot(section) for section in (*sections, simulated) if section.bars}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("root", nargs="?", type=pathlib.Path, default=pathlib.Path(__file__).resolve().parents[2])
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    stale = {options.root / name: text for name, text in generate(options.root).items()
             if not (options.root / name).exists() or (options.root / name).read_text(encoding="utf-8") != text}
    if options.check and stale:
        sys.exit(f"results: {', '.join(path.name for path in stale)} differ from the result files; run make results")
    for path, text in stale.items():
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
