#!/usr/bin/env python3
"""The per-rank exchange of the Python package against the C codec and the formulas on whole tensors, bit for bit.

Ranks are threads. DEVICE=cuda runs the tests on that device; test_python_cuda.py runs some on a simulated one."""
import collections
import concurrent.futures
import itertools
import math
import os
import pathlib
import queue
import random
import types
from unittest import mock

import lib.warm  # noqa: F401 (puts the package on the path)
from lib.ensemble import check, main
from lib.whole_fragment import WholeFragment, same_bits

# isort: split
import torch

from diloco import parameters, ranks, shards
from diloco._core import library
from diloco._exchange import codec as _codec, relay, shard_exchange, strips
from diloco._core.library import APPLY, DIFFERENCE, MERGED, MIX, OVERLAPS, PUSH, READ_BASE, REBASE, RESTORE, STAGE

DEVICE = torch.device(os.environ.get("DEVICE", "cpu"))
SHAPES = [(5,), (2000,), (9, 1024), (11, 1376), (37, 1031), (3, 5, 1100), (4, 6, 10, 30), (2, 4, 4, 1024)]


def use_library(build):
    os.environ["DILOCO_LIBRARY"] = str(pathlib.Path(build).resolve() / "lib" / "libdiloco.so")


def test_tensor_codecs_give_the_bits_of_the_library(build):
    use_library(build)
    torch.manual_seed(0)
    normal = torch.randn(560, 256) * 2.0 ** torch.arange(-152, 128, 0.5)[:, None]
    special = torch.randn(6, 256)
    special[:, 7] = torch.tensor([math.nan, math.inf, -math.inf, -0.0, 3.4e38, -1e-44])
    ties = [torch.randint(-2 * limit, 2 * limit, (9, 256)).index_fill(1, torch.tensor(0), 2 * limit) / 2
            for limit in (7, 127, 2047)]
    values = torch.cat([normal, normal * (torch.rand(560, 256) < 0.03), normal.sign(), special, *ties,
                        torch.randint(-2**31, 2**31, (99, 256), dtype=torch.int32).view(torch.float32)]).view(-1)
    for codec, block_bytes in enumerate(_codec.BLOCK_BYTES):
        expected, decoded = torch.empty(len(values) // 256 * block_bytes, dtype=torch.uint8), torch.empty_like(values)
        _codec.native_encode(codec, values, expected)
        _codec.native_decode(codec, expected, decoded)
        data, back = torch.zeros_like(expected, device=DEVICE), torch.zeros_like(values, device=DEVICE)
        with mock.patch.object(_codec, "CHUNK_BLOCKS", 500):
            _codec.encode(codec, values.to(DEVICE), data)
            _codec.decode(codec, data, back)
        check(data.cpu().equal(expected), f"codec {codec}: bytes {(data.cpu() != expected).nonzero()[:5]} differ")
        check(same_bits(back, decoded), f"codec {codec}: decoded values differ")
        _codec.encode(codec, values.to("meta"), data.to("meta"))  # Fails on any read by the host.
        _codec.decode(codec, data.to("meta"), values.to("meta"))


def test_only_the_edges_of_a_shard_are_loose(_build):
    for start, size, most in (((100, 0), (300, 11008), 0), ((0, 1376), (4096, 1376), 4096 * 352)):
        share = strips.Share([(0, 0, 4096 * 11008)], [(4096, 11008)], [shards.Box(start, size)], [True])
        check(share.loose_count <= most and len(share.whole) == 1, f"{size}: {share.loose_count} loose")


class Wire(ranks.Ranks):
    """The messages of one rank, through queues."""

    def __init__(self, rank, size, queues):
        self.rank, self.size, self.queues = rank, size, queues

    def send(self, tensor, to=0, tag=0):
        return lambda: self.queues[self.rank, to].put(tensor.clone())

    def receive(self, tensor, source=0, tag=0):
        return lambda: tensor.copy_(self.queues[source, self.rank].get(timeout=60))

    def wait(self, work):
        work()

    def order(self, *_, **__):
        pass


class Sharded:
    """Random tensors, sharded at random over a mesh of ranks, and one fragment of them."""

    def __init__(self, rng, mesh=None, sharded_share=0.8):
        shapes, mesh = rng.sample(SHAPES, 4), mesh or (rng.randint(1, 3), rng.randint(1, 2))
        self.whole = [torch.randn(shape) for shape in shapes]
        self.roles = [rng.choice([library.WEIGHT] * 4 + [library.BUFFER, library.DISCRETE]) for _ in shapes]
        self.runs, self.boxes = [], collections.defaultdict(list)
        for i, shape in enumerate(shapes):
            first = rng.randrange(math.prod(shape[:-1])) // 2 * shape[-1]
            self.runs.append((i, first, math.prod(shape) - first))
            cuts = [(axis, rng.randrange(len(shape))) for axis in range(2) if rng.random() < sharded_share]
            for rank, place in enumerate(itertools.product(*map(range, mesh))):
                start, size = [0] * len(shape), list(shape)
                for axis, d in cuts:
                    start[d], size[d] = shards.chunk(start[d], size[d], mesh[axis], place[axis])
                self.boxes[rank].append(shards.Box(tuple(start), tuple(size)))
        owns = [[all(self.boxes[other][i] != box for other in range(rank)) for i, box in enumerate(boxes)]
                for rank, boxes in self.boxes.items()]
        queues, self.ranks = {pair: queue.Queue() for pair in itertools.product(self.boxes, repeat=2)}, []
        for rank in self.boxes:
            parts = [part.to(DEVICE, copy=True, memory_format=torch.channels_last if part.dim() == 4
                             else torch.contiguous_format) for part in self.parts(rank, self.whole)]
            entries = [types.SimpleNamespace(tensor=part, in_model=part, role=role, is_buffer=role != library.WEIGHT,
                                             mirror=None, follower=None, experts=0, is_rounded=False,
                                             is_matrix=role == library.WEIGHT and part.dim() > 1, clamp=lambda: None)
                       for part, role in zip(parts, self.roles)]
            held = types.SimpleNamespace(shapes=shapes, boxes=self.boxes, owns=owns, replicas=[
                [other for other in self.boxes if self.boxes[other] == boxes] for boxes in self.boxes.values()])
            with mock.patch.object(shard_exchange, "Holdings", return_value=held):
                self.ranks.append(shard_exchange.ShardExchange(entries, Wire(rank, len(owns), queues)))

    def parts(self, rank, tensors):
        return [shards.whole(tensor.shape).view(tensor, box) for tensor, box in zip(tensors, self.boxes[rank])]

    def train(self):
        steps = [torch.randn_like(tensor) / 100 for tensor in self.whole]
        torch._foreach_add_(self.whole, steps)
        for rank, exchange in enumerate(self.ranks):
            for entry, step in zip(exchange.tensors, self.parts(rank, steps)):
                entry.tensor.add_(step.to(DEVICE))

    def run(self, task):
        """Runs a task on all ranks, with a training step while it is under way."""
        with concurrent.futures.ThreadPoolExecutor(len(self.ranks)) as pool:
            answers = set(pool.map(lambda exchange: exchange.lead(task), self.ranks))
        check(len(self.ranks) == 1 or answers == {task.flags & OVERLAPS}, f"answers {answers}")
        self.train()
        check(self.ranks[0].callbacks().wait(None, 0) == 0, repr(self.ranks[0].failure))
        for rank, exchange in enumerate(self.ranks):
            for entry, part in zip(exchange.tensors, self.parts(rank, self.whole)):
                check(same_bits(entry.tensor, part), f"rank {rank} differs after task {task.kind}, flags {task.flags}")


def make_task(runs, kind, data, **fields):
    pieces = (library.Piece * len(runs))(*(library.Piece(tensor, 0, first, count) for tensor, first, count in runs))
    return library.Task(kind, piece_count=len(runs), pieces=pieces, bytes=data.data_ptr(), size=len(data), **fields)


def compare_with_whole_tensors(seed):
    rng = random.Random(seed)
    torch.manual_seed(seed)
    model = Sharded(rng)
    reference = WholeFragment(model.runs, model.roles)

    def send(kind, values, flags=0):
        codec = rng.randrange(5)
        expected = reference.encode(codec, values)
        data = torch.full_like(expected, 77)
        model.run(make_task(model.runs, kind, data, codec=codec, flags=flags))
        check(data.equal(expected), f"task {kind}, codec {codec}: other bytes than of whole tensors")
        return codec, data

    send(READ_BASE, reference.read(model.whole))
    for flags in (0, REBASE | MERGED, REBASE | MERGED | DIFFERENCE, REBASE, DIFFERENCE, MIX, MIX | MERGED):
        overlaps, codec = rng.choice([0, OVERLAPS, OVERLAPS]), rng.randrange(5)
        push = flags and send(PUSH, reference.delta(model.whole), overlaps)
        data = reference.encode(codec, reference.read([torch.randn_like(tensor) for tensor in model.whole]))
        model.run(make_task(model.runs, STAGE, data, codec=codec, flags=flags | overlaps))
        reference.stage(flags, (codec, data), push)
        reference.apply(flags, 0.3, model.whole)
        model.run(make_task(model.runs, APPLY, data, codec=codec, flags=flags, alpha=0.3))
    reference.apply(0, 0, model.whole)
    restored = reference.read(model.whole)
    model.run(make_task(model.runs, RESTORE, data))
    send(READ_BASE, restored)
    for exchange in model.ranks:
        exchange.close()
        check(not any(buffer.is_taken for buffer in exchange.device._buffers), "a buffer was not released")
    return model


def test_any_sharding_gives_the_bits_of_whole_tensors(build):
    use_library(build)
    for seed in range(16):
        with mock.patch.dict(os.environ, DILOCO_BASE_COPY=("host", "device")[seed % 2]):
            try:
                compare_with_whole_tensors(seed)
            except Exception as error:
                raise AssertionError(f"seed {seed}: {error!r}") from error


def check_orthogonalized_push(seed):
    """Each block is pushed orthogonalized, and the update takes the original difference out of the parameters."""
    torch.manual_seed(seed)
    model = Sharded(random.Random(seed))
    reference, exchanges = WholeFragment(model.runs, model.roles), model.ranks
    start = reference.encode(0, reference.read(model.whole))
    model.run(make_task(model.runs, STAGE, start))
    reference.stage(0, (0, start), None)
    reference.apply(0, 0, model.whole)
    model.run(make_task(model.runs, APPLY, start))
    delta, push = reference.delta(model.whole), torch.empty_like(start)
    model.run(make_task(model.runs, PUSH, push, side=128))
    sent, consumed = reference.decode(0, push), delta.clone()
    for tensor, _, here, _ in reference.places:
        if exchanges[0].tensors[tensor].is_matrix:
            cosine = torch.cosine_similarity(sent[here], delta[here], dim=0)
            check(0.7 < cosine < 1 - 1e-5 or len(model.whole[tensor]) < 6, f"tensor {tensor}: cosine {cosine}")
            check(abs(sent[here].norm() / delta[here].norm() - 1) < 1e-3, f"tensor {tensor} has another norm")
            consumed[here] = delta[here].bfloat16().float()
        else:
            check(same_bits(sent[here], delta[here]), f"tensor {tensor} is no matrix, but was changed")
    model.run(make_task(model.runs, STAGE, start, flags=REBASE | MERGED))
    reference.stage(REBASE | MERGED, (0, start), (0, reference.encode(0, consumed)))
    reference.apply(REBASE | MERGED, 0, model.whole)
    model.run(make_task(model.runs, APPLY, start, flags=REBASE | MERGED))
    for exchange in exchanges:
        exchange.close()
        check(not any(buffer.is_taken for buffer in exchange.device._buffers), "a buffer was not released")


def test_any_sharding_orthogonalizes_and_rebases_on_the_original(build):
    use_library(build)
    for seed in range(8):
        with mock.patch.dict(os.environ, DILOCO_BASE_COPY=("host", "device")[seed % 2]):
            check_orthogonalized_push(seed)


def test_rank_0_sends_an_update_once_to_its_replicas(build):
    use_library(build)
    model = Sharded(random.Random(0), mesh=(4, 2), sharded_share=0)
    reference, leader, sent = WholeFragment(model.runs, model.roles), model.ranks[0]._ranks, []
    update, send = reference.encode(0, reference.read(model.whole)), leader.send
    leader.send = lambda tensor, *others: (sent.append(tensor.nbytes), send(tensor, *others))[1]
    with mock.patch.object(relay, "CHAIN_PIECE_BYTES", 4000):
        model.run(make_task(model.runs, STAGE, update))
    reference.stage(0, (0, update), None)
    reference.apply(0, 0, model.whole)
    model.run(make_task(model.runs, APPLY, update))
    check(0.9 < sum(sent) / len(update) < 2, f"{sum(sent)} bytes for an update of {len(update)}")


def test_rank_0_serves_its_ranks_at_once(build):
    use_library(build)
    shape, size = (4, 4096), 4 * 4096
    shares = [strips.Share([(0, 0, size)], [shape], [shards.Box((rank, 0), (1, 4096))], [True]) for rank in range(4)]
    wire, calls = Wire(0, 4, None), []
    wire.send = wire.receive = lambda _tensor, rank, _tag: calls.append(rank)
    wire.wait = lambda _: calls.append("wait")
    leader = relay.Leader(wire, shares, [[rank] for rank in range(4)])
    message, fragment = torch.zeros(size, dtype=torch.uint8), torch.zeros(4 * size, dtype=torch.uint8)
    leader.gather(0, message, fragment, False)
    leader.scatter(0, message, fragment)
    check(calls == 2 * [1, 2, 3, "wait", "wait", "wait"], calls)


def test_what_depends_on_a_parameter_follows_its_update(build):
    """The 16-bit parameter of a master, its precomputed float8 scale, and FSDP2's whole tensors."""
    use_library(build)
    model = torch.nn.Linear(4, 3, bias=False, dtype=torch.bfloat16)
    master, place, module = model.weight.detach().float(), model.weight.data_ptr(), mock.Mock()
    model.weight._local_tensor = types.SimpleNamespace(_precomputed_scale=1.0)
    exchange = shard_exchange.ShardExchange(parameters.exchanged(model, {"weight": master}), ranks.Ranks(), [module])
    data = torch.arange(256.0).view(torch.uint8)
    for kind in (STAGE, APPLY):
        exchange.lead(make_task([(0, 0, 12)], kind, data))
    check(master.view(-1).tolist() == model.weight.view(-1).tolist() == list(range(12)), f"{master}, {model.weight}")
    check(model.weight.data_ptr() == place, "written in place")
    check(model.weight._local_tensor._precomputed_scale is None, "the float8 scale is out of date")
    module.reshard.assert_called_once()


def test_16_bit_parameters_are_exchanged_with_their_low_bits(build):
    use_library(build)
    torch.manual_seed(0)
    dtypes = torch.bfloat16, torch.float32, torch.float16, torch.bfloat16
    model = torch.nn.ParameterList([torch.zeros(2, 8, 4, 4, dtype=dtype, device=DEVICE) for dtype in dtypes])
    model[0].data = model[0].data.contiguous(memory_format=torch.channels_last)
    tensors = parameters.exchanged(model, in_place=set(map(id, model)), bounds={"3": (None, 1.5)})
    exchange, runs = shard_exchange.ShardExchange(tensors, ranks.Ranks()), [(index, 0, 256) for index in range(4)]

    def run(kinds, data, flags=0):
        for kind in kinds:
            exchange.lead(make_task(runs, kind, data.view(-1).view(torch.uint8), flags=flags))
        return data

    for flags in (0, REBASE, MIX):
        merged = run((STAGE, APPLY), 1 + torch.randint(1 << 20, (4, 256)) / (1 << 20) * (flags != REBASE) / 2, flags)
        check(all(one.cpu().flatten().equal(row.to(one.dtype)) for one, row in zip(model, merged)), f"flags {flags}")
        check(not run([PUSH], torch.ones(4, 256)).any(), f"flags {flags}: rounding was pushed as training")
    model[0].detach().zero_()
    check(run([PUSH], torch.ones(4, 256))[0].equal(merged[0]), "a pruned weight has kept its low bits")
    merged = run((STAGE, APPLY), torch.full((4, 256), 1.7))
    check(run([PUSH], torch.ones(4, 256))[3].equal(merged[3] - 1.5), "a clamped weight has kept its low bits")


if __name__ == "__main__":
    main([test_tensor_codecs_give_the_bits_of_the_library, test_only_the_edges_of_a_shard_are_loose,
          test_any_sharding_gives_the_bits_of_whole_tensors,
          test_any_sharding_orthogonalizes_and_rebases_on_the_original, test_rank_0_sends_an_update_once_to_its_replicas,
          test_what_depends_on_a_parameter_follows_its_update, test_rank_0_serves_its_ranks_at_once,
          test_16_bit_parameters_are_exchanged_with_their_low_bits])
