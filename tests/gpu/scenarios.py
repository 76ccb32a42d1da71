"""The scenarios of `make test-gpu`: a script from scripts/, what happens to its job, and what must hold afterwards."""
import dataclasses

RESTART = [[0, 2], [0.25, 3]]


@dataclasses.dataclass
class Scenario:
    name: str
    command: str
    steps: int = 300
    timeout: int = 100
    ranks: int = 0  # 0: no process group.
    chaos: str = ""
    lives: list = dataclasses.field(default_factory=lambda: [[0, 2]])  # From which progress on how many have trained.
    finishers: int = 2
    spec: dict = dataclasses.field(default_factory=dict)
    env: dict = dataclasses.field(default_factory=dict)  # None removes a variable in the job.
    base: str = "cuda"  # Where the base copy should be after the first steps; empty: anywhere.
    wants_moments: bool = True  # In learners that come late.
    counts_samples: bool = False
    resumes: bool = False


S, HOST = Scenario, {"DILOCO_BASE_COPY": "host"}
JAX_DEFAULTS = {"XLA_PYTHON_CLIENT_PREALLOCATE": None}
FEW = {"sync": {"fragments": 4, "layout": "tensor"}}  # Fewer programs for JAX to compile.
PRETRAINING = {"training": {"stage": "pretraining"}}
CACHE = {"JAX_COMPILATION_CACHE_DIR": "{work}/jax-cache", "JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS": "0"}
SCENARIOS = [  # The slow ones and the important ones come first.
    S("bf16", "loop.py", env={"SUITE_SYNCS": "1"}),
    S("host", "loop.py --lag", env=HOST, base="host"),
    S("jax", "flax_lm.py", timeout=200, env={**CACHE, **JAX_DEFAULTS}, base=""),
    S("jax-kill", "flax_lm.py", timeout=200, spec=FEW, env=CACHE, base="", chaos="kill@25%:1", lives=RESTART),
    S("compile", "loop.py --compile default", timeout=160),
    S("reduce-overhead", "loop.py --compile reduce-overhead --random-batches", timeout=160),
    S("fsdp", "parallel.py fsdp", ranks=1),
    S("kill-join", "loop.py", chaos="kill@20%:1,join@45%", lives=[[0, 2], [0.2, 3], [0.45, 4]], finishers=3, steps=400,
      timeout=130, spec={"learners": {"max": 3}}),
    S("hf-trainer", "hf.py", timeout=120),
    S("graph", "graph.py --again 40"),
    S("ddp-gloo-2", "parallel.py ddp --backend gloo", ranks=2, steps=160, timeout=120),
    S("lora", "hf.py --lora", timeout=120, steps=200, spec={"training": {"stage": "fine-tuning"}}),
    S("lightning", "lit.py", timeout=120),
    S("resnet", "resnet.py", counts_samples=True, steps=200),
    S("fp16", "loop.py --precision fp16 --foreach"),
    S("pure-bf16", "loop.py --precision pure-bf16"),
    S("pure-bf16-host", "loop.py --precision pure-bf16 --lag", env=HOST, base="host", spec=PRETRAINING),
    S("sigterm", "loop.py --precision fp16 --ema", env={"SUITE_FAULT": "sigterm"}, lives=RESTART),
    S("assert", "loop.py", env={"SUITE_FAULT": "assert"}, lives=RESTART),
    S("fsdp-gloo-2", "parallel.py fsdp --backend gloo", ranks=2, steps=120, timeout=120),
    S("fsdp-offload", "parallel.py fsdp --offload --backend cpu:gloo,cuda:nccl", ranks=1, steps=160, base="host"),
    S("graph-stateless", "graph.py --no-files", chaos="kill@25%:1", lives=RESTART, spec={"sync": {"trust": "open"}},
      wants_moments=False),
    S("resume", "loop.py --precision fp16", resumes=True, lives=[[0, 2], [0.4, 4]], timeout=120),
    S("oom", "loop.py", env={"SUITE_FAULT": "oom", **HOST}, lives=RESTART, base="host"),
    S("ddp-nccl", "parallel.py ddp", ranks=1, steps=200),
    S("workers", "loop.py --precision fp16 --workers 2 --epochs 6"),
    S("side-stream", "loop.py --side-stream --lag", steps=200),
    S("muon", "loop.py --muon", steps=200),
    S("default-device", "loop.py --default-device --precision fp32", steps=200),
    S("deterministic", "loop.py --deterministic", steps=200),
    S("fp16-inside", "loop.py --precision fp16 --step-in-autocast", steps=200, spec=PRETRAINING),
    S("fsdp-nccl-2", "parallel.py fsdp --hosts", ranks=2, steps=120, timeout=120),
    S("fsdp-kill", "parallel.py fsdp", ranks=1, chaos="kill@25%:1", lives=RESTART, env=HOST, base="host"),
    S("graph-first", "graph.py --first", chaos="kill@25%:1", lives=RESTART),
    S("fsdp-offload-buffer", "parallel.py fsdp --offload --buffer --backend cpu:gloo,cuda:nccl", ranks=1, steps=160,
      base="host"),
    S("host-plain", "loop.py --lag", env=HOST, base="host", steps=200,
      spec={"training": {"stage": "fine-tuning"}, "sync": {"compression": "bf16", "broadcastCompression": "int8"}}),
    S("int2", "loop.py", spec={"sync": {"compression": "int2", "broadcastCompression": "int2"}}, steps=200),
]
