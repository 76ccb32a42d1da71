#!/usr/bin/env python3
"""The Python package's part of the default merge rule: the iteration on a device, experts, and a joiner's ramp."""
import os
import pathlib
import types
from unittest import mock

from lib.ensemble import check, main
from lib.torch_jobs import torch

# isort: split
from diloco import parameters, shards
from diloco._core import library
from diloco._exchange import orthogonal
from diloco._optim.adapter import Adapter
from diloco._optim.family import Family


def test_tensor_operations_agree_with_the_library(build):
    os.environ["DILOCO_LIBRARY"] = str(pathlib.Path(build).resolve() / "lib" / "libdiloco.so")
    torch.manual_seed(0)
    for shape in ((1, 20, 50), (1, 50, 20), (1, 70, 45), (4, 12, 30), (1, 1, 9)):
        ours = torch.randn(shape) * torch.logspace(0, -1, shape[2])
        ours[1:2] *= 0.01  # An idle expert, and one that is zero.
        ours[2:3] = 0
        theirs = ours.clone()
        orthogonal.orthogonalize(ours, 32)
        library.call("orthogonalize", theirs.data_ptr(), *shape, 32)
        check(torch.allclose(ours, theirs, atol=1e-3), f"{shape}: {(ours - theirs).abs().max()}")
        base = torch.randn(shape)
        is_trained = torch.rand(shape) < 0.7
        ours = (0.1 * torch.randn(shape) + 0.05 * base) * is_trained
        theirs, plain = ours.clone(), ours.clone()
        orthogonal.orthogonalize(ours, 32, base)
        orthogonal.orthogonalize(plain, 32)
        library.call("orthogonalize_faithfully", theirs.data_ptr(), base.data_ptr(), *shape, 32)
        check(torch.allclose(ours, theirs, atol=1e-3), f"{shape} with decay: {(ours - theirs).abs().max()}")
        check(not ours[~is_trained].any() and not theirs[~is_trained].any(), f"{shape}: untouched weights are pushed")
        check(shape[1] == 1 or not torch.allclose(ours, plain, atol=1e-2), f"{shape}: the base copy has no effect")
    for scale in (1e-33, 1e-25, 1e25, 1e31):  # Both leave the first and the last alone.
        ours = torch.randn(1, 20, 50) * scale
        theirs = ours.clone()
        orthogonal.orthogonalize(ours, 32)
        library.call("orthogonalize", theirs.data_ptr(), 1, 20, 50, 32)
        check(torch.allclose(ours / scale, theirs / scale, atol=1e-3), f"values of about {scale}")


def test_batches_of_any_size_agree_with_the_library(build):
    os.environ["DILOCO_LIBRARY"] = str(pathlib.Path(build).resolve() / "lib" / "libdiloco.so")
    torch.manual_seed(0)
    shapes = [(1, 64, 40), (1, 32, 40), (5, 64, 40), (1, 70, 40), (1, 96, 40), (3, 32, 40), (1, 50, 20), (1, 50, 20)]
    for limit in (1, 32 * 40 * 2, 32 * 40 * 3 - 1, orthogonal.BATCH_ELEMENTS_MAX):
        for is_faithful in (False, True):
            bases = [torch.randn(shape) for shape in shapes]
            ours = [torch.randn(base.shape) + 0.1 * base for base in bases]
            ours[2][3] *= 0.01  # An idle expert, a block of zeros and a broken one share batches with the others.
            ours[0][0, :32], ours[1][0, 0, 0] = 0, torch.inf
            theirs = [one.clone() for one in ours]
            with mock.patch.object(orthogonal, "BATCH_ELEMENTS_MAX", limit):
                blocks = [block for one, base in zip(ours, bases)
                          for block in orthogonal._blocks(one, 32, base if is_faithful else None)]
                sizes = [sum(block.values.numel() for block in batch) for batch in orthogonal._batches(blocks)]
                orthogonal._finish(blocks, [], None)
            check(max(sizes) <= max(limit, 32 * 40) and (len(sizes) == 5 or limit < 10**6), f"{limit}: {sizes}")
            for one, wanted, base in zip(ours, theirs, bases):
                library.call("orthogonalize" + "_faithfully" * is_faithful, wanted.data_ptr(),
                             *[base.data_ptr()] * is_faithful, *base.shape, 32)
                check(torch.allclose(one, wanted, atol=1e-3), f"{limit}, {base.shape}: {(one - wanted).abs().max()}")


