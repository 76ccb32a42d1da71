#!/usr/bin/env python3
"""The exchange on JAX devices has the C library's bits, for any sharding and any cut of a fragment."""
import functools
import os
import pathlib
import subprocess
import sys

from lib.ensemble import check, main, stretched
from lib.jax_jobs import Job, diloco, jax, refusal, with_devices

# isort: split
import jax.numpy as jnp
import numpy as np
from diloco._core import library
from diloco._core.arithmetic import BLOCK, FLOAT32, INT2, INT8
from diloco._core.orders import Orders
from diloco._jax import codec, exchange, selftest, tensors
from jax.sharding import AxisType, Mesh, NamedSharding, PartitionSpec

RANDOM = np.random.default_rng(7)


def in_fork(devices, optimizes=False):
    def decorate(function):
        @functools.wraps(function)
        def test(build):
            with Job(build) as job:
                job.call(functools.partial(with_devices, function, devices, optimizes))
        return test
    return decorate


def normal(*shape):
    return RANDOM.standard_normal(shape, np.float32)


@in_fork(devices=1, optimizes=True)
def test_codecs_and_sums_have_the_bits_of_the_library():
    values = normal(1024, BLOCK) * 2.0 ** RANDOM.integers(-140, 120, (1024, 1)).astype(np.float32)
    values[0], values[1], values[2], values[3, 5], values[4, 9], values[5, 1:] = 0, -0.0, 1.5, np.nan, -np.inf, 0
    values[6] = np.arange(BLOCK) / 2 - 63.5  # Ties.
    values[7:64, ::9] *= 2.0 ** -RANDOM.integers(10, 200, (57, 1))  # Zeros, and what may count as one.
    for number, name in enumerate(selftest.CODECS):
        data = jax.jit(codec.encode, static_argnums=0)(number, values, codec.ZERO)
        expected = selftest.encoded(number, values)
        check(np.asarray(data).tobytes() == expected.tobytes(), f"{name} encodes other bytes")
        base = values * normal(*values.shape)
        base[512:] = -selftest.decoded(number, expected).reshape(base.shape)[512:] * np.float32(1 + 2 ** -20)
        added = jax.jit(lambda base, data, zero, number=number: codec.add(base, codec.decode(number, data, zero)))
        sums, right = np.asarray(added(base, data, codec.ZERO)).ravel(), base.ravel() + selftest.decoded(number,
                                                                                                         expected)
        check(((right != 0) & (np.abs(right) < 1e-38)).any(), "no sum is subnormal")
        check(((sums.view(np.int32) == right.view(np.int32)) | np.isnan(sums) & np.isnan(right)).all(), f"{name}: sums")


@in_fork(devices=4)
def test_a_round_keeps_any_sharding():
    explicit = Mesh(np.array(jax.devices()).reshape(2, 2), ("a", "b"), (AxisType.Explicit,) * 2)
    half = Mesh(np.array(jax.devices()[:1:-1]), ("c",))
    params = [jax.device_put(normal(260, 134), NamedSharding(explicit, PartitionSpec("b", "a"))),
              jnp.asarray(normal(9, 70)),
              jax.device_put(normal(50, 6), NamedSharding(half, PartitionSpec(None, "c"))),
              jax.device_put(normal(3, 5), jax.devices()[1])]
    with jax.set_mesh(explicit):
        rig = selftest.Rig(params)
        for number, side in ((INT2, 0), (INT8, 128)):
            found = rig.round(number, side)
            check(found.push_error <= (0.003 if side else 0) and found[1:3] == (0, 0), f"codec {number}: {found}")
    for before, after in zip(params, rig.exchange.leaves):
        check((after.sharding, after.committed) == (before.sharding, before.committed), f"{after.sharding}")
        check(not before.is_deleted(), "an array of the script was donated")


@in_fork(devices=1)
def test_updates_are_clipped_to_bounds():
    params = {"scale": jnp.ones(BLOCK)}
    check("bounds: " in refusal(tensors.describe, params, bounds={"scale": (1, 0)}), "an empty range")
    own = exchange.Exchange(tensors.describe(params, bounds={"scale": (0.25, None)})[0], [params["scale"]], Orders())
    update, pieces = normal(BLOCK), (library.Piece * 1)(library.Piece(0, 0, 0, BLOCK))
    for kind in (library.STAGE, library.APPLY):
        own.lead(library.Task(kind=kind, codec=FLOAT32, piece_count=1, pieces=pieces, size=update.nbytes,
                              bytes=update.ctypes.data))
    check(np.array_equal(own.leaves[0], update.clip(min=0.25)), f"{own.leaves[0].min()}")
    check(tensors.description(own.tensors).endswith(np.float32([0.25, np.inf]).tobytes()), "the export has no bounds")


