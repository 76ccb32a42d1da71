"""Connects rank 0 with each other rank of a learner, for the few small messages that they exchange at every step.

These do not use Gloo. Each of its collectives passes through two more threads per rank, which spin when cores are
scarce, and five of them per step stalled training for longer than copying a fragment."""
from __future__ import annotations

import contextlib
import hmac
import ipaddress
import secrets
import socket
import struct
import time
from collections.abc import Callable, Sequence
from typing import Any

GREETING = struct.Struct("<16sI")  # The learner's secret, and the rank that connects.
GREETING_SECONDS = 10.0  # How long a stranger's connection can delay the start.
LENGTH = struct.Struct("<Q")


class Control:
    """All ranks create it together. Rank 0 listens at `address` until the others have connected.

    `gather` returns every rank's argument, by rank. Every method raises OSError if a rank has ended, or has been
    silent for `seconds`."""

    def __init__(self, rank: int, size: int, address: str, seconds: float,
                 gather: Callable[[Any], Sequence[Any]]) -> None:
        self._is_leader = rank == 0
        if self._is_leader:
            family = socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET
            with socket.create_server((address, 0), family=family, backlog=size) as listener:
                secret = secrets.token_bytes(16)
                gather((listener.getsockname()[:2], secret))
                self._peers = _accept(listener, secret, size, time.monotonic() + seconds)
        else:
            place, secret = gather(None)[0]
            self._peers = [socket.create_connection(place, seconds)]
            self._peers[0].sendall(GREETING.pack(secret, rank))
        for peer in self._peers:
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            peer.settimeout(seconds)

    def send(self, message: bytes) -> None:
        """Send from rank 0 to all others, or from another rank to rank 0. A short message does not wait for them."""
        for peer in self._peers:
            peer.sendall(LENGTH.pack(len(message)) + message)

    def receive(self) -> list[bytes]:
        """Return the next message of each rank that `send` reaches."""
        return [_read(peer, LENGTH.unpack(_read(peer, LENGTH.size))[0]) for peer in self._peers]

    def gather(self, own: bytes) -> bytes:
        """Return the messages of all ranks, joined in the order of their ranks."""
        if not self._is_leader:
            self.send(own)
            return self.receive()[0]
        everybody = b"".join([own, *self.receive()])
        self.send(everybody)
        return everybody

    def __del__(self) -> None:
        for peer in getattr(self, "_peers", ()):
            peer.close()


def resolve(host: str) -> list[tuple[socket.AddressFamily, str]]:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM) if host else []
    except OSError:
        return []
    return [(family, str(address[0])) for family, _, _, _, address in found]


def source_address(host: str) -> str:
    """Look up the route to a host. Connecting a datagram socket sends nothing."""
    for family, address in resolve(host):
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address, 1))
            source = ipaddress.ip_address(probe.getsockname()[0])
            return "" if source.is_loopback else str(source)
    return ""


def _accept(listener: socket.socket, secret: bytes, size: int, deadline: float) -> list[socket.socket]:
    peers: dict[int, socket.socket] = {}
    while len(peers) < size - 1:
        if (seconds := deadline - time.monotonic()) <= 0:
            raise TimeoutError(f"only {len(peers)} of {size - 1} ranks have connected to rank 0")
        listener.settimeout(seconds)
        peer = listener.accept()[0]
        peer.settimeout(GREETING_SECONDS)
        with contextlib.suppress(OSError):
            claimed, rank = GREETING.unpack(_read(peer, GREETING.size))
            if hmac.compare_digest(claimed, secret):
                peers[rank] = peer
                continue
        peer.close()
    return [peers[rank] for rank in range(1, size)]


def _read(peer: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (part := peer.recv(size - len(data))):
            raise ConnectionResetError("the connection was closed")
        data += part
    return bytes(data)
