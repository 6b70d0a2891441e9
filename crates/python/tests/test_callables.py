"""A function whose call does not run its body is refused wherever Althing calls one."""

import asyncio
from collections.abc import AsyncIterator, Generator, Iterator
from contextlib import contextmanager, suppress
from functools import partial, wraps
from typing import Any

import pytest

from althing import Client, InvalidInput, Lost, TaskFailed, aio
from support import TIMEOUT


async def coroutine(*_: object) -> str:
    return "ran"


def generator(*_: object) -> Iterator[None]:
    yield


async def async_generator(*_: object) -> AsyncIterator[None]:
    yield


class Handler:
    async def __call__(self, *_: object) -> None:
        pass


class Later:
    def __await__(self) -> Generator[Any, None, str]:
        return coroutine().__await__()


def hidden(function: Any) -> Any:
    return wraps(function)(lambda *args: function(*args))


@pytest.mark.parametrize(
    "function",
    [coroutine, generator, async_generator, partial(coroutine), Handler(), partial(Handler())],
)
def test_the_blocking_api_refuses_it_at_once(althing_client: Client, function: Any) -> None:
    election, pool = althing_client.election("busy"), althing_client.jobs("lazy")
    with election.campaign() as guard:
        takers: list[Any] = [althing_client.elect("busy"), election.run, election.lead]
        for take in [*takers, guard.on_lost, pool.submit, pool.work]:
            with pytest.raises(InvalidInput, match=r"does not run it|has no name"):
                take(function)


@pytest.mark.parametrize(
    "function", [*map(hidden, [coroutine, generator, async_generator]), contextmanager(generator)]
)
def test_a_wrapper_does_not_hide_it(
    althing_client: Client, function: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(globals(), "wrapper", function)
    calls: list[Any] = [althing_client.election("free").run, althing_client.election("free").lead]
    for call in calls:
        with pytest.raises(InvalidInput, match="does not run it"):
            call(function)
    with althing_client.jobs("lazy") as pool, pytest.raises(TaskFailed, match="does not run it"):
        pool.submit(function).result(TIMEOUT)


def test_a_wrapper_that_runs_it_is_accepted(althing_client: Client) -> None:
    election = althing_client.election("free")
    assert election.run(wraps(coroutine)(lambda: asyncio.run(coroutine()))) == "ran"
    assert list(election.run(lambda: (it for it in "ab"))) == ["a", "b"]


def test_aio_awaits_a_coroutine_and_refuses_a_generator(althing_url: str) -> None:
    async def main() -> None:
        client, stopped = await aio.connect(), asyncio.Event()
        functions: list[Any] = [generator, async_generator, hidden(async_generator)]
        for function in functions:
            with pytest.raises(InvalidInput, match="does not run it"):
                await client.elect("free")(function)()

        async def stop() -> None:
            stopped.set()

        guard = await client.lock("lost").hold()
        guard.on_lost(stop)
        await client.close()
        await asyncio.wait_for(stopped.wait(), TIMEOUT)
        with suppress(Lost):
            await guard.release()

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["task", "awaitable", "coroutine", "generator"])
def test_a_leader_cannot_return_its_work(althing_client: Client, kind: str) -> None:
    started: list[bool] = []

    async def work() -> None:
        started.append(True)

    def defer(*_: object) -> Any:
        if kind == "task":
            return asyncio.create_task(work())
        return {"awaitable": Later, "coroutine": work, "generator": generator}[kind]()

    async def forget_await(*_: object) -> Any:
        return defer()

    async def main() -> None:
        blocking, election = althing_client.election("free"), (await aio.connect()).election("free")
        calls: list[Any] = [blocking.run, blocking.lead]
        for call in calls:
            with pytest.raises(InvalidInput):
                call(defer)
        calls = [election.run, election.lead]
        for call in calls:
            with pytest.raises(InvalidInput):
                await call(forget_await)

    asyncio.run(main())
    assert not started
