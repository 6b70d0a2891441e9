"""Real servers, and a client for each engine and each of the two APIs."""

import signal
import uuid
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import cast

import pytest

import althing
import servers
from althing import aio
from blocking import Blocking, stop_loops

pytest_plugins = ["althing.testing", "applications", "costs", "tiers"]

# A shell's background job ignores SIGINT, and so would the processes that the tests interrupt.
signal.signal(signal.SIGINT, signal.default_int_handler)


def server_fixture(start: Callable[[Path], AbstractContextManager[str]]) -> object:
    @pytest.fixture(scope="session")
    def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
        with start(tmp_path_factory.mktemp("server")) as url:
            yield url

    return server


cluster_url = server_fixture(servers.cluster)
mariadb_url = server_fixture(servers.mariadb)
nats_url = server_fixture(servers.nats)
postgres_url = server_fixture(lambda _: servers.postgres())
rabbitmq_url = server_fixture(servers.rabbitmq)
redis_url = server_fixture(servers.redis)
zookeeper_url = server_fixture(servers.zookeeper)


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
