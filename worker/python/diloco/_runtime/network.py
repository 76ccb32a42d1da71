"""Chooses the network interface for the Gloo groups between the ranks of a learner.

Gloo listens at the address of the host name, or on loopback if there is none. Debian and Ubuntu map the host name to
127.0.1.1, so Gloo fails between hosts where NCCL, which scans the interfaces, works."""
from __future__ import annotations

import contextlib
import fcntl
import ipaddress
import os
import socket
import struct
from collections.abc import Iterator, Sequence

import torch.distributed as dist

from .._libraries import pytorch
from .control import resolve, source_address

VARIABLE = "GLOO_SOCKET_IFNAME"
SIOCGIFADDR = 0x8915


@contextlib.contextmanager
def gloo_interface(members: Sequence[int]) -> Iterator[None]:
    """Let the groups that are created inside reach all `members`, which enter this context together."""
    address, interfaces = _address_towards(members), _interfaces()
    name = nccl_interface(os.environ.get("NCCL_SOCKET_IFNAME", ""), list(interfaces.values()))
    if name is None and address and not _is_host_name_usable(interfaces):
        name = interfaces.get(address)
    if name is None or os.environ.get(VARIABLE):
        yield
        return
    os.environ[VARIABLE] = name
    try:
        yield
    finally:
        del os.environ[VARIABLE]


def gloo_address() -> str:
    """Return the address at which Gloo listens, inside `gloo_interface`."""
    interfaces, name = _interfaces(), os.environ.get(VARIABLE, "").partition(",")[0]
    addresses = [address for address, owner in interfaces.items() if owner == name]
    for family, address in resolve("" if name else socket.gethostname()):
        with contextlib.suppress(OSError), socket.socket(family) as probe:
            probe.bind((address, 0))
            addresses.append(address)
    return next(iter(addresses), "127.0.0.1")


def nccl_interface(setting: str, names: Sequence[str]) -> str | None:
    """Return the first of `names` that a value of NCCL_SOCKET_IFNAME asks for. An exclusion list (^) asks for none."""
    wanted = [] if setting.startswith("^") else [word for word in setting.lstrip("=").split(",") if word]
    return next((name for word in wanted for name in names
                 if name == word or (name.startswith(word) and not setting.startswith("="))), None)


def _address_towards(members: Sequence[int]) -> str:
    """Return the address by which this host reaches the others, or an empty string if only loopback is in use.

    Every rank has reached the rendezvous host. Those on that host may have used loopback, so they ask the others."""
    inner = store = pytorch.default_store()
    while hasattr(inner, "underlying_store"):
        inner = inner.underlying_store
    own = source_address(getattr(inner, "host", os.environ.get("MASTER_ADDR", "")))
    store.set(f"diloco/address/{dist.get_rank()}", own)
    others = (store.get(f"diloco/address/{member}").decode() for member in members)
    return own or source_address(next(filter(None, others), ""))


def _is_host_name_usable(interfaces: dict[str, str]) -> bool:
    """Gloo takes the first address of the host name that it can bind."""
    for _, address in resolve(socket.gethostname()):
        if ipaddress.ip_address(address).is_loopback:
            return False
        if address in interfaces:
            return True
    return False


def _interfaces() -> dict[str, str]:
    """Return the name of the interface for each address of this host, except for link-local IPv6 ones."""
    found = {}
    for _, name in socket.if_nameindex():
        with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            answer = fcntl.ioctl(probe, SIOCGIFADDR, struct.pack("256s", name.encode()))
            found[socket.inet_ntoa(answer[20:24])] = name
    with contextlib.suppress(OSError), open("/proc/net/if_inet6", encoding="utf-8") as table:
        for digits, *_, name in map(str.split, table):
            if not (address := ipaddress.IPv6Address(int(digits, 16))).is_link_local:
                found[str(address)] = name
    return found
