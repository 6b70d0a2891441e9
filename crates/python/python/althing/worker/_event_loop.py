"""The thread on which all `async def` tasks and hooks of a process run."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import AsyncExitStack, contextmanager, suppress

from ..tasks._hooks import Hooks


class EventLoop:
    """It starts at its first use."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._starting = threading.Lock()

    def get(self) -> asyncio.AbstractEventLoop:
        with self._starting:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=_run, args=[self._loop], name="tasks", daemon=True).start()
        return self._loop

    @contextmanager
    def within(self, hooks: Hooks) -> Iterator[None]:
        """Enters and leaves the hooks in one task of asyncio, as a task group requires."""
        if not hooks.active():
            yield
            return

        entered: Future[None] = Future()
        left: Future[None] = Future()

        async def hold() -> None:
            async with AsyncExitStack() as stack:
                await hooks.enter_async(stack)
                entered.set_result(None)
                await asyncio.wrap_future(left)

        holding = asyncio.run_coroutine_threadsafe(hold(), self.get())
        try:
            if holding in wait([entered, holding], return_when=FIRST_COMPLETED).done:
                holding.result()
            yield
        finally:
            if not left.cancelled():
                left.set_result(None)
        holding.result()


def _run(loop: asyncio.AbstractEventLoop) -> None:
    while True:
        # asyncio passes these on from any task, after it has failed that task.
        with suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()
