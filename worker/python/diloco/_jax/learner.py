"""The public classes for JAX: a learner, which takes and returns pytrees, and an evaluator."""
from __future__ import annotations

import builtins
import collections
import contextlib
import functools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from .._core import audit, library, transport
from .._core.arithmetic import INT2, INT4
from .._core.checks import check_total
from .._core.evaluator import BaseEvaluator
from .._core.learner import BaseLearner
from .._core.ledger import Leases
from .._core.library import Error
from .._core.masks import Masks
from .._core.member import BaseMember
from .._core.notice import Notice
from .._core.progress import Progress
from .._core.rate_judge import Source
from .._core.tensors import frozen_word
from . import arrays, tensors, trees
from .exchange import Exchange
from .lead import Lead
from .processes import Processes, forward_notice
from .ramp import Ramp, is_fresh
from .sampler import Sampler
from .state import State
from .stream import JaxStream, digest

LATE_MAX = 256  # Numbers that wait for the device; far more than the loop's lead.
FROZEN_CHECKED_AT = 16  # A step at which the learning rate is above zero.


class _Late:
    """Reads scalars once their device has computed them, so that no step waits."""

    def __init__(self) -> None:
        self._values: collections.deque[Any] = collections.deque(maxlen=LATE_MAX)

    def next(self, value: Any) -> float | None:
        """Add a step's value, and return the oldest one that is ready."""
        if value is None and not self._values:
            return None
        if isinstance(value, jax.Array):
            if value.shape:
                raise Error(f"loss and learning_rate must be scalars, not of the shape {value.shape}")
            value = value.addressable_data(0)
            value.copy_to_host_async()
        if value is not None:
            self._values.append(value)
        oldest = self._values[0]
        if not isinstance(oldest, jax.Array):
            return float(self._values.popleft())
        if oldest.is_deleted():
            self._values.popleft()
            return None
        if not oldest.is_ready():
            return None
        with jax.transfer_guard_device_to_host("allow"):
            return float(self._values.popleft())


class JaxMember(BaseMember):
    """Joins the job with a pytree."""

    def _declare(self, params: Any, declarations: dict[str, Any], optimizer: Any = None) -> None:
        exchanged, self._frozen = tensors.describe(trees.pytree(params), trees.kinds(params, optimizer), **declarations)
        self._as_declared = None  # The layout up to version 0.3, if it differs.
        if trees.statistics(params) or trees.tables(params):
            with contextlib.suppress(Error):
                earlier = tensors.describe(params, **declarations)[0]
                self._as_declared = earlier if earlier != exchanged else None
        self._attach(Processes())
        self._tree = trees.Tree(params, "params")
        leaves = self._tree.leaves(params)
        tensors.refuse_replicas(exchanged, leaves)
        for one in exchanged:
            leaf = leaves[one.index]
            devices = leaf.sharding.device_set if isinstance(leaf, jax.Array) else ()
            if len({device.process_index for device in devices}) < self.ranks.size:
                raise Error(f"{one.name} must be a jax.Array on devices of all processes: use jax.device_put with a "
                            "NamedSharding, or create it in jax.jit with out_shardings")
        self._exchange = Exchange(exchanged, leaves, self.ranks)
        self._digests = self._frozen_digests()

    def _await_device(self, will_wait: Callable[[], bool]) -> None:
        if will_wait():
            jax.block_until_ready(self._exchange.leaves)

    def _frozen_digests(self) -> dict[str, bytes]:
        with arrays.own_settings():
            return tensors.digests(self._frozen, self._exchange.leaves)

    def _join(self, role: int, data: Any = None, is_busy: Callable[[], bool] | None = None) -> None:
        described = tensors.description(self._exchange.tensors) if role == library.LEARNER else b""
        backend = jax.default_backend()
        try:
            self._connect(role, f"jax {jax.__version__} {backend} x{jax.device_count()}", frozen_word(self._digests),
                          described, data, lambda: None if backend == "cpu" else is_busy)
        except library.Refused as refusal:
            if refusal.reason != "tensors" or self._as_declared is None:
                raise
            self._close_link()
            buffers = sum(one.is_buffer for one in self._exchange.tensors)
            self._exchange, self._as_declared = Exchange(self._as_declared, self._exchange.leaves, self.ranks), None
            self._join(role, data, is_busy)
            if sum(one.is_buffer for one in self._exchange.tensors) < buffers:
                library.log.warning("this job began with batch statistics as weights and keeps them so, which can "
                                    "make a variance negative. A new job averages them")


