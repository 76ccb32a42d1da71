#!/usr/bin/env python3
"""One process of a PyTorch learner, for tests: trains a small language model through the package diloco, and looks
after every update whether its tensors are what the syncer sent.

torch_learner.py '{"layout": "fsdp", "out": "a.json"}'

The environment says which job and which process (DILOCO_*, RANK, WORLD_SIZE); processes find each other by the file
`meet`; without it as under torchrun. Layouts: whole, compiled, ddp, fsdp, tensor (parallelism), both (FSDP2 on top of
it), replicated (HSDP). `out` gets a line of JSON: what was seen. Further keys:

seed        of the model and its data
die, hang   a step at which this process kills itself, or stops for good
spoil       a step whose gradients are not finite
timeout     of torch.distributed, in seconds
joins       seconds that joining takes longer
pause       seconds to sleep in each step
awaits      the `out` of all learners; after WAITING_STEP steps it waits until they are as far
predicts    false: the job's outer step is not `sgd`, so updates are not compared bit by bit
width       of hidden layers
takes_over  the optimiser's state is handed to joiners
evaluate    follows the ensemble instead, and reports losses"""
import datetime
import hashlib
import json
import os
import pathlib
import signal
import sys
import time

import torch
import torch.distributed as dist
import torch.nn.functional as F

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "worker" / "python"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
import diloco  # noqa: E402
from diloco._core import library  # noqa: E402
from lib.whole_fragment import WholeFragment, same_bits  # noqa: E402

VOCABULARY, WIDTH, HIDDEN, LENGTH, BATCH = 64, 30, 50, 32, 8
WAITING_STEP = 36


class Block(torch.nn.Module):
    def __init__(self, hidden):
        super().__init__()
        self.norm = torch.nn.LayerNorm(WIDTH)
        self.up = torch.nn.Linear(WIDTH, hidden)
        self.down = torch.nn.Linear(hidden, WIDTH)

    def forward(self, x):
        return x + self.down(F.gelu(self.up(self.norm(x))))


class Model(torch.nn.Module):
    def __init__(self, hidden=HIDDEN):
        super().__init__()
        self.embed = torch.nn.Embedding(VOCABULARY, WIDTH)
        self.scale = torch.nn.Parameter(torch.ones(1, WIDTH))  # One row: of several processes only one has it.
        self.blocks = torch.nn.ModuleList(Block(hidden) for _ in range(2))
        self.frozen = torch.nn.Linear(WIDTH, WIDTH).requires_grad_(False)
        for parameter in self.frozen.parameters():
            parameter.fill_(0.5)  # The same whatever the seed, or the job refuses the learner.
        self.head = torch.nn.Linear(WIDTH, VOCABULARY, bias=False)

    def forward(self, tokens):
        x = self.embed(tokens) * self.scale
        for block in self.blocks:
            x = block(x)
        return self.head(x + 0 * self.frozen(x))


