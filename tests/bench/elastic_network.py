"""Gives each machine of bench_elastic.py a network namespace and a limited link, which can fall silent.

    machine --LAN--+                      +--LAN-- machine
    services ------+ region 0 --WAN-- core --WAN-- region 1

Each WAN link is a pair of TAP devices with tool_line.c between them, which delays its packets. The services (syncer,
lighthouse) run in the caller's namespace. It needs root, which a user namespace provides."""
import ctypes
import os
import pathlib
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from elastic_trace import ROUND_TRIP
from lib import wan as devices

CLONE_NEWNET = 0x40000000
SERVICES = "10.0.0.1"
libc = ctypes.CDLL(None, use_errno=True)


def address(machine):
    return f"10.0.1.{machine + 1}"


def enter(path):
    with open(path, "rb") as namespace:
        if libc.setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter the network {path}")


def create():
    """Moves this process to a new namespace, and returns a path to it that lasts as long as the process."""
    if libc.unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    pathlib.Path("/proc/sys/net/ipv4/tcp_congestion_control").write_text("reno")  # The same for all systems.
    return f"/proc/{os.getpid()}/fd/{os.open('/proc/self/ns/net', os.O_RDONLY)}"


def batch(program, lines):
    subprocess.run([program, "-batch", "-"], input="\n".join(lines) + "\n", text=True, check=True)


def connect(own, speed):
    """TCP's least timeout of 200 ms is scaled like all times. A transfer of a few packets would feel it far more than
    one of gigabytes does."""
    return [f"address add {own}/16 dev eth0 noprefixroute", "link set dev eth0 up",
            f"route add 10.0.0.0/16 dev eth0 rto_min {200 / speed:.0f}ms quickack 1"]


def limit(device, bits):
    return f"qdisc add dev {device} root tbf rate {bits:.0f}bit burst {max(4000, bits / 800):.0f} latency 300ms"


def start_line(build: pathlib.Path, ends: tuple[str, str], seconds: float) -> subprocess.Popen[bytes]:
    """Creates two devices with a one-way delay between them. They last as long as this process."""
    taps = [devices.open_tun(name, devices.IFF_TAP) for name in ends]
    return subprocess.Popen([build / "tools" / "line", *map(str, (*taps, 1000 * seconds, 0))], pass_fds=taps)


class Network:
    """Moves the calling process, which must have no threads yet, to a namespace of its own. Rates are in bit/s."""

    def __init__(self, build, trace, lan, wan, services, speed):
        self.lines = []
        self.paths = [create() for _ in range(trace.machines)]
        hub = create()
        links, limits = ["link set dev lo up", "link add name core up type bridge"], []

        def cable(near, bridge, far, bits, where=""):
            links.extend([f"link add name {near} type veth peer name {far} {where}",
                          f"link set dev {near} master {bridge} up"])
            limits.extend(limit(end, bits) for end in ([near] if where else [near, far]))

        for region in range(trace.regions):
            up, down = f"up{region}", f"down{region}"
            self.lines.append(start_line(build, (up, down), ROUND_TRIP / 4 / speed))
            links += [f"link add name region{region} up type bridge", f"link set dev {up} master region{region} up",
                      f"link set dev {down} master core up"]
            limits += [limit(up, wan), limit(down, wan)]
        cable("port", "region0", "eth0", services)
        links += connect(SERVICES, speed)
        for machine, path in enumerate(self.paths):
            cable(f"port{machine}", f"region{trace.region_of(machine)}", "eth0", lan, f"netns {path}")
        batch("ip", links)
        batch("tc", limits)
        for machine, path in enumerate(self.paths):
            enter(path)
            batch("ip", ["link set dev lo up", *connect(address(machine), speed)])
            batch("tc", [limit("eth0", lan)])
        enter(hub)

    def bytes_between_regions(self) -> int:
        """Counts each byte once, where it leaves its region."""
        return sum(devices.device_bytes(f"up{region}")[1] for region in range(len(self.lines)))

    @staticmethod
    def plug(machine, is_in):
        batch("ip", [f"link set dev port{machine} {'up' if is_in else 'down'}"])
