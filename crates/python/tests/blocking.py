"""Lets blocking test cases drive `althing.aio`. Each thread acts as one task on its own loop."""

import asyncio
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

Request = tuple[Callable[[], Any], Future[Any]]


class Blocking:
    """Wraps an object of `althing.aio`, and every such object that it returns."""

    def __init__(self, target: Any) -> None:
        self._target = target

    def __getattr__(self, name: str) -> Any:
        value = _in_task(lambda: getattr(self._target, name))
        if not inspect.isroutine(value):
            return value
        return lambda *args, **kwargs: _in_task(lambda: value(*args, **kwargs))

    def __enter__(self) -> Any:
        return _in_task(self._target.__aenter__)

    def __exit__(self, *exception: object) -> Any:
        return _in_task(lambda: self._target.__aexit__(*exception))

    def __iter__(self) -> "Blocking":
        return self

    def __next__(self) -> Any:
        try:
            return _in_task(lambda: anext(self._target))
        except StopAsyncIteration:
            raise StopIteration from None


class _Task:
    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.requests: asyncio.Queue[Request | None] = asyncio.Queue()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        while True:
            # A lost guard cancels this task, which is the body of its block.
            with suppress(asyncio.CancelledError):
                request = await self.requests.get()
                if request is None:
                    return
                await _answer(*request)
                del request


async def _answer(function: Callable[[], Any], future: Future[Any]) -> None:
    try:
        value = function()
        value = await value if inspect.isawaitable(value) else value
    except BaseException as error:
        future.set_exception(error)
    else:
        is_ours = type(value).__module__.startswith("althing.aio") or inspect.isasyncgen(value)
        future.set_result(Blocking(value) if is_ours else value)


_tasks: dict[threading.Thread, _Task] = {}


def _in_task(function: Callable[[], Any]) -> Any:
    thread = threading.current_thread()
    task = _tasks[thread] = _tasks.get(thread) or _Task()
    future: Future[Any] = Future()
    task.loop.call_soon_threadsafe(task.requests.put_nowait, (function, future))
    return future.result()


def stop_loops() -> None:
    while _tasks:
        _, task = _tasks.popitem()
        task.loop.call_soon_threadsafe(task.requests.put_nowait, None)
        task.thread.join()
