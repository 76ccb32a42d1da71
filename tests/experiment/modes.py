"""The training methods that experiment.py compares, the model sizes, and the plans that combine them."""
from __future__ import annotations

import copy
import dataclasses
from typing import Any

from lib.ensemble import merge

DICTIONARY = "/usr/share/dictd/gcide.dict.dz"
PYTHON_SOURCE = "/usr/lib/python3.*/*.py"
BATCH = 8
RATES = [0.00025, 0.0004, 0.0006, 0.001, 0.0016, 0.0025, 0.004, 0.006, 0.01, 0.016, 0.025, 0.04, 0.06]
SMALL = {"width": 48, "layers": 2, "heads": 3, "sequenceLength": 64}
LARGE = {"width": 128, "layers": 3, "heads": 4, "sequenceLength": 64, "ffnWidth": 384}  # Ten times the parameters.

SYNCHRONOUS = {"mode": "synchronous", "quorum": "100%", "merge": {"method": "mean"}}
FULL_WARMUP = {"warmup": {"waitShare": 1}}
NESTEROV = tuple({"outerOptimizer": {"type": "nesterov", "learningRate": rate, "momentum": momentum}}
                 for rate, momentum in ((1, 0.5), (0.7, 0.8), (0.7, 0.9)))


@dataclasses.dataclass(frozen=True)
class Mode:
    """One row of the table."""
    text: str
    against: tuple[str, ...] = ("data_parallel",)  # The ratio is to the best of these.
    learners: int = 4
    steps: int = 400
    together: bool = False  # One process takes the batches of all learners: data-parallel without a network.
    model: dict[str, Any] = dataclasses.field(default_factory=SMALL.copy)
    muon: bool = False
    sync: dict[str, Any] = dataclasses.field(default_factory=dict)
    variants: tuple[dict[str, Any], ...] = ({},)  # Further sync settings, of which the search picks one.
    rate: float = 0.006  # Where the learning-rate search starts.
    rate_of: str | None = None  # Takes that mode's learning rate instead of searching.
    runs_of: str | None = None  # Only compares that mode's runs with another baseline.
    traffic_of: str | None = None  # Gets the interval at which it sends at least that mode's bytes.
    weights_of: str | None = None  # Fine-tunes that mode's result on other text.
    example: str | None = None  # A key of pytorch_runs.TASKS, in place of the built-in trainer.
    in_pytorch: int = 0  # This many learners are llama.py.
    # Minimum seconds per step, which two cores can keep for all learners. Without it the scheduler lets one learner
    # take almost twice its share of the steps, and the result is no longer that of equal machines.
    pace: float = 0.025
    slow: bool = False  # The last learner takes four times `pace`.
    kills: int = 0
    scavengers: int = 0  # Extra learners that come and go.


