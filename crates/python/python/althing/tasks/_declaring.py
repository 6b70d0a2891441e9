"""Declares the tasks of an application, and their rules."""

import inspect
import os
from annotationlib import Format
from collections.abc import Callable, Mapping, Sequence
from functools import update_wrapper
from typing import Any, ClassVar, Unpack, overload

from .. import _althing
from .._base import Consuming, LazySession
from .._callables import refuse_generator
from .._names import module_of
from .._queue import Queue
from .._url import DatabaseUrl
from ..errors import InvalidInput
from ..records import Duration, Message
from . import Sender
from ._local import declared, run_all, withdraw
from ._results import Submitted
from ._rules import Exceptions, Rules, Settings, check_queue


class Tasks:
    """The tasks of one queue. It connects at the first send, so a module can create it.

    Args:
        queue: The queue's name.
        url: The engine. The default is that of `althing.connect`.
        attempts: The number of attempts after which a task is dead, unless it has its own.
        time_limit: The time after which an attempt has failed, unless the task has its own.
        backoff: The delay before the second attempt, and the limit up to which it doubles.
        lease: How long the tasks of a crashed worker wait before they start elsewhere.
        retention: How long the ID of a done task drops duplicates, by default one day. With 0,
            the ID is free again when its task is done.
        other_queues: Further queues, which `Task.options` can choose.
        shared: Whether it also has the tasks that libraries declare with `shared_task`.
    """

    eager = False
    """Whether a send runs its task at once, in this process. Set it on one object or the class."""
    _test_url: str | None = None
    _owner_of_shared: "ClassVar[Tasks | None]" = None

    def __init__(
        self,
        queue: str,
        url: str | DatabaseUrl | None = None,
        *,
        attempts: int = 5,
        time_limit: Duration | None = None,
        backoff: tuple[Duration, Duration] = (1, 300),
        lease: Duration = 30,
        retention: Duration | None = None,
        other_queues: Sequence[str] = (),
        shared: bool = False,
    ) -> None:
        self.name = queue
        self._url = url
        self._settings = Consuming(lease, attempts, backoff, True, time_limit, None, retention)
        self._other_queues = [other_queues] if isinstance(other_queues, str) else [*other_queues]
        for name in self.queues:
            check_queue(name, self._settings)
        self._by_name: dict[str, Task[..., Any]] = {}
        self._session = LazySession()
        self._queues: dict[str, Queue] = {}
        declared[self] = None
        if shared:
            self._adopt_shared()

    @overload
    def task[**P, T](self, function: Callable[P, T], /) -> "Task[P, T]": ...

    @overload
    def task[**P, T](
        self, /, **settings: Unpack[Settings]
    ) -> "Callable[[Callable[P, T]], Task[P, T]]": ...

    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        attempts: int | None = None,
        time_limit: Duration | None = None,
        soft_time_limit: Duration | None = None,
        backoff: tuple[Duration, Duration] | None = None,
        retry_on: Exceptions = BaseException,
        expires: Duration | None = None,
        queue: str | None = None,
        keep_result: Duration | None = None,
        version: int = 1,
        cron: str | None = None,
        zone: str = "UTC",
        overlap: bool = False,
    ) -> Any:
        """Makes a plain function or an `async def` a task.

        Args:
            function: The function, if the decorator has no arguments.
            name: What workers know it by. The default is `MODULE.FUNCTION`.
            attempts: See `Tasks`.
            time_limit: See `Tasks`.
            soft_time_limit: When it gets `SoftTimeLimitExceeded`, which it may catch.
            backoff: See `Tasks`.
            retry_on: The exceptions after which it runs again. Any other makes it dead at once.
            expires: The time from sending after which no attempt starts.
            queue: Its queue, instead of that of `Tasks`.
            keep_result: How long the engine keeps the state and the result of `submit`, after the
                task has ended. By default it has neither.
            version: A call waits for a worker whose task has at least this version.
            cron: The workers send it without arguments at each tick of this expression.
            zone: The time zone of `cron`.
            overlap: Whether every tick is sent, also while the one before it is unfinished.
        """
        settings = Settings(
            attempts=attempts,
            time_limit=time_limit,
            soft_time_limit=soft_time_limit,
            backoff=backoff,
            retry_on=retry_on,
            expires=expires,
            queue=queue,
            keep_result=keep_result,
            version=version,
            cron=cron,
            zone=zone,
            overlap=overlap,
        )
        rules = Rules.of(settings)
        self._admit(rules)

        def register[**P, T](function: Callable[P, T]) -> Task[P, T]:
            return self._add(Task(self, function, name or _name(function), rules))

        return register if function is None else register(function)

    def submitted(self, id: str) -> Submitted | None:
        """Follows the task or the flow that has a record with this ID, whatever its name.

        Returns `None` if there is no such record yet. `submitted` of a task can wait for one.
        """
        names = [it.task for it in _althing.find_records(self._connection, id).wait()]
        if len(names) > 1:
            hint = "call `submitted` of the task, or `flow`"
            raise InvalidInput(f"several tasks or flows have the ID `{id}` ({hint})")
        return Submitted(self, id, names[0], self.queues, True) if names else None

    def flow(self, id: str) -> Submitted:
        """Follows the latest flow that was submitted with this ID, also in another process."""
        return Submitted._of(self, _althing.Tracker.of_flow(id), True, self.queues)

    @property
    def queue(self) -> Queue:
        """The queue, to count, cancel or replay tasks, or to send many with `put_all`."""
        return self._open(self.name)

    @property
    def queues(self) -> list[str]:
        """The names of all its queues."""
        return list(dict.fromkeys([self.name, *self._other_queues]))

    def _open(self, name: str) -> Queue:
        url = "mem:althing-eager" if self.eager else self._test_url or self._url
        session = self._session.open(url)
        queue = self._queues.get(name)
        if queue is None or queue._session is not session:
            queue = self._queues[name] = Queue(session, name, "default", self._settings)
            if self.eager:
                # No send creates it, and `cancel` needs it.
                queue.create()
        return queue

    @property
    def _connection(self) -> _althing.Connection:
        return self.queue._session.connection

    def _run_eagerly(self, parcels: Sequence[tuple[str, Message]]) -> None:
        run_all(self, parcels)

    def _withdraw_eager(self, id: str) -> bool:
        return self.eager and withdraw(id)

    @property
    def _is_local(self) -> bool:
        """Whether its tasks run in their sender."""
        return self.eager or self._test_url is not None

    def _admit(self, rules: Rules) -> None:
        rules.check_within(self.name, self._settings)
        if rules.queue is not None:
            self._other_queues.append(rules.queue)

    def _add[**P, T](self, task: "Task[P, T]") -> "Task[P, T]":
        known = self._by_name.get(task.name)
        # A module can be imported twice, as a script and by its name.
        if known and _place(known._function) != _place(task._function):
            raise InvalidInput(f"two tasks have the name `{task.name}` (pass `name=` to one)")
        self._by_name[task.name] = task
        task._owner = self
        return task

    def _adopt_shared(self) -> None:
        earlier = Tasks._owner_of_shared
        if earlier and earlier.name != self.name:
            hint = "write `shared=True` only once"
            raise InvalidInput(f"the queue `{earlier.name}` has the shared tasks already ({hint})")

        Tasks._owner_of_shared = self
        for task in _shared:
            self._admit(task._rules)
            self._add(task)


