"""Sagas from Python, and the barrier in a transaction of each library."""

import asyncio
import os
import re
import sqlite3
import sys
import time
from contextlib import ExitStack, closing, suppress
from datetime import timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest
from sqlalchemy.ext.asyncio import create_async_engine

import althing
from althing import sagas
from althing._database import execute
from althing.sagas import Outcome, Refused, Sagas, Step
from saga_steps import add_fee, check, crash, double, name_call
from servers import COMMAND
from support import REPOSITORY, TESTS, TIMEOUT, eventually, running
from test_outbox import PAIRS, Rollback, database_url, open_library, sqlalchemy_url

CRASH = "its worker has crashed"
TRACE = f"00-{'a' * 32}-{'b' * 16}-01"


def steps(number: int) -> list[Step]:
    limited = Step(check, body={"limit": 10}, inputs={"number": 0})
    return [Step(double, body={"number": number}), limited]


def headers(name: str, branch: int, operation: str) -> dict[str, str]:
    call = {"Transaction": name, "Branch": str(branch), "Operation": operation}
    return {f"Althing-{key}": value for key, value in call.items()}


def run(connection: Any, statement: str) -> int:
    return execute(connection, lambda _: (statement, []), needs_transaction=False)


def create_tables(connection: Any, database: str, *own: str) -> None:
    kind = {"postgres": "postgresql", "mariadb": "mysql"}.get(database, database)
    for statement in [*sagas.schema(kind), *own]:
        # Some drivers count no rows for a definition.
        with suppress(althing.Unsupported):
            run(connection, statement)