def job_of(mode: Mode, steps: int, seed: int, rate: float) -> dict[str, Any]:
    training: dict[str, Any] = {
        "tokenBudget": steps * mode.learners * BATCH * mode.model["sequenceLength"], "seed": seed, "threads": 1,
        "batchSequences": BATCH * mode.learners if mode.together else BATCH, "evaluationSeconds": 0,
        "model": dict(mode.model),
        "data": {"paths": [PYTHON_SOURCE if mode.weights_of else DICTIONARY], "validationFraction": 0.01,
                 "validationSequences": 512},
        "innerOptimizer": {"learningRate": rate, "warmupSteps": min(50, steps // 8), "decaySteps": steps}}
    if mode.muon:
        training["innerOptimizer"]["type"] = "muon"
    # Merging a single learner's exact pushes changes nothing.
    sync = dict(SYNCHRONOUS, interval=20, fragments=1, overlap=0, compression="none") if mode.together else {}
    return {"apiVersion": "diloco.dev/v1alpha1", "kind": "DecoupledDiLoCoJob", "metadata": {"name": "experiment"},
            "spec": {"training": training, "sync": copy.deepcopy(merge(sync, mode.sync)), "syncer": {"shards": 1},
                     "learners": {"min": 0, "max": 32, "replicas": 1 if mode.together else mode.learners}}}


def pair(baseline: str, name: str, text: str, **settings: Any) -> dict[str, Mode]:
    return {baseline: Mode(f"Data-parallel, {text}", (), together=True, **settings),
            name: Mode(f"Decoupled, {text}", (baseline,), **settings)}


def variation(text: str, against: str = "data_parallel", **settings: Any) -> Mode:
    return Mode(f"Decoupled, {text}", (against,), rate_of="default", **settings)


MODES = {
    **pair("data_parallel", "default", "AdamW"),
    "decoupled_muon": Mode("Decoupled, Muon", muon=True, rate=0.04),
    "data_parallel_muon": Mode("Data-parallel, Muon", together=True, muon=True, rate=0.04),
    "full_warmup": variation("AdamW, `waitShare: 1`", sync=FULL_WARMUP),
    **pair("data_parallel_m8", "default_m8", "AdamW, 8 learners", learners=8, pace=0.05),
    "decoupled_muon_m8": Mode("Decoupled, Muon, 8 learners", ("data_parallel_m8",), learners=8, muon=True,
                              rate=0.04, pace=0.05),
    "data_parallel_muon_m8": Mode("Data-parallel, Muon, 8 learners", ("data_parallel_m8",), learners=8, together=True,
                                  muon=True, rate=0.04),
    "diloco": Mode("DiLoCo, Nesterov", sync=dict(SYNCHRONOUS, fragments=1, overlap=0), variants=NESTEROV,
                   traffic_of="default", rate=0.004, pace=0),
    "streaming": Mode("Streaming DiLoCo, Nesterov", sync=dict(SYNCHRONOUS, fragments=8, overlap=1, applyAlpha=0.5),
                      variants=NESTEROV, traffic_of="default", rate=0.004, pace=0),
    "equal_traffic": Mode("Decoupled, against the better of those two", ("diloco", "streaming"), runs_of="default"),
    "finetuned_data_parallel": Mode("Fine-tuned from the data-parallel result", (), together=True, steps=100,
                                    weights_of="data_parallel", rate=0.016),
    "finetuned": Mode("Fine-tuned from the decoupled result", ("finetuned_data_parallel",), together=True, steps=100,
                      weights_of="default", rate=0.016),
    **pair("data_parallel_large", "default_large", "ten times the parameters", model=LARGE, rate=0.0025, pace=0.1),
    **pair("data_parallel_long", "default_long", "2,400 steps", steps=2400),
    **pair("moe_data_parallel", "moe_decoupled", "mixture of experts", example="moe", steps=300, rate=0.004, pace=0.08),
    "moe_full_warmup": Mode("Decoupled, mixture of experts, `waitShare: 1`", ("moe_data_parallel",), example="moe",
                            steps=300, rate_of="moe_decoupled", pace=0.08, sync=FULL_WARMUP),
    **pair("vision_data_parallel", "vision_decoupled", "ViT", example="vit", steps=300, rate=0.004, pace=0.04),
    "vision_full_warmup": Mode("Decoupled, ViT, `waitShare: 1`", ("vision_data_parallel",), example="vit", steps=300,
                               rate_of="vision_decoupled", pace=0.04, sync=FULL_WARMUP),
    **pair("resnet_data_parallel", "resnet_decoupled", "ResNet", example="resnet", steps=300, rate=0.01, pace=0.05),
    **pair("lora_data_parallel", "lora_decoupled", "SmolLM2-135M with LoRA", example="lora", steps=60, learners=2,
           rate=0.001),
    "paced": variation("steps of 0.2 s", pace=0.2),
    "scavenging_100": variation("100 % more learners at times", "paced", pace=0.2, scavengers=4),
    "scavenging_300": variation("300 % more learners at times", "paced", pace=0.2, scavengers=12),
    "decoupled_slow": variation("one learner four times slower", "paced", pace=0.2, slow=True),
    "pytorch": variation("all learners in PyTorch", "paced", pace=0.2, in_pytorch=4),
    "half_pytorch": variation("two of four learners in PyTorch", "paced", pace=0.2, in_pytorch=2),
    "decoupled_killed": variation("a learner killed three times", kills=3),
    "decoupled_cold": variation("no sync warm-up", sync={"warmup": {"steps": 0}}),
    "decoupled_int2": variation("2 bits, interval 4, no sync warm-up", sync={
        "interval": 4, "warmup": {"steps": 0}, "compression": "int2", "broadcastCompression": "int2"}),
    "decoupled_mean": Mode("Decoupled, weighted mean", sync={"merge": {"method": "mean"}}),
    "alone": Mode("One learner, a quarter of the tokens", learners=1, together=True),
}

# {mode: seeds}. A plan also runs the modes that these depend on.
HEADLINE = ["default", "decoupled_muon", "data_parallel_muon", "full_warmup", "finetuned"]
THREE_SEEDS = [*HEADLINE, "equal_traffic", "default_m8", "decoupled_muon_m8", "data_parallel_muon_m8"]
PLANS = {
    "quick": dict.fromkeys([*HEADLINE, "equal_traffic"], 3),
    "long": dict.fromkeys(MODES, 1) | dict.fromkeys(THREE_SEEDS, 3),
    "pytorch": dict.fromkeys(["pytorch", "half_pytorch"], 3),
}
