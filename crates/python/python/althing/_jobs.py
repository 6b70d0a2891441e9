"""Jobs as a `concurrent.futures.Executor`."""

import asyncio
import sys
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Sized
from concurrent.futures import Executor, Future
from contextlib import AbstractContextManager
from itertools import repeat
from types import TracebackType
from typing import Any, Literal, Self, cast

from . import _althing
from ._base import Session
from ._carrier import Carrier, Function, Request, Settings
from ._extras import require
from ._functions import Functions
from ._futures import Bar, CallFuture, cancel_all, in_order
from ._json_calls import JsonCalls
from ._pool.machines import INTERPRETER, Machines, address
from ._run import OnError, Run
from ._tenure import Tenure
from ._worker import Worker
from .errors import Error, InvalidInput
from .records import Duration

Serializer = Literal["json", "pickle"]

# Iterating over these runs no code that could change a value between two calls.
_PASSIVE = (list, tuple, range, repeat)
# What `n_jobs=-1` means if other machines work. They come and go, and joblib asks once.
_JOBLIB_JOBS = 128


class Jobs(Executor):
    """An executor whose calls run on this machine and on every worker of its name.

    A call runs again if its worker dies, and has exactly one result. One executor at a time submits
    under a name. The program does not exit before its calls have their results.
    """

    def __init__(
        self,
        session: Session,
        name: str,
        slots: int | None,
        lease: Duration,
        serializer: Serializer = "json",
        machines: Machines | None = None,
        resume: bool = False,
        initializer: Function | None = None,
        initargs: Iterable[Any] = (),
    ) -> None:
        if serializer not in ("json", "pickle"):
            raise InvalidInput(f'{serializer!r} is no serializer (write "json" or "pickle")')
        if not isinstance(machines, Machines | None):
            raise TypeError('`machines` is no `Machines` (write `althing.Machines(["HOST"])`)')
        if initializer is not None and not callable(initializer):
            raise TypeError("`initializer` is no function (pass its arguments as `initargs`)")
        is_pickled = serializer == "pickle"
        start = None if initializer is None else (initializer, tuple(initargs))
        self.name = name
        self._session = session
        self._settings = Settings(
            name, slots, lease, is_pickled, machines or Machines(), resume, start
        )
        self._slots = _althing.cores() if slots is None else slots
        self._functions = Functions()
        self._starting = threading.RLock()
        self._run: Run | None = None
        self._is_in_block = False
        self._is_shut_down = False
        if is_pickled:
            require("cloudpickle", '`serializer="pickle"`')
        if machines:
            self._require_pickle("`machines`")
        if start:
            self._require_pickle("`initializer`")

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Adds a call. If it fails, its future has `TaskFailed`, or with pickle its own exception.

        With pickle, a future among the arguments stands for its result.

        Raises:
            Busy: Another executor submits under this name.
            InvalidInput: With JSON, the function has no name or the arguments are too large.
            TypeError: The arguments would not arrive equal.
        """
        return self._submit(Request(fn, args, kwargs))

    def map[T](
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        progress: bool = False,
    ) -> Iterator[T]:
        """Returns the results in order. An early end cancels the calls that have not started.

        Args:
            fn: The function.
            iterables: One for each of its arguments.
            timeout: The seconds from now after which a missing result raises `TimeoutError`.
            chunksize: It has no effect, because workers take short calls in batches.
            buffersize: The most calls that are submitted ahead of the results that are read.
            progress: Shows a bar in a terminal or a notebook. It needs tqdm.
        """
        if buffersize is not None and buffersize < 1:
            raise InvalidInput("`buffersize` must be at least 1")
        is_fixed = not buffersize and all(type(it) in _PASSIVE for it in iterables)
        submissions = self._submit_each(fn, zip(*iterables, strict=False), {} if is_fixed else None)
        if progress:
            total = min((len(it) for it in iterables if isinstance(it, Sized)), default=None)
            submissions = Bar(self.name, total).follow(submissions)
        return in_order(submissions, timeout, buffersize)

    def cancel(self, *futures: Future[Any]) -> None:
        """Cancels these calls. With pickle, it also ends the processes of those that run."""
        if not all(isinstance(it, CallFuture) for it in futures):
            raise TypeError("`cancel` takes futures of `submit` (write `pool.cancel(*futures)`)")
        cancel_all(cast(tuple[CallFuture, ...], futures), ends_running=True)

    def cancel_all(self) -> None:
        """Like `cancel`, for all calls without a result. The executor takes further calls."""
        if self._run:
            self._run.cancel(ends_running=True)

    def scatter[T](self, value: T) -> Future[T]:
        """Pickles a large value once. Its future is an argument that costs `submit` no time."""
        self._require_pickle("`scatter`")
        from ._pool.calls import PickledCalls

        future = CallFuture()
        future._finish(cast(PickledCalls, self._open_run().carrier).scatter(value))
        return future

    def joblib(self, n_jobs: int = -1) -> AbstractContextManager[object]:
        """Returns a `with` block in which joblib and scikit-learn run their calls here.

        joblib keeps twice `n_jobs` batches submitted. -1 is the number of slots, or 128 if the
        executor has other machines.
        """
        self._require_pickle("`joblib`")
        config = require("joblib", "`joblib`").parallel_config
        from ._pool.joblib import Backend

        is_local = self._slots and self._settings.machines == Machines()
        backend = Backend(
            self._submit, self._slots if is_local else _JOBLIB_JOBS, self._settings.resumes
        )
        return cast(AbstractContextManager[object], config(backend=backend, n_jobs=n_jobs))

    def work(self, *functions: Function) -> None:
        """Runs the calls of these functions for all executors of this name, until an exception.

        Ctrl-C or closing the client ends it, and hands the running calls back. It returns if
        an operator drains it. With pickle, it takes no functions and runs whatever is sent.
        """
        if self._settings.is_pickled:
            if functions or self._slots < 1:
                raise InvalidInput("a worker with pickle takes no function, and needs a slot")
            host = _althing.Host(INTERPRETER, self._slots)
            host.visit(self._session.connection, self.name, address()).wait()
            return
        if not functions or self._slots < 1:
            raise InvalidInput("a worker needs at least one function and one slot")
        for function in functions:
            self._functions.add(function)
        # Unlike a `SimpleQueue`, an event lets other greenlets run.
        errors: list[Error] = []
        has_ended = threading.Event()

        def fail(error: Error) -> None:
            errors.append(error)
            has_ended.set()

        job = _althing.Job(self._session.connection, self.name)
        worker = Worker(job, self._functions, self._slots, fail, has_ended.set)
        try:
            has_ended.wait()
            if errors:
                raise errors[0]
        finally:
            worker.stop()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Ends the submission. The job is deleted when all calls have a result.

        `cancel_futures` cancels the calls that have not started. With JSON, all calls without a
        result raise `CancelledError`.
        """
        self._shut_down(sys.exception() is not None, wait, cancel_futures)

    def __enter__(self) -> Self:
        self._is_in_block = True
        return self

    def __exit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        # An interrupt does not wait for the remaining calls.
        if self._run and not isinstance(error, Exception | None):
            self._run.abort()
        self._shut_down(error is not None, wait=True, cancels=False)

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self.__exit__, kind, error, traceback)

    def __reduce__(self) -> str:
        raise TypeError("an executor cannot travel with a call (submit only from its own process)")

    def _shut_down(self, is_failing: bool, wait: bool, cancels: bool) -> None:
        with self._starting:
            self._is_shut_down = True
        if not (run := self._run):
            return
        if cancels and not self._settings.is_pickled:
            run.abort()
        run.close(keeps_job=is_failing or cancels)
        if cancels and self._settings.is_pickled:
            run.cancel()
        if wait:
            run.join()

    def _submit_each(
        self, function: Function, rows: Iterable[tuple[Any, ...]], batch: dict[object, Any] | None
    ) -> Iterator[CallFuture]:
        for position, args in enumerate(rows):
            yield self._submit(Request(function, args, {}, batch, position))

    def _submit(self, request: Request) -> CallFuture:
        while not (future := self._open_run().submit(request)):
            pass
        return future

    def _open_run(self) -> Run:
        with self._starting:
            if self._is_shut_down:
                raise RuntimeError("cannot submit after shutdown")
            if not self._run or self._run.is_closed:
                self._run = Run(self._session, self._settings, self._carrier)
                weakref.finalize(self, self._run.close).atexit = False
            self._run.is_in_block = self._is_in_block
            return self._run

    def _carrier(self, tenure: Tenure, on_error: OnError) -> Carrier:
        if not self._settings.is_pickled:
            return JsonCalls(self._functions, self._slots, tenure, on_error)
        from ._pool.calls import PickledCalls

        return PickledCalls(self._session, self._settings, tenure)

    def _require_pickle(self, feature: str) -> None:
        if not self._settings.is_pickled:
            raise InvalidInput(f'{feature} needs an executor with `serializer="pickle"`')
