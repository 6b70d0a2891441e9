"""Compares the time and memory of an import and an export with etcd's own tools.

python3 bench/import.py target/release/althing FOLDER_WITH_ETCD_ETCDCTL_ETCDUTL
"""

import argparse
import base64
import http.client
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from figures import RESULTS

Figures = dict[str, list[tuple[float, float]]]
PUTS_PER_TRANSACTION = 125
START_TIMEOUT_SECONDS = 300


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("althing", type=Path)
    parser.add_argument("etcd_folder", type=Path)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-size", type=int, default=256)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    althing = options.althing
    etcd, etcdctl, etcdutl = (options.etcd_folder / it for it in ("etcd", "etcdctl", "etcdutl"))
    figures: Figures = defaultdict(list)
    with tempfile.TemporaryDirectory() as temporary:
        source, data, saved = (Path(temporary) / it for it in ("source.db", "data", "saved.db"))
        with server([etcd], data, defaultdict(list), "") as (port, _):
            fill(port, options.keys, options.value_size)
            run([etcdctl, f"--endpoints=127.0.0.1:{port}", "snapshot", "save", source])
            for _ in range(options.rounds):
                figures["Ctrl-C to file, Althing"].append(follow(althing, port, saved))
        size = source.stat().st_size >> 20
        RESULTS.add(
            {"Step": f"snapshot of {options.keys:,} keys", "Time": "", "Memory": f"{size} MiB"}
        )
        sides = [
            ("Althing", [althing, "server", "import", source, "--data", data], [althing, "etcd"]),
            ("etcd", [etcdutl, "snapshot", "restore", source, "--data-dir", data], [etcd]),
        ]
        for name, restore, program in sides * options.rounds:
            shutil.rmtree(data)
            figures[f"file to data folder, {name}"].append(run(restore))
            with server(program, data, figures, f"first start, {name}") as (port, process):
                assert count_keys(port) == options.keys, f"{name} lost keys"
                save = [etcdctl, f"--endpoints=127.0.0.1:{port}", "snapshot", "save", saved]
                figures[f"export, {name}"].append((run(save)[0], peak_mib(process)))
            run([etcdutl, "snapshot", "status", saved])
    for step, rounds in sorted(figures.items()):
        seconds, mib = (statistics.median(column) for column in zip(*rounds, strict=False))
        RESULTS.add({"Step": step, "Time": f"{seconds:.1f} s", "Memory": f"{mib:.0f} MiB"})


def run(command: list[str | Path]) -> tuple[float, float]:
    """Returns the seconds and the peak resident MiB of a command."""
    start = time.monotonic()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, f"{command} failed"
    return time.monotonic() - start, usage.ru_maxrss / 1024


def follow(althing: Path, port: int, file: Path) -> tuple[float, float]:
    """Returns the seconds from Ctrl-C until an import has compared and written its file."""
    command = [althing, "server", "import", f"etcd://127.0.0.1:{port}", "--follow", file]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    assert process.stderr
    assert process.stderr.readline().startswith(b"following")
    start = time.monotonic()
    process.send_signal(signal.SIGINT)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, process.stderr.read()
    return time.monotonic() - start, usage.ru_maxrss / 1024


@contextmanager
def server(
    program: list[str | Path], data: Path, figures: Figures, step: str
) -> Iterator[tuple[int, int]]:
    """Runs a server and records its start. Yields its client port and process ID."""
    port, start = free_port(), time.monotonic()
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
    urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    command = [*program, f"--data-dir={data}", f"--listen-peer-urls={peer}", *urls]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            while call(port, "/v3/kv/range", {"key": "AA=="}) is None:
                assert process.poll() is None, f"{command} exited"
                assert time.monotonic() - start < START_TIMEOUT_SECONDS, f"{command} hangs"
                time.sleep(0.02)
            figures[step].append((time.monotonic() - start, peak_mib(process.pid)))
            yield port, process.pid
        finally:
            process.terminate()


def fill(port: int, keys: int, value_size: int) -> None:
    value = base64.b64encode(os.urandom(value_size)).decode()
    for first in range(0, keys, PUTS_PER_TRANSACTION):
        numbers = range(first, min(keys, first + PUTS_PER_TRANSACTION))
        # The multiplier scatters the keys, so that revision order is not key order.
        names = (b"/registry/things/%08x" % (it * 0x9E3779B1 % 2**32) for it in numbers)
        puts = [{"key": base64.b64encode(name).decode(), "value": value} for name in names]
        assert call(port, "/v3/kv/txn", {"success": [{"request_put": it} for it in puts]})


def count_keys(port: int) -> int:
    response = call(port, "/v3/kv/range", {"key": "AA==", "range_end": "AA==", "count_only": True})
    return int(json.loads(response or b"{}").get("count", 0))


def call(port: int, path: str, request: object) -> bytes | None:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("POST", path, json.dumps(request))
        response = connection.getresponse()
        return response.read() if response.status == 200 else None
    except OSError:
        return None
    finally:
        connection.close()


def peak_mib(process: int) -> float:
    status = Path(f"/proc/{process}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


if __name__ == "__main__":
    main()
