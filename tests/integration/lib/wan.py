"""Hosts in network namespaces behind emulated wide-area links, with bandwidth, delay and packet loss.

    shaped.enter()                                   first: the program moves into a namespace of its own, the hub
    with Host(Shape(up=5, down=20, rtt_ms=80)) as host:
        subprocess.run([*host.prefix, "curl", f"http://{HUB}:8000"])
        host.shape = Shape(up=5, down=20, loss=1)    cuts the link

A link is a pair of TUN devices with a thread between them, so real TCP runs over it, headers and retransmissions
included, on kernels without netem. Hosts reach each other through the hub."""
import collections
import ctypes
import dataclasses
import fcntl
import itertools
import os
import pathlib
import random
import select
import struct
import subprocess
import threading
import time

from lib import shaped

HUB = "10.78.0.1"
DEVICE = "wan"  # The name of the link inside each host.
MTU = 1500
QUEUE_SECONDS, QUEUE_PACKETS = 0.1, 16  # A link queues the larger of the two, and drops what comes beyond.
TUNSETIFF, IFF_TUN, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0001, 0x0002, 0x1000
_numbers = itertools.count(1)


@dataclasses.dataclass(frozen=True)
class Shape:
    """Bandwidth from and to the host in Mbit/s, round-trip time, and the share of packets lost in each direction."""
    up: float
    down: float
    rtt_ms: float = 0
    loss: float = 0


def _ip(*words):
    subprocess.run(["ip", *words], check=True)


def open_tun(name, kind=IFF_TUN):
    tun = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", name.encode(), kind | IFF_NO_PI))
    return tun


def device_bytes(name):
    """Returns the bytes that a device of this namespace has received and sent."""
    rows = (line.partition(":") for line in pathlib.Path("/proc/self/net/dev").read_text().splitlines())
    words = next(counts.split() for device, _, counts in rows if device.strip() == name)
    return int(words[0]), int(words[8])


def prepare_hub():
    """Gives this namespace the address HUB and lets it forward between hosts."""
    assert os.environ.get(shaped.MARK), "call shaped.enter() first"
    _ip("addr", "replace", HUB, "dev", "lo")
    pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


def enter_host(name):
    """Moves this process, which must not have started threads, into the host with this name."""
    with open(f"/run/netns/{name}") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter {name}")


class Host:
    def __init__(self, shape):
        number = next(_numbers)
        self.shape = shape
        self.name = f"host{number}"
        self.address = f"10.78.{1 + number // 250}.{1 + number % 250}"
        self.prefix = ["ip", "netns", "exec", self.name]
        self.bytes = {"up": 0, "down": 0}  # Delivered so far, with TCP and IP headers.
        self._closing = False

    def __enter__(self):
        prepare_hub()
        self._tuns = open_tun(self.name), open_tun(f"{self.name}-far")
        _ip("netns", "add", self.name)
        _ip("link", "set", f"{self.name}-far", "netns", self.name, "name", DEVICE)
        _ip("link", "set", self.name, "up")
        _ip("route", "add", self.address, "dev", self.name, "src", HUB)
        _ip("-n", self.name, "link", "set", "lo", "up")
        _ip("-n", self.name, "addr", "add", f"{self.address}/16", "dev", DEVICE)
        _ip("-n", self.name, "link", "set", DEVICE, "up")
        self._connect()
        return self

    def _connect(self):
        near, far = self._tuns
        self._threads = [threading.Thread(target=self._carry, args=way, daemon=True)
                         for way in ((far, near, "up"), (near, far, "down"))]
        for thread in self._threads:
            thread.start()

    def _disconnect(self):
        self._closing = True
        for thread in self._threads:
            thread.join()

    def __exit__(self, *_):
        self._disconnect()
        for tun in self._tuns:
            os.close(tun)
        _ip("netns", "del", self.name)

    def _carry(self, source, target, direction):
        chance = random.Random(self.name + direction)
        in_flight = collections.deque()
        free_at = 0.0
        while not self._closing:
            timeout = min(0.2, max(0, in_flight[0][0] - time.monotonic())) if in_flight else 0.2
            if select.select([source], [], [], timeout)[0]:
                packet, shape, now = os.read(source, MTU), self.shape, time.monotonic()
                rate = getattr(shape, direction) * 125000
                if free_at - now <= max(QUEUE_SECONDS, QUEUE_PACKETS * MTU / rate) and chance.random() >= shape.loss:
                    free_at = max(free_at, now) + len(packet) / rate
                    in_flight.append((free_at + shape.rtt_ms / 2000, packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                self.bytes[direction] += os.write(target, in_flight.popleft()[1])


class FarHost(Host):
    """A host behind a link of unlimited bandwidth. TCP has the defaults of Linux 6: CUBIC, and buffers of 4 and 6 MiB.

    Packets have 9,000 bytes, so that two cores can carry gigabits."""

    def __init__(self, build, rtt_ms, loss=0):
        super().__init__(Shape(up=0, down=0, rtt_ms=rtt_ms, loss=loss))
        self._tool = pathlib.Path(build).resolve() / "tools/line"

    def _connect(self):
        ends = ([], self.name, self.address, HUB), (self.prefix, DEVICE, HUB, self.address)
        for prefix, device, peer, source in ends:
            for command in (["ip", "link", "set", device, "mtu", "9000", "txqueuelen", "10000"],
                            ["ip", "route", "replace", peer, "dev", device, "src", source, "congctl", "cubic"],
                            ["sh", "-c", "cd /proc/sys/net/ipv4; echo 4096 131072 6291456 > tcp_rmem; "
                                         "echo 4096 16384 4194304 > tcp_wmem"]):
                subprocess.run([*prefix, *command], check=True)
        self._line = subprocess.Popen([self._tool, *map(str, (*self._tuns, self.shape.rtt_ms / 2, self.shape.loss))],
                                      pass_fds=self._tuns)

    def _disconnect(self):
        self._line.kill()
        self._line.wait()

    def count(self):
        """Returns the bytes that have crossed the link so far, with TCP and IP headers."""
        up, down = device_bytes(self.name)
        return {"up": up, "down": down}
