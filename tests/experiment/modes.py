"""The training methods that experiment.py compares, the model sizes, and the plans that combine them."""
from __future__ import annotations

import copy
import dataclasses
from typing import Any, NamedTuple

from lib.ensemble import merge

DICTIONARY = "/usr/share/dictd/gcide.dict.dz"
BATCH = 8
RATES = [0.00004, 0.00006, 0.0001, 0.00016, 0.00025, 0.0004, 0.0006, 0.001, 0.0016, 0.0025, 0.004, 0.006, 0.01, 0.016,
         0.025, 0.04, 0.06, 0.1, 0.16, 0.25, 0.4, 0.6, 1.0, 1.6, 2.5]
FLOORS = [0, 0.1, 0.3, 0.6, 1]  # The final rate, as a share of the peak.
BETAS = [0.4, 0.6, 0.8, 0.9, 0.95, 0.98]
SMALL = {"width": 48, "layers": 2, "heads": 3, "sequenceLength": 64}
LARGE = {"width": 128, "layers": 3, "heads": 4, "sequenceLength": 64, "ffnWidth": 384}  # Ten times the parameters.
# 5.2 M parameters. No constant of the outer step is tuned on it.
HELD_OUT = {"width": 256, "layers": 6, "heads": 8, "sequenceLength": 64, "ffnWidth": 768}

SYNCHRONOUS = {"mode": "synchronous", "quorum": "100%", "merge": {"method": "mean"}}
PLAIN_STEP = {"outerOptimizer": {"type": "sgd"}}
FIXED_BETA1: dict[str, Any] = {"searches_beta1": False}
ENGLISH: dict[str, Any] = dict(example="english", steps=2000, rate=0.0025, beta1=0.9, pace=0.3, **FIXED_BETA1)
CONTINUED = ENGLISH | dict(example="continued", steps=1000, rate=0.0025, pace=0.25)
REPLACED = ENGLISH | dict(steps=1000, pace=0.1, replacements=19)
TWO_BITS = {"compression": "int2", "broadcastCompression": "int2"}
SCAVENGING = ((0.2, 0.45), (0.6, 0.85))  # The shares of the tokens between which scavengers are present.


def is_scavenging(progress: float) -> bool:
    return any(begin <= progress < end for begin, end in SCAVENGING)


class Point(NamedTuple):
    """The inner optimizer's settings in one run."""
    rate: float
    floor: float
    beta1: float


@dataclasses.dataclass(frozen=True)
class Mode:
    """One row of the table."""
    text: str
    against: str | None = "data_parallel"  # The row that the ratio is to.
    learners: int = 4
    steps: int = 400
    batch: int = BATCH  # Sequences per learner and step of the built-in trainer.
    together: bool = False  # One process takes the batches of all learners: data-parallel without a network.
    model: dict[str, Any] = dataclasses.field(default_factory=SMALL.copy)
    muon: bool = False
    outer_step: bool = False  # With `together`: that process is the only learner of a job with default settings.
    sync: dict[str, Any] = dataclasses.field(default_factory=dict)
    stage: str = "auto"
    rate: float = 0.01  # Where the search starts.
    floor: float = 0.1
    beta1: float = 0.8  # The built-in trainer's default. pair() gives PyTorch tasks PyTorch's.
    searches_beta1: bool = True  # Only in short runs with AdamW.
    search_seeds: int = 1  # More, where one seed would choose a rate at the edge of divergence.
    rate_of: str | None = None  # Takes that mode's rate and decay instead of searching.
    example: str | None = None  # A key of pytorch_runs.TASKS, in place of the built-in trainer.
    in_pytorch: int = 0  # This many learners are llama.py.
    # Minimum seconds per step, which two cores can keep for all learners. Without it the scheduler lets one learner
    # take almost twice its share of the steps, and the result is no longer that of equal machines.
    pace: float = 0.025
    slowdown: int = 1  # The last learner takes so many times `pace`.
    kills: int = 0
    replacements: int = 0  # A PyTorch learner gets notice so many times, and is started again.
    skips_moments: bool = False  # The size above which joiners skip optimizer moments is lowered below the model's.
    budget_factor: int = 1  # The budget is so many times the run, and the script calls finish().
    plain_of: str | None = None  # This row repeats that one with the plain outer step.
    scavengers: int = 0  # Extra PyTorch learners that come and go. With `together`, the batch grows instead.
    fixed_fleet: str | None = None  # The same row without scavengers.

    def phases(self, steps: int) -> list[tuple[int, float]]:
        """Return the learners and the steps without and with scavengers, for the tokens of `steps` without them."""
        share, most = sum(end - begin for begin, end in SCAVENGING), self.learners + self.scavengers
        return [(self.learners, steps * (1 - share)), (most, steps * share * self.learners / most)]


