"""Starts the servers of a measurement."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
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


def start_althing(processes: Processes, port: int, program: Path) -> tuple[int, str]:
    listen = f"--listen-client 127.0.0.1:{port} --listen-peer 127.0.0.1:{free_port()}"
    return processes.spawn(program, "serve", *listen.split()), f"etcd://127.0.0.1:{port}"


def wait_until(is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not is_so():
        assert time.monotonic() < deadline, "the processes do not start"
        time.sleep(0.5)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])