class Learner(BaseLearner, JaxMember):
    """Trains a pytree as one learner of a job. Outside a job it does nothing. All processes make each call together.

        learner = diloco.jax.Learner(params, opt_state, embeddings=["embed", "head"])
        params, opt_state = learner.initial()
        for step in learner.range(steps):
            params, opt_state, loss = train_step(params, opt_state, next(batches))
            params, opt_state = learner.step(params, opt_state, tokens=tokens, loss=loss)

    Leaves are named by their paths, such as "params.Dense_0.kernel". A pattern selects leaves or subtrees, and may
    have the wildcards of a shell.

    Args:
        params: Any pytree of arrays, with any sharding, or an NNX module, which is updated in place.
        opt_state: The optimizer's state or the nnx.Optimizer, which joiners and restarts take over.
        data: What the loop reads: a Sampler, a Shards, or an iterable with a state, such as a Grain dataset. False:
            the script draws other batches on each learner.
        schedule_steps: The length of the Optax schedules in `opt_state`. They then follow the job's progress.
        embeddings: Patterns for input embeddings and the output head, which are not orthogonalized.
        buffers: Patterns for statistics that no optimizer updates, such as "batch_stats". They are averaged.
        frozen: Patterns for leaves that are not exchanged. Floating-point ones must be equal on all learners.
        experts: {pattern: count} for leaves that stack so many experts along their first axis.
        layers: {pattern: axis} for scanned layers. Each is exchanged and exported as if they were in a list.
        donate: Whether `step` may delete the parameters that it is given, which spares a copy of each stack.
        bounds: {pattern: (lowest, highest)} for leaves that the script clips. Merges and the export are clipped, too.
        names: {name: path, (path, axes) or (path, axes, shape)} for a job with PyTorch learners, in the order of their
            parameters. The leaf is transposed by `axes`, and then reshaped.

    Raises:
        Error: If a declaration does not fit the trees.
        Refused: If the job has other tensors or other data.
    """

    _LOOP_ENDS = "learner.ended is set, as learner.range does"
    _data: Sampler | JaxStream | None = None
    _initial: Any  # The trees, until the script has fetched them.
    _unfetched: Any  # Meanwhile, the leaves that joining has changed; None for each other one.
    _is_finishing = False

    def __init__(self, params: Any, opt_state: Any = None, *, data: Any = None,
                 schedule_steps: int | None = None, embeddings: Iterable[str] = (), buffers: Iterable[str] = (),
                 frozen: Iterable[str] = (), experts: Mapping[str, int] | None = None,
                 names: Mapping[str, Any] | None = None, layers: Mapping[str, int] | None = None,
                 bounds: Mapping[str, Any] | None = None,
                 donate: bool = False) -> None:
        super().__init__()
        self._progress, self._initial, self._unfetched = Progress(0), (params, opt_state), None
        if not self.in_job:
            return
        if data is not None and data is not False:
            self._data = data if isinstance(data, Sampler) else JaxStream(data)
        self._losses, self._rates, self._device, self._is_paced = _Late(), _Late(), Lead(), schedule_steps is not None
        try:
            self._declare(params, {"embeddings": embeddings, "buffers": buffers, "frozen": frozen, "experts": experts,
                                   "names": names, "layers": layers, "bounds": bounds}, opt_state)
            self._check_state(opt_state)
            self._masks = Masks({one.name: functools.partial(self._own_part, one.index)
                                 for one in self._exchange.tensors
                                 if one.role == library.BUFFER and (one.place is None or one.place[1] == 0)})
            self._state = State(opt_state, self.ranks, schedule_steps)
            self._state_tree = trees.Tree(opt_state, "opt_state")
            given = list(self._exchange.leaves), self._state_tree.leaves(opt_state)
            if isinstance(self._data, JaxStream):
                self._data.prepare(self.ranks)
            transport.report(self.ranks, jax.default_backend() == "gpu")
            arrays.check_gpu()
            self._join(library.LEARNER, self._data, self._device.is_device_busy)
            self._begin_state()
            self._initial, self._progress = self._trees(), Progress(self.info.tokens_all)
            self._unfetched = [None if new is old or tree.is_in_place else new for tree, news, olds in zip(
                (self._tree, self._state_tree), (self._exchange.leaves, self._state.leaves), given)
                for new, old in zip(news, olds)]
            self._exchange.donates = donate
            if self.ended is None:
                self._begin_training(data)
            if self.info.learner or self.info.tokens_all:  # The first learner keeps the script's keys.
                trees.diverge(params, self.info.learner, self.info.tokens_all)
            self._exit_if_interrupted()
        except BaseException:
            self.close()
            raise

    def _check_state(self, opt_state: Any) -> None:
        """Merges would not reach a copy of the weights. The largest one that is not constant is compared."""
        weights = [self._exchange.leaves[one.index] for one in self._exchange.tensors if not one.is_buffer]
        with arrays.own_settings():
            weight = next((leaf for leaf in sorted(weights, key=jnp.size, reverse=True) if _varies(leaf)), None)
            for name, leaf in tensors.named_leaves(opt_state):
                if not isinstance(leaf, jax.Array):
                    raise Error(f"opt_state has a {type(leaf).__name__} at {name}: convert it with jnp.asarray")
                is_alike = weight is not None and (leaf.shape, leaf.sharding) == (weight.shape, weight.sharding)
                if is_alike and _equal(leaf, weight):
                    raise Error(f"opt_state keeps a copy of the weights in {name}, which merges would not update. Use "
                                "another optimizer, or put a moving average into params and list it in buffers=")

    def _own_part(self, index: int) -> np.ndarray:
        leaf = self._exchange.leaves[index]
        with arrays.own_settings():
            return np.array(leaf.addressable_data(0) if isinstance(leaf, jax.Array) else leaf)

    def _begin_training(self, data: Any) -> None:
        self._exchange.compile([INT4] if self.info.ensemble_step else [INT4, INT2])  # The defaults of fast links.
        is_ramped = self.info.tokens_all > 0 and is_fresh(self._state.leaves)
        self._ramp = Ramp([one.index for one in self._exchange.tensors if is_ramped and not one.is_buffer])
        self._ramp.remember(self._exchange.leaves)
        self._exchange.is_training, self._notice = True, Notice(has_peers=self.ranks.size > 1)
        forward_notice(self._notice)
        if self._data is not None:
            self._data.begin(Leases(self, self.ranks.size > 1))
        if self.ranks.is_leader:
            audit.share(jax.config.jax_compilation_cache_dir)
            self._begin_audit(data, self._data)

    @property
    def is_main(self) -> bool:
        """True in one process of the job at a time, for logging and saving. Outside a job it is true in process 0."""
        return self._is_chosen() if self.in_job else jax.process_index() == 0

    def initial(self) -> tuple[Any, Any]:
        """Return the parameters and the optimizer state to start from: the job's, or outside a job those that were
        given. Without this call, the first `step` returns them, and that step's work is lost. NNX objects have
        them already."""
        if self._initial is None:
            raise Error("call learner.initial() once, before the first step")
        initial, self._initial, self._unfetched = self._initial, None, None
        return initial

    def range(self, steps: int) -> Iterator[int]:
        """Yield the number of each step until the job ends; `range(steps)` outside a job."""
        yield from () if self.in_job else builtins.range(steps)
        while self.in_job and self.ended is None:
            before = self._steps
            yield self.steps
            if self._steps == before and self.ended is None:
                raise Error("call learner.step in every iteration over learner.range, or the job cannot end")

    def step(self, params: Any, opt_state: Any = None, *, tokens: int, loss: Any = None,
             learning_rate: Any = None, batch: Any = None) -> tuple[Any, Any]:
        """Report an optimizer step, and return the trees to continue with.

        It waits until the devices have done the step before, so that the loop stays within one step of them.
        Once `ended` is set and `has_result` is true, the result has the job's final parameters. After a stop or a
        preemption, it ends the script by raising diloco.Interrupted.

        Args:
            tokens: How many all processes together have trained in this step.
            loss: A scalar, which is read at a later step if the device has not computed it yet.
            learning_rate: The same, for the job's audit.
            batch: Without `data`, this step's arrays, so that the job can warn of identical batches.
        """
        self._initial = None
        if not self.in_job:
            self._steps += 1
        if not self.in_job or self._exchange.is_closed or not (self.ended is None or self._has_last_weights):
            return params, opt_state
        self._adopt(params, opt_state)
        if self.ended is not None:
            self._restore()
            return self._trees()
        self._device.step(loss, self._exchange.leaves[self._exchange.tensors[0].index])
        self._ramp.shorten(self._exchange.leaves)
        self._steps, tokens = self._steps + 1, int(tokens)
        if self._steps == 1:
            check_total(self.ranks, tokens, 0 if self._data is None else self._data.batch_size)
        if self._steps == FROZEN_CHECKED_AT:
            self._check_frozen()
        used = 0 if self._data is None else self._data.trained()
        number, rate = self._losses.next(loss), self._rates.next(learning_rate)
        self._notice.step(self.ranks)
        self._state.stepped(tokens, self.info)
        if self._audit is not None:
            if batch is not None and self._checks.wants_batch:
                self._checks.see(digest(batch))
            if self._state.has_schedule and not self._is_paced and not self._checks.is_early:
                self._judge.hidden_schedule(self.info.learners)
            self._report(tokens, rate, Source.JOB if self._is_paced else Source.STEPS)
        number = math.nan if number is None else math.inf if math.isnan(number) else number
        self._advance(tokens, functools.partial(self._step, tokens, number, used))
        if self._is_finishing:
            super().finish()
        self._exit_if_interrupted()
        self._raise_if_lost()
        self._masks.step(self._steps)
        self._state.follow(self.progress, self.info)
        if self._data is not None:
            self._data.fill()
        self._source = Source.LOOP
        if self.ended is None:
            self._ramp.remember(self._exchange.leaves)
        return self._trees()

    def finish(self) -> None:
        """Ask the job to end as a success before its budget is spent, as for early stopping. It does once most of its
        learners have asked. Keep training until `ended` is set."""
        self._is_finishing = True  # The job's only learner waits for the end, and needs the trees of a step for that.

    def _adopt(self, params: Any, opt_state: Any) -> None:
        leaves = [*self._tree.leaves(params), *self._state_tree.leaves(opt_state)]
        if self._unfetched is not None:
            leaves = [own if joined is None else joined for own, joined in zip(leaves, self._unfetched)]
        count, self._unfetched = self._tree.structure.num_leaves, None
        self._exchange.leaves, self._state.leaves = leaves[:count], leaves[count:]

    def _trees(self) -> tuple[Any, Any]:
        return self._tree.result(self._exchange.leaves), self._state_tree.result(self._state.leaves)

    def _advance(self, tokens: int, step: Callable[[], int]) -> None:
        self._lead(step)
        self._progress.step(tokens, self.info.tokens_all)
        if self.ended is not None:
            self._exchange.is_training = False
            if self._data is not None:
                self._data.end()
            self._save_state()
            if self._has_last_weights and any(one.is_buffer for one in self._exchange.tensors):
                self._restore()  # Buffers have kept some values of their own while training.
                self._masks.warn_of_fractions()
            self._notice.end()

    def _restore(self) -> None:
        self._lead(lambda: self._link.call("restore"))

    def _check_frozen(self) -> None:
        changed = [name for name, digest in self._frozen_digests().items() if digest != self._digests.get(name)]
        if changed:
            raise Error(f"{changed[0]} is listed in frozen=, but has changed, so each learner would have its own. "
                        "Give it optax.set_to_zero(); optax.masked lets its gradient through. In NNX, a parameter "
                        "outside the optimizer's wrt is frozen, unless it is listed in buffers=")

    def _is_finite(self) -> bool:
        with arrays.own_settings():
            return all(jnp.isfinite(self._exchange.leaves[one.index]).all() for one in self._exchange.tensors)

    def close(self) -> None:
        """Leave the job and free everything. This happens by itself when the program ends."""
        if self._leaves_early() and not any(leaf.is_deleted() for leaf in self._state.leaves):
            self._save_state()
        if self._data is not None:
            self._data.end()
        super().close()


