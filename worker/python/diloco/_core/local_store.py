"""Binds the store of torch.distributed to loopback under `diloco run --nproc`.

PyTorch would listen on all interfaces, whatever MASTER_ADDR says, and the store has no authentication. The watch begins
when the package is imported, and never imports PyTorch itself."""
from __future__ import annotations

import contextlib
import os
import socket
import sys
from typing import Any

from . import patches

MODULE, LOOPBACK = "torch.distributed.rendezvous", "127.0.0.1"


def _create_store(original: Any, *given: Any, **named: Any) -> Any:
    if named.get("is_master") and named.get("host_name") == LOOPBACK:
        with contextlib.suppress(OSError):  # The store of an earlier process group has the port, and is shared.
            named["master_listen_fd"] = socket.create_server((LOOPBACK, named["port"])).detach()
    return original(*given, **named)


class _Watch:
    """Stands among the import system's finders only to notice that the module has been imported."""

    is_on = False

    def find_spec(self, *_: object) -> None:
        if not self.is_on and hasattr(module := sys.modules.get(MODULE), "TCPStore"):
            self.is_on = True
            patches.wrap(module, "TCPStore", _create_store)


def watch() -> None:
    if os.environ.get("DILOCO_RUN") and os.environ.get("MASTER_ADDR") == LOOPBACK:
        (finder := _Watch()).find_spec()
        if not finder.is_on:
            sys.meta_path.insert(0, finder)
