"""Lists the goals that a release must meet, the gate that measures each, and the other published figures.

A gate is the part of a benchmark that some goals need. Its name is that of its file in build/results, and begins with
the benchmark's. A bound applies to a figure's ratio."""
import dataclasses
from typing import Any

SLOWER = 1.1  # A timing may take this much of the last release's time, which allows for the noise of their means.


@dataclasses.dataclass(frozen=True)
class Bound:
    sense: str  # "<=" if a smaller ratio is better, else ">=".
    limit: float | None
    meaning: str

    def holds(self, ratio: float) -> bool:
        return self.limit is None or (ratio >= self.limit if self.sense == ">=" else ratio <= self.limit)

    def __str__(self) -> str:
        return "" if self.limit is None else f"{'at least' if self.sense == '>=' else 'at most'} {self.limit:g}"


@dataclasses.dataclass(frozen=True)
class Gate:
    command: str  # A script in tests/bench with its arguments, or a program in the build folder.
    goals: dict[str, Bound]
    tools: str = ""  # Programs of tests/integration/tool_*.c.
    packages: str = ""  # A group of tests/deps.sh.
    needs_pytorch: bool = False
    is_real_time: bool = False  # Other work that takes its cores could make its figures worse (gates.py).
    is_timing: bool = False  # Its figures depend on the machine, so only the last release can show that they got worse.


def at_most(names: str, limit: float | None, meaning: str) -> dict[str, Bound]:
    return dict.fromkeys(names.split(), Bound("<=", limit, meaning))


def at_least(names: str, limit: float | None, meaning: str) -> dict[str, Bound]:
    return dict.fromkeys(names.split(), Bound(">=", limit, meaning))


GATES = {
    "autoscale": Gate("bench_autoscale.py", tools="autoscale shared_day jobs_day", goals={
        **at_most("ramp_boots_13", 2.5, "time to fill a scavenging pool of 13 nodes, in boot times"),
        **at_most("ramp_boots_100", 3.5, "time to fill a scavenging pool of 100 nodes, in boot times"),
        **at_least("spot_hours_used", 0.95,
                   "spot node time used in a day, to a Deployment that always asks for the maximum"),
        **at_most("paid_idle_share", 0.02, "share of the ordered nodes' ready time without a pod"),
        **at_most("fallback_boots", 2, "time from a reported stock-out to full strength, in boot times"),
        **at_least("shared_hours_gpu shared_hours_node shared_hours_two_nodes", 0.95,
                   "GPU time trained in a shared cluster, to a low-priority Deployment"),
        **at_least("dra_hours", 0.9, "GPU time trained in a shared cluster with DRA, to that without"),
        **at_most("dra_wait", 75, "longest wait of another team's pod with DRA, with 15 s of grace period"),
        **at_least("unequal_jobs_hours", 0.9,
                   "share of an empty cluster that jobs of small and large learners train on"),
        **at_least("poorest_job_fair_0", 0.45,
                   "with fair shares, the poorest of three jobs to the richest, on an empty cluster"),
        **at_least("poorest_job_fair_30", 0.8, "the same while other teams ask for 30 %"),
        **at_least("fair_total_0 fair_total_30 fair_total_80", 0.9,
                   "GPU time trained with fair shares, to that without"),
        **at_most("stuck_node_hours", 20, "node hours that a pool of 32 pays in six hours if its pods cannot start")}),
    "start": Gate("bench/start", goals=at_most(
        "syncer_idle_mb", 1.0, "memory of a syncer with nobody connected, to 16 MB")),
    "traffic": Gate("bench/traffic", goals={
        **at_least("traffic_7b_short", 23,
                   "simulated job of 7 B, 1,000 steps: bytes of a bf16 ring all-reduce, to ours"),
        **at_least("traffic_7b_long", 48, "the same over 10,000 steps")}),
    "cost_memory": Gate("bench_cost.py memory", tools="sleepers", is_real_time=True, goals=at_most(
        "cost_memory_64", 1.5, "the syncer's peak memory with 64 learners on slow links, to 4")),
    "cost_billion": Gate("bench_cost.py billion", tools="weightless sizing", is_real_time=True, goals=at_most(
        "syncer_bytes_between_rounds", 7.5, "the syncer's memory in use between two rounds, in bytes per parameter")),
    "cost_state": Gate("bench_cost.py state", tools="weightless sizing", is_real_time=True, goals=at_most(
        "state_store_memory", 1.2, "a syncer's peak while it stores an optimizer's state, over its usual peak")),
    "cost_sizing": Gate("bench_cost.py sizing", tools="weightless sizing", is_real_time=True, goals=at_least(
        "sizing_memory_min sizing_disk_min", 1.1, "what a syncer is given, over its measured peak")),
    "scale_8b": Gate("bench_scale.py --model 8b --at-once 3", tools="weightless", is_real_time=True, goals={
        **at_most("join_8b", 40, "scale model, 8 B at steps of 1 s: seconds to a joiner's first merged push"),
        **at_most("fleet_interval_8b", 30, "scale model, 8 B: the longest achieved interval from 4 to 16 learners"),
        **at_least("merged_8b", 0.98, "scale model, 8 B: the merged share of that job"),
        **at_least("bits_8b", 4, "scale model, 8 B: the fewest bits per parameter meanwhile, in either direction")}),
    "scale_bill": Gate("scale_bill.py", goals={
        **at_most("syncer_cost_8b", 0.02, "the price of that job's syncers, to that of its GPUs at full size"),
        **at_most("sample_cores", 24, "cores that the syncers of the GKE sample request for 7 B parameters")}),
    "scale_kernels": Gate("scale_device.py --parts kernels", needs_pytorch=True, goals=at_most(
        "kernels_8b", 400, "8 B on eight GPUs: the exchange's kernels per step on the busiest rank")),
    "syncer": Gate(
        "bench_syncer.py", tools="sleepers", needs_pytorch=True, is_real_time=True, is_timing=True,
        goals=at_most("outer_step_cpu", 0.85, "CPU time of an outer step, to that of DiLoCo's over Gloo")),
    "pytorch": Gate(
        "bench_pytorch.py --steps 27", needs_pytorch=True, is_real_time=True, is_timing=True, goals=at_most(
            "due_step_stall", 0.05,
            "PyTorch, 100 million parameters in 2 processes: `learner.step` when a fragment is due, to the step")),
}
GOALS = {name: bound for gate in GATES.values() for name, bound in gate.goals.items()}
TIMINGS = {name for gate in GATES.values() if gate.is_timing for name in gate.goals}


