"""Declares the tasks of an application, and their rules."""

import inspect
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import update_wrapper
from typing import Any, Generic, ParamSpec, TypedDict, TypeVar, Unpack, overload

from .. import _althing
from .._base import Consuming, LazySession
from .._callables import refuse_generator
from .._names import module_of
from .._queue import Queue
from .._url import DatabaseUrl
from ..errors import InvalidInput
from ..records import Duration, Message, Policy
from . import Sender
from ._local import declared, run_all
from ._results import Submitted, seconds

P = ParamSpec("P")
T = TypeVar("T")
Exceptions = type[BaseException] | tuple[type[BaseException], ...]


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
    """

    eager = False
    """Whether a send runs its task at once, in this process. Set it on one object or the class."""
    _test_url: str | None = None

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
    ) -> None:
        self.name = queue
        self._url = url
        self._settings = Consuming(lease, attempts, backoff, True, time_limit, None, retention)
        self._other_queues = [other_queues] if isinstance(other_queues, str) else [*other_queues]
        for name in self.queues:
            self._check(name, time_limit, backoff)
        self._by_name: dict[str, Task[..., Any]] = {}
        self._session = LazySession()
        self._queues: dict[str, Queue] = {}
        declared[self] = None

    @overload
    def task(self, function: Callable[P, T], /) -> "Task[P, T]": ...

    @overload
    def task(
        self, /, **settings: "Unpack[_Settings]"
    ) -> "Callable[[Callable[P, T]], Task[P, T]]": ...

    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        attempts: int | None = None,
        time_limit: Duration | None = None,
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
        attempts = self._settings.attempts if attempts is None else attempts
        if attempts < 1:
            raise InvalidInput("a task needs at least one attempt")
        if not 1 <= version < 2**32:
            raise InvalidInput("the version of a task is a number from 1")
        # This refuses a list, and anything else that `except` does not take.
        issubclass(type(None), retry_on)
        self._check(queue or self.name, time_limit, backoff)
        if queue is not None:
            self._other_queues.append(queue)
        schedule = None if cron is None else (cron, zone, overlap)
        policy = Policy(attempts, backoff, time_limit)
        rules = _Rules(policy, retry_on, queue, expires, seconds(keep_result), version, schedule)

        def register(function: Callable[P, T]) -> Task[P, T]:
            task = Task(self, function, name or _name(function), rules)
            known = self._by_name.get(task.name)
            # A module can be imported twice, as a script and by its name.
            if known and _place(known._function) != _place(function):
                raise InvalidInput(f"two tasks have the name `{task.name}` (pass `name=` to one)")
            self._by_name[task.name] = task
            return task

        return register if function is None else register(function)

    def flow(self, id: str) -> Submitted:
        """Follows the latest flow that was submitted with this ID, also in another process."""
        return Submitted._of(self, _althing.Tracker.of_flow(id), keeps_result=True)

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
        return queue

    @property
    def _connection(self) -> _althing.Connection:
        return self.queue._session.connection

    def _run_eagerly(self, parcels: Sequence[tuple[str, Message]]) -> None:
        run_all(self, parcels)

    def _check(
        self, queue: str, time_limit: Duration | None, backoff: tuple[Duration, Duration] | None
    ) -> None:
        """Refuses an invalid name or setting at the import, and not at the first send."""
        backoff = self._settings.backoff if backoff is None else backoff
        settings = self._settings._replace(time_limit=time_limit, backoff=backoff)
        _althing.Queue(_althing.Connection("mem:"), queue, "default", settings)


class _Settings(TypedDict, total=False):
    name: str | None
    attempts: int | None
    time_limit: Duration | None
    backoff: tuple[Duration, Duration] | None
    retry_on: Exceptions
    expires: Duration | None
    queue: str | None
    keep_result: Duration | None
    version: int
    cron: str | None
    zone: str
    overlap: bool


@dataclass(frozen=True)
class _Rules:
    policy: Policy
    retry_on: Exceptions
    queue: str | None
    expires: Duration | None
    keep_result: float | None
    version: int
    schedule: tuple[str, str, bool] | None


class Task(Sender[P], Generic[P, T]):
    """A function that workers run. Calling it runs it here, as before."""

    def __init__(self, tasks: Tasks, function: Callable[P, T], name: str, rules: _Rules) -> None:
        refuse_generator(function)
        # The attributes of a wrapped task must not replace those of this one.
        update_wrapper(self, function, updated=())
        super().__init__(self, Message(b"", expires=rules.expires), None)
        self.name = name
        self._tasks = tasks
        self._function = function
        self._signature = inspect.signature(function, follow_wrapped=False)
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
    ) -> Sender[P]:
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
        return f"<Task {self.name!r} of {self._tasks.name!r}>"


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