def test_fused_experts_are_found_and_divided(_build):
    model = torch.nn.ModuleDict({"mix": torch.nn.Conv1d(4, 4, 3), "layer": torch.nn.ParameterDict({
        "fused": torch.zeros(4, 6, 10), "stacked": torch.zeros(24, 10), "positions": torch.zeros(1, 5, 10)})})
    found = {entry.name: entry.experts for entry in parameters.exchanged(model) if entry.experts}
    check(found == {"layer.fused": 4}, found)
    found = {entry.name: entry.experts for entry in parameters.exchanged(model, experts={"layer.stacked": 4})}
    check(found["layer.stacked"] == 4 and found["layer.fused"] == 0, found)

    others = torch.nn.ModuleDict({"normed": torch.nn.utils.parametrizations.weight_norm(torch.nn.Conv1d(4, 4, 3)),
                                  "own": torch.nn.ParameterDict({
        "w13": torch.zeros(4, 2, 32, 16), "kernel": torch.zeros(4, 4, 3, 3), "patches": torch.zeros(8, 3, 16, 16)})})
    found = {entry.name: entry.experts for entry in parameters.exchanged(others) if entry.experts}
    check(found == {"own.w13": 4}, found)

    def stacks(shape, start, size):
        entry = types.SimpleNamespace(tensor=torch.empty(shape), experts=4)
        return [tuple(vars(stack).values()) for stack in orthogonal._stacks(shards.Box(start, size), entry)]

    check(stacks((4, 6, 10), (2, 0, 0), (2, 6, 10)) == [(0, 2, 6, 10)], "sharded by experts")
    check(stacks((4, 6, 10), (0, 3, 0), (4, 3, 10)) == [(0, 4, 3, 10)], "sharded within each expert")
    check(stacks((4, 2, 6, 10), (2, 0, 3, 0), (2, 2, 3, 10)) == [(0, 2, 6, 10)], "two matrices in each expert")
    check(stacks((24, 10), (4, 0), (17, 10)) == [(0, 1, 2, 10), (20, 2, 6, 10), (140, 1, 3, 10)], "sharded by rows")
    check(stacks((4, 6, 10), (35,), (90,)) == [(5, 1, 2, 10), (25, 1, 6, 10)], "flattened")


class Derived(torch.optim.Adam):
    def step(self, closure=None):
        return super().step(closure)


def test_only_the_step_itself_sees_the_scaled_rate(_build):
    """Under a constant gradient, each step of Adam is as long as its rate. The ramp begins at a quarter."""
    torch.optim.Adam([torch.zeros(1)], lr=1)  # Now the base class's step has the hooks, too.
    for kind in (torch.optim.Adam, Derived):
        weight, seen = torch.nn.Parameter(torch.zeros(1)), []
        optimizer = kind([weight], lr=0.5)
        adapter, weight.grad = Adapter(), torch.ones(1)
        adapter.begin(Family(optimizer), [weight], is_late=True)
        optimizer.step()
        optimizer.step(lambda group=optimizer.param_groups[0], seen=seen: seen.append(group["lr"]))
        check(abs(weight.item() + 0.25) < 1e-6, f"{weight}")
        check(seen == [0.5] and optimizer.param_groups[0]["lr"] == 0.5, f"{seen}")
        adapter.close()
        optimizer.step()
        check(abs(weight.item() + 0.75) < 1e-6, "a closed learner still scales")


def test_a_joiners_fresh_optimizer_is_ramped(_build):
    def lengths(optimizer, is_late=True):
        """Returns the lengths of steps on noise, in those of a warm Adam."""
        adapter, found = Adapter(), []
        adapter.begin(Family(optimizer), [weight], is_late)
        for step in range(30):
            before, weight.grad = weight.detach().clone(), torch.randn_like(weight)
            if not 2 <= step < 8:  # A gradient scaler skips these.
                optimizer.step()
                found.append((weight - before).std().item() / (0.1 / 1.9) ** 0.5)
            adapter.end_step()
            check(optimizer.param_groups[0]["lr"] == 1, "the ramp shows outside the step")
        check(not optimizer._optimizer_step_pre_hooks, "the hooks outlast the ramp")
        adapter.close()
        return found

    torch.manual_seed(0)
    weight = torch.nn.Parameter(torch.zeros(4096))
    ramped = lengths(warm := torch.optim.Adam([weight], lr=1))
    check(min(ramped) > 0.5 and max(ramped) < 1.25 and ramped[-1] > 1, ramped)
    check(min(lengths(warm)) > 0.9, "an optimizer with state was ramped")
    check(lengths(torch.optim.Adam([weight], lr=1), is_late=False)[0] > 4, "the job's first learner was ramped")
    check(min(lengths(torch.optim.SGD([weight], lr=1))) > 4, "SGD was ramped")


if __name__ == "__main__":
    main([test_batches_of_any_size_agree_with_the_library,
          test_tensor_operations_agree_with_the_library,
          test_fused_experts_are_found_and_divided, test_only_the_step_itself_sees_the_scaled_rate,
          test_a_joiners_fresh_optimizer_is_ramped])
