"""Network namespaces on one bridge, which stand for machines."""

import ctypes
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

HUB = "10.77.0.254"
CLONE_NEWNET = 0x40000000


def ip(line: str) -> None:
    subprocess.run(["ip", *line.split()], check=True)


def leave_the_network() -> None:
    """Leaves this process and its later children only a loopback interface."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    ip("link set lo up")


@contextmanager
def bridge(hub: str, machines: list[str], rate: str | None = None) -> Iterator[None]:
    """Machine number N, from 1, has 10.77.0.N, the port vN on the hub, and an uplink of `rate`."""
    with ExitStack() as namespaces:
        for name in [hub, *machines]:
            ip(f"netns add {name}")
            namespaces.callback(ip, f"netns delete {name}")
        ip(f"-n {hub} link add bridge0 up type bridge")
        ip(f"-n {hub} addr add {HUB}/24 dev bridge0")
        for number, name in enumerate(machines, 1):
            ip(f"-n {hub} link add v{number} type veth peer name eth0 netns {name}")
            ip(f"-n {hub} link set v{number} master bridge0 up")
            ip(f"-n {name} addr add 10.77.0.{number}/24 dev eth0")
            ip(f"-n {name} link set eth0 up")
            ip(f"-n {name} link set lo up")
            if rate:
                limit = f"tbf rate {rate} burst 64kb latency 50ms"
                ip(f"netns exec {name} tc qdisc add dev eth0 root {limit}")
        yield
