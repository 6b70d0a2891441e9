"""Stores tasks within the hooks of a send: in their queue, or in the outbox."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import groupby
from typing import TYPE_CHECKING, NamedTuple

from .. import _althing
from .._database import Build, execute, execute_async
from ..aio import _loop
from ..errors import Error
from ..records import Message
from . import _hooks

if TYPE_CHECKING:
    from ._declaring import Tasks


class Parcel(NamedTuple):
    task: str
    queue: str
    message: Message


def send(tasks: "Tasks", parcels: Sequence[Parcel], transaction: object) -> int:
    """Returns how many are new. Consecutive calls of one task are one send."""
    stored = 0
    for (task, queue), batch in groupby(parcels, lambda it: it[:2]):
        with ExitStack() as hooks:
            messages = with_headers(hooks, task, queue, [it.message for it in batch])
            if tasks.eager:
                stored += tasks._run_eagerly(queue, messages)
            elif transaction is None:
                stored += tasks._open(queue).put_all(messages)
            else:
                stored += sum(execute(transaction, _insertion(tasks, queue, it)) for it in messages)
    return stored


async def send_async(tasks: "Tasks", parcel: Parcel, transaction: object) -> int:
    if tasks.eager:
        if asgiref := sys.modules.get("asgiref.sync"):
            # That is the thread with the transaction of Django's test.
            return int(await asgiref.sync_to_async(send)(tasks, [parcel], None))
        return await asyncio.to_thread(send, tasks, [parcel], None)
    with ExitStack() as hooks:
        [message] = with_headers(hooks, parcel.task, parcel.queue, [parcel.message])
        if transaction is None:
            return await _loop.wait(tasks._open(parcel.queue)._start_put_all([message]))
        return await execute_async(transaction, _insertion(tasks, parcel.queue, message))


def with_headers(hooks: ExitStack, task: str, queue: str, messages: list[Message]) -> list[Message]:
    """Enters the hooks. A message's own headers replace theirs."""
    outgoing = _hooks.Outgoing(task, queue, {})
    _hooks.sends.enter(hooks, outgoing)
    if not outgoing.headers:
        return messages
    return [replace(it, headers={**outgoing.headers, **it.headers}) for it in messages]


def _insertion(tasks: "Tasks", queue: str, message: Message) -> Build:
    return insertion(lambda: tasks.queue._session.connection, queue, message)


def insertion(engine: Callable[[], _althing.Connection], queue: str, message: Message) -> Build:
    """Writes a message into the outbox, for the relays of this engine."""
    # A program that sends only in transactions need not name an engine.
    with suppress(Error):
        if header := engine().store_header():
            message = replace(message, headers={**message.headers, header: ""})
    return lambda statements: statements.send(queue, message)
