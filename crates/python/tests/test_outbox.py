"""The outbox and the inbox, in a transaction of each library and on each database."""

import asyncio
import signal
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import django.conf
import django.db.transaction
import psycopg
import psycopg2
import pymysql
import pytest
import sqlalchemy
import sqlalchemy.ext.asyncio
import sqlalchemy.orm

import althing
import althing.aio.outbox
from althing import outbox
from althing.tasks import Tasks
from servers import COMMAND
from support import TIMEOUT, running

Transaction = Callable[[], AbstractContextManager[Any]]
SCHEMES = {"postgres": "postgresql+psycopg", "mariadb": "mysql+pymysql"}
PAIRS = [(it, "postgres") for it in ("psycopg", "psycopg2", "django", "session", "connection")]
PAIRS += [(it, "sqlite") for it in ("sqlite3", "django", "session")]
PAIRS += [(it, "mariadb") for it in ("pymysql", "session")]


class Rollback(Exception):
    pass


def database_url(database: str, request: pytest.FixtureRequest, folder: Path) -> str:
    local = database == "sqlite"
    url = f"sqlite:{folder}/app.db" if local else request.getfixturevalue(f"{database}_url")
    subprocess.run([COMMAND, "outbox", "init", "--from", url], check=True)
    return url


def sqlalchemy_url(database: str, url: str) -> str:
    rest = url.partition(":")[2]
    return f"sqlite:///{rest}" if database == "sqlite" else f"{SCHEMES[database]}:{rest}"


def open_library(
    library: str, database: str, url: str, stack: ExitStack
) -> tuple[Transaction, Any]:
    """Returns a way to start a transaction, and a connection in autocommit mode."""
    parts = urlsplit(url)
    if library in ("session", "connection"):
        engine = sqlalchemy.create_engine(sqlalchemy_url(database, url))
        stack.callback(engine.dispose)
        alone = stack.enter_context(engine.connect()).execution_options(
            isolation_level="AUTOCOMMIT"
        )
        return (
            sqlalchemy.orm.sessionmaker(engine) if library == "session" else engine
        ).begin, alone
    if library == "django":
        if not django.conf.settings.configured:
            django.conf.settings.configure(LOGGING_CONFIG=None)
            django.setup()
        settings: dict[str, object] = {"ENGINE": "django.db.backends.sqlite3", "NAME": parts.path}
        if database == "postgres":
            settings = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
            settings |= {"USER": "postgres", "HOST": "127.0.0.1", "PORT": parts.port}
        own = django.db.connections["default"] = django.db.ConnectionHandler({"default": settings})[
            "default"
        ]
        stack.callback(own.close)

        @contextmanager
        def atomic() -> Iterator[object]:
            with django.db.transaction.atomic():
                yield django.db.connection

        return atomic, django.db.connection
    connect: Callable[[], Any] = {
        "psycopg": lambda: psycopg.connect(url),
        "psycopg2": lambda: psycopg2.connect(url),
        "sqlite3": lambda: sqlite3.connect(parts.path),
        "pymysql": lambda: pymysql.connect(
            host="127.0.0.1", port=parts.port or 0, user="root", database="test"
        ),
    }[library]

    @contextmanager
    def transaction() -> Iterator[object]:
        with closing(connect()) as connection:
            yield connection
            connection.commit()

    connection = stack.enter_context(closing(connect()))
    if library == "pymysql":
        connection.autocommit(True)
    else:
        setattr(
            connection,
            *(("isolation_level", None) if library == "sqlite3" else ("autocommit", True)),
        )
    return transaction, connection


@contextmanager
def relayed(url: str, to: str, name: str) -> Iterator[althing.Queue]:
    relay = [COMMAND, "outbox", "relay", "--from", url, "--to", to]
    with running(relay, signal.SIGTERM), althing.connect(to) as client:
        yield client.queue(name)


