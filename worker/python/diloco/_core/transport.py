"""Reports how NCCL connects the hosts of a learner. It falls back to TCP sockets, and says so only with NCCL_DEBUG.

NCCL has no call that names its network, so this looks for what NCCL would use: a plugin, or the verbs library."""
from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import os
import resource
import socket
from pathlib import Path
from typing import Any

from .library import log

ROOT = Path("/")
LOCKED_BYTES_MIN = 1 << 30  # NCCL pins several MiB for each connection. Runtimes default to 8 MiB or less.
CAP_IPC_LOCK = 14
MANUAL = "See docs/network-reference.md"


@dataclasses.dataclass(frozen=True)
class Host:
    """What one process finds."""
    required: str = ""  # NCCL_NET, with which NCCL fails instead of falling back.
    drivers: frozenset[str] = frozenset()  # The drivers of the RDMA devices that it may open.
    verbs_devices: int | None = None  # None: the library does not load.
    plugin: str = ""
    is_verbs_disabled: bool = False
    locked_bytes: int | None = None  # None: there is no limit.
    has_nvlink: bool = False  # To other hosts.


def report(ranks: Any, uses_nccl: bool) -> None:
    """Log the transport if the learner's GPUs are on several hosts. All its processes call this together."""
    if ranks.size == 1:
        return
    name = os.environ.get("NCCL_HOSTID") or socket.gethostname()
    hosts = set(ranks.gather_objects(name if uses_nccl else None)) - {None}
    if len(hosts) < 2:
        return
    verdicts = ranks.gather_objects(judge(inspect()))
    if not ranks.is_leader:
        return
    problems = list(dict.fromkeys(problem for _, problem in verdicts if problem))
    for problem in problems:
        log.warning("this learner spans several hosts, and %s. %s", problem, MANUAL)
    if not problems:
        log.info("NCCL connects this learner's %d hosts by %s", len(hosts), verdicts[0][0])


def judge(host: Host) -> tuple[str, str]:
    """Return the transport, and what is wrong with it or an empty string."""
    required = host.required.lower()
    if required == "socket":
        return "TCP sockets, as NCCL_NET says", ""
    is_efa = "efa" in host.drivers
    # GPUDirect-TCPXO and Slingshot need no verbs, so only the plugin knows whether it has a network.
    if required != "ib" and host.plugin and not is_efa and (required or _find_lack(host, needs_plugin=False)):
        return (f"{host.required or 'its plugin'} ({host.plugin}), if that finds a network. This check cannot tell, "
                "but NCCL_DEBUG=INFO does"), ""
    if lack := _find_lack(host, needs_plugin=is_efa or required not in ("", "ib")):
        if required:
            return "", f"NCCL cannot use NCCL_NET={host.required}: {lack}"
        if host.has_nvlink:
            return "NVLink, if they share a domain", ""
        return "", (f"NCCL falls back to TCP sockets between them, which is many times slower than RDMA: {lack}. "
                    "NCCL_NET=Socket accepts that")
    transport = ("EFA" if is_efa else "InfiniBand or RoCE") + (f" ({host.plugin})" if host.plugin else "")
    if host.locked_bytes is not None and host.locked_bytes < LOCKED_BYTES_MIN:
        return transport, (f"RDMA may fail, because a process may lock only {host.locked_bytes / 2**20:g} MiB: add "
                           "the capability IPC_LOCK and run as root, or raise the container runtime's LimitMEMLOCK")
    return transport, ""


def _find_lack(host: Host, needs_plugin: bool) -> str:
    lacks = []
    if not host.drivers:
        lacks.append("the container has no RDMA device in /dev/infiniband")
    if host.verbs_devices is None:
        lacks.append("the image has no libibverbs")
    elif host.drivers and host.verbs_devices == 0:
        lacks.append("libibverbs has no provider for the devices (ibverbs-providers)")
    if needs_plugin and not host.plugin:
        lacks.append("no NCCL network plugin loads (libnccl-net.so, or NCCL_NET_PLUGIN)")
    if host.is_verbs_disabled and not needs_plugin:
        lacks.append("NCCL_IB_DISABLE is set")
    return ", and ".join(lacks)


def inspect() -> Host:
    settings = _settings()
    return Host(required=settings.get("NCCL_NET", ""), drivers=_drivers(), verbs_devices=_count_verbs_devices(),
                plugin=_find_plugin(settings.get("NCCL_NET_PLUGIN", "")),
                is_verbs_disabled=settings.get("NCCL_IB_DISABLE", "0") not in ("", "0"), locked_bytes=_locked_bytes(),
                has_nvlink=bool(_names(ROOT / "dev/nvidia-caps-imex-channels")))


def _text(path: Path) -> str:
    with contextlib.suppress(OSError):
        return path.read_text(errors="replace")
    return ""


def _names(folder: Path) -> list[str]:
    with contextlib.suppress(OSError):
        return os.listdir(folder)
    return []


def _settings() -> dict[str, str]:
    """Return NCCL's variables. The environment overrides the user's file, and that the system's."""
    own = Path(os.environ.get("NCCL_CONF_FILE") or os.path.expanduser("~/.nccl.conf"))
    lines = [line.partition("=") for path in (ROOT / "etc/nccl.conf", own) for line in _text(path).splitlines()]
    return {**{name: value for name, _, value in lines}, **os.environ}


def _drivers() -> frozenset[str]:
    """A container sees all devices of its node in /sys, but only its own in /dev."""
    folder = ROOT / "dev/infiniband"
    own = [name for name in _names(folder) if name.startswith("uverbs") and os.access(folder / name, os.R_OK | os.W_OK)]
    return frozenset(os.path.basename(os.path.realpath(ROOT / "sys/class/infiniband_verbs" / name / "device/driver"))
                     for name in own)


def _load(name: str) -> ctypes.CDLL | None:
    with contextlib.suppress(OSError):
        return ctypes.CDLL(name)
    return None


def _count_verbs_devices() -> int | None:
    verbs = _load("libibverbs.so") or _load("libibverbs.so.1")
    if verbs is None:
        return None
    count = ctypes.c_int()
    verbs.ibv_get_device_list.restype = ctypes.c_void_p
    if devices := verbs.ibv_get_device_list(ctypes.byref(count)):
        verbs.ibv_free_device_list(ctypes.c_void_p(devices))
    return count.value


def _find_plugin(setting: str) -> str:
    """Return the first plugin that loads with all its dependencies. `setting` lists files, suffixes or "none"."""
    stem = "librccl-net" if (ROOT / "dev/kfd").exists() else "libnccl-net"
    words = [word for word in setting.split(",") if word and word.lower() != "none"]
    names = [name for word in words for name in (word, f"{stem}-{word}.so")] if setting else [f"{stem}.so"]
    return next((name for name in names if _load(name)), "")


def _locked_bytes() -> int | None:
    """Only an effective capability lifts the limit, and a container's added ones are effective only for root."""
    for line in _text(ROOT / "proc/self/status").splitlines():
        if line.startswith("CapEff:") and int(line.split()[1], 16) >> CAP_IPC_LOCK & 1:
            return None
    limit = resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]
    return None if limit == resource.RLIM_INFINITY else limit