def test_sagas_start_directly_and_with_a_commit(
    request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    url = database_url("sqlite", request, tmp_path)
    client = Sagas(url)
    other = Sagas(url)
    with closing(sqlite3.connect(tmp_path / "app.db")) as database:
        client.start("dropped", steps(1), transaction=database)
        database.rollback()
        client.start("small", steps(2), headers={"Traceparent": TRACE}, transaction=database)
        client.start(
            "late",
            [Step(double, body={"number": 1}, pivot=True)],
            undo_after=1,
            transaction=database,
        )
        client.start("unwanted", [Step("task:nobody/a")], transaction=database)
        other.start("large", steps(1), transaction=database)
        database.commit()
    time.sleep(1)
    client.start("exact", [Step(add_fee, body={"price": Decimal("19.90")})])
    with pytest.raises(althing.InvalidInput, match="unchanged"):
        client.start("rounded", [Step(double, body={"number": Decimal("19.90")})])
    asyncio.run(client.start_async("large", steps(6)))
    client.start("cancelled", steps(1))
    client.cancel("cancelled")
    client.start("crash", [Step(crash, attempts=1)])
    client.start("webhook", [Step("wait:10ms"), Step(name_call, callback=TIMEOUT)])
    with pytest.raises(althing.Busy):
        client.start("large", steps(7))
    with pytest.raises(althing.InvalidInput, match=r"does not fit `saga_steps\.check`"):
        client.start("wrong", [Step(double, check, {"number": 1})])
    with pytest.raises(TimeoutError, match="has not finished"):
        client.wait("large", 0.01)
    keys = tmp_path / "keys"
    keys.touch()
    start = partial(running, cwd=TESTS, env=os.environ | {"ALTHING_ENGINE": url, "KEYS": str(keys)})
    with (
        start([COMMAND, "txn", "serve", "--listen", "127.0.0.1:0"]),
        start([sys.executable, "-m", "althing.worker", "saga_steps", "--slots", "1"]),
    ):
        client.cancel("unwanted")
        assert client.wait("late", TIMEOUT).reason == "its deadline has passed"
        sums = [Decimal("19.90"), Decimal("12345678901234586.91")]
        assert client.wait("exact", TIMEOUT).results == {0: sums}
        assert client.wait("small", TIMEOUT) == Outcome("small", "done", None, {0: 4, 1: TRACE})
        assert client.wait("crash", TIMEOUT).reason == f"step 0 has failed in attempt 1: {CRASH}"
        eventually(lambda: len(keys.read_text().split()) == 2)
        [key] = set(keys.read_text().split())
        client.answer(key, {"paid": 30})
        assert client.wait("webhook", TIMEOUT).results == {1: {"paid": 30}}
        refused = asyncio.run(client.wait_async("large", TIMEOUT))
    with pytest.raises(althing.Busy):
        other.wait("large")
    assert not refused
    assert refused.reason == "12 is too much"
    assert client.wait("cancelled").state == "undone"
    assert client.status("dropped") is None


@pytest.mark.parametrize(("library", "database"), PAIRS)
def test_the_barrier_admits_each_call_once_and_in_order(
    library: str, database: str, name: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    def enters(branch: int, operation: str) -> bool:
        with begin() as connection:
            return sagas.enter(connection, headers(name, branch, operation))

    with ExitStack() as stack:
        url = database_url(database, request, tmp_path)
        begin, alone = open_library(library, database, url, stack)
        create_tables(alone, database)
        assert [enters(0, it) for it in ["do", "do", "undo", "undo"]] == [True, False, True, False]
        assert not any(enters(1, it) for it in ["undo", "undo"])
        for undone in [0, 1]:
            with pytest.raises(Refused, match="barred"):
                enters(undone, "do")
        with suppress(Rollback), begin() as connection:
            assert sagas.enter(connection, headers(name, 2, "do"))
            raise Rollback
        assert not enters(2, "undo")
        with pytest.raises(althing.InvalidInput, match="autocommit"):
            sagas.enter(alone, headers(name, 3, "do"))
        with pytest.raises(althing.InvalidInput, match="althing-transaction"), begin() as it:
            sagas.enter(it, {})


@pytest.mark.parametrize(("library", "database"), PAIRS)
def test_once_owns_the_transaction_and_keeps_the_result(
    library: str, database: str, name: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    def call(branch: int, operation: str, outcome: object = None) -> object:
        def work(connection: object) -> object:
            run(connection, f"INSERT INTO t{name} VALUES ({branch})")
            if isinstance(outcome, Exception):
                raise outcome
            return outcome

        return sagas.once(source, work, headers(name, branch, operation))

    with ExitStack() as stack:
        url = database_url(database, request, tmp_path)
        begin, alone = open_library(library, database, url, stack)
        create_tables(alone, database, f"CREATE TABLE t{name} (branch int)")
        # That is an engine or a `sessionmaker`.
        source = getattr(begin, "__self__", alone)

        receipt = {"sum": Decimal("19.90"), "note": "l'été: 5% $1?"}
        assert [call(0, "do", receipt), call(0, "do", "another")] == [receipt, receipt]
        with pytest.raises(Refused, match="no funds"):
            call(1, "do", Refused("no funds"))
        with pytest.raises(althing.InvalidInput, match="tuple"):
            call(1, "do", ("no funds", 409))
        assert call(1, "undo", "a refund") is None
        with pytest.raises(Refused, match="barred"):
            call(1, "do")
        assert run(alone, f"SELECT * FROM t{name}") == 1

        with pytest.raises(althing.InvalidInput, match="a day"):
            sagas.prune(source, 30)
        for table in ["althing_transactions", "althing_call_results"]:
            run(alone, f"UPDATE {table} SET written = '2001-01-01' WHERE id = '{name}/0/do'")
        assert sagas.prune(source, timedelta(days=1)) == 1
        assert call(0, "do", "again") == "again"


def test_once_does_not_succeed_after_an_error_that_its_work_has_swallowed(
    postgres_url: str, name: str
) -> None:
    def work(connection: psycopg.Connection[Any]) -> None:
        with suppress(psycopg.Error):
            connection.execute("SELECT 1 / 0")

    with psycopg.connect(postgres_url) as connection:
        create_tables(connection, "postgres")
        connection.commit()
        with pytest.raises(psycopg.errors.InFailedSqlTransaction):
            sagas.once(connection, work, headers(name, 0, "do"))
        assert sagas.once(connection, lambda _: 1, headers(name, 0, "do")) == 1


def test_the_sql_of_the_manual_is_the_same_barrier(postgres_url: str, name: str) -> None:
    page = (REPOSITORY / "docs/reference/sagas.md").read_text()
    table, insert, lookup = re.findall(r"(?s)```sql\n(.*?)```", page)

    async def is_barred_after_undo() -> bool:
        async with await psycopg.AsyncConnection.connect(postgres_url) as connection:
            await connection.execute(f"CREATE SCHEMA s{name}; SET search_path = s{name}".encode())
            await connection.execute(table)
            await connection.execute(insert.replace("$1", "%s"), [f"{name}/0/do"])
            assert await sagas.enter_async(connection, headers(name, 0, "undo"))
            found = await connection.execute(lookup.replace("$1", "%s"), [f"{name}/0/undo"])
            return found.rowcount == 1

    assert asyncio.run(is_barred_after_undo())


def test_once_works_with_asyncio(postgres_url: str, name: str) -> None:
    async def call(source: object, result: int) -> int | None:
        return await sagas.once_async(
            source, lambda _: asyncio.sleep(0, result), headers(name, 0, "do")
        )

    async def call_twice() -> list[int | None]:
        engine = create_async_engine(sqlalchemy_url("postgres", postgres_url))
        first = await call(engine, 1)
        await engine.dispose()
        async with await psycopg.AsyncConnection.connect(postgres_url, autocommit=True) as plain:
            return [first, await call(plain, 2)]

    with psycopg.connect(postgres_url) as connection:
        create_tables(connection, "postgres")
    assert asyncio.run(call_twice()) == [1, 1]
