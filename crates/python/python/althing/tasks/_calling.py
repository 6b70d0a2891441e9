"""Calls a task within its hooks, and passes its outcome on. Workers and tests share it."""

import asyncio
import inspect
import itertools
import time
import traceback
from collections.abc import Coroutine, Mapping
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, nullcontext
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from .. import _althing, _exact_json
from .._base import QueueBase, describe, printable
from .._callables import finished
from ..errors import Error, ServerError, Unknown, Unreachable
from . import _hooks, _sequel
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
        self._sequel: _sequel.Sequel | None = self.attempt._sequel
        self._start = time.monotonic()
        self._within_hooks = copy_context()
        """The next stage of a flow inherits its trace."""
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
                with self.interruptible():
                    result = attempt._task(*attempt.args, **attempt.kwargs)
                # A plain decorator can hide an `async def`.
                if inspect.iscoroutine(result):
                    return self._await(hooks.pop_all(), result)
                attempt.result = finished(result)
                self._within_hooks = copy_context()
        except BaseException as error:
            self.error = error
        self._pass_on()
        return None

    def interruptible(self) -> AbstractContextManager[None]:
        """Surrounds the function of a plain task."""
        return nullcontext()

    def cancellable(self) -> AbstractContextManager[None]:
        """Surrounds the function of an `async def`."""
        return nullcontext()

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
            self._keep_step_result()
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
            native.reject(printable(str(error)) or "refused", None)
        elif attempt.is_final(error):
            native.reject(describe(error), _traceback(error))
        else:
            delay = error.delay if isinstance(error, Retry) else None
            native.retry(describe(error), delay, _traceback(error))

    async def _await(self, hooks: ExitStack, body: Coroutine[Any, Any, object] | None) -> None:
        attempt = self.attempt
        try:
            async with AsyncExitStack() as stack:
                stack.enter_context(hooks)
                if body is None:
                    _hooks.attempts.enter(hooks, attempt)
                    body = attempt._task(*attempt.args, **attempt.kwargs)
                stack.callback(body.close)
                await _hooks.async_attempts.enter_async(stack, attempt)
                with self.cancellable():
                    attempt.result = await body
                self._within_hooks = copy_context()
        except BaseException as error:
            self.error = error
        if self._sequel:
            await asyncio.to_thread(self._pass_on)

    def _keep_step_result(self) -> None:
        attempt = self.attempt
        if attempt._operation == "do" and isinstance(attempt._attempt, _althing.Attempt):
            try:
                attempt._attempt.set_result(_exact_json.encode(attempt.result))
            except Exception as error:
                # The coordinator fails the step if another needs its result.
                log.warning("the result of `%s` is no plain JSON: %s", attempt.task, error)

    def _pass_on(self) -> None:
        """It follows the hooks, because one can commit the task's work, or fail it."""
        if self._sequel and self.error is None and self.attempt._choice in (None, "done"):
            try:
                self._within_hooks.run(self._pass_result, self._sequel)
            except Exception as error:
                self.error = error
                if self.attempt.held:
                    # Another attempt would repeat the work, and fail in the same way.
                    self.attempt.reject(f"cannot pass the result on: {describe(error)}")
        self._pass_failure()

    def _pass_result(self, sequel: _sequel.Sequel) -> None:
        attempt = self.attempt
        for count in itertools.count():
            try:
                return _sequel.advance(attempt._task._tasks, sequel, attempt.result)
            except (Unreachable, Unknown, ServerError) as error:
                if not attempt.held:
                    raise Retry(f"cannot pass the result on: {error}") from error
                if count % 30 == 0:
                    log.warning("the result of `%s` waits for the engine: %s", attempt.task, error)
                time.sleep(1)

    def _pass_failure(self) -> None:
        attempt = self.attempt
        error = self.error
        if self._sequel and (
            attempt._choice == "dead" if error is None else attempt.is_final(error)
        ):
            reason = attempt._reason if error is None else describe(error)
            detail = "" if error is None else _traceback(error)
            try:
                _sequel.fail(
                    attempt._task._tasks, self._sequel, f"`{attempt.task}`: {reason}", detail
                )
            except Error as unstored:
                log.warning("cannot store the failure of `%s`: %s", attempt.task, unstored)


def _traceback(error: BaseException) -> str:
    return printable("".join(traceback.format_exception(error)))
