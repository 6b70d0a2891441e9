"""Real servers, and a client for each engine and each of the two APIs."""

import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import cast

import pytest

import althing
from althing import aio
from blocking import Blocking, stop_loops
from support import eventually, free_port, running

pytest_plugins = ["althing.testing"]

# A shell's background job ignores SIGINT, and so would the processes that the tests interrupt.
signal.signal(signal.SIGINT, signal.default_int_handler)


def is_up(url: str) -> bool:
    try:
        althing.connect(url).close()
    except (althing.Unreachable, althing.ServerError, althing.Unknown):
        return False
    return True


@pytest.fixture(scope="session")
def redis_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    port, folder = free_port(), tmp_path_factory.mktemp("redis")
    command = f"redis-server --bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always"
    with running(command.split(), cwd=folder):
        eventually(lambda: is_up(f"redis://127.0.0.1:{port}"))
        yield f"redis://127.0.0.1:{port}"


@pytest.fixture(scope="session")
def postgres_url() -> Iterator[str]:
    # Debian keeps the server's programs out of PATH, and the server refuses to run as root.
    initdb = Path(shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb")))
    user, port = "postgres" if os.geteuid() == 0 else None, free_port()
    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        options = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8"]
        subprocess.run([initdb, *options, folder], check=True, user=user, cwd=folder)
        command = [str(initdb.with_name("postgres")), "-D", folder, "-k", folder, "-p", str(port)]
        with running([*command, "-h", "127.0.0.1"], signal.SIGQUIT, user=user, cwd=folder):
            eventually(lambda: is_up(f"postgres://postgres@127.0.0.1:{port}/postgres"))
            yield f"postgres://postgres@127.0.0.1:{port}/postgres"


@pytest.fixture(params=["mem", "sqlite", "redis", "postgres"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    local = {"mem": f"mem:{uuid.uuid4().hex}", "sqlite": f"sqlite:{tmp_path}/althing.db"}
    return local.get(request.param) or request.getfixturevalue(f"{request.param}_url")


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest) -> str:
    return cast(str, request.param)


@pytest.fixture
def connect(url: str, api: str) -> Iterator[Callable[[], althing.Client]]:
    """Opens clients. One of `althing.aio` is wrapped, so that a case is written once."""
    module = althing if api == "sync" else Blocking(aio)
    with ExitStack() as clients:
        clients.callback(stop_loops)
        yield lambda: clients.enter_context(module.connect(url))


@pytest.fixture
def client(connect: Callable[[], althing.Client]) -> althing.Client:
    return connect()


@pytest.fixture
def other(connect: Callable[[], althing.Client]) -> althing.Client:
    return connect()


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex
