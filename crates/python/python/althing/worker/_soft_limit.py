"""Raises `SoftTimeLimitExceeded` in an `async def`, where asyncio can only cancel."""

import asyncio
import types
from collections.abc import Callable, Coroutine, Generator
from typing import Any

from ..tasks import SoftTimeLimitExceeded


async def within_soft_limit(body: Coroutine[Any, Any, object], seconds: float) -> object:
    task = asyncio.current_task()
    assert task
    is_due = False

    def expire() -> None:
        nonlocal is_due
        is_due = True
        task.cancel()

    def convert(error: BaseException) -> BaseException:
        nonlocal is_due
        if not (is_due and isinstance(error, asyncio.CancelledError)):
            return error
        is_due = False
        # Another cancellation takes precedence.
        return error if task.uncancel() else SoftTimeLimitExceeded()

    timer = task.get_loop().call_later(seconds, expire)
    try:
        return await _converting(body, convert)
    finally:
        timer.cancel()


@types.coroutine
def _converting(
    body: Coroutine[Any, Any, object], convert: Callable[[BaseException], BaseException]
) -> Generator[Any, None, object]:
    """Like `await body`, but converts each exception that asyncio throws into it."""
    thrown: BaseException | None = None
    while True:
        try:
            future = body.send(None) if thrown is None else body.throw(thrown)
        except StopIteration as end:
            return end.value

        thrown = None
        try:
            yield future
        except BaseException as error:
            thrown = convert(error)
