"""Lets each call of a saga take effect once, and none after its undo."""

from collections.abc import Iterable
from typing import Protocol

from .. import _althing
from .._database import Statement, execute, execute_async
from ..tasks import current


class Headers(Protocol):
    """Those of a request in any web framework."""

    def items(self) -> Iterable[tuple[str, str]]: ...


def schema(database: str) -> list[str]:
    """Returns the statements that create the table on `postgresql`, `mysql` or `sqlite`."""
    return _althing.Statements(database).barrier_schema()


def enter(connection: object, headers: Headers | None = None) -> bool:
    """Records the call in the open transaction, and returns whether to do its work.

    If not, commit and answer with success. To refuse, roll the transaction back.

    Args:
        connection: As for `althing.outbox`.
        headers: Those of the HTTP request. A task leaves them out.
    """
    passage = _Passage(headers)
    while passage.goes_on(execute(connection, passage.next_statement)):
        pass
    return passage.is_due


async def enter_async(connection: object, headers: Headers | None = None) -> bool:
    """Like `enter`, for the asyncio connections and sessions of psycopg and SQLAlchemy."""
    passage = _Passage(headers)
    while passage.goes_on(await execute_async(connection, passage.next_statement)):
        pass
    return passage.is_due


class _Passage:
    """The inserts of one call. Only the first statement learns the kind of database."""

    def __init__(self, headers: Headers | None) -> None:
        given = current().message.headers if headers is None else headers
        lowered = ((name.lower(), value) for name, value in given.items())
        self._headers = {name: value for name, value in lowered if name.startswith("althing-")}
        self._inserts: list[tuple[str, bool]] = []
        self.is_due = True

    def next_statement(self, statements: _althing.Statements) -> Statement:
        self._inserts = self._inserts or statements.barrier(self._headers)
        return self._inserts[0][0], []

    def goes_on(self, rows: int) -> bool:
        _, must_be_new = self._inserts.pop(0)
        self.is_due &= (rows > 0) == must_be_new
        return bool(self._inserts)
