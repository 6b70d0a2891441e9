"""Processes, threads and waiting, for all tests."""

import atexit
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

IS_SOAK = "ALTHING_SOAK" in os.environ
TIMEOUT = 60
"""The seconds after which something that must happen has not happened."""

TESTS = Path(__file__).parent
REPOSITORY = TESTS.parents[2]

across_processes = pytest.mark.parametrize("url", ["sqlite", "redis", "postgres"], indirect=True)


def eventually(condition: Callable[[], object], seconds: float = TIMEOUT) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "the condition never holds"
        time.sleep(0.01)


def in_thread[T](function: Callable[..., T], *args: object) -> Future[T]:
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function(*args))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def free_port() -> int:
    """Returns a port that no other test and no outgoing connection gets."""
    with _ports_lock:
        return next(_ports)


def _claim_ports() -> Iterator[int]:
    """Takes blocks of ports as `crates/testbed/src/port.rs` does: by listening on the first."""
    for first in range(10_000, 30_000, 50):
        if not (claim := _listen(first)):
            continue
        atexit.register(claim.close)

        for port in range(first + 1, first + 50):
            if probe := _listen(port):
                probe.close()
                yield port


def _listen(port: int) -> socket.socket | None:
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError:
        return None


_ports = _claim_ports()
_ports_lock = threading.Lock()


@contextmanager
def running(
    command: Sequence[str], stop: signal.Signals = signal.SIGKILL, **options: Any
) -> Iterator[subprocess.Popen[str]]:
    """Runs a process group for the length of the block."""
    with subprocess.Popen(command, text=True, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, stop)


def script(source: str, url: str, name: str) -> AbstractContextManager[subprocess.Popen[str]]:
    """Runs Python code that has `althing`, `aio`, `asyncio`, `os`, `sys`, `url` and `name`."""
    start = "import althing, asyncio, os, sys; from althing import aio; url, name = sys.argv[1:]\n"
    pipes: dict[str, Any] = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    # Python warns of each fork beside another thread.
    options = ["-u", "-X", "dev", "-W", "ignore:This process (pid=:DeprecationWarning"]
    command = [sys.executable, *options, "-c", start + dedent(source), url, name]
    return running(command, cwd=TESTS, **pipes)


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    text: str = process.stdout.readline()
    assert text, process.communicate(timeout=TIMEOUT)[1]
    return text.strip()


def samples(page: str) -> list[str]:
    """Returns the Python blocks of a page of the manual."""
    return re.findall(r"(?s)```python\n(.*?)```", (REPOSITORY / page).read_text())
