"""A pytest fixture that needs no server. Add `pytest_plugins = ["althing.testing"]` to use it."""

import uuid
from collections.abc import Iterator

import pytest

from ._client import Client, connect


@pytest.fixture
def althing_url(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The URL of an empty in-memory engine. `connect()` without a URL opens it too."""
    url = f"mem:{uuid.uuid4().hex}"
    monkeypatch.setenv("ALTHING_ENGINE", url)
    # The engine exists while a client is connected.
    with connect(url):
        yield url


@pytest.fixture
def althing_client(althing_url: str) -> Iterator[Client]:
    """A client of `althing_url`."""
    with connect(althing_url) as client:
        yield client
