"""Refuses the functions whose call returns before their body has run."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import partial
from typing import Any

from .errors import InvalidInput

_COROUTINE = (
    "an `async def`, so a call does not run it "
    "(pass a plain function that calls `asyncio.run`, or use `althing.aio` for a guard or election)"
)
_GENERATOR = "a generator, so a call does not run it (iterate over it in a plain function)"


def require_plain(function: Callable[..., object]) -> None:
    """Raises `InvalidInput` if `function` is visibly an `async def` or a generator function."""
    refuse_generator(function)
    if _is_kind(function, inspect.iscoroutinefunction):
        raise InvalidInput(f"{function!r} is {_COROUTINE}")


def refuse_generator(function: Callable[..., object]) -> None:
    """Raises `InvalidInput` if `function` is visibly a generator function, plain or async."""
    if _is_kind(function, inspect.isgeneratorfunction, inspect.isasyncgenfunction):
        raise InvalidInput(f"{function!r} is {_GENERATOR}")


def finished[T](result: T) -> T:
    """Returns the result of a call, unless it shows that a wrapper has hidden such a function."""
    if inspect.iscoroutine(result):
        result.close()
        raise InvalidInput(f"`{result.__qualname__}` is {_COROUTINE}")
    # The result of a `contextmanager` function has its generator.
    is_manager = isinstance(result, ContextDecorator | AsyncContextDecorator)
    body = getattr(result, "gen", None) if is_manager else result
    # A generator expression is a value that the finished function has built.
    if (inspect.isgenerator(body) or inspect.isasyncgen(body)) and body.__name__ != "<genexpr>":
        raise InvalidInput(f"`{body.__qualname__}` is {_GENERATOR}")
    return result


def completed[T](result: T) -> T:
    """Returns the result of a holder's function, unless it is work that would run afterwards."""
    if asyncio.isfuture(result) and result.done():
        return result
    if not inspect.isawaitable(result):
        return finished(result)
    if inspect.iscoroutine(result):
        result.close()
    elif asyncio.isfuture(result):
        result.cancel()
    raise InvalidInput(
        f"the function has returned an awaitable `{type(result).__name__}`, so its call does not "
        "run it under the guard (await it in an `async def`, with `althing.aio`)"
    )


def awaitable[T](result: Awaitable[T]) -> Awaitable[T]:
    """Returns the result of a call, unless it shows that the function is no `async def`."""
    if not inspect.isawaitable(result):
        finished(result)
        raise TypeError("the function has run, but returned no awaitable (make it an `async def`)")
    return result


def _is_kind(function: Any, *tests: Callable[[object], bool]) -> bool:
    # `__wrapped__` does not count, because a wrapper can run what it wraps.
    while isinstance(function, partial):
        function = function.func
    callables = [function] if inspect.isfunction(function) else [function, type(function).__call__]
    return any(test(it) for test in tests for it in callables)
