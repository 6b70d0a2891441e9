"""Compares sagas of three steps with DTM's, beside finished ones and beside hung ones, in turn.

    python3 bench/sagas.py --althing target/release/althing

PATH must have go, redis-server and PostgreSQL's programs. DTM listens on all addresses, so the
servers run in a network namespace, which needs root.
"""

import argparse
import hashlib
import json
import os
import socket
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path
from typing import NamedTuple
from urllib.request import Request, urlopen

from figures import RESULTS
from namespaces import leave_the_network

from servers import Processes, free_port, start_postgres, start_redis, wait_until

DTM = "github.com/dtm-labs/dtm@v1.19.0"
STEPS = 3
BODY = {"order": 17, "cents": 250}
ARCHIVE = "althing/saga-archive/"
POSTGRES_COPIES = """
INSERT INTO althing_entries SELECT '{archive}' || left(md5(number::text), 16), value, revision
  FROM (SELECT * FROM althing_entries WHERE key LIKE '{archive}%' LIMIT 1) saga,
       generate_series(1, {count}) number"""
REDIS_COPIES = """
local saga = redis.call('KEYS', '*:entry:' .. ARGV[1] .. '*')[1]
local root = saga:match('^(.-:)entry:')
for number = 1, tonumber(ARGV[2]) do
  local key = ARGV[1] .. redis.sha1hex(tostring(number)):sub(1, 16)
  redis.call('COPY', saga, root .. 'entry:' .. key)
  redis.call('ZADD', root .. 'entries', 0, key)
end"""


class Run(NamedTuple):
    """The rate of the sagas, and the median time of one."""

    rate: float
    milliseconds: float


class Coordinator(NamedTuple):
    """A running coordinator, and how to submit a saga to it."""

    store: str
    port: int
    path: str
    saga: dict[str, object]
    success: str

    def load(self, clients: int, seconds: float) -> Run:
        wait_until(lambda: listens(self.port))
        words = ["./load", f"-address=127.0.0.1:{self.port}", f"-path={self.path}"]
        words += [f"-saga={json.dumps(self.saga)}", f"-success={self.success}"]
        words += [f"-clients={clients}", f"-time={seconds}s"]
        printed = subprocess.check_output(words, env=os.environ | {"GOMAXPROCS": "1"})
        sagas, calls, elapsed, median = map(float, printed.split())
        assert calls >= STEPS * sagas, "a step was not called"
        return Run(sagas / elapsed, 1000 * median)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--althing", type=lambda it: Path(it).resolve(), required=True)
    parser.add_argument("--engines", nargs="+", default=["postgres", "redis"])
    parser.add_argument("--clients", nargs="+", type=int, default=[1, 64, 256])
    parser.add_argument("--finished", type=int, default=1_000_000)
    parser.add_argument("--hung", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4)
    options = parser.parse_args()
    sources = Path(__file__).resolve().with_name("saga-load")
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        dtm = json.loads(subprocess.check_output(["go", "mod", "download", "-json", DTM]))["Dir"]
        for name, source in [("dtm", dtm), ("load", sources)]:
            subprocess.run(["go", "build", "-o", f"{folder}/{name}"], cwd=source, check=True)
        leave_the_network()
        for engine in options.engines:
            compare_with_dtm(options, engine, Path(dtm))
            if options.finished:
                compare_with_full(options, engine)
            if options.hung:
                compare_with_hung(options, engine)


def compare_with_dtm(options: argparse.Namespace, engine: str, dtm: Path) -> None:
    with Processes() as processes:
        sides = {"Althing": start_althing(processes, engine, options.althing)}
        sides["DTM"] = start_dtm(processes, engine, dtm, stores_each_step=True)
        if engine == "postgres":
            sides["DTM, steps stored later"] = start_dtm(processes, engine, dtm, False)
        for clients in options.clients:
            runs: dict[str, list[Run]] = {name: [] for name in sides}
            for side in sides.values():
                side.load(clients, 1)
            for _ in range(options.rounds):
                for name, side in sides.items():
                    runs[name].append(side.load(clients, options.seconds))
                    time.sleep(0.5)
            report(f"{engine}, {clients}", runs)


def compare_with_full(options: argparse.Namespace, engine: str) -> None:
    clients = max(options.clients)
    with Processes() as processes:
        full = start_althing(processes, engine, options.althing)
        full.load(clients, 1)
        copy_finished(full.store, options.finished, options.althing)
        runs: dict[str, list[Run]] = {f"beside {options.finished:,}": [], "on a new store": []}
        for _ in range(options.rounds):
            with Processes() as others:
                empty = start_althing(others, engine, options.althing)
                for side, own in zip([full, empty], runs.values(), strict=True):
                    side.load(clients, 1)
                    own.append(side.load(clients, options.seconds))
        report(f"{engine}, {clients}", runs)


