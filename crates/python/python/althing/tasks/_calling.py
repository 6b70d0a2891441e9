"""Calls a task within its hooks, and passes its outcome on. Workers and tests share it."""

import inspect
import time
import traceback
from collections.abc import Awaitable, Coroutine, Mapping
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, nullcontext
from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Any

from .. import _althing, _codec, _exact_json
from .._base import QueueBase, describe, printable
from .._callables import finished
from . import _deaths, _hooks
from ._attempt import Attempt, Interrupted, Refused, Retry, log, running

if TYPE_CHECKING:
    from ._declaring import Task
    from ._local import LocalAttempt


class Invocation:
    """One attempt, from its start to its outcome. All its methods run in one context."""

    def __init__(
        self,
        native: "_althing.Attempt | LocalAttempt",
        tasks: "Mapping[str, Task[..., Any]]",
        queue: QueueBase,
    ) -> None:
        self.attempt = Attempt(native, tasks, queue)
        self._start = time.monotonic()
        self._failure_context: Context | None = None
        """That within the hooks, which has the attempt's trace."""
        self.error: BaseException | None = None

    def call(self) -> Coroutine[Any, Any, None] | None:
        """Runs a plain task, or returns what runs an `async def`. Neither raises an exception."""
        attempt = self.attempt
        running.set(attempt)
        log.info("`%s` %s starts attempt %d", attempt.task, attempt.id, attempt.attempt)
        if attempt._task._is_async:
            return self._await(ExitStack(), None)
        try:
            with ExitStack() as hooks:
                _hooks.attempts.enter(hooks, attempt)
                try:
                    with self.interruptible():
                        result = attempt._task(*attempt.args, **attempt.kwargs)
                except BaseException:
                    self._failure_context = copy_context()
                    raise
                # A plain decorator can hide an `async def`.
                if inspect.iscoroutine(result):
                    return self._await(hooks.pop_all(), result)
                attempt.result = finished(result)
        except BaseException as error:
            self.error = error
        return None

    def interruptible(self) -> AbstractContextManager[None]:
        """Surrounds the function of a plain task."""
        return nullcontext()

    def cancellable(self) -> AbstractContextManager[None]:
        """Surrounds the function of an `async def`."""
        return nullcontext()

    def with_soft_limit(self, body: Coroutine[Any, Any, object]) -> Awaitable[object]:
        """Wraps the call of an `async def`."""
        return body

    def report(self, leaves_success: bool = False) -> None:
        """Logs the outcome. Reports it, unless the task has chosen one or the caller does that."""
        attempt = self.attempt
        native = attempt._attempt
        error = self.error
        names = {"althing": (attempt.task, attempt.id, native.number)}
        if error is None:
            seconds = time.monotonic() - self._start
            log.info(
                "`%s` %s has returned after %.3f s", attempt.task, attempt.id, seconds, extra=names
            )
            if native.takes_result:
                self._keep_result()
        elif isinstance(error, Refused):
            log.info("`%s` %s has refused: %s", attempt.task, attempt.id, error, extra=names)
        elif not isinstance(error, Interrupted | Retry) or attempt.is_final(error):
            log.error(
                "`%s` has failed in attempt %d",
                attempt.task,
                native.number,
                exc_info=error,
                extra=names,
            )
        if (error is None and leaves_success) or not native.is_open:
            return
        if error is None:
            native.done()
        elif isinstance(error, Refused):
            self._reject(printable(str(error)) or "refused", error, None)
        # After `done`, the work must not be repeated.
        elif attempt.is_final(error) or attempt._choice == "done":
            self._reject(describe(error), error, _traceback(error))
        else:
            delay = error.delay if isinstance(error, Retry) else None
            native.retry(describe(error), delay, _traceback(error), _class_of(error))

    async def _await(self, hooks: ExitStack, body: Coroutine[Any, Any, object] | None) -> None:
        attempt = self.attempt
        attempt._is_on_loop = True
        try:
            async with AsyncExitStack() as stack:
                stack.enter_context(hooks)
                if body is None:
                    _hooks.attempts.enter(hooks, attempt)
                    body = attempt._task(*attempt.args, **attempt.kwargs)
                stack.callback(body.close)
                await _hooks.async_attempts.enter_async(stack, attempt)
                try:
                    with self.cancellable():
                        attempt.result = await self.with_soft_limit(body)
                except BaseException:
                    self._failure_context = copy_context()
                    raise
        except BaseException as error:
            self.error = error

    def _reject(self, reason: str, error: BaseException, trace: str | None) -> None:
        attempt = self.attempt
        if not attempt._operation:
            context = self._failure_context or copy_context()
            _deaths.remember(attempt.queue, attempt.id, error, context)
        attempt._attempt.reject(reason, trace, _class_of(error))

    def _keep_result(self) -> None:
        """It follows the hooks, because one can commit the task's work, or fail it."""
        attempt = self.attempt
        native = attempt._attempt
        if not native.is_open:
            return
        try:
            if not attempt._operation:
                native.set_result(_codec.encode(attempt.result))
            elif attempt._operation == "do" and isinstance(native, _althing.Attempt):
                native.set_plain_result(_exact_json.encode(attempt.result))
        except Exception as error:
            if attempt._operation:
                # The coordinator fails the step if another needs its result.
                log.warning("the result of `%s` is no plain JSON: %s", attempt.task, error)
                return
            # Another attempt would repeat the work, and fail in the same way.
            self.error = error
            self._reject(f"cannot pass the result on: {describe(error)}", error, _traceback(error))


def _class_of(error: BaseException) -> str:
    return f"{type(error).__module__}.{type(error).__qualname__}"


def _traceback(error: BaseException) -> str:
    return printable("".join(traceback.format_exception(error)))
