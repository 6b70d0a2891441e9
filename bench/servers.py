"""Starts the servers of a measurement, and reads their CPU time."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any


class Processes(ExitStack):
    """The processes of one measurement."""

    def spawn(self, *words: str | Path, **options: Any) -> int:
        quiet = subprocess.DEVNULL
        process = subprocess.Popen(words, stdout=quiet, stderr=quiet, **options)
        self.callback(process.wait)
        self.callback(process.terminate)
        return process.pid


def start_redis(processes: Processes, port: int) -> tuple[int, str]:
    options = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always"
    return processes.spawn("redis-server", *options.split()), f"redis://127.0.0.1:{port}"


def start_postgres(processes: Processes, port: int, *options: str) -> tuple[int, str]:
    user = "postgres" if os.geteuid() == 0 else None
    data = processes.enter_context(tempfile.TemporaryDirectory())
    if user:
        shutil.chown(data, user)
    subprocess.check_output(["initdb", "-Upostgres", "-Atrust", data], user=user, cwd=data)
    words = ["postgres", "-D", data, "-k", data, "-p", str(port), "-N", "600", *options]
    url = f"postgres://postgres@127.0.0.1:{port}/postgres"
    server = processes.spawn(*words, user=user, cwd=data)
    # After SIGTERM, it would wait for its clients.
    processes.callback(os.kill, server, signal.SIGINT)
    return server, url


def start_pgbouncer(processes: Processes, port: int, postgres_port: int) -> tuple[int, str]:
    folder = Path(processes.enter_context(tempfile.TemporaryDirectory()))
    folder.chmod(0o755)
    (folder / "settings").write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={postgres_port} user=postgres\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
        "pool_mode = transaction\nauth_type = any\nmax_client_conn = 10000\n"
    )
    user = "postgres" if os.geteuid() == 0 else None
    pooler = processes.spawn("pgbouncer", folder / "settings", user=user, cwd=folder)
    return pooler, f"postgres://postgres@127.0.0.1:{port}/postgres"


def start_althing(processes: Processes, port: int, program: Path) -> tuple[int, str]:
    listen = f"--listen-client 127.0.0.1:{port} --listen-peer 127.0.0.1:{free_port()}"
    return processes.spawn(program, "serve", *listen.split()), f"etcd://127.0.0.1:{port}"


def wait_until(is_so: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not is_so():
        assert time.monotonic() < deadline, "the processes do not start"
        time.sleep(0.5)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def children(process: int) -> list[int]:
    return list(map(int, Path(f"/proc/{process}/task/{process}/children").read_text().split()))


def cpu_seconds(process: int) -> float:
    """Returns the time of a process with that of its children, alive or not."""
    for _ in range(100):
        before = children(process)
        with suppress(FileNotFoundError, ProcessLookupError):
            ticks = sum(map(cpu_ticks, [process, *before]))
            # The time of a child moves to its parent when it ends.
            if children(process) == before:
                return ticks / os.sysconf("SC_CLK_TCK")
    raise TimeoutError("the server's processes keep changing")


def cpu_ticks(process: int) -> int:
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15]))
