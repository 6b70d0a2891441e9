"""The ways to send one task."""

import uuid
from contextlib import ExitStack
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from .. import _althing, _codec
from ..aio import _loop
from ..errors import InvalidInput
from ..records import Message
from . import _hooks, _transport
from ._flows import Call, Step
from ._results import Submitted
from ._transport import Parcel, Receipt

if TYPE_CHECKING:
    from ._declaring import Task


class Sender[**P, Returned = Any]:
    """Sends one task with certain options. `Task.options` creates it."""

    def __init__(
        self, task: "Task[P, Any]", template: Message, transaction: object, queue: str | None = None
    ) -> None:
        self._task = task
        self._template = template
        self._transaction = transaction
        self._chosen_queue = queue
        self._details: str | None = None
        """What a framework keeps in the record."""

    def send(self, /, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Stores the call, and returns without its result. Returns false if its ID is known.

        Raises:
            TypeError: The arguments do not fit the function, or would not arrive equal.
        """
        parcel = self._parcel(args, kwargs, needs_id=_hooks.sends.has_own)
        return _transport.send(self._task._tasks, parcel, self._transaction).is_new

    async def send_async(self, /, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Like `send`, for asyncio."""
        parcel = self._parcel(args, kwargs, needs_id=_hooks.sends.has_own)
        return (await _transport.send_async(self._task._tasks, parcel, self._transaction)).is_new

    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Submitted[Returned]:
        """Like `send`, and returns the task's ID, with the means to cancel it or get its result."""
        return self._submit(self._parcel(args, kwargs, needs_id=True))

    async def submit_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Submitted[Returned]:
        """Like `submit`, for asyncio."""
        parcel = self._parcel(args, kwargs, needs_id=True)
        receipt = await _transport.send_async(self._task._tasks, parcel, self._transaction)
        tracker = self._track(parcel, receipt)
        if isinstance(tracker, _althing.Call):
            tracker = await _loop.wait(tracker)
        return self._submitted(tracker)

    def submitted(self, id: str) -> Submitted[Returned]:
        """Follows the latest task that was submitted with this ID, also in another process."""
        queues = list(dict.fromkeys([self._queue, *self._task._tasks.queues]))
        return Submitted(self._task._tasks, id, self._task.name, queues, self._keeps)

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> Step:
        """Returns a step for `chain` or `group`, with all its arguments."""
        self._task._signature.bind(*args, **kwargs)
        return self._step(args, kwargs, takes_input=False)

    def step(self, /, *args: Any, **kwargs: Any) -> Step:
        """Like `call`, but the result of the stage before it becomes the first argument."""
        self._task._signature.bind(None, *args, **kwargs)
        return self._step(args, kwargs, takes_input=True)

    def message(self, /, *args: P.args, **kwargs: P.kwargs) -> Message:
        """Returns the message that `send` would store."""
        if self._transaction is not None:
            raise InvalidInput("a message cannot keep its transaction (call `send` for each task)")
        with ExitStack() as hooks:
            return _transport.enter_hooks(hooks, self._parcel(args, kwargs))

    @property
    def _queue(self) -> str:
        return self._chosen_queue or self._task._rules.queue or self._task._tasks.name

    @property
    def _keeps(self) -> bool:
        return bool(self._task._rules.keep_result)

    def _submit(self, parcel: Parcel) -> Submitted[Returned]:
        receipt = _transport.send(self._task._tasks, parcel, self._transaction)
        tracker = self._track(parcel, receipt)
        return self._submitted(tracker.wait() if isinstance(tracker, _althing.Call) else tracker)

    def _submitted(self, tracker: _althing.Tracker) -> Submitted[Returned]:
        return Submitted._of(self._task._tasks, tracker, self._keeps, [self._queue])

    def _track(
        self, parcel: Parcel, receipt: Receipt
    ) -> "_althing.Tracker | _althing.Call[_althing.Tracker]":
        """Only a direct send with a record needs the engine for that."""
        tasks = self._task._tasks
        task, queue, message, *_ = parcel
        if not self._keeps:
            return _althing.Tracker.of_task(message.id or "", task, [queue], False)
        if tasks.eager:
            return _althing.Tracker.of_local(tasks._connection, queue, message)
        if self._transaction is None:
            return _althing.Tracker.of_sent(tasks._connection, queue, message, receipt.is_new)
        return _althing.Tracker.in_transaction(queue, message, receipt.earlier)

    def _parcel(
        self, args: tuple[object, ...], kwargs: dict[str, object], *, needs_id: bool = False
    ) -> Parcel:
        self._task._signature.bind(*args, **kwargs)
        rules = self._task._rules
        chosen_id = self._template.id
        random_id = uuid.uuid4().hex if needs_id and chosen_id is None else None
        id = random_id or chosen_id

        body = self._body(args, kwargs)
        keep = (id and rules.keep_result) or None
        if keep or rules.version > 1:
            body = _althing.add_extras(body, rules.version, keep, random_id, self._details)
        message = replace(self._template, body=body, id=id)
        return Parcel(self._task.name, self._queue, message, (args, kwargs), chosen_id is not None)

    def _body(self, args: tuple[object, ...], kwargs: dict[str, object]) -> bytes:
        call = {"task": self._task.name, "args": list(args), "kwargs": kwargs}
        return _codec.encode(call).encode()

    def _step(self, args: tuple[object, ...], kwargs: dict[str, object], takes_input: bool) -> Step:
        template = self._template
        if template.id is not None or template.replace or self._transaction is not None:
            raise InvalidInput(
                "a step takes no `id`, `replace` or `transaction` (see `Flow.submit`)"
            )
        message = replace(template, body=self._body(args, kwargs), expires=None)
        version = self._task._rules.version
        call = Call(
            self._task.name,
            self._queue,
            message,
            version,
            takes_input,
            template.expires,
            (args, kwargs),
        )
        return Step(self._task._tasks, call)