_varies = jax.jit(lambda leaf: leaf.min() < leaf.max())
_equal = jax.jit(lambda left, right: (left.astype(jnp.bfloat16) == right.astype(jnp.bfloat16)).all())


class Evaluator(BaseEvaluator, JaxMember):
    """Receives the job's parameters, and changes nothing. Outside a job, `wait` returns True once.

        evaluator = diloco.jax.Evaluator(params, embeddings=["embed", "head"])
        while evaluator.wait():
            evaluator.report(validation_loss(evaluator.params), sequences=256)

    Args:
        declarations: `embeddings`, `buffers`, `frozen`, `experts`, `layers`, `bounds` and `names`, as for learners.
    """

    def __init__(self, params: Any, **declarations: Any) -> None:
        super().__init__()
        self._params = None if self.in_job else params
        try:
            if self.in_job:
                self._declare(params, declarations)
                self._join(library.EVALUATOR)
        except BaseException:
            self.close()
            raise

    def wait(self, every: float = 0.0) -> bool:
        """Wait for new parameters, and until `every` seconds after the last ones. False: the job is over."""
        has_new = super().wait(every)
        if self.in_job:
            self._tree.result(self._exchange.leaves)  # Updates an NNX module.
        return has_new

    @property
    def params(self) -> Any:
        """The parameters as of the last `wait`. Do not donate them."""
        return self._tree.result(self._exchange.leaves) if self.in_job else self._params