@pytest.mark.parametrize(("library", "database"), PAIRS)
def test_a_message_takes_effect_once_if_its_transaction_commits(
    library: str,
    database: str,
    redis_url: str,
    name: str,
    request: pytest.FixtureRequest,
    tmp_path: Path,
) -> None:
    url, body = database_url(database, request, tmp_path), bytes(range(256)) + b"%s ? :p0 \\x"
    task = Tasks(name, "redis://never.invalid").task(name="bill")(lambda order: None)
    with ExitStack() as stack:
        transaction, alone = open_library(library, database, url, stack)
        with suppress(Rollback), transaction() as connection:
            outbox.send(connection, name, "rolled back", key="k")
            task.options(transaction=connection, key="k").send(16)
            raise Rollback
        with transaction() as connection:
            outbox.send(connection, name, body, id="'é' 100%", key="k", headers={"a": "b: c"})
            task.options(transaction=connection, key="k").send(17)
        with relayed(url, redis_url, name) as queue:
            with queue.get(TIMEOUT) as delivery:
                assert delivery.message == althing.Message(body, "'é' 100%", "k", {"a": "b: c"})
            with queue.get(TIMEOUT) as second:
                assert second.json() == {"task": "bill", "args": [17], "kwargs": {}}
        with pytest.raises(althing.InvalidInput, match="autocommit"):
            outbox.accept(alone, delivery)
        with pytest.raises(althing.InvalidInput, match="autocommit"):
            task.options(transaction=alone).send(18)
        with pytest.raises(althing.InvalidInput, match="cannot keep"):
            task.options(transaction=alone).message(18)
        with suppress(Rollback), transaction() as connection:
            assert outbox.accept(connection, delivery)
            raise Rollback
        for is_new in (True, False):
            with transaction() as connection:
                assert outbox.accept(connection, delivery) == is_new
        assert [outbox.forget(alone, name, age) for age in (3600, 0)] == [0, 1]


@pytest.mark.parametrize("database", ["mariadb", "postgres", "sqlite"])
def test_sqlalchemy_hides_no_autocommit_of_its_driver(
    database: str, name: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    url = sqlalchemy_url(database, database_url(database, request, tmp_path))
    mode = {"isolation_level": None} if database == "sqlite" else {"autocommit": True}
    engine = sqlalchemy.create_engine(url, connect_args=mode)
    with engine.begin() as connection, pytest.raises(althing.InvalidInput, match="autocommit"):
        outbox.send(connection, name, "alone")
    # SQLAlchemy's manual has this recipe for SQLite.
    sqlalchemy.event.listen(engine, "begin", lambda it: it.exec_driver_sql("BEGIN"))
    with engine.connect() as connection:
        outbox.send(connection, name, "rolled back")
    engine.dispose()


@pytest.mark.parametrize("library", ["psycopg", "sqlalchemy"])
def test_the_same_with_asyncio(library: str, postgres_url: str, redis_url: str, name: str) -> None:
    with psycopg.connect(postgres_url) as migration:
        for statement in outbox.schema("postgresql"):
            migration.execute(statement.encode())
    task = Tasks(name).task(name="bill")(lambda order: None)

    async def use(connection: Any) -> None:
        await althing.aio.outbox.send(connection, name, "rolled back", key="k")
        await connection.rollback()
        await task.options(transaction=connection, key="k").send_async(17)
        await connection.commit()
        with pytest.raises(althing.InvalidInput, match="asyncio"):
            outbox.send(connection, name, "never awaited")
        with relayed(postgres_url, redis_url, name) as queue, queue.get(TIMEOUT) as delivery:
            assert delivery.json()["args"] == [17]
        assert [await althing.aio.outbox.accept(connection, delivery) for _ in "ab"] == [
            True,
            False,
        ]
        assert await althing.aio.outbox.forget(connection, name, 0) == 1

    async def main() -> None:
        if library == "psycopg":
            async with await psycopg.AsyncConnection.connect(postgres_url) as connection:
                return await use(connection)
        engine = sqlalchemy.ext.asyncio.create_async_engine(
            sqlalchemy_url("postgres", postgres_url)
        )
        async with sqlalchemy.ext.asyncio.AsyncSession(engine) as session:
            await use(session)
        await engine.dispose()
        althing.connect(engine.url).close()

    asyncio.run(main())


def test_a_database_has_the_spellings_of_its_urls() -> None:
    assert outbox.schema("postgres") == outbox.schema("postgresql")
    assert outbox.schema("mariadb") == outbox.schema("mysql")
    with pytest.raises(althing.Unsupported, match="unknown database `oracle`"):
        outbox.schema("oracle")
