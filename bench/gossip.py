"""Compares `althing gossip` with hashicorp/memberlist, with 32 nodes of each at the same time.

    python3 bench/gossip.py target/release

It needs root for network namespaces. PATH must have go and ip.
"""

import argparse
import json
import os
import random
import re
import signal
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from namespaces import bridge, ip

NODES = 32
ROUNDS = 15
SEED = "10.77.0.1:7946"
KEY = {"ALTHING_GOSSIP_KEY": "the-key-of-the-benchmark"}


class Cluster:
    """The nodes of one tool, each in its namespace, and the events that they print."""

    def __init__(self, program: Path, stack: ExitStack) -> None:
        self.program, self.stack = program, stack
        self.hub = f"{program.name}{os.getpid()}-hub"
        self.machines = [f"{program.name}{os.getpid()}-{number}" for number in range(NODES)]
        stack.enter_context(bridge(self.hub, self.machines))
        ip(f"-n {self.hub} link add bridge1 up type bridge")
        self.nodes: dict[int, subprocess.Popen[str]] = {}
        self.living: dict[int, set[int]] = {}
        # Who has seen which change of whom.
        self.events: list[tuple[int, str, int]] = []
        self.version = 0

    def start(self, number: int) -> None:
        name, address = f"n{number}", f"10.77.0.{number + 1}"
        words = [name, address, SEED]
        if self.program.name == "althing":
            words = f"gossip join --name {name} --listen {address}:7946 --seed {SEED}".split()
            words += ["--tag", "role=0"]
        node = self.nodes[number] = self.spawn(number, *words)
        self.stack.callback(node.wait)
        self.stack.callback(node.kill)
        living = self.living[number] = {number}

        def read() -> None:
            for line in node.stderr or []:
                if found := re.fullmatch(r"n(\d+) at \S+ has (\w+)\n", line):
                    member, change = int(found[1]), found[2]
                    self.events.append((number, change, member))
                    (living.discard if change == "failed" else living.add)(member)

        threading.Thread(target=read, daemon=True).start()

    def spawn(self, number: int, *words: str) -> "subprocess.Popen[str]":
        command: list[str | Path] = ["ip", "netns", "exec", self.machines[number], self.program]
        return subprocess.Popen(
            [*command, *words],
            env=os.environ | KEY,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def change_tag(self, number: int) -> None:
        self.version += 1
        if self.program.name != "althing":
            return self.nodes[number].send_signal(signal.SIGUSR1)
        own = f"--seed=10.77.0.{number + 1}:7946"
        self.spawn(number, "gossip", "tag", own, f"role={self.version}").communicate()
        return None

    def tags(self, number: int) -> dict[str, dict[str, str]]:
        own = f"--seed=10.77.0.{number + 1}:7946"
        listed = self.spawn(number, "gossip", "members", own, "-ojson").communicate()[0]
        return {it["name"]: it["tags"] for it in json.loads(listed)["members"]}

    def agrees(self) -> bool:
        return all(self.living[number] == self.nodes.keys() for number in self.nodes)

    def sent_bytes(self) -> int:
        links = json.loads(subprocess.check_output(["ip", "-n", self.hub, "-json", "-s", "link"]))
        return sum(it["stats64"]["rx"]["bytes"] for it in links if it["ifname"].startswith("v"))

    def cut(self, bridge_name: str) -> None:
        for number in range(NODES // 2, NODES):
            ip(f"-n {self.hub} link set v{number + 1} master {bridge_name}")

    def false_verdicts(self, is_false: Callable[[int, int], bool]) -> int:
        return sum(change == "failed" and is_false(by, of) for by, change, of in self.events)


def seconds_until(is_so: Callable[[], bool]) -> float:
    began = time.monotonic()
    while not is_so():
        assert time.monotonic() - began < 180, "the nodes never agree"
        time.sleep(0.01)
    return time.monotonic() - began


def measure(cluster: Cluster) -> dict[str, str]:
    for number in range(NODES):
        cluster.start(number)
        time.sleep(0.2)
    seconds_until(cluster.agrees)
    time.sleep(15)
    before = cluster.sent_bytes()
    time.sleep(60)
    results = {"idle, bytes a second": f"{(cluster.sent_bytes() - before) / 60 / NODES:.0f}"}
    return results | kills_and_tags(cluster) | pauses(cluster) | partition(cluster)


def kills_and_tags(cluster: Cluster) -> dict[str, str]:
    kills, tags, rates = [], [], []
    for number in random.sample(range(1, NODES), ROUNDS):
        cluster.events.clear()
        cluster.change_tag(number)
        expected = {(other, "changed", number) for other in range(NODES) if other != number}
        tags.append(seconds_until(lambda: expected <= set(cluster.events)))  # noqa: B023
        time.sleep(2)
        before, began = cluster.sent_bytes(), time.monotonic()
        cluster.nodes.pop(number).kill()
        kills.append(seconds_until(cluster.agrees))
        time.sleep(max(0, began + 12 - time.monotonic()))
        rates.append((cluster.sent_bytes() - before) / (time.monotonic() - began) / NODES)
        cluster.start(number)
        seconds_until(cluster.agrees)
        time.sleep(3)

    def spread(values: list[float]) -> str:
        return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"

    return {
        "a tag, seconds": spread(tags),
        "a kill, seconds": spread(kills),
        "after a kill, bytes a second": f"{statistics.median(rates):.0f}",
    }


def pauses(cluster: Cluster) -> dict[str, str]:
    cluster.events.clear()
    for pause, run in [(12, 3), (12, 0.1), (12, 0.1), (4, 0.1), (4, 0.1), (12, 1), (12, 3)]:
        cluster.nodes[5].send_signal(signal.SIGSTOP)
        time.sleep(pause)
        cluster.nodes[5].send_signal(signal.SIGCONT)
        time.sleep(run)
    seconds_until(cluster.agrees)
    return {"pauses, false verdicts": str(cluster.false_verdicts(lambda _, of: of != 5))}


def partition(cluster: Cluster) -> dict[str, str]:
    cluster.events.clear()
    cluster.cut("bridge1")
    time.sleep(20)
    for number in (1, NODES - 1):
        cluster.change_tag(number)
    time.sleep(25)
    cluster.cut("bridge0")
    seconds = seconds_until(cluster.agrees)
    time.sleep(10)
    if cluster.program.name == "althing":
        tags = [cluster.tags(number) for number in range(NODES)]
        assert all(it == tags[0] for it in tags), "the tags differ"
        assert tags[0][f"n{NODES - 1}"] == {"role": str(cluster.version)}
    false = cluster.false_verdicts(lambda by, of: (by < NODES // 2) == (of < NODES // 2))
    return {"a partition heals, seconds": f"{seconds:.1f}", "false verdicts": str(false)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the folder of `althing`")
    althing = parser.parse_args().programs.resolve() / "althing"
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        memberlist = Path(folder) / "memberlist"
        source = Path(__file__).with_name("memberlist")
        subprocess.run(["go", "build", "-o", memberlist], cwd=source, check=True)
        clusters = [Cluster(program, stack) for program in (althing, memberlist)]
        with ThreadPoolExecutor() as pool:
            ours, theirs = pool.map(measure, clusters)
    for what, value in ours.items():
        print(f"{what}: althing {value}, memberlist {theirs[what]}")


if __name__ == "__main__":
    main()
