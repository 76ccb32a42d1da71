"""Runs libdiloco's tasks by enqueuing programs behind the training step. Only libdiloco's own thread waits for them."""
from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from .._core import library
from .._core.arithmetic import BLOCK_BYTES, FLOAT32, INT8
from .._core.library import Task
from .._core.orders import Orders
from .._core.tasks import Run, Tasks
from . import arrays, codec as _codec, programs
from .codec import ZERO
from .orthogonal import orthogonalized
from .programs import Layout, Piece
from .tensors import Tensor


@dataclasses.dataclass
class _Flight:
    """A fragment, and what the devices hold for it from one task to the next."""

    layout: Layout
    base: Any = None
    carried: Any = None  # From a push until its update.
    anchor: Any = None  # From STAGE until APPLY.
    has_pushed: bool = False
    downloads: arrays.Downloads = dataclasses.field(default_factory=arrays.Downloads)


class Exchange(Tasks):
    """Exchanges `tensors`. Tasks read the list `leaves`, and put new arrays into it."""

    def __init__(self, tensors: list[Tensor], leaves: list[Any], ranks: Orders) -> None:
        super().__init__(ranks)
        self.tensors, self.leaves = tensors, leaves
        self.is_training = False  # Another step follows what is written now.
        self.donates = False  # Whether a new leaf takes over the memory of the old one, which is deleted.

    def close(self) -> None:
        self.is_closed = True

    def compile(self, codecs: Sequence[int]) -> None:
        """Compile the programs of an exchange now, so that the first ones hold up no sync. Call it after joining."""
        with arrays.own_settings():
            for flight in self._flights.values():
                is_buffer = flight.layout.pieces[0].tensor.is_buffer
                for up, down in [(INT8, FLOAT32)] if is_buffer else [(codec, codec) for codec in codecs]:
                    data, carried = self._push(flight, 0, up)
                    if down != up:
                        data = programs.read(self._operands(flight.layout), flight.base, ZERO, flight.layout, down)
                    programs.stage.lower(data, flight.base, carried, np.int32(0), ZERO, flight.layout, down).compile()
                    jax.block_until_ready(carried)  # Only one fragment's arrays exist at a time.

    def _plan(self, runs: list[Run]) -> _Flight:
        return _Flight(Layout(tuple(Piece(self.tensors[tensor], first, count) for tensor, first, count in runs), None))

    def _begin(self, task: Task, flight: _Flight) -> int:
        with arrays.own_settings():
            self._follow_leaves(flight)
            if task.kind == library.STAGE:
                self._stage(task, flight)
            elif task.kind in (library.APPLY, library.RESTORE):
                self._apply(task, flight)
            else:
                self._send(task, flight)
        if task.flags & library.OVERLAPS:
            return library.COPYING
        if task.bytes and self._ranks.is_leader:
            self._wait(task.fragment)
        return library.COPIED

    def _wait(self, fragment: int) -> int:
        self._flights[fragment].downloads.finish()
        jax.block_until_ready(self._flights[fragment].base)  # Until then, an update's bytes are in use.
        return 0

    def _follow_leaves(self, flight: _Flight) -> None:
        """Keep the base copy on the largest mesh of its leaves, which a step may have moved."""
        meshes = [arrays.mesh_of(self.leaves[piece.tensor.index]) for piece in flight.layout.pieces]
        if flight.layout.pieces[0].tensor.is_buffer:  # Buffers may lie on no mesh, but all processes need the update.
            meshes.append(arrays.mesh_of(self.leaves[self.tensors[0].index]))
        mesh = max(meshes, key=lambda mesh: 0 if mesh is None else mesh.size)
        if mesh is not None and mesh != flight.layout.mesh:
            flight.layout = flight.layout._replace(mesh=mesh)
            flight.base, flight.carried, flight.anchor = (arrays.placed(array, flight.layout.sharding)
                                                          for array in (flight.base, flight.carried, flight.anchor))

    def _operands(self, layout: Layout) -> list[jax.Array]:
        return [arrays.on_mesh(self.leaves[piece.tensor.index], layout.mesh) for piece in layout.pieces]

    def _send(self, task: Task, flight: _Flight) -> None:
        if task.kind == library.READ_BASE:
            data = programs.read(self._operands(flight.layout), flight.base, ZERO, flight.layout, task.codec)
        else:
            data, flight.carried = self._push(flight, task.side, task.codec, bool(task.flags & library.FAITHFUL))
        flight.downloads.add(task.bytes, data)

    def _push(self, flight: _Flight, side: int, codec: int, is_faithful: bool = False) -> tuple[jax.Array, jax.Array]:
        layout, is_first, flight.has_pushed = flight.layout, not flight.has_pushed, True
        originals = programs.differences(self._operands(layout), flight.base, layout)
        bases = layout.split(flight.base) if side or is_first else originals  # Without a side, nothing reads them.
        gradients = [orthogonalized(piece, original, base, is_faithful, side, layout.sharding, is_first)
                     for piece, original, base in zip(layout.pieces, originals, bases)]
        return programs.push(gradients, originals, np.bool_(side), ZERO, layout, codec)

    def _stage(self, task: Task, flight: _Flight) -> None:
        length, dtype = _codec.row(task.codec)
        update = arrays.upload(task.bytes, (task.size // BLOCK_BYTES[task.codec], length), dtype, flight.layout.mesh)
        carried, flight.carried, is_first = flight.carried, None, flight.base is None
        if carried is None and not is_first:  # The anchor takes over this memory.
            carried = _copy(flight.base)
        flight.base, flight.anchor = programs.stage(update, flight.base, carried, np.int32(task.flags), ZERO,
                                                    flight.layout, task.codec)
        if is_first:
            _copy.lower(flight.base).compile()

    def _apply(self, task: Task, flight: _Flight) -> None:
        layout = flight.layout
        slots = {index: slot for slot, index in enumerate(dict.fromkeys(one.tensor.index for one in layout.pieces))}
        leaves = [arrays.on_mesh(self.leaves[index], layout.mesh) for index in slots]
        anchor, flight.anchor = flight.base if flight.anchor is None else flight.anchor, None
        results = (programs.apply_in_place if self.donates else programs.apply)(
            leaves, flight.base, anchor, np.int32(task.flags), np.float32(task.alpha), np.bool_(self.is_training), ZERO,
            layout, tuple(slots[piece.tensor.index] for piece in layout.pieces),
            tuple(None if layout.mesh is None else leaf.sharding for leaf in leaves))
        for index, result in zip(slots, results):
            self.leaves[index] = arrays.placed_like(result, self.leaves[index])


_copy = jax.jit(jnp.copy)
