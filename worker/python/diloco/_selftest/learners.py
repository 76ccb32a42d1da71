"""The two learners of `diloco selftest`: one is sharded over the accelerators, and one joins it on the CPU.

Their gradients are fixed patterns of signs, along which AdamW takes steps of exactly its rate. So the right weights are
known whatever the timing. The first learner moves along OWN, and the joiner along (OWN + OTHER) / 2. Every row must be

    STEP * (INITIAL + a * OWN + b * OTHER)

A lost or repeated step shows in `a`, an update that was not applied in `b`, and a misplaced value in the residual."""
from __future__ import annotations

import dataclasses
import hashlib
import importlib
import math
import os
import pathlib
import statistics
import time
from multiprocessing.connection import Connection
from typing import Any

import torch
import torch.distributed as dist

from .. import shards
from .._core.library import Error
from .._exchange import codec as _codec
from .._model.unexchanged import raw, whole
from ..learner import Learner
from . import orthogonal

OK, SLOW, FAILED = "ok", "slow", "FAILED"
FRAGMENTS, LAYERS, RANKS_MAX = 8, 3, 64
INITIAL, OWN, OTHER = range(3)
STEP, STEP_SECONDS = 2.0 ** -12, 0.1
INITIAL_STEPS = 256  # The syncer's guard expects a push to be small beside the initial weights.
ERROR_MAX = 0.5  # In steps.
LOSS = 2.5
LOAD_SECONDS, LOAD_SIDE_MAX = 0.005, 16384  # A product that keeps a device busy takes longer than its launch.
SLOW_FACTOR, SLOW_SECONDS = 3, 0.01  # A stall is slow beyond so many copies and this fixed cost.


@dataclasses.dataclass(frozen=True)
class Setup:
    device: str
    ranks: int
    parameters: int
    folder: pathlib.Path


@dataclasses.dataclass(frozen=True)
class Report:
    check: str
    verdict: str
    text: str

    @staticmethod
    def of(check: str, has_passed: bool, text: str) -> Report:
        return Report(check, OK if has_passed else FAILED, text)


def _signs(pattern: int, layer: int, weight: torch.Tensor) -> torch.Tensor:
    """Return this rank's rows of a pattern."""
    generator = torch.Generator().manual_seed(pattern * LAYERS + layer)
    signs = torch.randint(2, tuple(weight.shape), generator=generator, dtype=torch.int8) * 2 - 1
    rows: torch.Tensor = shards.whole(weight.shape).view(signs, shards.box_of("weight", weight))
    return rows.to(shards.local(weight)) * (INITIAL_STEPS if pattern == INITIAL else 1)


def _clock(device: torch.device) -> float:
    if device.type != "cpu":
        getattr(torch, device.type).synchronize()
    return time.perf_counter()


class Load:
    """Fills the current stream with a step's worth of work. On an idle device, a missing wait would do no harm."""

    def __init__(self, device: torch.device) -> None:
        self._count, side, seconds = 0, 32, 0.0
        while device.type != "cpu" and seconds < LOAD_SECONDS and side < LOAD_SIDE_MAX:
            side *= 2
            self._matrix, self._product = torch.zeros(2, side, side, dtype=torch.bfloat16, device=device)
            for _ in range(2):  # The first product loads its kernel.
                began = _clock(device)
                torch.mm(self._matrix, self._matrix, out=self._product)
                seconds = _clock(device) - began
            self._count = math.ceil(STEP_SECONDS / max(seconds, LOAD_SECONDS))

    def enqueue(self) -> None:
        if self._count == 0:
            time.sleep(STEP_SECONDS)
        for _ in range(self._count):
            torch.mm(self._matrix, self._matrix, out=self._product)


