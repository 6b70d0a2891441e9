"""Stores tasks within the hooks of a send: in their queue, or in the outbox."""

import asyncio
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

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
    arguments: tuple[Sequence[Any], Mapping[str, Any]]
    has_chosen_id: bool = False


class Receipt(NamedTuple):
    is_new: bool
    earlier: str | None = None
    """The token of the task whose ID a transaction repeats."""


def send(tasks: "Tasks", parcel: Parcel, transaction: object) -> Receipt:
    if not _hooks.sends.active():
        return _store(tasks, parcel, parcel.message, transaction)
    with ExitStack() as hooks:
        return _store(tasks, parcel, enter_hooks(hooks, parcel), transaction)


async def send_async(tasks: "Tasks", parcel: Parcel, transaction: object) -> Receipt:
    if tasks.eager:
        if asgiref := sys.modules.get("asgiref.sync"):
            # That is the thread with the transaction of Django's test.
            return Receipt(*await asgiref.sync_to_async(send)(tasks, parcel, None))
        return await asyncio.to_thread(send, tasks, parcel, None)

    with ExitStack() as hooks:
        message = enter_hooks(hooks, parcel)
        if transaction is None:
            return Receipt(await _loop.wait(tasks._open(parcel.queue)._native.send_task(message)))

        known = None
        with suppress(Error):
            if check := _check_id(tasks, parcel):
                known = await _loop.wait(check)
        await execute_async(transaction, _insertion(tasks, parcel.queue, message))
        return _receipt(known)


def store_all(tasks: "Tasks", parcels: Sequence[tuple[str, Message]], transaction: object) -> None:
    """Stores the messages of a flow, which have the headers of the hooks already."""
    if tasks.eager:
        tasks._run_eagerly(parcels)
    elif transaction is None:
        for queue, batch in groupby(parcels, lambda parcel: parcel[0]):
            tasks._open(queue).put_all(message for _, message in batch)
    else:
        for queue, message in parcels:
            execute(transaction, _insertion(tasks, queue, message))


def enter_hooks(hooks: ExitStack, parcel: Parcel, *, is_scheduled: bool = False) -> Message:
    """Returns the message with the headers of the hooks, and with the ID that one has read."""
    task, queue, message, (args, kwargs), _ = parcel
    if not _hooks.sends.active():
        return message

    outgoing = _hooks.Outgoing(task, queue, {}, [*args], {**kwargs}, is_scheduled, message.id)
    _hooks.sends.enter(hooks, outgoing)
    id = vars(outgoing).get("id", message.id)
    return replace(message, id=id, headers={**outgoing.headers, **message.headers})


def insertion(engine: Callable[[], _althing.Connection], queue: str, message: Message) -> Build:
    """Writes a message into the outbox, for the relays of this engine."""
    # A program that sends only in transactions need not name an engine.
    with suppress(Error):
        if header := engine().store_header():
            message = replace(message, headers={**message.headers, header: ""})
    return lambda statements: statements.send(queue, message)


def _store(tasks: "Tasks", parcel: Parcel, message: Message, transaction: object) -> Receipt:
    if tasks.eager:
        tasks._run_eagerly([(parcel.queue, message)])
        return Receipt(True)
    if transaction is None:
        return Receipt(tasks._open(parcel.queue)._native.send_task(message).wait())

    known = None
    with suppress(Error):
        if check := _check_id(tasks, parcel):
            known = check.wait()
    execute(transaction, _insertion(tasks, parcel.queue, message))
    return _receipt(known)


def _insertion(tasks: "Tasks", queue: str, message: Message) -> Build:
    return insertion(lambda: tasks._connection, queue, message)


def _check_id(
    tasks: "Tasks", parcel: Parcel
) -> "_althing.Call[tuple[bool, str | None] | None] | None":
    """Only an engine that can be the transaction's database is asked."""
    if not (parcel.has_chosen_id and tasks._connection.store_header()):
        return None
    return _althing.Tracker.check_transaction(tasks._connection, parcel.queue, parcel.message)


def _receipt(known: tuple[bool, str | None] | None) -> Receipt:
    return Receipt(not known[0], known[1]) if known else Receipt(True)
