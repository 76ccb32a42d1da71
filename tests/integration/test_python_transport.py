#!/usr/bin/env python3
"""What a learner on several hosts says about NCCL's network, with stand-ins for the devices and the libraries."""

import ctypes
import itertools
import logging
import os
import re
import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from lib.ensemble import check, main

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "worker/python"))
from diloco._core import transport

VERBS = "void *ibv_get_device_list(int *count) { *count = %d; return count; } void ibv_free_device_list(void *list) {}"
READY = {"driver": "mlx5_core", "verbs": 1, "plugin": "", "locked": resource.RLIM_INFINITY, "capabilities": "0"}
EFA = {"driver": "efa", "plugin": "libnccl-net.so"}
NOTHING = {"driver": "", "verbs": None}
# How a host differs from one that is ready for InfiniBand, its variables, and what the learner logs.
CASES = [
    ({}, {}, "INFO NCCL connects this learner's 2 hosts by InfiniBand"),
    (NOTHING, {}, "WARNING .*falls back to TCP sockets.*no RDMA device.*no libibverbs"),
    ({"verbs": None}, {}, "WARNING .*falls back.*: the image has no libibverbs"),
    ({"verbs": 0}, {}, "WARNING .*falls back.*no provider"),
    ({}, {"NCCL_IB_DISABLE": "1"}, "WARNING .*falls back.*NCCL_IB_DISABLE"),
    ({"conf": "NCCL_IB_DISABLE=1\n"}, {}, "WARNING .*falls back.*NCCL_IB_DISABLE"),
    ({"driver": "", "plugin": "libnccl-net.so"}, {}, "INFO .*cannot tell"),
    ({"verbs": None, "plugin": "libnccl-net.so"}, {}, "INFO .*cannot tell"),
    ({"plugin": "libnccl-net.so"}, {"NCCL_NET": "AWS Libfabric"}, "INFO .*by AWS Libfabric.*cannot tell"),
    ({"driver": "", "plugin": "libnccl-net.so"}, {"NCCL_NET": "IB"}, "WARNING .*cannot use.*no RDMA device"),
    (NOTHING, {"NCCL_NET": "Socket"}, "INFO .*by TCP sockets, as NCCL_NET says"),
    (NOTHING, {"NCCL_NET": "IB"}, "WARNING .*cannot use NCCL_NET=IB"),
    (EFA, {"NCCL_NET": "AWS Libfabric"}, "INFO .*by EFA"),
    ({"driver": "efa"}, {}, "WARNING .*falls back.*no NCCL network plugin"),
    (EFA, {"NCCL_NET_PLUGIN": "none"}, "WARNING .*falls back.*no NCCL network plugin"),
    ({**EFA, "plugin": "libnccl-net-ofi.so"}, {"NCCL_NET_PLUGIN": "absent,ofi"}, "INFO .*by EFA .libnccl-net-ofi.so"),
    ({**EFA, "driver": ""}, {"NCCL_NET": "AWS Libfabric"}, "INFO .*cannot tell"),
    ({**NOTHING, "plugin": "libnccl-net.so", "locked": 65536}, {"NCCL_NET": "FasTrak"}, "INFO .*by FasTrak"),
    (NOTHING, {"NCCL_NET": "FasTrak"}, "WARNING .*cannot use.*no NCCL network plugin"),
    ({"locked": 8 << 20}, {}, "WARNING .*lock only 8 MiB.*IPC_LOCK"),
    ({"locked": 8 << 20, "capabilities": "0000000000004000"}, {}, "INFO .*by InfiniBand"),
]


def library(folder, source):
    path = folder / f"{abs(hash(source))}.so"
    if not path.exists():
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-xc", "-", "-o", path], input=source, text=True, check=True, timeout=60
        )
    return str(path)


def logged(hosts, uses_nccl=True):
    """Returns the leader's lines. The other hosts have found what it has."""
    answers = itertools.chain(
        [lambda own: [own and name for name in hosts]], itertools.repeat(lambda own: [own] * len(hosts))
    )
    ranks = SimpleNamespace(size=len(hosts), is_leader=True, gather_objects=lambda own: next(answers)(own))
    lines = []
    with mock.patch.object(transport, "log", logging.Logger("test")) as log:
        log.handle = lambda record: lines.append(f"{record.levelname} {record.getMessage()}")
        transport.report(ranks, uses_nccl)
    return lines


def test_each_lack_is_named(_build):
    with tempfile.TemporaryDirectory(prefix="diloco-test-") as name:
        for index, (changes, variables, expected) in enumerate(CASES):
            host, root = {**READY, **changes}, Path(name) / str(index)
            files = {
                "proc/self/status": f"CapEff:\t{host['capabilities']}\n",
                "etc/nccl.conf": host.get("conf", ""),
                **({"dev/infiniband/uverbs0": ""} if host["driver"] else {}),
            }
            for path, text in files.items():
                (root / path).parent.mkdir(parents=True, exist_ok=True)
                (root / path).write_text(text)
            (device := root / "sys/class/infiniband_verbs/uverbs0/device").mkdir(parents=True)
            (device / "driver").symlink_to(f"../../{host['driver'] or 'efa'}")
            present = {
                host["plugin"]: "",
                **({} if host["verbs"] is None else {"libibverbs.so.1": VERBS % host["verbs"]}),
            }

            def load(wanted, present=present):
                return ctypes.CDLL(library(Path(name), present[wanted])) if wanted in present else None

            with (
                mock.patch.multiple(transport, ROOT=root, _load=load),
                mock.patch.dict(os.environ, {"PATH": os.environ["PATH"], "HOME": name, **variables}, clear=True),
                mock.patch.object(resource, "getrlimit", return_value=(host["locked"],) * 2),
            ):
                lines = logged(["a", "a", "b"])
                check(len(lines) == 1 and re.match(expected, lines[0]), f"{changes} {variables}: {lines}")
                check(
                    not logged(["a", "a"]) and not logged(["a", "b"], uses_nccl=False),
                    "a learner without NCCL between hosts",
                )
    check(len(logged(["a", "b"])) == 1, "nothing is said about this machine")


if __name__ == "__main__":
    main([test_each_lack_is_named])
