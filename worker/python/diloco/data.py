"""The job's data: the ensemble trains on every item of a dataset once before any comes again.

The syncer leases positions 0, 1, 2, ... to learners, and counts those that were trained on. What a lost learner had not
trained on goes to others. A `Sampler` turns the positions that this learner may use into indices of its dataset:
position g is item g mod N of pass number g / N in the loader's own order (_data/order.py), on every learner.

A DataLoader reads ahead, so positions are taken ahead of the step that trains on them. At each step the learner says
how many that one has used. The leader takes them for all ranks of a learner, and each rank picks its share."""
from __future__ import annotations

import collections
import contextlib
import dataclasses
import sys

import torch
from torch.utils.data import DataLoader

from ._core import library, loader_lengths
from ._core.job import planned_learners
from ._data import fingerprint, loaders
from ._data.order import JobOrder, ScriptOrder, TorchOrder
from ._data.stream import Stream

_VARIABLE_ADVICE = ("If batches vary in size, let every rank build all of them from one order and keep its own share, "
                    "as accelerator.prepare(loader) does, and pass the loader as data")
_UNREAD_STEPS_MAX = 16  # Steps after the loop over the loader was left.
# What a loader has read ahead cannot go to another learner, so at the end of a pass the others may wait for it. It is
# limited to this share of a learner's part of the pass, and to what the leases of one learner can hold.
_AHEAD_SHARE_MAX, _AHEAD_STEPS_MAX, _PREFETCH_FACTOR_MIN = 0.2, 512, 4
_CUSTOM_MARGIN = 4  # A custom batch sampler's later batches may hold more items than its first.
_FILL_STEPS = 8  # Several ranks take positions for so many steps at a time, since that takes a collective.


@dataclasses.dataclass
class _Iteration:
    """How far one iteration over a Sampler has come, in offsets."""

    begin: int
    drawn: int
    end: int
    drawn_at_step: int | None = None  # None until a step has trained on this iteration.
    steps_since_left: int | None = None  # None unless the loop was left early; negative while its batches may last.