def spread(model, layout):
    """The model as its learner's processes hold it."""
    if layout == "whole":
        return model
    if layout == "compiled":
        return torch.compile(model, backend="eager")
    if layout == "ddp":
        return torch.nn.parallel.DistributedDataParallel(model)
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard
    from torch.distributed.tensor import Replicate
    from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module
    size = dist.get_world_size()
    shapes = {"fsdp": (size,), "tensor": (size,), "both": (size // 2, 2), "replicated": (size // 2, 2)}
    mesh = init_device_mesh("cpu", shapes[layout], mesh_dim_names=("first", "second")[:len(shapes[layout])])
    if layout in ("tensor", "both"):
        plan = {"embed": RowwiseParallel(input_layouts=Replicate()), "head": ColwiseParallel(output_layouts=Replicate())}
        for block in range(2):
            plan.update({f"blocks.{block}.up": ColwiseParallel(), f"blocks.{block}.down": RowwiseParallel()})
        parallelize_module(model, mesh if layout == "tensor" else mesh["second"], plan)
    if layout != "tensor":
        data = mesh["first"] if layout == "both" else mesh
        computes = MixedPrecisionPolicy(param_dtype=torch.bfloat16) if layout == "replicated" else MixedPrecisionPolicy()
        for block in model.blocks:
            fully_shard(block, mesh=data, mp_policy=computes)
        fully_shard(model, mesh=data, mp_policy=computes)
    return model


def batch(generator):
    """Sequences in which each token follows from the one before, but for some noise."""
    tokens = torch.empty(BATCH, LENGTH + 1, dtype=torch.long)
    tokens[:, 0] = torch.randint(VOCABULARY, (BATCH,), generator=generator)
    for i in range(LENGTH):
        tokens[:, i + 1] = (5 * tokens[:, i] + torch.randint(3, (BATCH,), generator=generator)) % VOCABULARY
    return tokens[:, :-1], tokens[:, 1:]


class Witness:
    """Repeats libdiloco's tasks on whole tensors, and compares the result with the tensors of all processes."""

    def __init__(self, learner, predicts=True):
        self.exchange, self.seen, self.compared = learner._exchange, [], 0
        self.first, self.expected, self.fragments, self.pushes = self.copy(), None, {}, {}
        self.is_leader, lead = learner.ranks.is_leader, self.exchange.lead
        self.predicts = predicts
        if predicts:
            self.exchange.lead = lambda task: (self.note(task), lead(task))[1]

    def copy(self):
        return [tensor.clone() for tensor in self.whole().values()]

    def note(self, task):
        if task.fragment not in self.fragments:
            runs = [(piece.tensor, piece.first, piece.count) for piece in task.pieces[:task.piece_count]]
            self.fragments[task.fragment] = WholeFragment(runs, [entry.role for entry in self.exchange.tensors])
            self.fragments[task.fragment].base = self.fragments[task.fragment].read(self.first)
            relay, number = self.exchange._flights[task.fragment].relay, task.fragment
            relay.gather = lambda codec, message, data, is_push, gather=relay.gather: (
                gather(codec, message, data, is_push), self.pushes.update({number: (codec, data.clone())}))
        if task.kind == library.STAGE:
            data = task.codec, diloco.shards.floats(task.bytes, task.size // 4).view(torch.uint8)
            self.fragments[task.fragment].stage(task.flags, data, self.pushes.get(task.fragment))
        elif task.kind == library.APPLY and self.expected:
            self.fragments[task.fragment].apply(task.flags, task.alpha, self.expected)

    def prepare(self, step):
        """Call on all processes before learner.step. Gathering is slow, so later steps are sampled."""
        self.expected = self.copy() if self.predicts and (len(self.seen) < 16 or step % 7 == 0) else None

    def whole(self):
        """The whole tensors, by name."""
        tensors = self.exchange.tensors
        return {entry.name: (entry.tensor.full_tensor() if hasattr(entry.tensor, "full_tensor") else entry.tensor).detach()
                for entry in tensors}

    def look(self, step):
        """Call on all processes after a step in which updates were applied."""
        whole = self.whole()
        self.seen.append((step, digest(whole)))
        for name, expected in zip(whole, self.expected if self.is_leader and self.expected else ()):
            if not same_bits(whole[name], expected):
                sys.exit(f"step {step}: {name} is not what the update makes of it")
            self.compared += expected.numel()


def digest(whole):
    return hashlib.sha256(b"".join(tensor.contiguous().numpy().tobytes() for tensor in whole.values())).hexdigest()[:16]


def follow(model, wants):
    """An evaluator: reports the loss of all parameters that come."""
    losses = []
    evaluator = diloco.Evaluator(model)
    inputs, targets = batch(torch.Generator().manual_seed(7))
    while evaluator.wait(every=0.2):
        with torch.no_grad():
            losses.append(F.cross_entropy(model(inputs).flatten(0, 1), targets.flatten()).item())
        evaluator.report(losses[-1], sequences=BATCH)
    evaluator.close()
    save(wants, {"losses": losses, "ended": evaluator.ended}, Witness(evaluator).whole())


def save(wants, found, whole):
    found["tensors"] = {name: tensor.contiguous().numpy().tobytes().hex() for name, tensor in whole.items()}
    pathlib.Path(f"{wants['out']}.{os.environ['RANK']}").write_text(json.dumps(found), encoding="utf-8")


def await_others(wants):
    """Leaves the slower learners their share of the budget, however slow they are."""
    pathlib.Path(f"{wants['out']}.waits").touch()
    while not all(os.path.exists(f"{other}.waits") for other in wants["awaits"]):
        time.sleep(0.05)


def main(wants):
    torch.set_num_threads(1)
    rank, size = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
    if size > 1:
        where = f"file://{wants['meet']}" if "meet" in wants else "env://"
        dist.init_process_group("gloo", init_method=where, rank=rank, world_size=size,
                                timeout=datetime.timedelta(seconds=wants.get("timeout", 1800)))
    torch.manual_seed(wants.get("seed", 1))
    model = spread(Model(wants.get("width", HIDDEN)), wants["layout"])
    if wants.get("evaluate"):
        follow(model, wants)
        return
    # Processes that share a layer's computation need equal batches.
    data = {"tensor": 0, "both": rank // 2}.get(wants["layout"], rank)
    generator = torch.Generator().manual_seed(1000 + 10 * wants.get("seed", 1) + data)
    if wants.get("joins"):
        call = library.Link.call
        library.Link.call = lambda link, name, *more: (time.sleep(wants["joins"] * (name == "join")), call(link, name, *more))[1]
    optimizer = torch.optim.AdamW([p for p in model.parameters() if p.requires_grad], lr=0.004, betas=(0.8, 0.95))
    learner = diloco.Learner(model, optimizer=optimizer if wants.get("takes_over") else None)
    state = optimizer.state.get(model.get_parameter("blocks.1.up.weight"), {}) if wants.get("takes_over") else {}
    moments = {key: getattr(value, "full_tensor", lambda value=value: value)().abs().max().item() for key, value in state.items()}
    witness = Witness(learner, wants.get("predicts", True))
    witness.look(0)
    goes_on, steps, first = True, 0, None
    while goes_on:
        inputs, targets = batch(generator)
        loss = F.cross_entropy(model(inputs).flatten(0, 1), targets.flatten())
        loss.backward()
        steps += 1
        if steps == wants.get("spoil"):
            model.get_parameter("head.weight").grad.fill_(torch.nan)
        optimizer.step()
        optimizer.zero_grad()
        first = first or loss.item()
        time.sleep(wants.get("pause", 0))
        if steps in (wants.get("die"), wants.get("hang")):
            os.kill(os.getpid(), signal.SIGKILL if steps == wants.get("die") else signal.SIGSTOP)
        if steps == WAITING_STEP and "awaits" in wants:
            await_others(wants)
        if steps % 5 == 0:
            with torch.no_grad():  # As for validation. FSDP2 keeps whole tensors after it.
                model(inputs)
        witness.prepare(steps)
        try:
            goes_on = learner.step(tokens=targets.numel(), loss=loss)
        except diloco.Interrupted:
            break
        if learner.info.updates_applied > 0 and goes_on:
            witness.look(steps)
    whole = witness.whole()
    learner.close()
    save(wants, {"steps": steps, "ended": learner.ended, "first": first, "last": loss.item(), "seen": witness.seen,
                 "compared": witness.compared, "metrics": learner.metrics(), "moments": moments}, whole)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
