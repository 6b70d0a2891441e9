"""Compares a replicated counter with one on hashicorp/raft and one on Dragonboat, in turn.

    python3 bench/replication.py

Each side is three processes on loopback that sync their logs. The proposers run in the leader's
process, and each waits for its output. The ratio is the first side's rate over this side's.

PATH must have cargo and go. The logs go to TMPDIR, which must be on a disk.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from figures import RESULTS

from servers import Processes, free_port, wait_until

SOURCES = Path(__file__).resolve().with_name("replication-peers")
NODES = 3


class Run(NamedTuple):
    """The rate of the proposals, and the median time of one."""

    rate: float
    milliseconds: float


class Node:
    """A process that answers each line `PROPOSERS SECONDS` with one line.

    That is `follower`, or `ANSWERED ELAPSED MEDIAN COUNTER` with the times in seconds.
    """

    def __init__(self, processes: Processes, words: list[str]) -> None:
        folder = processes.enter_context(tempfile.TemporaryDirectory())
        self.answered = 0
        self.log = Path(folder, "log")
        pipe = subprocess.PIPE
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                words, bufsize=0, cwd=folder, stdin=pipe, stdout=pipe, stderr=log
            )
        processes.enter_context(self.process)
        processes.callback(self.process.terminate)

    def load(self, proposers: int, seconds: float) -> Run | None:
        assert self.process.stdin
        assert self.process.stdout
        assert self.process.poll() is None, self.log.read_text()
        self.process.stdin.write(f"{proposers} {seconds}\n".encode())
        printed = self.process.stdout.readline()
        assert printed, self.log.read_text()
        if printed == b"follower\n":
            return None
        answered, elapsed, median, counter = map(float, printed.split())
        self.answered += int(answered)
        assert counter == self.answered, f"{self.answered} answers, but the counter is {counter}"
        return Run(answered / elapsed, 1000 * median)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--proposers", nargs="+", type=int, default=[1, 256])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--warm-up", type=float, default=2)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        sides = build(Path(os.environ.get("CARGO_TARGET_DIR") or folder).resolve())
        for proposers in options.proposers:
            runs: dict[str, list[Run]] = {name: [] for name in sides}
            for _ in range(options.rounds):
                for name, words in sides.items():
                    runs[name].append(measure(options, words, proposers))
            report(proposers, runs)


def build(target: Path) -> dict[str, list[str]]:
    cargo = ["cargo", "build", "--quiet", "--release", f"--target-dir={target}"]
    subprocess.run(cargo, cwd=SOURCES / "althing", check=True)
    subprocess.run(["go", "build", "-o", f"{target}/go/", "./..."], cwd=SOURCES / "go", check=True)
    return {
        "Althing, Raft": [f"{target}/release/althing-side", "raft"],
        "Althing, Paxos": [f"{target}/release/althing-side", "paxos"],
        "hashicorp/raft": [f"{target}/go/hashicorp"],
        "Dragonboat": [f"{target}/go/dragonboat"],
    }


def measure(options: argparse.Namespace, words: list[str], proposers: int) -> Run:
    """Uses a new cluster, so that no side's timers and compactions run in another's turn."""
    addresses: set[str] = set()
    while len(addresses) < NODES:
        addresses.add(f"127.0.0.1:{free_port()}")
    with Processes() as processes:
        nodes = [Node(processes, [*words, own, *addresses]) for own in addresses]
        wait_until(lambda: any(it.load(proposers, options.warm_up) for it in nodes))
        run = next(it for it in nodes if it.answered).load(proposers, options.seconds)
        assert run, "the leader has changed"
        # Two nodes would go on, with less work.
        for node in nodes:
            assert node.process.poll() is None, node.log.read_text()
        return run


def report(proposers: int, runs: dict[str, list[Run]]) -> None:
    first = statistics.median(it.rate for it in next(iter(runs.values())))
    for name, own in runs.items():
        rate = statistics.median(it.rate for it in own)
        median = statistics.median(it.milliseconds for it in own)
        row = {"Proposers": str(proposers), "Side": name, "Commands/s": f"{rate:,.0f}"}
        row["Range"] = f"{min(own).rate:,.0f}..{max(own).rate:,.0f}"
        RESULTS.add(row | {"Median, ms": f"{median:.2f}", "Ratio": f"{first / rate:.2f}"})


if __name__ == "__main__":
    main()