@in_fork(devices=2)
def test_pieces_layouts_buffers_and_mixing():
    """One fragment has two pieces of a stack of experts, a transposed kernel, a variance and a counter."""
    stack, kernel, variance = normal(3, 8, 16), normal(4, 6), np.array([1e-6, 4, 9], np.float32)
    sharding = NamedSharding(Mesh(np.array(jax.devices()), ("a",)), PartitionSpec(None, "a"))
    params = {"stack": jax.device_put(stack, sharding), "kernel": jax.device_put(kernel, sharding),
              "stats": {"var": jnp.asarray(variance), "count": jnp.int32(5)}}
    names = {"w": "stack", "k": ("kernel", (1, 0)), "running_var": "stats.var", "n": "stats.count"}
    check("needs its axes" in refusal(tensors.describe, params, buffers=["stats"], names=names), "no axes")
    described = tensors.describe(params, buffers=["stats"], experts={"stack": 3},
                                 names={**names, "w": ("stack", (0, 1, 2))})
    own = exchange.Exchange(described[0], jax.tree.leaves(params), Orders())
    runs = [(0, 0, 64), (0, 96, 288), (1, 0, 24), (2, 0, 3), (3, 0, 1)]
    pieces = (library.Piece * len(runs))(*(library.Piece(tensor, 0, first, count) for tensor, first, count in runs))

    def run(kind, values=None, **fields):
        values = np.empty(6 * BLOCK, np.float32) if values is None else values
        own.lead(library.Task(kind=kind, codec=FLOAT32, piece_count=len(runs), pieces=pieces, size=values.nbytes,
                              bytes=values.ctypes.data, **fields))
        return values

    def flat(*parts):
        return np.concatenate([np.pad(np.ravel(part), (0, -np.size(part) % BLOCK))
                               for part in parts]).astype(np.float32)

    def update(values, **fields):
        run(library.STAGE, values, **fields)
        run(library.APPLY, **fields)
        return jax.tree.structure(params).unflatten(own.leaves)

    seed = run(library.READ_BASE)
    check((seed == flat(stack.ravel()[:64], stack.ravel()[96:], kernel.T, np.sqrt(variance), 5)).all(), "the seed")
    own.is_training, moved = True, normal(3, 8, 16) * np.array([1, 1, 0.01], np.float32)[:, None, None]
    update(seed)
    own.leaves[1] = jax.device_put(stack - moved, sharding)
    gradient = stack - (stack - moved)
    for first, count, rows in ((0, 1, 4), (96, 1, 2), (128, 2, 8)):  # The last expert is idle.
        library.call("orthogonalize", gradient.ravel()[first:].ctypes.data, count, rows, 16, 128)
    pushed = run(library.PUSH, side=128)
    check(np.allclose(pushed, flat(gradient.ravel()[:64], gradient.ravel()[96:], 0 * kernel, [0] * 3, 0), atol=1e-3),
          "push")
    trained = np.where(np.arange(16) % 5 == 0, stack, 0.5 * stack - moved)  # Some columns are frozen.
    own.leaves[1] = jax.device_put(trained, sharding)
    gradient, base = stack - trained, np.asarray(stack).ravel()
    for first, count, rows in ((0, 1, 4), (96, 1, 2), (128, 2, 8)):
        library.call("orthogonalize_faithfully", gradient.ravel()[first:].ctypes.data, base[first:].ctypes.data, count,
                     rows, 16, 128)
    check(np.allclose(run(library.PUSH, side=128, flags=library.FAITHFUL),
                      flat(gradient.ravel()[:64], gradient.ravel()[96:], 0 * kernel, [0] * 3, 0), atol=1e-3), "decay")
    own.leaves[1] = jax.device_put(stack - moved, sharding)
    merged = flat(np.ones(64), np.ones(288), 2 * kernel.T, [-0.01, 3, 1], 8.2)
    found = update(merged, flags=library.REBASE)
    check((found["kernel"] == kernel + (2 * kernel - kernel)).all(), "the transposed kernel")
    check((np.ravel(found["stack"])[64:96] == (stack - moved).ravel()[64:96]).all(), "another fragment's rows changed")
    check(np.allclose(np.ravel(found["stack"])[96:], 1 - moved.ravel()[96:], atol=1e-5), "the rebase")
    check(np.allclose(found["stats"]["var"], [1e-4, 9, 1]) and found["stats"]["count"] == 5, f"{found['stats']}")
    own.is_training = False
    run(library.RESTORE)
    found = update(seed, flags=library.MIX, alpha=0.25)
    check(np.allclose(found["kernel"], 1.25 * kernel) and found["stats"]["count"] == 6, f"mixing: {found['stats']}")
    variance = np.float32([2, 3, 5])  # In float32, 2 is not the square of its root.
    own.is_training, own.leaves[3] = True, jnp.asarray(variance)
    found = update(flat(np.ones(64), np.ones(288), kernel.T, np.sqrt(variance), 5))
    check((found["stats"]["var"] == variance).all(), "a merge has rounded a variance that it did not change")
    own.is_training = False
    run(library.RESTORE)
    check((own.leaves[3] == np.sqrt(variance) ** 2).all(), f"the final variance is not the export's: {own.leaves[3]}")