def compare_with_hung(options: argparse.Namespace, engine: str) -> None:
    """The sides follow each other, because the waiting sagas would slow another coordinator too."""
    with Processes() as processes, socket.create_server(("127.0.0.1", 0), backlog=4096) as hung:
        side = start_althing(processes, engine, options.althing)
        side.load(1, 1)
        alone = [side.load(1, options.seconds) for _ in range(options.rounds)]
        step = {"do": f"http://127.0.0.1:{hung.getsockname()[1]}/charge", "body": BODY}

        def submit(number: int) -> None:
            saga = json.dumps({"id": f"hung-{number}", "kind": "saga", "steps": [step]}).encode()
            url = f"http://127.0.0.1:{side.port}{side.path}"
            urlopen(Request(url, saga, {"content-type": "application/json"})).close()

        with ThreadPoolExecutor(16) as pool:
            list(pool.map(submit, range(options.hung)))
        # The coordinator looks at each waiting saga once a minute.
        runs = [side.load(1, 75 / options.rounds) for _ in range(options.rounds)]
        report(f"{engine}, 1", {"alone": alone, f"beside {options.hung:,} hung": runs})


def copy_finished(url: str, count: int, program: Path) -> None:
    """Copies a finished saga under random IDs, which is much faster than running them."""
    if url.startswith("redis"):
        words = ["redis-cli", "-e", "-u", url, "eval", REDIS_COPIES, "0", ARCHIVE, str(count)]
    else:
        copies = POSTGRES_COPIES.format(archive=ARCHIVE, count=count)
        words = ["psql", url, "-c", copies, "-c", "VACUUM ANALYZE", "-c", "CHECKPOINT"]
    subprocess.check_output(words)
    last = hashlib.new("sha1" if url.startswith("redis") else "md5", b"%d" % count).hexdigest()
    subprocess.check_output([program, "txn", "show", last[:16], "--wait", "1s", "--engine", url])
    # The coordinator has lost its leases meanwhile, and Redis rewrites its file.
    time.sleep(20)


def report(case: str, runs: dict[str, list[Run]]) -> None:
    rates = {name: statistics.median(it.rate for it in own) for name, own in runs.items()}
    first = next(iter(rates.values()))
    for name, rate in rates.items():
        median = statistics.median(it.milliseconds for it in runs[name])
        row = {"Store, clients": case, "Side": name, "Sagas/s": f"{rate:,.0f}"}
        RESULTS.add(row | {"Median, ms": f"{median:.1f}", "Ratio": f"{first / rate:.2f}"})


def start_store(processes: Processes, engine: str) -> tuple[int, str]:
    port = free_port()
    with chdir(processes.enter_context(tempfile.TemporaryDirectory())):
        _, url = (
            start_redis(processes, port) if engine == "redis" else start_postgres(processes, port)
        )
    wait_until(lambda: listens(port))
    if engine == "postgres":
        wait_until(lambda: subprocess.call(["pg_isready", "-q", "-d", url]) == 0)
    return port, url


def start_althing(processes: Processes, engine: str, program: Path) -> Coordinator:
    _, url = start_store(processes, engine)
    port = free_port()
    processes.spawn(program, "txn", "serve", "--engine", url, "--listen", f"127.0.0.1:{port}")
    step = {"do": "{service}/do", "undo": "{service}/undo", "body": BODY}
    saga = {"id": "{id}", "kind": "saga", "steps": [step] * STEPS, "wait_seconds": 60}
    return Coordinator(url, port, "/v1/transactions", saga, '"state":"done"')


def start_dtm(
    processes: Processes, engine: str, source: Path, stores_each_step: bool
) -> Coordinator:
    store_port, url = start_store(processes, engine)
    store = {"Driver": engine, "Host": "127.0.0.1", "Port": store_port}
    if engine == "postgres":
        store |= {"User": "postgres", "Db": "postgres"}
        # Its default of 500 connections suits a larger machine.
        store |= {"MaxOpenConns": 32, "MaxIdleConns": 32}
        tables = source / "sqls/dtmsvr.storage.postgres.sql"
        subprocess.run(["psql", url, "-f", tables], check=True, capture_output=True)
    port = free_port()
    settings = {"Store": store, "HttpPort": port, "GrpcPort": free_port(), "LogLevel": "warn"}
    settings["UpdateBranchSync"] = int(stores_each_step)
    Path(f"{port}.yml").write_text(json.dumps(settings))
    processes.spawn("./dtm", "-c", f"{port}.yml")
    step = {"action": "{service}/do", "compensate": "{service}/undo"}
    saga = {"gid": "{id}", "trans_type": "saga", "protocol": "http", "wait_result": True}
    saga |= {"steps": [step] * STEPS, "payloads": [json.dumps(BODY)] * STEPS}
    return Coordinator(url, port, "/api/dtmsvr/submit", saga, "SUCCESS")


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


if __name__ == "__main__":
    main()
