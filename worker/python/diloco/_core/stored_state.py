"""Training state on the syncers' volumes, for pods that have no folder of their own. Only a first rank uses it.

The syncers choose one learner to store it (syncer/artifacts/keeper.h). Below training/, it writes

    position.json       its step count, schedule and scalers, every few seconds
    optimizers-...      at a planned stop, the content of state_files.py's optimizer file, striped over the shards
    final.json          the position at that stop, which names those stripes and so commits them"""
from __future__ import annotations

import contextlib
import io
import json
import math
import secrets
import threading
import time
from collections.abc import Callable
from typing import Any

from . import state_files, stripes
from .artifacts import PATIENCE_SECONDS, Client, UnsupportedError, shard_count
from .library import Error, StateRange, log

POSITION, FINAL, OPTIMIZERS = "training/position.json", "training/final.json", "training/optimizers-"
OFFER_SECONDS = 1.0  # For the keeper. The others offer themselves more rarely.
OTHERS_SECONDS = 5.0
HURRIED_SECONDS = 2.0  # The patience of a preempted learner.
RATE_MAX = 4e9  # Bytes per second. One thread copies and checksums no more, however fast the volumes are.
SPEEDUP_MAX = 2  # An upload goes on while it could finish at this multiple of its rate so far.
Copy = Callable[[list[StateRange]], object]


def check_time(size: int, sent: int, seconds: float, seconds_left: float) -> None:
    """Raise TimeoutError if an upload cannot finish before the process is killed. `sent` bytes took `seconds`."""
    rate = RATE_MAX if seconds < HURRIED_SECONDS else SPEEDUP_MAX * sent / seconds
    if size - sent > rate * max(seconds_left, HURRIED_SECONDS):
        raise TimeoutError(f"the grace period has {max(seconds_left, 0):.0f} s left, which is too little for "
                           f"{(size - sent) / 1e6:.0f} MB: raise terminationGracePeriodSeconds, if the nodes allow it")


def _write_json(client: Client, name: str, content: dict[str, Any]) -> None:
    text = json.dumps(content).encode()
    client.write(name, io.BytesIO(text), len(text))


def _read_json(client: Client, name: str) -> dict[str, Any]:
    for _ in range(3):  # The keeper may replace it between the two requests.
        with contextlib.suppress(FileNotFoundError):
            stored = client.list("training").get(name)
            return dict(json.loads(b"".join(client.read(name, stored)))) if stored else {}
    return {}