class Sampler(torch.utils.data.Sampler):
    """Indices of `dataset` in the order of the job's data, for this rank of this learner.

        sampler = diloco.Sampler(dataset, batch_size=8)
        loader = DataLoader(dataset, batch_size=8, sampler=sampler, num_workers=4)
        learner = diloco.Learner(model, data=sampler)

    `diloco.Learner(model, data=loader)` does the same in the loader's own order. Without a job it gives
    the shuffled dataset, each time in another order.

    dataset      anything with a length, the same on every learner of the job
    batch_size   items in one batch of one rank; a typical number if batches vary in size
    accumulate   batches of one rank in a step of the optimiser
    shuffle      False: items come in the dataset's own order
    seed         another one makes another order; the same on every learner
    ranks, rank  how many processes share the learner's data, and which one this is, as num_replicas and rank of
                 DistributedSampler. Those that need equal batches, as in tensor parallelism, count as one.
    ahead        batches of one rank that loaders may read ahead of the step

    An iteration is one pass over the dataset in whole steps. It begins with what no step has trained on yet, so leaving
    a loop early loses nothing that the loader had read ahead."""

    def __init__(self, dataset, batch_size, *, accumulate=1, shuffle=True, seed=0, ranks=1, rank=0, ahead=32):
        try:
            self.items = len(dataset)
        except TypeError:
            raise loaders.Unsupported(f"{type(dataset).__name__} has no length, so its items cannot be shared out one by "
                                      "one: pass its DataLoader instead, as in diloco.Learner(model, data=loader)") from None
        if min(self.items, batch_size, accumulate) < 1 or not 0 <= rank < ranks:
            raise ValueError(f"{self.items} items, batch_size={batch_size}, accumulate={accumulate}, rank {rank} of "
                             f"{ranks}: at least one of each is needed")
        self.dataset, self.shuffle, self.seed, self.ranks, self.rank = dataset, shuffle, seed, ranks, rank
        self._order, self._word = JobOrder(self.items, seed if shuffle else None), None
        self._job_content = ""
        self._lacks_content = False  # Whether its items are too random to be part of its identity.
        self._batch_items, self._ahead_batches = batch_size * ranks, ahead
        self._set_accumulation(accumulate)
        self._slot = self._original = None  # Where this stands in a loader, and for which sampler.
        self._whole_steps, self._drops_last = True, False  # How an iteration ends.
        self._learners = 1  # So many share one iteration's worth of positions.
        self._take, self._is_shared = None, False  # No job.
        self._runs = collections.deque()  # (offset, first position, count) of what was taken, in order.
        self._taken = self._trained = 0  # Items of this learner so far; offsets count in the same way.
        self.lease_step = self.sequences  # The syncer sizes leases in multiples of this.
        self._iteration = None  # The one that the loader drew from last.
        self._stepped = None  # The one that the last step has trained on.
        self._varies = False  # Whether steps are known to differ from `sequences`.

    @classmethod
    def of(cls, data, accumulate=1):
        """The sampler behind `data`: itself, or the one that from now on leases positions in a DataLoader's order. A
        loader over a stream has no sampler, and gives a diloco.Stream."""
        return cls._of(data, accumulate, ends_steps=accumulate == 1)

    @classmethod
    def _of(cls, data, accumulate, ends_steps, batches=None):
        """`ends_steps`: the loop takes a step after its last batch. `batches`: it reads so many of each pass."""
        if isinstance(data, (cls, Stream)):
            return data
        if loaders.is_stream(data := loaders.inside(data)) or loaders.is_resumable(data):
            return Stream(data, accumulate=accumulate)
        if not isinstance(data, DataLoader):
            raise loaders.Unsupported(f"data is a {type(data).__name__}: a DataLoader or a diloco.Sampler is needed. Pass "
                                      "the loader inside a wrapper, and put a dataset in a DataLoader and a generator "
                                      "function in diloco.Shards")
        with loaders.adapting(data), loader_lengths.unwatched():
            return cls._of_items(data, accumulate, ends_steps, batches)

    @classmethod
    def _of_items(cls, data, accumulate, ends_steps, batches):
        slot = loaders.SamplerSlot(data)
        if not isinstance(slot.sampler, cls):
            size = slot.size * max(slot.processes, 1)
            order, ranks, rank = slot.order(None if batches is None or slot.is_custom else batches * size)
            ahead = data.num_workers * (data.prefetch_factor or 0) + 2
            if slot.is_custom:
                ahead = _CUSTOM_MARGIN * ahead + slot.pool // slot.size
            own = cls(data.dataset, size, accumulate=accumulate, shuffle=order.is_shuffle, ranks=ranks, rank=rank,
                      ahead=ahead)
            if not library.in_job() and not isinstance(order, JobOrder):
                return own
            own._order, own._slot, own._original, own._drops_last = order, slot, slot.sampler, slot.drops_last
            # Only rank 0 draws from a dispatched loader, so the others would not notice a short step.
            own._whole_steps = not ends_steps or slot.is_custom or loaders.dispatched_batches(data) > 1
            own.lease_step = max(own.sequences, slot.pool // 8)
            if not slot.drawn_as_items:  # Accelerate and others look at these attributes of a batch sampler.
                vars(own).update({key: getattr(slot.sampler, key, None) for key in ("batch_size", "drop_last")})
            slot.sampler = own
        slot.sampler._loader = data  # Learner.epochs ends its iterations.
        if slot.is_custom and slot.sampler.ranks == 1:
            slot.sampler._varies = True
        if library.in_job():
            loaders.ignore_saved_position(data)
        return slot.sampler

    def __len__(self):
        items = self._iteration_items()
        if items is None:
            raise TypeError(f"{type(self._original).__name__} has no length")
        return items // self.ranks

    def __iter__(self):
        begin, last = self._trained, self._stepped
        if last is not None:
            is_complete = self._varies and last.drawn == last.end  # Then only the count lags.
            if is_complete or (self._drops_last and not self._whole_steps and last.end - begin < self._batch_items):
                begin = max(begin, last.end)
        iteration = _Iteration(begin, begin, sys.maxsize)
        try:
            while (offset := iteration.drawn) < iteration.end:
                self._check_pace(begin, offset)
                # Passes may differ in length, so this one has to be drawn first.
                if iteration.end == sys.maxsize and not self._is_endless:
                    self._indices(offset, 1)
                    items = self._iteration_items()
                    iteration.end = sys.maxsize if items is None else max(begin + items, offset + self.ranks)
                    if self._take is None and items is not None:
                        self._trained = iteration.end  # The next iteration is another pass.
                count = min(self.sequences, iteration.end - offset)
                for index in self._indices(offset, count)[self.rank::self.ranks]:
                    iteration.drawn += self.ranks
                    self._iteration = iteration
                    yield index
        finally:
            if iteration.drawn < iteration.end:
                iteration.steps_since_left = (begin - iteration.drawn) // self.sequences

    def __getattr__(self, name):
        original = vars(self).get("_original")
        advice = (f": the job has put it in the place of the loader's {type(original).__name__}. Keep a reference to "
                  f"that from before diloco.Learner, or {loaders.OWN_DATA}") if hasattr(original, name) else ""
        raise AttributeError(f"diloco.Sampler has no attribute {name!r}{advice}")

    def set_epoch(self, epoch):
        """Does nothing, since each pass over the data has an order of its own. Loops for DistributedSampler call it."""

    # --- for Learner ---

    def identity(self):
        """Words by which a learner with other data is recognised."""
        return f"items={self.items} {self._word or self._order.word}{self._job_content or self._content()}"

    def _content(self):
        content = ""
        # A script's sampler may use other keys than numbers.
        with contextlib.suppress(*((Exception,) if isinstance(self._order, ScriptOrder) else ())):
            content = fingerprint.of_items(self.dataset, self.items)
            if content and (near := fingerprint.approximate(self.dataset, self.items)):
                content += f" near={near}"
            self._lacks_content = not content
        return content

    def _adopt_content(self, differences, gather):
        """Takes the job's words for data that differ from its own only by rounding. Returns whether it has."""
        if "near" not in differences or "content" not in differences or self._job_content:
            return False
        if fingerprint.differ_by_rounding(gather(self._content())[0].partition(" near=")[2], differences["near"]):
            self._job_content = f" content={differences['content']} near={differences['near']}"
        return bool(self._job_content)

    def _constant_fields(self):
        """What can be compared of a dataset whose identity has no content."""
        with contextlib.suppress(Exception):  # This is only a check, and training reports a damaged item.
            return fingerprint.of_constant_fields(self.dataset, self.items) if self._lacks_content else {}
        return {}

    def _pass_length(self):
        return (self._order.length or 0) if isinstance(self._order, ScriptOrder) else self.items

    def _prepare(self, gather):
        """Names the script's order. All ranks call this together; `gather` returns each one's argument."""
        if isinstance(self._order, ScriptOrder) and not self._order.word:
            self._name(self._order, gather)
        self._limit_prefetch()

    def _limit_prefetch(self):
        loader = loaders.unwrap(getattr(self, "_loader", None))
        has_begun = self._slot is not None and self._slot.is_endless  # Such a loader holds its iterator already.
        if loader is None or not loader.num_workers or has_begun:
            return
        margin = _CUSTOM_MARGIN if self._slot is not None and self._slot.is_custom else 1
        accumulate = self.sequences // self._batch_items
        own_batches = (self._order.length or self.items) / self._batch_items / max(planned_learners(), 1)
        batches = min(_AHEAD_SHARE_MAX * own_batches, _AHEAD_STEPS_MAX * accumulate) / margin
        factor = max(int(batches / loader.num_workers), _PREFETCH_FACTOR_MIN)
        if factor >= loader.prefetch_factor:
            return
        if self.rank == 0:
            library.announce("the loader's prefetch_factor is %d instead of %d, because other learners cannot train on "
                             "what it has read ahead", factor, loader.prefetch_factor)
        saved = margin * loader.num_workers * (loader.prefetch_factor - factor)
        self._ahead_batches -= saved if self._ahead_batches > saved else 0
        self._set_accumulation(accumulate)
        loader.prefetch_factor = factor
        loaders.forget_iterator(loader)  # Persistent workers would keep the earlier factor.

    def _name(self, order, gather):
        seeds = gather(torch.initial_seed())
        # Ranks that cut their shares from one draw need equal random numbers, however the script has seeded them.
        if not self._slot.processes and not isinstance(self._original, torch.utils.data.DistributedSampler):
            order.seed = seeds.index(torch.initial_seed())
        digests, lengths = zip(*gather((order.digest(), order.length)))
        if len(set(lengths)) > 1:
            raise library.Error(f"{type(self._original).__name__} has the lengths {list(lengths)} on the ranks of this "
                                "learner, which would run out of batches at different steps: make them equal")
        order.word = "order=own" + fingerprint.digest(list(dict.fromkeys(digests)))

    def _adopt(self, differences, gather):
        """Returns whether this learner can join again, after the job has refused it for its order or for rounding.

        One shuffle is as good as another, so the job's takes over. Any other sampler stays the script's."""
        if self._adopt_content(differences, gather):
            return True
        key, value = next(((key, value) for key, value in differences.items() if value != "none"), (None, None))
        is_scripts = any(kind in differences.get("order", "") + self._order.word for kind in ("torch", "own"))
        if key is None or self._word is not None or not differences.keys() <= {"seed", "order"} or not is_scripts:
            return False
        self._word, length = f"{key}={value}", self._order.length
        if self._order.is_shuffle and (key == "seed" or value.startswith("torch")):
            kind = JobOrder if key == "seed" else TorchOrder
            self._order = kind(self.items, int(value.removeprefix("torch")))
            self._order.length = length
            return True
        if self._slot is not None and value.startswith("own"):
            self._name(self._slot.spare, gather)
        if self._slot is not None and self._slot.spare.word == self._word and self.ranks == 1:
            self._order = self._slot.spare
        else:
            library.log.warning("this learner's sampler gives another order than the job's, so learners may repeat "
                                "each other's items: give the sampler the same seed on all learners")
        return True

    def _share_passes(self, learners):
        """Shortens an iteration to this learner's share of a pass, so that its epochs are the job's."""
        self._learners, self._whole_steps = learners, self._whole_steps or learners > 1

    def _set_accumulation(self, accumulate):
        self.sequences = self._batch_items * accumulate  # In one step of the learner, all ranks together.
        self._ahead = (-(-self._ahead_batches // accumulate) + 1) * self.sequences

    def _find_trained_iteration(self):
        """A look at the data inside the training loop begins a newer iteration, on which the step has not trained."""
        newest, last = self._iteration, self._stepped
        if last is not None and last.steps_since_left is None and last.drawn > self._trained and (
                last.drawn > last.drawn_at_step or newest.steps_since_left is not None):
            self._iteration = last

    def _check_read(self):
        """Raises if the step that has just ended has trained on something else."""
        iteration = self._iteration
        if iteration is not None and iteration.steps_since_left is not None:
            iteration.steps_since_left += 1
        if iteration is None or (iteration.steps_since_left or 0) > _UNREAD_STEPS_MAX:
            raise library.Error("this step's batch did not come from the job's data: pass the loader that the loop "
                                "reads as data=, and create its iterator after diloco.Learner")

    def begin(self, take, is_shared):
        """The learner has joined. `take(count)` returns so many positions that are its own, as a list of (first,
        count). `is_shared`: all processes have to call it together, so it is called only here and in `fill`."""
        self._take, self._is_shared = take, is_shared
        self._runs.clear()
        self._taken, self._iteration, self._stepped = self._trained, None, None
        self.fill()

    def trained(self, gather=lambda count: [count]):
        """A step has trained on its items. Returns how many. `gather` returns each rank's argument: the count decides
        when the ranks take positions together, and one that has looked at the data may not know a short step."""
        count, self._stepped = int(min(gather(self._step_items()))), self._iteration
        self._trained += count
        while self._runs and self._runs[0][0] + self._runs[0][2] <= self._trained:
            self._runs.popleft()
        return count

    def fill(self):
        """Takes what the loaders of all ranks may read before the next step. A single process takes as it reads."""
        if self._is_shared and (missing := self._ahead - (self._taken - self._trained)) > 0:
            self._take_more(max(missing, min(self._ahead, _FILL_STEPS * self.sequences)))

    # --- inside ---

    @property
    def _is_endless(self):
        """The loader reads ahead across its epochs, so a new iteration would repeat what is in its queue."""
        return self._slot is not None and self._slot.is_endless and self._take is not None

    def _step_items(self):
        """How many items the step has used. A loader keeps a steady distance ahead of training, so each step uses as
        many as were drawn since the step before. That says nothing about the first step of a pass, which fills the
        loader's queue, or the last ones, which drain it: those count the declared size.

        The ranks of a learner must agree on the count, so they measure it only if all draw the same items."""
        iteration = self._iteration
        if iteration is None:
            return self.sequences
        before, iteration.drawn_at_step = iteration.drawn_at_step, iteration.drawn
        skipped = max(0, iteration.begin - self._trained)
        if self._is_shared and not self._varies:
            left = iteration.end - self._trained - skipped
            return skipped + (left if 0 < left < self.sequences else self.sequences)
        if before is None:
            count = skipped + self.sequences
        elif iteration.drawn == iteration.end:
            count = max(iteration.drawn - before, self.sequences)
        else:
            count = iteration.drawn - before
            self._varies = self._varies or count != self.sequences
        return max(0, min(count, iteration.drawn - self._trained))

    def _iteration_items(self):
        """How many positions one iteration takes on all ranks together; None while that is not known."""
        items = self._order.length
        if items is None:
            return None
        if self._learners > 1:
            return -(-items // (self.sequences * self._learners)) * self.sequences
        if self._whole_steps or (self._drops_last and items < self._batch_items):
            return max(1, items // self.sequences) * self.sequences
        if self._drops_last and isinstance(self._order, JobOrder) and self._order.is_shuffle:
            return items - items % self._batch_items  # The next iteration begins with the rest.
        return items

    def _check_pace(self, begin, offset):
        """Raises when the ranks of a learner use fewer items in a step than they have declared."""
        if self._is_shared and offset < self._trained:
            raise RuntimeError(f"the loader has read {offset - begin} items, but the steps have counted "
                               f"{self._trained - begin}: call step() once per optimizer step. {_VARIABLE_ADVICE}")

    def _take_more(self, wanted):
        for first, count in self._take(wanted):
            self._runs.append((self._taken, first, count))
            self._taken += count

    def _indices(self, offset, wanted):
        """So many items from `offset` on."""
        if self._take is None:
            return self._order.at(offset, wanted)
        while self._taken < offset + wanted:
            if self._is_shared:
                raise RuntimeError(f"the loader reads more than {self._ahead // self.sequences - 1} steps ahead: give "
                                   "diloco.Sampler a larger `ahead`, at least num_workers * prefetch_factor; or say how "
                                   "many batches a step has, by data=diloco.Sampler.of(loader, accumulate=N). "
                                   + _VARIABLE_ADVICE)
            self._take_more(offset + wanted - self._taken)
        indices = []
        for begin, first, count in self._runs:
            skip = offset + len(indices) - begin
            if 0 <= skip < count:
                indices += self._order.at(first + skip, min(count - skip, wanted - len(indices)))
            if len(indices) == wanted:
                return indices
        raise RuntimeError(f"the items of a step that was made already are asked for again (item {offset}): does an "
                           "old iterator of the DataLoader still run?")
