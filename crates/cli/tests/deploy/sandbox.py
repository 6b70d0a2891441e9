"""A private network with a name server, whose hosts run processes in place of containers."""

import itertools
import os
import shlex
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

ROOT = Path("/srv")
OPS = Path(__file__).resolve().parents[4] / "ops"
HUB = "10.77.0.1"
PATH = f"{ROOT}/bin:/usr/bin:/bin:/usr/sbin:/sbin"
# Each function returns the addresses that it knows for a name.
ZONES: list[Callable[[str], list[str]]] = []
# Only a hang takes this many seconds.
PATIENCE = 180


def enter(programs: list[Path]) -> None:
    """Sets up the new namespaces. All other processes in them end with this one."""
    assert os.getpid() == 1, "run this under `unshare --net --mount --pid --kill-child`"
    os.umask(0o022)
    os.environ.clear()
    os.environ.update(PATH=PATH, HOME=str(ROOT))
    run(f"mount -t tmpfs -o mode=755 tmpfs {ROOT}")
    os.chdir(ROOT)
    Path("bin").mkdir()
    for program in programs:
        Path("bin", program.name).touch()
        run("mount --bind", str(program), f"bin/{program.name}")
    Path("bin/etcd").symlink_to("althing")
    for name, text in [("resolv.conf", f"nameserver {HUB}"), ("nsswitch.conf", "hosts: files dns")]:
        Path(name).write_text(text + "\n")
        run(f"mount --bind {name} /etc/{name}")
    run("ip link set lo up")
    run("ip link add hub address 02:00:00:00:00:01 up type bridge mcast_snooping 0")
    run(f"ip address add {HUB}/24 dev hub")
    run("ip address add fd77::1/64 dev hub nodad")
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((HUB, 53))
    threading.Thread(target=serve_names, args=[server], daemon=True).start()


def serve_names(server: socket.socket) -> None:
    while True:
        query, client = server.recvfrom(512)
        labels = []
        at = 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        kind = int.from_bytes(query[at + 1 : at + 3], "big")
        known = [address for zone in ZONES for address in zone(".".join(labels))]
        records = []
        for address in known:
            if kind == (28 if ":" in address else 1):
                data = socket.inet_pton(socket.AF_INET if kind == 1 else socket.AF_INET6, address)
                records.append(struct.pack("!HHHIH", 0xC00C, kind, 1, 0, len(data)) + data)
        header = struct.pack("!5H", 0x8580 if known else 0x8583, 1, len(records), 0, 0)
        server.sendto(query[:2] + header + query[12 : at + 5] + b"".join(records), client)


class CommandError(Exception):
    pass


def run(line: str, *words: str, feed: str = "") -> str:
    done = subprocess.run([*line.split(), *words], input=feed, capture_output=True, text=True)
    if done.returncode:
        raise CommandError(f"{line}: {done.stderr}")
    return done.stdout


def eventually[T](what: str, is_so: Callable[[], T]) -> T:
    """Waits for a true result. A failed command or request counts as false."""
    end = time.monotonic() + PATIENCE
    failure = None
    while time.monotonic() < end:
        try:
            if result := is_so():
                return result
        except (CommandError, OSError) as error:
            failure = error
        time.sleep(0.2)
    raise AssertionError(f"it never happened that {what}") from failure


def volume(name: str) -> Path:
    folder = ROOT / "volumes" / name
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o777)
    return folder


@dataclass
class Container:
    command: list[str]
    env: dict[str, str]
    mounts: dict[str, Path]
    user: int


class Host:
    """A network namespace with addresses that no host had before."""

    numbers = itertools.count(2)

    def __init__(self, name: str) -> None:
        self.name = name
        self.number = next(self.numbers)
        self.ipv4 = f"10.77.0.{self.number}"
        self.ipv6 = f"fd77::{self.number}"
        self.log = ROOT / f"{self.number:02}-{name}.log"
        self.log.touch()
        self.net = self.log.with_suffix(".net")
        self.net.touch()
        run(f"unshare --net={self.net} ip link set lo up")
        run(f"ip link add v{self.number} up master hub type veth peer name eth0 netns {self.net}")
        steps = f"address add {self.ipv4}/24 dev eth0\naddress add {self.ipv6}/64 dev eth0 nodad\n"
        run(f"nsenter --net={self.net} ip -batch -", feed=steps + "link set eth0 up\n")

    def start(self, container: Container) -> subprocess.Popen[bytes]:
        with self.log.open("a") as log:
            words = self.words(container, container.command)
            return subprocess.Popen(words, stdout=log, stderr=log, start_new_session=True)

    def execute(self, container: Container, command: list[str]) -> str:
        return run(*self.words(container, command))

    def words(self, container: Container, command: list[str]) -> list[str]:
        # As in a read-only image, the user can write only to the volumes.
        steps = [f"mount -t tmpfs -o mode=755 tmpfs {it}" for it in ["/mnt", "/var/lib", "/tmp"]]
        for target, source in container.mounts.items():
            assert target.startswith(("/mnt/", "/var/lib/", "/tmp")), target
            steps.append(f"mount --bind -o X-mount.mkdir {source} {target}")
        env = shlex.join(f"{name}={value}" for name, value in container.env.items())
        user = f"setpriv --reuid {container.user} --regid {container.user} --clear-groups"
        steps.append(f'exec {user} env {env} "$@"')
        line = f"nsenter --net={self.net} unshare --mount --pid --kill-child --mount-proc sh -ec"
        return [*line.split(), "\n".join(steps), "sh", *command]

    def unplug(self) -> None:
        run(f"ip link delete v{self.number}")


def terminate(process: subprocess.Popen[bytes]) -> None:
    """Stops a container. It repeats the signal, which process 1 misses until it has a handler."""

    def has_ended() -> bool:
        if process.poll() is not None:
            return True
        os.killpg(process.pid, signal.SIGTERM)
        try:
            process.wait(2)
        except subprocess.TimeoutExpired:
            return False
        return True

    eventually("a container stops", has_ended)
