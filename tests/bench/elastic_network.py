"""Gives each machine of bench_elastic.py a network namespace and a limited link, which can fall silent.

    machine --LAN--+                      +--LAN-- machine
    services ------+ region 0 --WAN-- core --WAN-- region 1

The services (syncer, lighthouse) run in the caller's namespace. It needs root, which a user namespace provides."""
import ctypes
import os
import pathlib
import subprocess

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


class Network:
    """Moves the calling process, which must have no threads yet, to a namespace of its own. Rates are in bit/s."""

    def __init__(self, trace, lan, wan, services, speed):
        self.paths = [create() for _ in range(trace.machines)]
        hub = create()
        links, limits = ["link set dev lo up", "link add name core up type bridge"], []

        def cable(near, bridge, far, bits, where=""):
            links.extend([f"link add name {near} type veth peer name {far} {where}",
                          f"link set dev {near} master {bridge} up"])
            limits.extend(limit(end, bits) for end in ([near] if where else [near, far]))

        for region in range(trace.regions):
            links.append(f"link add name region{region} up type bridge")
            cable(f"up{region}", f"region{region}", f"down{region}", wan)
            links.append(f"link set dev down{region} master core up")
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

    @staticmethod
    def plug(machine, is_in):
        batch("ip", [f"link set dev port{machine} {'up' if is_in else 'down'}"])
