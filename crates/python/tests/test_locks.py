"""The conformance cases of locks, on each engine and in both APIs."""

import asyncio
import os
import signal
import threading
import time
from collections.abc import Callable
from datetime import timedelta

import pytest

import althing
from althing import Client, aio
from support import TIMEOUT, across_processes, eventually, in_thread, line, script

HOLDERS = {
    "sync": """
        try:
            with althing.connect(url).lock(name, lease=2) as held:
                print(held.token)
                print(held.lost())
        except althing.Lost:
            print("lost")
        """,
    "aio": """
        async def main():
            async with (await aio.connect(url)).lock(name, lease=2) as held:
                print(held.token)
                try:
                    await asyncio.Event().wait()
                finally:
                    print(not held.held)
        try:
            asyncio.run(main())
        except althing.Lost:
            print("lost")
        """,
}


def test_one_holds_at_a_time_and_tokens_grow(connect: Callable[[], Client], name: str) -> None:
    events: list[int] = []

    def take_turns(lock: althing.Lock) -> None:
        for _ in range(10):
            with lock as held:
                events.append(held.token)
                time.sleep(0.001)
                events.append(held.token)

    # Two threads share each lock object.
    locks = [connect().lock(name), connect().lock(name)] * 2
    for thread in [in_thread(take_turns, lock) for lock in locks]:
        thread.result(TIMEOUT)
    assert events[::2] == events[1::2] == sorted(set(events))
    assert len(events) == 80


def test_a_busy_lock_fails_at_once_or_after_the_wait(
    client: Client, other: Client, name: str
) -> None:
    with client.lock(name):
        assert not other.lock(name).acquire(blocking=False)
        assert not other.lock(name).acquire(timeout=0.5)
        with pytest.raises(TimeoutError, match=name):
            other.lock(name, wait=timedelta(seconds=0.5)).hold()
        eventually(lambda: len(client.lock(name).contenders()) == 1)
    other.lock(name).hold().release()


def test_waiters_are_listed_and_acquire_in_order(client: Client, other: Client, name: str) -> None:
    order, threads = [], []

    def take(owner: str) -> None:
        with other.lock(name, owner=owner):
            order.append(owner)

    with client.lock(name) as held:
        for owner in "abc":
            threads.append(in_thread(take, owner))
            eventually(lambda: len(client.lock(name).contenders()) == 1 + len(threads))
        holder, *waiters = client.lock(name).contenders()
        assert holder.token == held.token
        assert holder.payload.endswith(b":%d" % os.getpid())
        assert [waiter.payload for waiter in waiters] == [b"a", b"b", b"c"]
    for thread in threads:
        thread.result(TIMEOUT)
    assert order == ["a", "b", "c"]


def test_it_has_the_methods_of_threading_lock(client: Client, name: str) -> None:
    lock = client.lock(name)
    assert (lock.locked(), lock.owned()) == (False, False)
    with pytest.raises(RuntimeError, match="not acquired"):
        lock.release()
    with pytest.raises(ValueError, match="no timeout"):
        lock.acquire(False, 1)
    assert lock.acquire()
    assert (lock.locked(), lock.owned(), lock.guard.held) == (True, True, True)
    assert not in_thread(lock.owned).result(TIMEOUT)
    assert not lock.acquire(False), "it is not reentrant"
    guard = lock.guard
    in_thread(lock.release).result(TIMEOUT)
    assert (lock.locked(), guard.held, guard.remaining, guard.lost()) == (False, False, 0, False)
    with pytest.raises(KeyError), lock:
        raise KeyError
    assert not lock.locked()


def test_a_waiter_can_be_cancelled_from_another_thread(client: Client, name: str) -> None:
    lock = client.lock(name)
    with client.lock(name):
        waiter = in_thread(lock.acquire)
        eventually(lambda: len(lock.contenders()) == 2)
        lock.cancel()
        assert isinstance(waiter.exception(TIMEOUT), althing.Aborted)
        eventually(lambda: len(lock.contenders()) == 1)


def test_a_lock_is_reentrant_for_its_owner(client: Client, other: Client, name: str) -> None:
    lock = client.lock(name, owner="report")
    with lock as outer:
        with lock as inner:
            assert inner.token == outer.token
        assert outer.held
        assert not other.lock(name, owner="report").acquire(False)
    assert not lock.locked()


