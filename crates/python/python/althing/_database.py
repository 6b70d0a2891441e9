"""Runs a statement on the application's own connection, whichever library it is from."""

import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from functools import partial
from importlib import import_module
from typing import Any, NamedTuple

from . import _althing
from .errors import InvalidInput, Unsupported

type Statement = tuple[str, list[object]]
type Build = Callable[[_althing.Statements], Statement]


class Reply(NamedTuple):
    """What a statement has changed or found."""

    rows: int
    value: Any = None
    """The first value that a query has found."""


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
    return run(connection, build, needs_transaction).rows


async def execute_async(connection: Any, build: Build, *, needs_transaction: bool = True) -> int:
    """Like `execute`, for the asyncio connections of psycopg and SQLAlchemy."""
    return (await run_async(connection, build, needs_transaction)).rows


def run(connection: Any, build: Build, needs_transaction: bool) -> Reply:
    """Runs a statement or a query."""
    _require_blocking(connection)
    if "sqlalchemy" in _libraries(connection):
        return _run_with_sqlalchemy(connection, build, needs_transaction)
    if _is_django(connection):
        driver = _Driver(connection.vendor, "%s", lambda it: it.get_autocommit())
    else:
        driver = _driver(connection)
    _check(needs_transaction and driver.commits_alone(connection))
    cursor = connection.cursor()
    try:
        cursor.execute(*_positional(build, driver))
        return _found(cursor.fetchall()) if cursor.description else _changed(cursor.rowcount)
    finally:
        cursor.close()


async def run_async(connection: Any, build: Build, needs_transaction: bool) -> Reply:
    """Like `run`, for asyncio."""
    _require_async(connection)
    if "sqlalchemy" in _libraries(connection):
        # A scoped session returns its current one when it is called.
        target = connection() if callable(connection) else connection
        reply: Reply = await target.run_sync(_run_with_sqlalchemy, build, needs_transaction)
        return reply
    driver = _driver(connection)
    _check(needs_transaction and driver.commits_alone(connection))
    async with connection.cursor() as cursor:
        await cursor.execute(*_positional(build, driver))
        return _found(await cursor.fetchall()) if cursor.description else _changed(cursor.rowcount)


@contextmanager
def transaction(source: Any) -> Iterator[Any]:
    """Yields a connection within a transaction, and commits that or rolls it back."""
    _require_blocking(source)
    if _is_django(source):
        with import_module("django.db.transaction").atomic(using=source.alias):
            yield source
        return
    if _is_factory(source):
        with source.begin() as connection:
            yield connection
        return

    if _is_in_autocommit(source):
        _control(source, "BEGIN")
        # The methods of some drivers do nothing in this mode.
        commit = partial(_control, source, "COMMIT")
        roll_back = partial(_control, source, "ROLLBACK")
    else:
        commit = source.commit
        roll_back = source.rollback
    try:
        yield source
        commit()
    except BaseException:
        with suppress(Exception):
            roll_back()
        raise


@asynccontextmanager
async def transaction_async(source: Any) -> AsyncIterator[Any]:
    """Like `transaction`, for asyncio."""
    _require_async(source)
    if _is_factory(source):
        async with source.begin() as connection:
            yield connection
        return

    if _is_in_autocommit(source):
        await source.execute("BEGIN")
    try:
        yield source
        await source.commit()
    except BaseException:
        with suppress(Exception):
            await source.rollback()
        raise


def _control(connection: Any, statement: str) -> None:
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)


def _is_django(connection: object) -> bool:
    return "django" in _libraries(connection) and hasattr(connection, "vendor")


def _is_factory(source: object) -> bool:
    """Whether it is an `Engine` or a `sessionmaker` of SQLAlchemy."""
    return "sqlalchemy" in _libraries(source) and not hasattr(source, "commit")


def _is_in_autocommit(connection: object) -> bool:
    is_plain = "sqlalchemy" not in _libraries(connection)
    return is_plain and bool(_driver(connection).commits_alone(connection))


def _require_blocking(connection: object) -> None:
    if _is_async(connection):
        raise InvalidInput("this connection is for asyncio (use `althing.aio.outbox` or `…_async`)")


def _require_async(connection: object) -> None:
    if not _is_async(connection):
        hint = "use `althing.outbox`, or an asyncio connection of psycopg or SQLAlchemy"
        raise InvalidInput(f"this connection is not for asyncio, or is unsupported ({hint})")


def _run_with_sqlalchemy(target: Any, build: Build, needs_transaction: bool) -> Reply:
    connection = target.connection() if hasattr(target, "get_bind") else target
    if not hasattr(connection, "_is_autocommit_isolation"):
        hint = "pass the `Session` or `Connection` of the transaction"
        raise InvalidInput(f"the outbox cannot use a `{type(target).__name__}` ({hint})")
    _check(needs_transaction and _commits_alone_under_sqlalchemy(connection))
    database = connection.dialect.name.replace("mariadb", "mysql")
    sql, arguments = _with_placeholders(build(_althing.Statements(database)), ":p{}".format)
    named = {f"p{index}": value for index, value in enumerate(arguments)}
    result = connection.execute(import_module("sqlalchemy").text(sql), named)
    return _found(result.fetchall()) if result.returns_rows else _changed(result.rowcount)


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


def _changed(rows: int) -> Reply:
    if rows < 0:
        raise Unsupported("the driver does not count the changed rows (leave its pipeline mode)")
    return Reply(rows)


def _found(rows: Sequence[Any]) -> Reply:
    """The application can have chosen rows that are dicts."""
    if not rows:
        return Reply(0)
    return Reply(len(rows), next(iter(rows[0].values() if isinstance(rows[0], dict) else rows[0])))