@in_fork(devices=1, optimizes=True)
def test_scanned_layers_are_exchanged_like_a_list_and_in_place():
    up, scale = normal(64, 8, 4, 16), normal(64, 8)
    stacked = {"blocks": {"scale": jnp.asarray(scale), "up": jnp.asarray(up)}, "head": jnp.ones((4, 4))}
    listed = {**stacked, "blocks": [{"scale": jnp.asarray(scale[:, i]), "up": jnp.asarray(up[:, i])} for i in range(8)]}
    check("no axis 2" in refusal(tensors.describe, stacked, layers={"blocks": 2}), "a wrong axis")
    found = []
    for params, layers in ((stacked, {"blocks": 1}), (listed, None)):
        described = tensors.describe(params, layers=layers)[0]
        own = exchange.Exchange(described, jax.tree.leaves(params), Orders())
        pieces = (library.Piece * 3)(*(library.Piece(i, 0, 0, size) for i, size in ((2, 64), (3, 4096), (4, 64))))

        def run(kind, values, own=own, pieces=pieces, **fields):
            own.lead(library.Task(kind=kind, codec=FLOAT32, piece_count=3, pieces=pieces, size=values.nbytes,
                                  bytes=values.ctypes.data, **fields))
            return values

        base = np.sin(np.arange(18 * BLOCK, dtype=np.float32) ** 2)
        run(library.STAGE, base)
        pushed, own.donates = run(library.PUSH, np.empty_like(base), side=128), bool(layers)
        address = own.leaves[1].unsafe_buffer_pointer()
        run(library.APPLY, base)
        check(not layers or own.leaves[1].unsafe_buffer_pointer() == address, "the stack was copied")
        found.append(([(one.name, one.shape, one.layer) for one in described], pushed.tobytes(), own.leaves))
    check(found[0][:2] == found[1][:2], f"other tensors or another push: {found[0][0]}")
    check((found[0][2][1] == np.stack(found[1][2][1::2], 1)).all() and (found[0][2][1] != up).any(), "other weights")


def test_the_selftest_passes_and_finds_a_fault(build):
    environment = {**os.environ, "DILOCO_PYTHON": sys.executable,
                   "PYTHONPATH": str(pathlib.Path(diloco.__file__).parents[1]),
                   "XLA_FLAGS": "--xla_force_host_platform_device_count=2"}
    done = subprocess.run([f"{build}/bin/diloco", "selftest", "--parameters", "0.02"], env=environment, text=True,
                          timeout=stretched(600), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    check(done.returncode == 0 and "JAX" in done.stdout and "The exchange is correct on cpu" in done.stdout,
          done.stdout)

    def flushing():
        codec.add = jnp.add
        return selftest.main([f"{build}/bin/diloco-syncer", "--parameters", "0.01"])

    with Job(build) as job:
        check(job.call(functools.partial(with_devices, flushing, 1)) == 1 and "FAILED none" in job.log("call"),
              job.log("call"))


if __name__ == "__main__":
    main([test_codecs_and_sums_have_the_bits_of_the_library, test_a_round_keeps_any_sharding,
          test_pieces_layouts_buffers_and_mixing, test_scanned_layers_are_exchanged_like_a_list_and_in_place,
          test_updates_are_clipped_to_bounds, test_the_selftest_passes_and_finds_a_fault])
