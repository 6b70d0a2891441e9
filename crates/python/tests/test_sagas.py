"""Sagas from Python, and the barrier in a transaction of each library."""

import asyncio
import os
import re
import sqlite3
import sys
import time
from contextlib import ExitStack, closing, suppress
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

import althing
from althing import sagas
from althing._database import execute
from althing.sagas import Outcome, Sagas, Step
from saga_steps import add_fee, check, double
from servers import COMMAND
from support import REPOSITORY, TESTS, TIMEOUT, running
from test_outbox import PAIRS, Rollback, database_url, open_library

TRACE = f"00-{'a' * 32}-{'b' * 16}-01"


def steps(number: int) -> list[Step]:
    limited = Step(check, body={"limit": 10}, inputs={"number": 0})
    return [Step(double, body={"number": number}), limited]


def headers(name: str, branch: int, operation: str) -> dict[str, str]:
    call = {"Transaction": name, "Branch": str(branch), "Operation": operation}
    return {f"Althing-{key}": value for key, value in call.items()}


def run(connection: Any, statement: str) -> int:
    return execute(connection, lambda _: (statement, []), needs_transaction=False)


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
    with pytest.raises(althing.Busy):
        client.start("large", steps(7))
    with pytest.raises(althing.InvalidInput, match=r"does not fit `saga_steps\.check`"):
        client.start("wrong", [Step(double, check, {"number": 1})])
    with pytest.raises(TimeoutError, match="has not finished"):
        client.wait("large", 0.01)
    start = partial(running, cwd=TESTS, env=os.environ | {"ALTHING_ENGINE": url})
    with (
        start([COMMAND, "txn", "serve", "--listen", "127.0.0.1:0"]),
        start([sys.executable, "-m", "althing.worker", "saga_steps", "--slots", "1"]),
    ):
        client.cancel("unwanted")
        assert client.wait("late", TIMEOUT).reason == "its deadline has passed"
        sums = [Decimal("19.90"), Decimal("12345678901234586.91")]
        assert client.wait("exact", TIMEOUT).results == {0: sums}
        assert client.wait("small", TIMEOUT) == Outcome("small", "done", None, {0: 4, 1: TRACE})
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
        kind = {"postgres": "postgresql", "mariadb": "mysql"}.get(database, database)
        for statement in sagas.schema(kind):
            # Some drivers count no rows for a definition.
            with suppress(althing.Unsupported):
                run(alone, statement)
        assert [enters(0, it) for it in ["do", "do", "undo", "undo"]] == [True, False, True, False]
        assert not any(enters(1, it) for it in ["undo", "do", "undo"])
        with suppress(Rollback), begin() as connection:
            assert sagas.enter(connection, headers(name, 2, "do"))
            raise Rollback
        assert not enters(2, "undo")
        with pytest.raises(althing.InvalidInput, match="autocommit"):
            sagas.enter(alone, headers(name, 3, "do"))
        with pytest.raises(althing.InvalidInput, match="althing-transaction"), begin() as it:
            sagas.enter(it, {})


def test_the_sql_of_the_manual_is_the_same_barrier(postgres_url: str, name: str) -> None:
    page = (REPOSITORY / "docs/reference/sagas.md").read_text()
    table, insert = re.findall(r"(?s)```sql\n(.*?)```", page)

    async def undo() -> bool:
        async with await psycopg.AsyncConnection.connect(postgres_url) as connection:
            await connection.execute(f"CREATE SCHEMA s{name}; SET search_path = s{name}".encode())
            await connection.execute(table)
            await connection.execute(insert.replace("$1", "%s"), [f"{name}/0/do"])
            return await sagas.enter_async(connection, headers(name, 0, "undo"))

    assert asyncio.run(undo())
