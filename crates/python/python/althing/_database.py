"""Runs a statement on the application's own connection, whichever library it is from."""

import re
from collections.abc import Callable
from importlib import import_module
from typing import Any, NamedTuple, TypeAlias

from . import _althing
from .errors import InvalidInput, Unsupported

Statement: TypeAlias = tuple[str, list[object]]
Build: TypeAlias = Callable[[_althing.Statements], Statement]


class _Driver(NamedTuple):
    database: str
    placeholder: str
    commits_alone: Callable[[Any], object]
    """Whether the connection would commit its next statement at once."""


_POSTGRES = _Driver("postgresql", "%s", lambda it: it.autocommit and not it.info.transaction_status)
_DRIVERS = {
    "psycopg": _POSTGRES,
    "psycopg2": _POSTGRES,
    # The lowest bit of the server's status shows a transaction.
    "pymysql": _Driver("mysql", "%s", lambda it: it.get_autocommit() and not it.server_status & 1),
    "sqlite3": _Driver(
        "sqlite",
        "?",
        lambda it: (
            not it.in_transaction
            and (it.isolation_level is None or getattr(it, "autocommit", None) is True)
        ),
    ),
}


def execute(connection: Any, build: Build, *, needs_transaction: bool = True) -> int:
    """Runs a statement, and returns the number of rows that it has changed."""
    if _is_async(connection):
        raise InvalidInput("this connection is for asyncio (use `althing.aio.outbox` or `…_async`)")
    if "sqlalchemy" in (libraries := _libraries(connection)):
        return _execute_with_sqlalchemy(connection, build, needs_transaction)
    if "django" in libraries and hasattr(connection, "vendor"):
        driver = _Driver(connection.vendor, "%s", lambda it: it.get_autocommit())
    else:
        driver = _driver(connection)
    _check(needs_transaction and driver.commits_alone(connection))
    cursor = connection.cursor()
    try:
        cursor.execute(*_positional(build, driver))
        return _count(cursor.rowcount)
    finally:
        cursor.close()


async def execute_async(connection: Any, build: Build, *, needs_transaction: bool = True) -> int:
    """Like `execute`, for the asyncio connections of psycopg and SQLAlchemy."""
    if not _is_async(connection):
        hint = "use `althing.outbox`, or an asyncio connection of psycopg or SQLAlchemy"
        raise InvalidInput(f"this connection is not for asyncio, or is unsupported ({hint})")
    if "sqlalchemy" in _libraries(connection):
        # A scoped session returns its current one when it is called.
        target = connection() if callable(connection) else connection
        return int(await target.run_sync(_execute_with_sqlalchemy, build, needs_transaction))
    driver = _driver(connection)
    _check(needs_transaction and driver.commits_alone(connection))
    async with connection.cursor() as cursor:
        await cursor.execute(*_positional(build, driver))
        return _count(cursor.rowcount)


def _execute_with_sqlalchemy(target: Any, build: Build, needs_transaction: bool) -> int:
    connection = target.connection() if hasattr(target, "get_bind") else target
    if not hasattr(connection, "_is_autocommit_isolation"):
        hint = "pass the `Session` or `Connection` of the transaction"
        raise InvalidInput(f"the outbox cannot use a `{type(target).__name__}` ({hint})")
    _check(needs_transaction and _commits_alone_under_sqlalchemy(connection))
    database = connection.dialect.name.replace("mariadb", "mysql")
    sql, arguments = _with_placeholders(build(_althing.Statements(database)), ":p{}".format)
    named = {f"p{index}": value for index, value in enumerate(arguments)}
    return _count(connection.execute(import_module("sqlalchemy").text(sql), named).rowcount)


def _commits_alone_under_sqlalchemy(connection: Any) -> object:
    """SQLAlchemy does not know of a mode that the URL or `connect_args` has set on its driver."""
    if connection._is_autocommit_isolation():
        return True
    # The next statement would begin too. On SQLite, a listener of that event may send the BEGIN.
    if not connection.in_transaction():
        connection.begin()
    own = connection.connection.driver_connection
    if driver := _known_driver(own):
        return driver.commits_alone(own)
    # The other drivers of MySQL have this method.
    return hasattr(own, "get_autocommit") and own.get_autocommit()


def _libraries(connection: object) -> list[str]:
    return [kind.__module__.partition(".")[0] for kind in type(connection).__mro__]


def _is_async(connection: object) -> bool:
    return any(kind.__name__.lower().startswith("async") for kind in type(connection).__mro__)


def _known_driver(connection: object) -> _Driver | None:
    return next((_DRIVERS[it] for it in _libraries(connection) if it in _DRIVERS), None)


def _driver(connection: object) -> _Driver:
    driver = _known_driver(connection)
    if driver is None or not hasattr(connection, "cursor"):
        hint = "pass a connection of Django, SQLAlchemy, psycopg, psycopg2, PyMySQL or sqlite3"
        raise Unsupported(f"the outbox cannot use a `{type(connection).__name__}` ({hint})")
    return driver


def _check(commits_alone: object) -> None:
    if commits_alone:
        hint = "open a transaction first, such as `transaction.atomic()`"
        raise InvalidInput(
            f"in autocommit mode, the row would commit without your changes ({hint})"
        )


def _positional(build: Build, driver: _Driver) -> Statement:
    sql, arguments = build(_althing.Statements(driver.database))
    sql = sql.replace("%", "%%") if driver.placeholder == "%s" else sql
    return _with_placeholders((sql, arguments), lambda _: driver.placeholder)


def _with_placeholders(statement: Statement, placeholder: Callable[[int], str]) -> Statement:
    """Replaces each `$1`, `?1` or `?`, and lists the arguments in the order of their use."""
    sql, arguments = statement
    used: list[object] = []

    def replace(match: re.Match[str]) -> str:
        used.append(arguments[int(match[1]) - 1 if match[1] else len(used)])
        return placeholder(len(used) - 1)

    return re.sub(r"[$?](\d*)", replace, sql), used


def _count(rows: int) -> int:
    if rows < 0:
        raise Unsupported("the driver does not count the changed rows (leave its pipeline mode)")
    return rows