@overload
def shared_task[**P, T](function: Callable[P, T], /) -> "Task[P, T]": ...


@overload
def shared_task[**P, T](
    **settings: Unpack[Settings],
) -> "Callable[[Callable[P, T]], Task[P, T]]": ...


def shared_task(function: Callable[..., Any] | None = None, /, **settings: Unpack[Settings]) -> Any:
    """Like `Tasks.task`, for a library. The task belongs to the `Tasks` with `shared=True`."""
    rules = Rules.of(settings)

    def register[**P, T](function: Callable[P, T]) -> Task[P, T]:
        task = Task(None, function, settings.get("name") or _name(function), rules)
        if owner := Tasks._owner_of_shared:
            owner._admit(rules)
            owner._add(task)
        _shared.append(task)
        return task

    return register if function is None else register(function)


_shared: "list[Task[..., Any]]" = []


class Task[**P, T](Sender[P, T]):
    """A function that workers run. Calling it runs it here, as before."""

    def __init__(
        self, tasks: Tasks | None, function: Callable[P, T], name: str, rules: Rules
    ) -> None:
        refuse_generator(function)
        # The attributes of a wrapped task must not replace those of this one.
        update_wrapper(self, function, updated=())
        super().__init__(self, Message(b"", expires=rules.expires), None)
        self.name = name
        self._owner = tasks
        self._function = function
        self._signature = _signature_of(function)
        self._rules = rules
        self._is_async = inspect.iscoroutinefunction(function)
        if rules.schedule:
            self._signature.bind()

    @property
    def schedule_name(self) -> str:
        """The name by which a client pauses, resumes or triggers the ticks of `cron`."""
        return f"{self._tasks.name}.{self.name}"

    def options(
        self,
        *,
        delay: Duration = 0,
        expires: Duration | None = None,
        replace: str | None = None,
        max_delay: Duration | None = None,
        key: str | None = None,
        id: str | None = None,
        queue: str | None = None,
        headers: Mapping[str, str] | None = None,
        transaction: object = None,
    ) -> Sender[P, T]:
        """Returns a sender of this task.

        Args:
            delay: The time from sending until the task can start.
            expires: The time from sending after which no attempt starts.
            replace: A subject, such as `page-7`. The waiting calls of this task with that subject
                are deleted. With a delay, that debounces.
            max_delay: With `replace`, the time from the first call of a burst until one can start.
            key: Tasks with the same key run one at a time, in order.
            id: A second task with this ID is dropped. `Queue.cancel` takes it.
            queue: One of `Tasks.queues`.
            headers: Texts for the task and its hooks.
            transaction: A connection for `althing.outbox`. The task is sent only if its open
                transaction commits.
        """
        if replace is not None:
            if key is not None or not isinstance(replace, str):
                raise InvalidInput("`replace` takes a text, in place of `key`")
            key = f"{self.name}:{replace}"
        if queue is not None and queue not in self._tasks.queues:
            hint = "add it to `other_queues` of `Tasks`"
            raise InvalidInput(f"no worker takes `{self.name}` from the queue `{queue}` ({hint})")
        expires = self._rules.expires if expires is None else expires
        replaces = replace is not None
        template = Message(b"", id, key, dict(headers or {}), delay, expires, replaces, max_delay)
        return Sender(self, template, transaction, queue)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Runs the function in this process."""
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<Task {self.name!r} of {self._owner and self._owner.name!r}>"

    @property
    def _tasks(self) -> Tasks:
        if self._owner is None:
            hint = 'import a module of the application that has `Tasks("QUEUE", shared=True)`'
            raise InvalidInput(f"the shared task `{self.name}` has no queue ({hint})")
        return self._owner


def _signature_of(function: Callable[..., object]) -> inspect.Signature:
    # An annotation can name what only the type checker imports.
    return inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF)


def _name(function: Callable[..., object]) -> str:
    name: str = getattr(function, "__qualname__", "<>")
    module = module_of(function)
    if "<" in name + module or inspect.ismethod(function):
        raise InvalidInput(
            f"{function!r} has no name for workers (define it in a module, or pass `name=`)"
        )
    return f"{module}.{name}"


def _place(function: Callable[..., object]) -> object:
    code = getattr(inspect.unwrap(function), "__code__", None)
    return (os.path.abspath(code.co_filename), code.co_firstlineno) if code else function
