"""Lets each call of a saga take effect once, and none after its undo."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Protocol

from .. import _althing, _codec
from .._database import Build, Statement, execute, run, run_async, transaction, transaction_async
from ..errors import InvalidInput
from ..records import Duration
from ..tasks import current


class Headers(Protocol):
    """Those of a request in any web framework."""

    def items(self) -> Iterable[tuple[str, str]]: ...


def schema(database: str) -> list[str]:
    """Returns the statements that create the tables on `postgresql`, `mysql` or `sqlite`."""
    return _althing.Statements(database).barrier_schema()


def once[T](database: object, work: Callable[[Any], T], headers: Headers | None = None) -> T | None:
    """Runs `work` with the connection in one transaction, unless the call needs no work.

    Returns the result of `work`, which a repeated call gets too. An exception, such as `Refused`,
    rolls the transaction back. A step that arrives after its undo raises `Refused`.

    Args:
        database: A connection as for `althing.outbox`, or an `Engine` or `sessionmaker`. A
            transaction that is open on it ends too, except for Django's `atomic`.
        work: Takes the connection, and neither commits nor rolls back.
        headers: Those of the HTTP request. A task leaves them out.
    """
    call = _Call(headers)
    with transaction(database) as connection:
        if not call.enter(connection):
            first: T | None = call.stored_result(run(connection, call.result_query, True).value)
            return first

        result = work(connection)
        if insert := call.result_insert(result):
            execute(connection, insert)
        call.check_whole(run(connection, call.result_query, True).value)
        return result


async def once_async[T](
    database: object, work: Callable[[Any], Awaitable[T]], headers: Headers | None = None
) -> T | None:
    """Like `once`, for the asyncio connections, sessions and engines of psycopg and SQLAlchemy."""
    call = _Call(headers)
    async with transaction_async(database) as connection:
        ask = partial(run_async, connection, needs_transaction=True)
        if not await call.enter_async(connection):
            first: T | None = call.stored_result((await ask(call.result_query)).value)
            return first

        result = await work(connection)
        if insert := call.result_insert(result):
            await ask(insert)
        call.check_whole((await ask(call.result_query)).value)
        return result


def enter(connection: object, headers: Headers | None = None) -> bool:
    """Records the call in the open transaction, and returns whether to do its work.

    If not, commit and answer with success. To refuse, roll the transaction back. A step that
    arrives after its undo raises `Refused`.

    Args:
        connection: As for `althing.outbox`.
        headers: Those of the HTTP request. A task leaves them out.
    """
    return _Call(headers).enter(connection)


async def enter_async(connection: object, headers: Headers | None = None) -> bool:
    """Like `enter`, for the asyncio connections and sessions of psycopg and SQLAlchemy."""
    return await _Call(headers).enter_async(connection)


def prune(database: object, age: Duration) -> int:
    """Deletes the records of the calls that are older than `age`, and returns their number.

    An undo does nothing without the record of its step, so no open saga may be that old.
    """

    def delete_all(table: int) -> int:
        total = 0
        while True:
            with transaction(database) as connection:
                count = execute(connection, lambda it: (it.barrier_prunings(age)[table], []))
            if not count:
                return total
            total += count

    delete_all(0)
    return delete_all(1)


class _Call:
    """The statements of one call. Only the first learns the kind of database."""

    _passage: _althing.Passage

    def __init__(self, headers: Headers | None) -> None:
        given = current().message.headers if headers is None else headers
        lowered = ((name.lower(), value) for name, value in given.items())
        self._headers = {name: value for name, value in lowered if name.startswith("althing-")}

    def enter(self, connection: object) -> bool:
        while True:
            reply = run(connection, self._question, True)
            if (is_due := self._passage.learn(reply.rows > 0)) is not None:
                return is_due

    async def enter_async(self, connection: object) -> bool:
        while True:
            reply = await run_async(connection, self._question, True)
            if (is_due := self._passage.learn(reply.rows > 0)) is not None:
                return is_due

    def result_insert(self, result: object) -> Build | None:
        # The web frameworks take a tuple for a body and a status, and a 409 must not commit.
        if type(result) is tuple:
            raise InvalidInput("the work has returned a tuple (return a list, or raise `Refused`)")
        sql = self._passage.result_insert(_codec.encode(result))
        return None if sql is None else lambda _: (sql, [])

    def result_query(self, _: _althing.Statements) -> Statement:
        return self._passage.result_query(), []

    def check_whole(self, found: str | None) -> None:
        self._passage.parse_result(found)

    def stored_result(self, found: str | None) -> Any:
        return _codec.decode(self._passage.parse_result(found))

    def _question(self, statements: _althing.Statements) -> Statement:
        if not hasattr(self, "_passage"):
            self._passage = statements.passage(self._headers)
        return self._passage.question(), []
