"""Starts DeepSpeed on CPUs in a forked learner. Import it before the libraries."""
import os
import pathlib
import socket
import sys

os.environ.update(DS_ACCELERATOR="cpu", HF_HUB_OFFLINE="1", GLOO_SOCKET_IFNAME="lo")
os.environ["PATH"] += f":{pathlib.Path(sys.executable).parent}"  # DeepSpeed compiles its optimizers with ninja.
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib.torch_jobs import torch

# isort: split
import accelerate
import deepspeed

import diloco.learner  # noqa: F401 (each fork would import it again)

deepspeed.ops.__compatible_ops__["deepspeed_shm_comm"] = False  # Gloo needs no compiler.
deepspeed.get_accelerator().is_fp16_supported = lambda: True  # PyTorch emulates it on any CPU.
deepspeed.get_accelerator().supported_dtypes = lambda: [torch.float32, torch.bfloat16, torch.float16]
# Accelerate chooses a backend for DeepSpeed only on accelerators, and would take each rank for the only one.
accelerate.PartialState._prepare_backend = lambda *_: ("gloo", accelerate.DistributedType.MULTI_CPU)
torch.compile(lambda: None)  # Imports the compiler, as deepspeed.initialize would in each fork.


def connect():
    """DeepSpeed needs a process group even for one rank."""
    if "RANK" not in os.environ:
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            os.environ.update(RANK="0", LOCAL_RANK="0", WORLD_SIZE="1", MASTER_ADDR="127.0.0.1",
                              MASTER_PORT=str(free.getsockname()[1]))
    if not torch.distributed.is_initialized():
        torch.distributed.init_process_group("gloo")


def config(stage, precision="bf16", zero=None, **others):
    """Under stage 3, vectors stay gathered, matrices do not, and a group has several shards."""
    return {"train_micro_batch_size_per_gpu": 4, "zero_allow_untested_optimizer": True, "gradient_clipping": 0.0,
            **({precision: {"enabled": True}} if precision else {}), **others,
            "zero_optimization": {"stage": stage, "reduce_bucket_size": 100_000, "sub_group_size": 50,
                                  "stage3_param_persistence_threshold": 20, **(zero or {})}}
