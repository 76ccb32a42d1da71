"""The job's data ledger as a sampler of indices, for plain loops and for Grain."""
from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from typing import Any

import jax
import numpy as np

from .._core.ledger import JobOrder, Leases
from .._core.library import Error


class Sampler:
    """An endless order of a dataset's indices, in which the job trains on each record once per pass.

        sampler = diloco.jax.Sampler(len(source), batch_size=64)
        learner = diloco.jax.Learner(params, opt_state, data=sampler)
        loader = grain.DataLoader(data_source=source, sampler=sampler, operations=[grain.transforms.Batch(64)])

    Without Grain, iterate over `batches()`. Outside a job each pass is another shuffle of the whole dataset.

    Args:
        num_records: The dataset's length, which is the same on all learners.
        batch_size: The records between two calls of `Learner.step`, on all processes together.
        seed: Selects the order; the same on all learners. None keeps the dataset's own.
        shard_index, shard_count: This process's share of each batch; by default, one share for each process.
        ahead: How many batches a loader may prefetch. Threads that read further wait for the training loop.
    """

    def __init__(self, num_records: int, batch_size: int, *, seed: int | None = 0, shard_index: int | None = None,
                 shard_count: int | None = None, ahead: int = 2) -> None:
        count = jax.process_count() if shard_count is None else shard_count
        self._shard = jax.process_index() % max(count, 1) if shard_index is None else shard_index
        if min(num_records, batch_size) < 1 or ahead < 0 or not 0 <= self._shard < count or batch_size % count:
            raise ValueError(f"cannot make batches of {batch_size} from {num_records} records for shard {self._shard} "
                             f"of {count}, {ahead} ahead: the batch size must be a multiple of the shard count")
        self.num_records, self.batch_size, self._ahead = num_records, batch_size, ahead
        self._share = batch_size // count
        self._order, self._seed = JobOrder(num_records, seed), seed or 0
        self._leases: Leases | None = None
        self._positions: dict[int, list[int]] = {}  # This process's share of each leased batch, by the batch's number.
        self._steps = self._read = 0
        self._changed = threading.Condition()

    def batches(self) -> Iterator[np.ndarray]:
        """Yield this process's indices for each step."""
        number = self._steps
        while True:
            yield np.array([self._order.at(position, 1)[0] for position in self._batch(number)])
            number += 1

    def __len__(self) -> int:
        return sys.maxsize

    def __getitem__(self, index: int) -> Any:
        """Return Grain's RecordMetadata for this process's record number `index`."""
        from grain.python import RecordMetadata
        position = self._batch(index // self._share)[index % self._share]
        rng = np.random.Generator(np.random.Philox(key=[self._seed, position]))  # Differs between learners and passes.
        return RecordMetadata(index=index, record_key=self._order.at(position, 1)[0], rng=rng)

    @property
    def _shard_options(self) -> Any:
        """Grain's DataLoader asks for this. The sampler has already taken this process's share."""
        from grain.python import NoSharding
        return NoSharding()

    def __repr__(self) -> str:
        return f"Sampler({self.num_records}, {self.batch_size}, {self._order.word})"

    def __reduce__(self) -> Any:
        raise Error("the job's data is leased to this process, so worker processes cannot have its sampler: use "
                    "Grain's threads, with worker_count=0")

    def _batch(self, number: int) -> Any:
        with self._changed:
            self._read = max(self._read, number + 1)
            while self._leases is not None and number not in self._positions:
                if number < self._steps:
                    raise Error(f"the loader is at batch {number}, but the learner has taken {self._steps} steps: "
                                f"create its iterator once, and read {self._share} records for each learner.step")
                if threading.get_ident() == self._thread:
                    raise Error(f"the loop reads more than {self._ahead} batches ahead of learner.step: give the "
                                "sampler the batch_size of a whole step, or a larger `ahead`")
                self._changed.wait()  # `end` releases it. If the loop waits for this batch, the watchdog ends both.
            first = number * self.batch_size + self._shard * self._share
            return self._positions.get(number) or range(first, first + self._share)

    # --- for Learner, on the training thread ---

    def register(self, link: Any) -> None:
        link.call("lease_data", self.batch_size)
        link.call("pace_data", self.num_records)
        link.call("describe_data", f"items={self.num_records} {self._order.word}".encode())

    def begin(self, leases: Leases) -> None:
        if self._read:
            raise Error("the sampler was read before the learner had joined: create the loader's iterator afterwards")
        self._leases, self._thread = leases, threading.get_ident()
        # Python joins Grain's threads before it runs exit handlers, so they must be released even earlier.
        threading._register_atexit(self.end)  # type: ignore[attr-defined]
        self.fill()

    def trained(self) -> int:
        """Note a step, and return how many positions it has used."""
        with self._changed:
            if self._read <= self._steps:
                raise Error("this step's batch did not come from the sampler that was passed as data=")
            del self._positions[self._steps]
            self._steps += 1
        return self.batch_size

    def fill(self) -> None:
        """Lease what may be read before the next step. All processes call it together."""
        while self._leases is not None and len(self._positions) <= self._ahead:
            positions = [first + i for first, count in self._leases.take(self.batch_size) for i in range(count)]
            own = positions[self._shard * self._share:][:self._share]
            with self._changed:
                self._positions[self._steps + len(self._positions)] = own
                self._changed.notify_all()

    def end(self) -> None:
        with self._changed:
            self._leases = None
            self._changed.notify_all()
