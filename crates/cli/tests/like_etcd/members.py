"""Members with fixed addresses, in network, mount and process namespaces of their own."""

import json
import os
import shlex
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

SERVER = os.environ["SERVER"]
IS_ALTHING = Path(SERVER).name != "etcd"
PATIENCE_SECONDS = 90


def attempt(script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False)


def sh(script: str) -> str:
    done = attempt(script)
    assert done.returncode == 0, done
    return done.stdout.strip()


def until(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE_SECONDS
    while not holds():
        assert time.monotonic() < end, what
        time.sleep(0.1)


def http_status(url: str) -> str:
    return attempt(f"curl -gsk -m 3 -o /dev/null -w '%{{http_code}}' {url}").stdout


def set_hosts(*lines: str) -> None:
    Path("hosts").write_text("\n".join(["127.0.0.1 localhost", *lines, ""]))


def certificate(name: str, usage: str = "serverAuth,clientAuth", days: int = 30) -> str:
    """Returns the flags for a peer certificate with this common name and host name."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    hosts = f"DNS:{name},IP:127.0.0.1,IP:127.0.1.1,IP:127.0.1.2,IP:127.0.1.3"
    sh(f"[ -e ca.crt ] || {new} -keyout ca.key -out ca.crt -subj /CN=ca")
    sh(
        f"{new} -keyout {name}.key -out {name}.crt -subj /CN={name} -CA ca.crt -CAkey ca.key "
        f"-addext basicConstraints=CA:FALSE -addext subjectAltName={hosts} "
        f"-addext extendedKeyUsage={usage} -days {days}"
    )
    return f"--peer-cert-file={name}.crt --peer-key-file={name}.key --peer-trusted-ca-file=ca.crt"


class Member:
    process: subprocess.Popen[bytes]

    def __init__(self, number: int) -> None:
        self.name = f"n{number}"
        self.ip = f"127.0.1.{number}"
        self.host = self.ip
        self.scheme = "http"
        self.cluster = [self]

    @property
    def peer(self) -> str:
        return f"{self.scheme}://{self.host}:2380"

    @property
    def identity(self) -> str:
        listed = ",".join(f"{it.name}={it.peer}" for it in self.cluster)
        own = f"--name={self.name} --initial-advertise-peer-urls={self.peer}"
        return f"{own} --initial-cluster={listed}"

    def start(self, flags: str = "", server: str = SERVER) -> None:
        flags = (
            f"{self.identity} --data-dir={self.name} --log-format=json "
            f"--listen-peer-urls={self.scheme}://{self.ip}:2380 "
            f"--listen-client-urls=http://{self.ip}:2379 "
            f"--advertise-client-urls=http://{self.ip}:2379 "
            f"--listen-metrics-urls=http://{self.ip}:2381 {flags}"
        )
        with Path(f"{self.name}.log").open("w") as log:
            words = ["etcd", *shlex.split(flags)]
            self.process = subprocess.Popen(words, executable=server, stderr=log)

    def lay_out_as_released(self) -> None:
        sh(f"{Path(__file__).parents[1]}/released/lay_out.sh {self.name}")

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE_SECONDS)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def log(self) -> str:
        return Path(f"{self.name}.log").read_text()

    def logs(self, text: str) -> None:
        until(f"{self.name} logs {text}", lambda: text in self.log())

    def probe(self, path: str) -> str:
        return http_status(f"http://{self.ip}:2381{path}")

    def gets_ready(self) -> None:
        self.logs("ready to serve client requests")
        until(f"{self.name} is ready", lambda: self.probe("/readyz") == "200")

    def attempt(self, words: str) -> subprocess.CompletedProcess[str]:
        return attempt(f"etcdctl --endpoints={self.ip}:2379 --command-timeout=30s {words}")

    def ctl(self, words: str) -> str:
        """Repeats a refused call, because etcd allows no change of members for a few seconds."""
        end = time.monotonic() + PATIENCE_SECONDS
        while (done := self.attempt(words)).returncode != 0:
            assert time.monotonic() < end, done
            time.sleep(0.5)
        return done.stdout.strip()

    def status(self) -> Any:
        return json.loads(self.ctl("endpoint status -w json"))[0]["Status"]

    def id(self) -> str:
        return f"{self.status()['header']['member_id']:x}"

    def value(self, flags: str = "") -> str:
        return self.ctl(f"get key --print-value-only {flags}")


def planned(count: int, scheme: str = "http") -> list[Member]:
    members = [Member(number) for number in range(1, count + 1)]
    for member in members:
        member.cluster = members
        member.scheme = scheme
    return members


def started(members: list[Member], flags: str = "") -> list[Member]:
    for member in members:
        member.start(flags)
    for member in members:
        member.gets_ready()
    return members