class StoredState:
    """Has the methods of StateFiles. `parts` has the name and size in bytes of each part of the state."""

    def __init__(self, parts: list[tuple[str, int]]) -> None:
        self._sizes, self._process = [size for _, size in parts], secrets.randbits(63) | 1
        self._prefix = f"{OPTIMIZERS}{state_files.layout_id(parts)}-"
        self._clients = [Client(shard) for shard in range(shard_count())]
        self._shares = [stripes.share(state_files.file_bytes(self._sizes), shard, len(self._clients))
                        for shard in range(len(self._clients))]
        self._stripes = ""  # Their name, from load_position.
        self._position: dict[str, Any] | None = None  # For the thread to store.
        self._closed, self._due = threading.Event(), 0.0
        self._thread = threading.Thread(target=self._offer, name="diloco-keeper", daemon=True)
        self.should_leave, self.warning = False, ""

    def close(self) -> None:
        self._closed.set()
        for client in self._clients:
            client.close()

    # --- while training ---

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self._due

    def save_position(self, capture: Callable[[], dict[str, Any]], tokens: int) -> None:
        self._position, self._due = {**capture(), "tokens": tokens}, time.monotonic() + OFFER_SECONDS
        if self._thread.ident is None:
            self._thread.start()

    def _offer(self) -> None:
        pause, stored = 0.0, None
        with contextlib.closing(Client(patience=OTHERS_SECONDS)) as client:
            while not self._closed.wait(pause):
                pause = OTHERS_SECONDS
                with contextlib.suppress(OSError):  # The job's status shows whether it has a keeper.
                    order = client.call("offer", upload=self._process, size=self._shares[0])
                    self.should_leave |= order == b"leave"
                    pause = pause if order == b"wait" else OFFER_SECONDS
                    if order == b"keep" and (position := self._position) and position is not stored:
                        _write_json(client, POSITION, position)
                        stored = position

    # --- at a stop ---

    def save(self, read: Copy | None, capture: Callable[[], dict[str, Any]], tokens: int, has_ended: bool,
             seconds_left: Callable[[], float] = lambda: math.inf) -> None:
        """`seconds_left` returns the time until a notice ends this process."""
        self.close()
        first = self._clients[0]
        first.patience = PATIENCE_SECONDS if has_ended or self.should_leave else HURRIED_SECONDS
        try:
            if first.call("claim", upload=self._process, size=self._shares[0], ended=int(has_ended)) == b"store":
                first.close()
                first.patience = PATIENCE_SECONDS
                self._store(read, {**capture(), "tokens": tokens}, seconds_left)
        except OSError as error:
            log.warning("cannot store the optimizer state, so a resumed job starts with a fresh one: %s", error)

    def _store(self, read: Copy | None, position: dict[str, Any], seconds_left: Callable[[], float]) -> None:
        first, name, began = self._clients[0], f"{self._prefix}{self._process:x}", time.monotonic()
        size, is_stored = sum(self._shares), False
        try:
            check_time(size, 0, 0, seconds_left())
            self._remove_stripes(but=_read_json(first, FINAL).get("stripes"))
            if read:
                start = time.monotonic()
                stripes.write(name, self._process, size, state_files.serialize(self._sizes, read),
                              lambda sent: check_time(size, sent, time.monotonic() - start, seconds_left()))
            _write_json(first, FINAL, {**position, "stripes": name})
            is_stored = True
            log.info("stored %.1f MB of training state in %.1f s", size / 1e6, time.monotonic() - began)
        finally:
            with contextlib.suppress(OSError):  # The operator's wait has a limit, and the next stop tidies up.
                if is_stored:
                    self._remove_stripes(but=name)
                first.call("release", upload=self._process, stored=int(is_stored))

    def _remove_stripes(self, but: str | None) -> None:
        for client in self._clients:
            for name, stored in client.list("training").items():
                if name.startswith(OPTIMIZERS) and name != but:
                    client.remove(name, stored.version)

    # --- on joining ---

    def load_position(self, _tokens: int) -> dict[str, Any] | None:
        """A rollback removes these files, so they are never ahead of the job. `overtaken` in the result says that the
        optimizer file is recent enough, but a learner has trained on since."""
        try:
            final, latest = _read_json(self._clients[0], FINAL), _read_json(self._clients[0], POSITION)
        except (UnsupportedError, ValueError) as error:
            self.warning = f"the optimizer state starts fresh: {error}"
            return None
        except OSError as error:  # Training on would outdate the stored copy.
            raise Error(f"cannot read the stored training state, so this learner has to restart: {error}") from None
        self._stripes = final.pop("stripes", "")
        position = max(final, latest, key=lambda one: one.get("tokens", -1))
        is_recent = bool(final) and abs(position["steps"] - final["steps"]) <= state_files.STEPS_BEHIND_MAX
        if not is_recent and len(self._sizes) > 1:
            self.warning = ("the optimizer state starts fresh, since no running learner provided it, and the last one "
                            "did not end in a planned stop or was rolled back")
        return {**position, "final": is_recent, "overtaken": position is not final} if position else None

    def load_optimizers(self, write: Copy) -> bool:
        try:
            if not self._stripes.startswith(self._prefix):
                raise state_files.DamagedError("the script has other optimizers or another state= now")
            with io.BufferedReader(stripes.Reader(self._stripes)) as file:
                state_files.deserialize(file, self._sizes, write)
        except state_files.DamagedError as error:
            log.warning("cannot load the stored optimizer state, so it starts fresh: %s", error)
            return False
        except OSError as error:
            raise Error(f"cannot read the stored optimizer state, so this learner has to restart: {error}") from None
        return True
