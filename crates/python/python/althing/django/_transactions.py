"""Ties a task to the `atomic` block in which it is enqueued."""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from django.db import DEFAULT_DB_ALIAS, connections

_OUTBOX = "althing_outbox"
# The schemes of the engines of each vendor, and its default port.
_SERVERS = {"postgresql": (("postgres", "postgresql"), 5432), "mysql": (("mysql", "mariadb"), 3306)}

_with_outbox: set[tuple[str, str]] = set()
"""The aliases of the databases that are known to have the table, each with the engine's URL."""


@dataclass(frozen=True)
class Uncommitted:
    """A callback of `on_commit`. Django drops it at a rollback, also at that of a savepoint."""

    result: Any
    send: Callable[[], object] | None
    """`None` if the outbox has the task."""

    def __call__(self) -> None:
        if self.send:
            self.send()


def open_transactions() -> list[Any]:
    """Returns the connections in a transaction, the default first. That of a test never commits."""
    found = [
        connection
        for connection in connections.all(initialized_only=True)
        if is_manual(connection) or not all(it._from_testcase for it in connection.atomic_blocks)
    ]
    return sorted(found, key=lambda connection: connection.alias != DEFAULT_DB_ALIAS)


def is_manual(connection: Any) -> bool:
    """Returns whether the program itself commits. Django may then never call `on_commit`."""
    if connection.in_atomic_block:
        is_of_test = connection.atomic_blocks[0]._from_testcase
        return not (connection.commit_on_exit or is_of_test)
    return connection.connection is not None and not connection.autocommit


def find_uncommitted(id: str) -> Any:
    """Returns the result of a task that this thread has enqueued in an open transaction."""
    for connection in connections.all(initialized_only=True):
        for _, callback, _ in connection.run_on_commit:
            if isinstance(callback, Uncommitted) and callback.result.id == id:
                return callback.result
    return None


def reaches_workers(connection: Any, engine: str) -> bool:
    """Returns whether the workers of this engine certainly read the outbox of this connection."""
    if not _is_engine(connection, engine):
        return False

    place = (connection.alias, engine)
    if place not in _with_outbox and _OUTBOX in connection.introspection.table_names():
        _with_outbox.add(place)
    return place in _with_outbox


def _is_engine(connection: Any, engine: str) -> bool:
    settings = connection.settings_dict
    # A URL with several hosts has no single port.
    with suppress(OSError, ValueError):
        url = urlsplit(engine)
        if connection.vendor == "sqlite":
            return url.scheme == "sqlite" and os.path.samefile(unquote(url.path), settings["NAME"])

        schemes, port = _SERVERS.get(connection.vendor, ((), 0))
        # The user and these options choose the schema.
        has_own_schema = "options" in settings["OPTIONS"] or "options" in parse_qs(url.query)
        own = (settings["HOST"], int(settings["PORT"] or port), settings["NAME"], settings["USER"])
        named = (url.hostname, url.port or port, unquote(url.path[1:]), unquote(url.username or ""))
        return url.scheme in schemes and not has_own_schema and own == named
    return False