def job_of(mode: Mode, steps: int, seed: int, point: Point) -> dict[str, Any]:
    training: dict[str, Any] = {
        "tokenBudget": steps * mode.learners * mode.batch * mode.model["sequenceLength"], "seed": seed, "threads": 1,
        "batchSequences": mode.batch * (mode.learners if mode.together else 1), "evaluationSeconds": 0,
        "model": dict(mode.model), "stage": mode.stage,
        "data": {"paths": [DICTIONARY], "validationFraction": 0.01,
                 "validationSequences": 512},
        "innerOptimizer": {"learningRate": point.rate, "minLearningRateRatio": point.floor, "beta1": point.beta1,
                           "warmupSteps": min(50, steps // 8), "decaySteps": steps}}
    if mode.muon:
        training["innerOptimizer"]["type"] = "muon"
    # Merging a single learner's exact pushes changes nothing.
    is_plain = mode.together and not mode.outer_step
    sync = dict(SYNCHRONOUS, interval=20, fragments=1, overlap=0, compression="none") if is_plain else {}
    return {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "experiment"},
            "spec": {"training": training, "sync": copy.deepcopy(merge(sync, mode.sync)), "syncer": {"shards": 1},
                     "learners": {"min": 0, "max": 32, "replicas": 1 if mode.together else mode.learners}}}


def pair(baseline: str, name: str, text: str, **settings: Any) -> dict[str, Mode]:
    """Data-parallel training with a search, and default settings with the values that it found."""
    settings |= {"beta1": 0.9} if "example" in settings else {}
    return {baseline: Mode(f"Data-parallel, {text}", None, together=True, **settings),
            name: Mode(f"Decoupled, {text}", baseline, rate_of=baseline, **settings)}


def trio(name: str, text: str, **settings: Any) -> dict[str, Mode]:
    """A pair for a task of pytorch_runs.py, and the plain outer step beside it."""
    modes = pair(f"{name}_data_parallel", name, text, example=name, **{"search_seeds": 3} | settings)
    plain = dataclasses.replace(modes[name], text="The same with the plain step", sync=PLAIN_STEP, plain_of=name)
    return modes | {f"{name}_plain": plain}


def variation(text: str, against: str = "data_parallel", rate_of: str = "data_parallel", **settings: Any) -> Mode:
    return Mode(f"Decoupled, {text}", against, rate_of=rate_of, **settings)


MODES = {
    **pair("data_parallel", "default", "400 steps"),
    "plain_step": variation("400 steps, `outerOptimizer.type: sgd`", sync=PLAIN_STEP, plain_of="default"),
    "default_beta1": variation("400 steps, beta1 0.9", beta1=0.9),
    "data_parallel_outer_step": Mode("Data-parallel with the default outer step", together=True, outer_step=True,
                                     rate_of="data_parallel"),
    "data_parallel_muon": Mode("Data-parallel, Muon", together=True, muon=True, rate=0.04, floor=0, **FIXED_BETA1),
    "decoupled_muon": variation("Muon", rate_of="data_parallel_muon", muon=True),
    "plain_step_muon": variation("Muon, `outerOptimizer.type: sgd`", rate_of="data_parallel_muon", muon=True,
                                 sync=PLAIN_STEP, plain_of="decoupled_muon"),
    **pair("data_parallel_m8", "default_m8", "8 learners", learners=8, pace=0.05, **FIXED_BETA1),
    **pair("data_parallel_m16", "default_m16", "16 learners", learners=16, pace=0.1, search_seeds=3, **FIXED_BETA1),
    **pair("data_parallel_m32", "default_m32", "32 learners", learners=32, pace=0.2, **FIXED_BETA1),
    **trio("sgd", "byte MLP, SGD with momentum, 8 learners", learners=8, rate=0.6, floor=0.1, pace=0.05,
           **FIXED_BETA1),
    **trio("early_finish", "byte MLP, `finish()` at 2 % of the budget", budget_factor=50, rate=0.016),
    **trio("fresh_head", "MiniLM's last layer and a new head", steps=100, rate=0.0025, pace=0.5),
    **trio("resnet_sgd", "ResNet, SGD with momentum", rate=0.25, floor=0, pace=0.05, **FIXED_BETA1),
    **pair("data_parallel_large", "default_large", "ten times the parameters", model=LARGE, rate=0.0025, pace=0.1,
           **FIXED_BETA1),
    **pair("data_parallel_long", "default_long", "2,400 steps", steps=2400, floor=0, **FIXED_BETA1),
    "faults": variation("2,400 steps with faults", "default_long", "data_parallel_long", steps=2400, sync=TWO_BITS,
                        kills=11, slowdown=2),
    **pair("data_parallel_long_m16", "long_m16", "16 learners, 2,400 steps", learners=16, steps=2400, floor=0, pace=0.1,
           search_seeds=2, **FIXED_BETA1),
    **pair("data_parallel_5m", "5m", "5 M parameters, 1,000 steps", model=HELD_OUT, steps=1000, batch=4, rate=0.0016,
           pace=0.5, **FIXED_BETA1),
    **pair("data_parallel_10k", "default_10k", "10,000 steps", steps=10000, floor=0, **FIXED_BETA1),
    "low_traffic": variation("10,000 steps, 2 bits, interval 160, no sync warm-up", "data_parallel_10k",
                             "data_parallel_10k", steps=10000, floor=0,
                             sync={**TWO_BITS, "interval": 160, "warmup": {"steps": 0}}),
    "payload_500": variation("10,000 steps, 2 bits, interval 96, no sync warm-up", "data_parallel_10k",
                             "data_parallel_10k", steps=10000, floor=0,
                             sync={**TWO_BITS, "interval": 96, "warmup": {"steps": 0}}),
    "data_parallel_swings": Mode("Data-parallel, four times the batch for half of the tokens", None, together=True,
                                 scavengers=12, **ENGLISH),
    "scavenging": variation("16 learners for half of the tokens", "data_parallel_swings", "data_parallel_swings",
                            scavengers=12, fixed_fleet="fixed_fleet", **ENGLISH),
    "fixed_fleet": variation("the same with four learners throughout", "data_parallel_swings", "data_parallel_swings",
                             **ENGLISH),
    "copied_moments": Mode("Decoupled, 1,000 steps, a learner is replaced every 50", None,
                           rate_of="data_parallel_swings", **REPLACED),
    "fresh_moments": variation("the same with fresh optimizer moments", "copied_moments", "data_parallel_swings",
                               skips_moments=True, **REPLACED),
    **pair("continued_data_parallel", "continued", "continued pretraining, 1 M parameters, 1,000 steps",
           **CONTINUED),
    "continued_declared": variation("the same with `training.stage: pretraining`", "continued_data_parallel",
                                    "continued_data_parallel", stage="pretraining", **CONTINUED),
    **pair("moe_data_parallel", "moe_decoupled", "mixture of experts", example="moe", steps=300, rate=0.006, pace=0.08),
    **pair("vision_data_parallel", "vision_decoupled", "ViT", example="vit", steps=300, rate=0.0025, pace=0.04),
    **pair("resnet_data_parallel", "resnet_decoupled", "ResNet", example="resnet", steps=300, floor=0, pace=0.05),
    **pair("finetune_data_parallel", "full_finetune", "distilgpt2, all weights", example="finetune", steps=48,
           rate=0.0004, floor=0.6, pace=2, **FIXED_BETA1),
    **trio("lora", "distilgpt2 with LoRA", steps=60, rate=0.01, floor=0.3, pace=1, search_seeds=1, **FIXED_BETA1),
    "paced": variation("steps of 0.2 s", pace=0.2),
    "decoupled_slow": variation("one learner four times slower", "paced", pace=0.2, slowdown=4),
    "pytorch": variation("all learners in PyTorch", "paced", pace=0.2, in_pytorch=4),
    "half_pytorch": variation("two of four learners in PyTorch", "paced", pace=0.2, in_pytorch=2),
    "decoupled_cold": variation("no sync warm-up", sync={"warmup": {"steps": 0}}),
}

# {mode: seeds}. A plan also runs the modes that these depend on.
QUICK = ["default", "plain_step", "default_beta1", "data_parallel_outer_step", "data_parallel_muon", "decoupled_muon",
         "plain_step_muon", "default_m8", "default_m16", "default_m32",
         *(task + kind for task in ("sgd", "early_finish", "fresh_head", "resnet_sgd") for kind in ("", "_plain"))]
TWO_SEEDS = ["default_10k", "long_m16", "low_traffic", "payload_500", "scavenging", "continued", "continued_declared",
             "copied_moments", "fresh_moments"]
THREE_SEEDS = [*QUICK, "default_long", "faults", "moe_decoupled", "vision_decoupled", "resnet_decoupled",
               "full_finetune", "lora", "lora_plain"]
PLANS = {
    "quick": dict.fromkeys(QUICK, 3),
    "long": dict.fromkeys(MODES, 1) | dict.fromkeys(TWO_SEEDS, 2) | dict.fromkeys(THREE_SEEDS, 3),
    "pytorch": dict.fromkeys(["pytorch", "half_pytorch"], 3),
}