def test_names_are_validated_and_compared_by_bytes(client: Client, name: str) -> None:
    for invalid in ["", "a\nb", "x" * 513]:
        with pytest.raises(althing.InvalidInput):
            client.lock(invalid)
    with pytest.raises(althing.InvalidInput, match="not a duration"):
        client.lock(name, lease=-1).hold()
    with client.lock(f"{name}é'a", wait=0), client.lock(f"{name}é'A", wait=0):
        assert not client.lock(f"{name}é'a").acquire(False)


def test_closing_frees_everything(client: Client, other: Client, name: str) -> None:
    lock, noticed = client.lock(name), threading.Event()
    lock.acquire()
    lock.guard.on_lost(noticed.set)
    waiter = in_thread(client.lock(name).acquire)
    eventually(lambda: len(lock.contenders()) == 2)
    client.close()
    assert isinstance(waiter.exception(TIMEOUT), althing.Aborted)
    assert noticed.wait(TIMEOUT)
    with pytest.raises(althing.Lost):
        lock.release()
    with pytest.raises(althing.Aborted, match="closed"):
        lock.acquire()
    other.lock(name, wait=5).hold().release()


def test_readers_share_and_a_writer_is_alone(client: Client, other: Client, name: str) -> None:
    ours, theirs = client.rw_lock(name), other.rw_lock(name)
    with ours.read, theirs.read:
        assert not theirs.write.acquire(False)
        writer = in_thread(theirs.write.hold)
        eventually(lambda: len(ours.read.contenders()) == 3)
        assert not ours.read.acquire(False), "readers do not starve a writer"
    with writer.result(TIMEOUT):
        assert not ours.read.acquire(False)


def test_a_semaphore_limits_its_holders(client: Client, other: Client, name: str) -> None:
    semaphore = client.semaphore(name, 2)
    with semaphore as first:
        with semaphore as second:
            assert not other.semaphore(name, 2).acquire(False)
        assert (first.held, second.held) == (True, False)
        other.semaphore(name, 2, wait=0).hold().release()


# A process that is paused during a write to SQLite blocks all others.
@pytest.mark.parametrize("url", ["redis", "postgres"], indirect=True)
def test_a_lease_renews_until_its_holder_is_paused(
    client: Client, url: str, api: str, name: str
) -> None:
    with script(HOLDERS[api], url, name) as holder:
        token = int(line(holder))
        assert not client.lock(name).acquire(timeout=2.5)
        holder.send_signal(signal.SIGSTOP)
        with client.lock(name, wait=TIMEOUT) as held:
            assert held.token > token
            holder.send_signal(signal.SIGCONT)
            assert holder.communicate(timeout=TIMEOUT)[0].split() == ["True", "lost"]
            assert held.held


@across_processes
def test_the_lock_of_a_killed_holder_expires(client: Client, url: str, api: str, name: str) -> None:
    with script(HOLDERS[api], url, name) as holder:
        token = int(line(holder))
    with client.lock(name, wait=TIMEOUT) as held:
        assert held.token > token


def test_a_reentrant_lock_admits_only_its_thread_again(client: Client, name: str) -> None:
    lock = client.lock(name, reentrant=True)
    with lock as outer:
        with lock as inner, client.lock(name, reentrant=True):
            assert inner.token == outer.token
        assert outer.held
        assert not in_thread(lambda: lock.acquire(timeout=0.1)).result(TIMEOUT)
    assert in_thread(lambda: lock.acquire(blocking=False)).result(TIMEOUT)
    # That thread has ended with the lock, and the next one can have its identifier.
    assert not in_thread(lambda: lock.acquire(blocking=False)).result(TIMEOUT)
    lock.release()
    with pytest.raises(althing.InvalidInput, match="owner"):
        client.lock(name, reentrant=True, owner="me")


def test_a_lock_decorates_a_function(althing_client: Client) -> None:
    lock = althing_client.lock("report", reentrant=True)

    @lock
    def descend(depth: int) -> list[bool]:
        return [lock.owned(), *(descend(depth - 1) if depth else [])]

    assert (descend(2), lock.locked(), descend.__name__) == ([True] * 3, False, "descend")
    with pytest.raises(althing.InvalidInput, match="async def"):
        lock(asyncio.sleep)

    async def main() -> None:
        async with await aio.connect() as client:

            @client.lock("report")
            async def is_locked() -> bool:
                await asyncio.sleep(0)
                return lock.locked()

            assert all(await asyncio.gather(is_locked(), is_locked()))

    asyncio.run(main())
    assert not lock.locked()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_no_request_overtakes_the_release_of_a_dropped_guard(url: str, name: str) -> None:
    with althing.connect(url) as client:
        lock = client.lock(name)
        for _ in range(40):
            lock.hold()
            assert not lock.locked()
