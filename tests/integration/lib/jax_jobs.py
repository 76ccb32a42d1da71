"""What the tests of JAX learners share. Learners are forks of the test process, which never starts a backend itself."""
import functools
import json
import os
import subprocess

from lib.ensemble import check
from lib.patience import stretched
from lib.warm import WarmJob

os.environ.update(JAX_PLATFORMS="cpu", no_proxy="127.0.0.1")

# isort: split
import diloco.jax
import jax
import numpy as np
from diloco._core import library
from diloco._jax import arrays, exchange, selftest
from jax._src.lib import _jax
from jax.sharding import NamedSharding, PartitionSpec

__all__ = ["Job", "Shadow", "diloco", "jax", "refusal", "sharded", "whole"]
QUICK_COMPILATION = {"XLA_FLAGS": "--xla_backend_optimization_level=0"}

# Gloo would listen at the host name's address.
_jax.make_gloo_tcp_collectives = functools.partial(_jax.make_gloo_tcp_collectives, hostname="127.0.0.1")


def with_devices(function, devices, optimizes=False):
    """Runs a function in a fork. Optimized programs take four times as long to compile, but may round otherwise."""
    if not optimizes:
        os.environ.update(QUICK_COMPILATION)
    jax.config.update("jax_num_cpu_devices", devices)
    diloco.jax.initialize()
    result = function()
    jax.distributed.shutdown()  # A fork runs no exit handlers.
    return result


class Job(WarmJob):
    """A job with default `sync` settings, apart from those given."""

    def __init__(self, build, tokens=10**9, learners=2, **sync):
        super().__init__(build, tokens, learners)
        self.job["spec"]["sync"] = sync
        self.job_file.write_text(json.dumps(self.job))

    def variables(self, uid, learner):
        """Returns the environment of a learner that is no fork."""
        return {"DILOCO_JOB": self.job["metadata"]["name"], "DILOCO_ENDPOINTS": self.endpoints(), "DILOCO_UID": uid,
                "DILOCO_TOKEN_FILE": self.token_file, "DILOCO_LEARNER": learner}

    def start_jax(self, uid, learner, function, devices=1, processes=1):
        self.fork_learner(uid, learner, functools.partial(with_devices, function, devices), processes)

    def export(self):
        self.wait_exit("syncer-0", 60)
        subprocess.run([self.bin / "diloco-export", "--state-dir", self.folder / "state-0", "--out",
                        self.folder / "final"],
                       timeout=stretched(60), check=True, capture_output=True)
        return self.folder / "final"


def sharded(function, mesh, axis=-1):
    """Returns the arrays of `function`, divided along an axis over the mesh's first one where that fits."""
    def sharding(leaf):
        spec, name = [None] * leaf.ndim, mesh.axis_names[0]
        if leaf.ndim and leaf.shape[axis] % mesh.shape[name] == 0:
            spec[axis] = name
        return NamedSharding(mesh, PartitionSpec(*spec))

    return jax.jit(function, out_shardings=jax.tree.map(sharding, jax.eval_shape(function)))()


def whole(tree):
    """Returns the leaves in host memory. All processes call it together."""
    def gathered(leaf):
        if leaf.is_fully_addressable:
            return np.array(leaf)
        return np.array(jax.device_put(leaf, NamedSharding(leaf.sharding.mesh, PartitionSpec())).addressable_data(0))

    with arrays.own_settings():
        return [gathered(leaf) for leaf in jax.tree.leaves(tree)]


def refusal(function, *arguments, **options):
    """Returns the message of the diloco.Error that `function` raises."""
    try:
        function(*arguments, **options)
    except diloco.Error as error:
        return str(error)
    raise AssertionError("nothing was refused")


class Shadow:
    """Repeats every update with the library on the host, and compares the base copy's bits afterwards."""

    def __init__(self):
        self.rounds = self.differences = self.orthogonal = 0
        self._bases, begin = {}, exchange.Exchange._begin

        def checked(own, task, flight):
            result = begin(own, task, flight)
            self.orthogonal += task.side > 0
            if task.kind == library.STAGE:
                self._compare(task, flight)
            return result

        exchange.Exchange._begin = checked

    def _compare(self, task, flight):
        bases, start = whole(flight.base)[0], 0
        if jax.process_index() > 0:
            return
        values = selftest.decoded(task.codec, arrays.memory(task.bytes, (task.size,), np.uint8))
        is_difference = bool(task.flags & library.DIFFERENCE)
        expected = self._bases[task.fragment] = self._bases[task.fragment] + values if is_difference else values
        for piece in flight.layout.pieces:
            check(bases[:, :piece.rows].ravel()[:piece.size].tobytes() == expected[start:][:piece.size].tobytes(),
                  f"the base copy of {piece.tensor.name} differs after an update in codec {task.codec}")
            bases, start = bases[:, piece.rows:], start + 256 * piece.blocks
        self.rounds, self.differences = self.rounds + 1, self.differences + is_difference
