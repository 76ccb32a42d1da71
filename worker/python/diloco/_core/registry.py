"""The list of everything besides the model that a learner hands to joiners and saves for a restart."""
from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple


class Entry(NamedTuple):
    """One kind of state. `capture` returns JSON data; its argument asks for a form that costs no wait for a device.
    `restore` gets such data, or None if nothing has arrived, and returns whether the state was carried over.
    `is_essential`: it does not recover from a fresh start, so a joiner waits for it."""

    names: Callable[[], list[str]]
    capture: Callable[[bool], Any]
    restore: Callable[[Any], bool]
    is_essential: bool = False


class Registry(dict[str, Entry]):
    """Entries by their key in the stored state. They are restored in the order in which they were added.

    Attributes:
        lost: The names of essential state that was not carried over when this learner joined a job under way.
        is_incomplete: Whether something essential was not carried over, at any stage of the job.
    """

    def __init__(self) -> None:
        super().__init__()
        self.lost: list[str] = []
        self.is_incomplete = False

    @property
    def names(self) -> list[str]:
        return [name for entry in self.values() for name in entry.names()]

    @property
    def essential_keys(self) -> list[str]:
        return [key for key, entry in self.items() if entry.is_essential and entry.names()]

    def capture(self, is_late: bool = False) -> dict[str, Any]:
        return {key: entry.capture(is_late) for key, entry in self.items()}

    def restore(self, captured: dict[str, Any], is_under_way: bool) -> None:
        for key, entry in self.items():
            if not entry.restore(captured.get(key)) and key in self.essential_keys:
                self.is_incomplete = True
                self.lost += entry.names() if is_under_way and key != "schedule" else []  # That one is estimated.
