"""The job's data: the ensemble trains on every item of a dataset once before any comes again.

The syncer leases positions 0, 1, 2, ... to learners, and counts those that were trained on. What a lost learner had not
trained on goes to others. A `Sampler` turns the positions that this learner may use into indices of its dataset:
position g is item g mod N of shuffle number g / N, on every learner.

A DataLoader reads ahead, so positions are taken ahead of the step that trains on them. At each step the learner says
how many that one has used. The leader takes them for all ranks of a learner, and each rank picks its share."""
from __future__ import annotations

import collections
import dataclasses

import torch
from torch.utils.data import DataLoader

from . import library
from ._data import fingerprint, loaders
from ._data.stream import Stream

_VARIABLE_ADVICE = ("If batches vary in size, let every rank build all of them from one order and keep its own share, "
                    "as accelerator.prepare(loader) does, and pass the loader as data")


@dataclasses.dataclass
class _Iteration:
    """How far one iteration over a Sampler has come, in offsets."""

    begin: int
    drawn: int
    end: int
    drawn_at_step: int | None = None  # None until a step has trained on this iteration.


class Sampler(torch.utils.data.Sampler):
    """Indices of `dataset` in the order of the job's data, for this rank of this learner.

        sampler = diloco.Sampler(dataset, batch_size=8)
        loader = DataLoader(dataset, batch_size=8, sampler=sampler, num_workers=4)
        learner = diloco.Learner(model, data=sampler)

    For a loader with an ordinary sampler `diloco.Learner(model, data=loader)` does the same. Without a job it gives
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
            raise TypeError(f"{type(dataset).__name__} has no length, so its items cannot be shared out one by one: "
                            "pass its DataLoader instead, as in diloco.Learner(model, data=loader)") from None
        if min(self.items, batch_size, accumulate) < 1 or not 0 <= rank < ranks:
            raise ValueError(f"{self.items} items, batch_size={batch_size}, accumulate={accumulate}, rank {rank} of "
                             f"{ranks}: at least one of each is needed")
        self.dataset, self.shuffle, self.seed, self.ranks, self.rank = dataset, shuffle, seed, ranks, rank
        self.sequences = batch_size * accumulate * ranks  # In one step of the learner, all ranks together.
        self._ahead = (-(-ahead // accumulate) + 1) * self.sequences
        self._take, self._is_shared = None, False  # No job.
        self._runs = collections.deque()  # (offset, first position, count) of what was taken, in order.
        self._taken = self._trained = 0  # Items of this learner so far; offsets count in the same way.
        self.lease_step = self.sequences  # The syncer sizes leases in multiples of this.
        self._iteration = None  # The one that the loader drew from last.
        self._varies = False  # Whether steps are known to differ from `sequences`.

    @classmethod
    def of(cls, data, accumulate=1):
        """The sampler behind `data`: itself, or the one that from now on gives a DataLoader its order. A loader over
        a stream has no sampler, and gives a diloco.Stream."""
        if isinstance(data, (cls, Stream)):
            return data
        if loaders.is_stream(data):
            return Stream(data, accumulate=accumulate)
        if not isinstance(data, DataLoader):
            raise TypeError(f"data is a {type(data).__name__}: a DataLoader or a diloco.Sampler is needed. Wrap "
                            "a dataset in a DataLoader, and a generator function in an IterableDataset")
        slot = loaders.SamplerSlot(data)
        if not isinstance(slot.sampler, cls):
            order = slot.order()
            size, pool = slot.measure()
            ahead = data.num_workers * (data.prefetch_factor or 0) + 2
            if slot.is_custom:  # Later batches may hold more items than the first.
                ahead = 4 * ahead + pool // size
            slot.sampler = cls(data.dataset, size * max(slot.processes, 1), accumulate=accumulate, ahead=ahead, **order)
            slot.sampler.lease_step = max(slot.sampler.sequences, pool // 8)
        if slot.is_custom and slot.sampler.ranks == 1:
            slot.sampler._varies = True
        if library.in_job():
            loaders.ignore_saved_position(data)
        return slot.sampler

    def __len__(self):
        return max(1, self.items // self.sequences) * self.sequences // self.ranks

    def __iter__(self):
        begin, last = self._trained, self._iteration
        if self._varies and last is not None and last.drawn == last.end and last.drawn_at_step is not None:
            begin = max(begin, last.end)  # The last pass was trained to its end, even if the count lags.
        iteration = _Iteration(begin, begin, begin + len(self) * self.ranks)
        if self._take is None:
            self._trained = iteration.end  # The next iteration is another pass.
        for offset in range(begin, iteration.end, self.sequences):
            self._check_pace(begin, offset)
            for index in self._indices(offset)[self.rank::self.ranks]:
                iteration.drawn += self.ranks
                self._iteration = iteration
                yield index

    def set_epoch(self, epoch):
        """Does nothing, since each pass over the data has an order of its own. Loops for DistributedSampler call it."""

    # --- for Learner ---

    def identity(self):
        """Words by which a learner with other data is recognised."""
        order = f"seed={self.seed}" if self.shuffle else "order=kept"
        return f"items={self.items} {order}{fingerprint.of_items(self.dataset, self.items)}"

    def begin(self, take, is_shared):
        """The learner has joined. `take(count)` returns so many positions that are its own, as a list of (first,
        count). `is_shared`: all processes have to call it together, so it is called only here and in `fill`."""
        self._take, self._is_shared = take, is_shared
        self._runs.clear()
        self._taken, self._iteration = self._trained, None
        self.fill()

    def trained(self):
        """A step has trained on its items. Returns how many."""
        count = self._step_items()
        self._trained += count
        while self._runs and self._runs[0][0] + self._runs[0][2] <= self._trained:
            self._runs.popleft()
        return count

    def fill(self):
        """Takes positions ahead, so that loaders can read ahead until the next step. Mostly there are enough."""
        if self._taken - self._trained < self._ahead:
            self._take_more()

    # --- inside ---

    def _step_items(self):
        """How many items the step has used. A loader keeps a steady distance ahead of training, so each step uses as
        many as were drawn since the step before. That says nothing about the first step of a pass, which fills the
        loader's queue, or the last ones, which drain it: those count the declared size.

        The ranks of a learner must agree on the count, so they measure it only if all draw the same items."""
        iteration = self._iteration
        if iteration is None or (self._is_shared and not self._varies):
            return self.sequences
        before, iteration.drawn_at_step = iteration.drawn_at_step, iteration.drawn
        if before is None:
            count = max(0, iteration.begin - self._trained) + self.sequences
        elif iteration.drawn == iteration.end:
            count = max(iteration.drawn - before, self.sequences)
        else:
            count = iteration.drawn - before
            self._varies = self._varies or count != self.sequences
        return max(0, min(count, iteration.drawn - self._trained))

    def _check_pace(self, begin, offset):
        """Raises when the ranks of a learner use fewer items in a step than they have declared."""
        if self._is_shared and offset < self._trained:
            raise RuntimeError(f"the loader has read {offset - begin} items, but the steps have counted "
                               f"{self._trained - begin}: call step() once per optimizer step. {_VARIABLE_ADVICE}")

    def _take_more(self):
        for first, count in self._take(self._ahead):
            self._runs.append((self._taken, first, count))
            self._taken += count

    def _indices(self, offset):
        """The items of the step that begins at `offset`."""
        if self._take is None:
            return self._items_at(offset, self.sequences)
        while self._taken < offset + self.sequences:
            if self._is_shared:
                raise RuntimeError(f"the loader reads more than {self._ahead // self.sequences - 1} steps ahead: give "
                                   "diloco.Sampler a larger `ahead`, at least num_workers * prefetch_factor; or say how "
                                   "many batches a step has, by data=diloco.Sampler.of(loader, accumulate=N). "
                                   + _VARIABLE_ADVICE)
            self._take_more()
        indices = []
        for begin, first, count in self._runs:
            skip = offset + len(indices) - begin
            if 0 <= skip < count:
                indices += self._items_at(first + skip, min(count - skip, self.sequences - len(indices)))
            if len(indices) == self.sequences:
                return indices
        raise RuntimeError(f"the items of a step that was made already are asked for again (item {offset}): does an "
                           "old iterator of the DataLoader still run?")

    def _items_at(self, first, count):
        if self.shuffle:
            return library.shuffled(self.seed, self.items, first, count)
        return [position % self.items for position in range(first, first + count)]