class _Trainer:
    def __init__(self, setup: Setup, device: torch.device, number: int) -> None:
        os.environ["DILOCO_LEARNER"] = str(number)
        self._device, self._number = device, number
        self._width = math.isqrt(setup.parameters // LAYERS) | 1  # Odd, so that codec blocks straddle ranks.
        self._model: Any = torch.nn.Sequential(*(torch.nn.Linear(self._width, self._width, bias=False, device=device)
                                                 for _ in range(LAYERS)))
        if dist.is_initialized():
            self._shard()
        self._weights = list(self._model.parameters())
        self._patterns = [[_signs(pattern, layer, weight) for pattern in (INITIAL, OWN, OTHER)]
                          for layer, weight in enumerate(self._weights)]
        for shard, patterns in zip(self._shards(), self._patterns):
            shard.copy_(patterns[INITIAL] * STEP)
        # With these settings, both moments of a constant gradient are exact after 25 steps.
        self._optimizer = torch.optim.AdamW(self._weights, lr=STEP, betas=(0.5, 0.5), weight_decay=0)
        self._load = Load(device)
        os.environ["DILOCO_WAIT_FOR_STATE"] = "1"
        self.learner: Any = Learner(self._model, data=False, optimizer=self._optimizer)

    def _shard(self) -> None:
        fsdp = importlib.import_module("torch.distributed.fsdp")
        fully_shard = getattr(fsdp, "fully_shard", None)
        if fully_shard is None:
            raise Error(f"PyTorch {torch.__version__} has no FSDP2: upgrade it, or pass --nproc 1")
        mesh = dist.init_device_mesh(self._device.type, (dist.get_world_size(),))
        for module in (*self._model, self._model):
            fully_shard(module, mesh=mesh, mp_policy=fsdp.MixedPrecisionPolicy(param_dtype=torch.bfloat16))

    def _shards(self) -> list[torch.Tensor]:
        return [shards.local(weight.detach()) for weight in self._weights]

    def _compute(self) -> torch.Tensor:
        """Take a step and return its loss, which is LOSS unless the forward pass has met a NaN or an infinity."""
        self._optimizer.zero_grad()
        with torch.autocast(self._device.type, torch.bfloat16):
            output = self._model(torch.ones(2, self._width, device=self._device))
        loss: torch.Tensor = output.float().mean() * 0 + LOSS
        loss.backward()
        self._load.enqueue()
        for weight, patterns in zip(self._weights, self._patterns):
            gradient = shards.local(weight.grad).copy_(patterns[OWN])
            gradient.add_(patterns[OTHER], alpha=self._number).div_(-1 - self._number)
        self._optimizer.step()
        return loss

    def _train(self, updates: float) -> None:
        """Train until so many more updates were applied. Nothing waits for the device, which would hide races."""
        until = self.learner.info.updates_total + updates
        while self.learner.ended is None and self.learner.info.updates_total < until:
            self.learner.step(tokens=1, loss=self._compute())

    def largest(self, values: list[float]) -> float:
        """Return the maximum over all ranks, or NaN if there is one."""
        return float(self.learner.ranks.gather(torch.tensor([-math.inf, *values]).max()).max())

    def check_steps(self) -> Report:
        self._train(4 * FRAGMENTS)
        steps = self.learner.info.step
        error = self.largest([float((shard / STEP - patterns[INITIAL] - steps * patterns[OWN]).abs().max())
                              for shard, patterns in zip(self._shards(), self._patterns) if shard.numel()])
        return Report.of("steps", error < ERROR_MAX, f"after {steps} steps, the worst weight is {error:.2f} steps off")

    def check_stall(self) -> Report:
        fragment = torch.zeros(sum(shard.numel() for shard in self._shards()) // FRAGMENTS, device=self._device)
        host = torch.zeros(len(fragment), pin_memory=self._device.type == "cuda")
        stalled, copies, before = 0.0, [], self.learner.info.updates_total
        while (updates := self.learner.info.updates_total - before) < 3 * FRAGMENTS:
            loss = self._compute()
            began = _clock(self._device)
            fragment.copy_(host.copy_(fragment))
            copies.append(self.largest([_clock(self._device) - began]))  # The ranks also enter the step together.
            began = _clock(self._device)
            self.learner.step(tokens=1, loss=loss)
            stalled += _clock(self._device) - began
        stall, copy = self.largest([stalled / updates]), statistics.median(copies)
        return Report("stall", OK if stall <= SLOW_FACTOR * copy + SLOW_SECONDS else SLOW,
                      f"{stall * 1e3:.1f} ms per exchange; copying a rank's shard to the host and back takes "
                      f"{copy * 1e3:.1f} ms")

    def check_state(self) -> Report:
        momenta = [self._optimizer.state[weight].get("exp_avg") for weight in self._weights]
        exact = sum(found is not None and torch.equal(found, -patterns[OWN])
                    for found, patterns in zip(momenta, self._patterns))
        return Report.of("joining", exact == LAYERS, f"a CPU learner got {exact} of {LAYERS} optimizer tensors exactly")

    def check_merging(self) -> Report:
        """Train until the joiner's steps have reached every row."""
        least = error = 0.0
        while least < 4 * ERROR_MAX and error < ERROR_MAX:
            self._train(FRAGMENTS)
            fits = [_fit(shard, patterns) for shard, patterns in zip(self._shards(), self._patterns) if shard.numel()]
            least, error = -self.largest([-b for b, _ in fits]), self.largest([residual for _, residual in fits])
        return Report.of("merging", error < ERROR_MAX, f"with both learners, the worst weight is {error:.2f} steps off")

    def finish(self) -> Report:
        self._train(math.inf)
        if not self.learner.has_result:
            raise Error(f"learner {self._number} did not get the final weights: {self.learner.ended}")
        self.learner.close()
        digest = hashlib.sha256()
        for weight in self._weights:
            digest.update(raw(whole(weight)))
        return Report(f"hash {self._number}", OK, digest.hexdigest()[:12])


def _fit(shard: torch.Tensor, patterns: list[torch.Tensor]) -> tuple[float, float]:
    """Return the smallest `b` of any row, and the largest residual."""
    moved = (shard / STEP - patterns[INITIAL]) * patterns[OWN]  # a + b where the patterns agree, a - b elsewhere.
    agree = patterns[OWN] == patterns[OTHER]
    high, low = ((moved * mask).sum(1, keepdim=True) / mask.sum(1, keepdim=True) for mask in (agree, ~agree))
    return float((high - low).min()) / 2, float((moved - torch.where(agree, high, low)).abs().max())


def _codec_differences(device: torch.device) -> int:
    """Count the bytes in which the codecs on a device differ from those of the C library."""
    blocks, differences = 512, 0
    values = torch.randn(blocks, _codec.BLOCK, generator=torch.Generator().manual_seed(0))
    values[1::4] = values[1::4].mul(4).round()  # Ties.
    values[2::4, 3:] = 0  # Sparse blocks.
    values = (values * 2.0 ** torch.linspace(-140, 60, blocks).round()[:, None]).flatten()
    for codec, block_bytes in enumerate(_codec.BLOCK_BYTES):
        encoded, decoded = torch.empty(blocks * block_bytes, dtype=torch.uint8), torch.empty_like(values)
        for native, portable, source, expected in ((_codec.native_encode, _codec.encode, values, encoded),
                                                   (_codec.native_decode, _codec.decode, encoded, decoded)):
            found = torch.zeros_like(expected, device=device)
            native(codec, source, expected)
            portable(codec, source.to(device), found)
            differences += int((found.cpu().view(torch.uint8) != expected.view(torch.uint8)).sum())
    return differences


def run_device_learner(setup: Setup, outbox: Connection, rank: int) -> None:
    torch.set_num_threads(1)
    device = torch.device("cpu") if setup.device == "cpu" else torch.device(setup.device, rank)
    if setup.device != "cpu":
        getattr(torch, setup.device).set_device(rank)
    difference = orthogonal.error(device)
    if setup.ranks > 1:
        dist.init_process_group("gloo" if setup.device == "cpu" else None, f"file://{setup.folder}/rendezvous",
                                world_size=setup.ranks, rank=rank)
    trainer = _Trainer(setup, device, 0)

    def check_codecs() -> Report:
        count = trainer.largest([_codec_differences(device)])
        return Report.of("codecs", count == 0, f"{count:.0f} bytes differ between {setup.device} and the C library")

    def check_orthogonal() -> Report:
        worst = trainer.largest([difference])
        return Report.of("orthogonalization", worst < orthogonal.ERROR_MAX, f"{worst:.1%} off the C library's result")

    for check in (check_codecs, check_orthogonal, trainer.check_steps, trainer.check_stall, trainer.check_merging,
                  trainer.finish):
        report = check()
        if rank == 0:
            outbox.send(report)
    if setup.ranks > 1:
        dist.destroy_process_group()


def run_joiner(setup: Setup, outbox: Connection) -> None:
    torch.set_num_threads(min(4, max(1, len(os.sched_getaffinity(0)) - setup.ranks)))
    trainer = _Trainer(setup, torch.device("cpu"), 1)
    outbox.send(trainer.check_state())
    outbox.send(trainer.finish())