def benchmark_of(file: str) -> str:
    return file.partition("_")[0]


def judge(name: str, figure: dict[str, Any] | None) -> tuple[bool, str]:
    """Return whether a goal passes with its figure, and the verdict in words."""
    if figure is None or figure.get("ratio") is None:
        return False, "NOT MEASURED"
    if GOALS[name].holds(figure["ratio"]):
        return True, "met"
    if name not in TIMINGS:
        return False, "MISSED"
    if "last_release" not in figure:
        return False, "NOT MEASURED against the last release"
    change = figure["value"] / figure["last_release"]
    if change <= SLOWER:
        return True, f"above its bound, but {change:.2f} of the last release's time"
    return False, f"MISSED, at {change:.2f} of the last release's time"


def report(names: list[str], figures: dict[str, Any]) -> bool:
    """Print a line for each of these goals, and return whether all pass."""
    verdicts = {name: judge(name, figures.get(name)) for name in names}
    for name, (_, verdict) in verdicts.items():
        ratio = figures.get(name, {}).get("ratio")
        print(f"{name:28} {'' if ratio is None else f'{ratio:.4g}':>8}  {GOALS[name]!s:15} {verdict}", flush=True)
    return all(passes for passes, _ in verdicts.values())


# These are published with the release at which they were measured. Nothing fails on them, and a limit is only an aim.
MEASUREMENTS = {
    **at_most("broadcast_cpu", 1.3, "CPU s per GB of a learner's network thread, to that of one end of plain TCP"),
    **at_most("broadcast_cpu_tls", 1.3, "CPU s per GB over TLS 1.3, to plain TLS's"),
    **at_least("fairness_64", 0.8, "64 learners x 10 MB: the slowest one's share of updates, to the mean"),
    **at_most("control_p99_ms_64", 1.0, "99th percentile of a request to the syncer meanwhile, to 100 ms"),
    **at_most("recovery_first_push", 2.0,
              "1 GiB over 1 Gbit/s: a joiner's first merged push, to the transfer of its state"),
    **at_least("recovery_others_rate", 0.95, "the others' round rate meanwhile, to before and after"),
    **at_most("step_idle step_idle_copies", 1.0, "CPU time of diloco_step when nothing is due, to 100 us"),
    **at_most("step_exchange_copied step_exchange_copying", 3.5,
              "CPU time of one exchange for a trainer that copies its tensors, to one with tensors in memory"),
    **at_most("idle_step_overhead", 0.01,
              "PyTorch, 100 million parameters in 2 processes: a step's exchange when nothing is due, to the step"),
    **at_least("cost_disk_merged cost_disk_pace", 0.95,
               "0.03 bytes of disk per parameter and step, to an unlimited disk"),
    **at_most("cost_disk_loss", 1.02, "final loss with that slow disk, to an unlimited disk"),
    **at_most("cost_traffic_loss", 1.005, "final loss of a run of 2,400 steps with quantization, to float32"),
    **at_least("cost_merged_1000", 0.95, "merged share with 1,000 learners"),
    **at_most("results_growth", 1.5, "the syncer's CPU time per stored result at 4,000 files, over that at 400"),
    **at_most("sizing_memory_max sizing_disk_max", 1.8, "what a syncer is given, over its measured peak"),
    **at_least("links_pace", 0.95, "slow links: steps per second once joined, to unlimited links"),
    **at_most("links_loss", 1.02, "slow links: final loss of the worst row, to unlimited links"),
    **at_most("links_misprediction", 5,
              "slow links: largest error of a predicted merged share, in points, at default settings"),
    **at_least("links_traffic_saving", 125, "bytes of a bf16 ring all-reduce, to ours, within 3 % of the loss"),
    **at_least("links_speedup_ddp", 10, "slow links: PyTorch DDP's time to a validation loss, to ours"),
    **at_least("links_speedup_torchft", 1.5, "the same for torchft's streaming DiLoCo, tuned for the link"),
    **at_most("jax_loss", 1.0, "four JAX learners: final loss, to data-parallel Optax at equal tokens"),
    **at_most("jax_stall", 1.2, "100 million parameters: a JAX learner's stall per exchange, to a PyTorch learner's"),
    **at_most("jax_recompiles", 0, "programs that JAX learners compile after a fragment's first exchange in a codec"),
    **at_most("loss_torchtitan loss_torchtitan_moe loss_nanochat loss_nnx loss_deepspeed", 1.02,
              "a recipe in a disturbed job: final loss, to the framework alone"),
    **at_least("items_once_torchtitan items_once_torchtitan_moe items_once_nanochat items_once_nnx "
               "items_once_deepspeed", 0.99,
               "share of one pass that this job trains on exactly once"),
    **at_least("preempt_kept_trickle", 0.9,
               "preemptions without notice: share of the available machines' steps that reach the model"),
    **at_least("preempt_kept_zonal", 0.92,
               "preemptions without notice: share of the available machines' steps that reach the model"),
    **at_least("preempt_kept_regions", 0.93,
               "preemptions without notice: share of the available machines' steps that reach the model"),
    **at_least("preempt_speedup_ddp_trickle", 1.6,
               "preemptions without notice: time of DDP with restarts to a validation loss, to ours"),
    **at_least("preempt_speedup_ddp_zonal", 1.05,
               "preemptions without notice: time of DDP with restarts to a validation loss, to ours"),
    **at_least("preempt_speedup_ddp_regions", 1.5,
               "preemptions without notice: time of DDP with restarts to a validation loss, to ours"),
    **at_least("preempt_speedup_hsdp_trickle", 0.95,
               "preemptions without notice: time of torchft's HSDP to a validation loss, to ours"),
    **at_least("preempt_speedup_hsdp_zonal", 1.0,
               "preemptions without notice: time of torchft's HSDP to a validation loss, to ours"),
    **at_least("preempt_speedup_hsdp_regions", 1.35,
               "preemptions without notice: time of torchft's HSDP to a validation loss, to ours"),
    **at_least("preempt_speedup_diloco_trickle preempt_speedup_diloco_zonal preempt_speedup_diloco_regions", 1.0,
               "preemptions without notice: time of torchft's DiLoCo to a validation loss, to ours"),
    **at_most("elastic_loss", 1.01,
              "preemptions: final loss of the worst trace, to an undisturbed run at equal tokens"),
    **at_most("absent_node_hours", 20, "node hours that a pool of 32 pays in six hours if its script never joins"),
    **at_most("sites_join_ratio", 1.3, "remote sites: connection to first step, to the link's time for the model"),
    **at_most("sites_revoke_seconds", 5, "remote sites: seconds from `diloco revoke` until `diloco join` has exited"),
    **at_most("site_copies_up site_copies_down", 1.2, "bytes of a site of four learners, to those of a lone learner"),
    **at_most("site_rejoin_copies", 0.05, "models that cross the link for a replacement"),
    **at_most("site_copies_machines site_copies_buffers site_copies_congested", 1.25,
              "bytes of a site of four learners in the worse direction, to those of a lone learner without buffers"),
    **at_least("far_throughput_long", 0.75, "a site's download 400 ms away, to iperf3 with eight streams"),
    **at_most("site_loss", 1.01, "final loss of a site's learners, to the same learners at home"),
    **at_least("site_merged_relay_kills", 0.97, "merged share of a site whose relay is killed every 20 rounds"),
    **at_most("relay_bytes_per_parameter", 9, "the relay's peak memory, in bytes per parameter"),
    **at_most("plan_error_steady plan_error_kills plan_error_slow plan_error_larger", 0.05,
              "diloco sim RUN: the larger error of goodput and tokens per second, to what was measured"),
    **at_most("simulate_30_days_seconds", 1.0,
              "diloco sim: 30 days of 2.4 million chips with all methods, 2 to 16 learners, to a minute"),
    **at_most("release_merge release_encode", 1.05,
              "CPU time of the release build with its worst codec, to the local build's"),
    **at_most("page_drawn", 1.0,
              "the dashboard with 64 learners and 30 days: from opening it to the first picture, to 1 s"),
    **at_most("page_drawn_cpu", 1.0, "CPU time of the page for that, to 1 s"),
    **at_most("page_redrawn", 0.1, "redrawing it, to the refresh interval of 1 s"),
    **at_most("page_notices", 1.0, "from the syncer noticing a lost learner to the gap in its row, to 2 s"),
    **at_most("page_memory", 1.0, "memory of that page, to 200 MB"),
    **at_most("join_70b", 160, "scale model, 70 B at steps of 5 s: seconds to a joiner's first merged push"),
    **at_least("state_store_rate", 0.7, "scale model: storing optimizer state, to the sum of four volumes' rates"),
    **at_most("push_cpu", None, "CPU s per GB of a learner's network thread, to that of one end of plain TCP"),
    **at_most("push_cpu_tls", None, "CPU s per GB over TLS 1.3, to plain TLS's"),
    **at_most("recovery_serving_step recovery_serving_step_cpu", None,
              "a step of the learner that serves, in wall-clock and CPU time"),
    **at_most("large_stall_over_copy", None, "training-thread time per exchange, to copying the shard out and back"),
    **at_most("large_rank0_memory", None, "peak memory of rank 0, to the other ranks' mean"),
    **at_most("large_donor_memory", None, "a donor's peak memory while it serves a joiner, to its usual peak"),
    **at_most("syncer_bytes_per_parameter", None, "the syncer's peak memory in one run, in bytes per parameter"),
    **at_most("syncer_cores_per_billion", None,
              "cores of a syncer per billion parameters, with four learners and steps of 1 s"),
    **at_least("links_merged_min", None, "slow links: share of the worst learner's tokens that reached the model"),
    **at_most("links_overwrite_700k_misprediction links_overwrite_350k_misprediction", None,
              "slow links with `apply: overwrite`: error of the predicted merged share, in points"),
    **at_most("jax_mixed_loss", None,
              "two JAX and two PyTorch learners, one at half speed: final loss, to four PyTorch learners"),
    **at_least("sites_merged_min", None, "remote sites: share of the worst site's tokens that reached the model"),
    **at_least("far_throughput far_throughput_lossy", None,
               "a site's download 100 ms away, to iperf3 with eight streams"),
    **at_most("learner_memory", None,
              "what libdiloco holds for 100 million parameters that a trainer copies, to the formula in diloco.h"),
    **at_most("slowest_plan_seconds", None,
              "diloco sim: the slowest of the largest plan and 60 random ones, to ten seconds"),
    **at_most("start_seconds", None, "`diloco run` of the demo's job to the first inner step, to 1 s"),
}
