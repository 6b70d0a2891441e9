"""The documented behaviour of redis-py's lock. Each case runs on it and on `redis_lock`."""

import inspect
import time
from collections.abc import Callable, Iterator
from functools import partial

import pytest
from redis import Redis
from redis.exceptions import LockError, LockNotOwnedError
from redis.lock import Lock

from althing.compat import redis_lock
from support import TIMEOUT, eventually, in_thread, script

NewLock = Callable[..., Lock]


@pytest.fixture
def redis(redis_url: str) -> Iterator[Redis]:
    with Redis.from_url(f"{redis_url}/3") as redis:
        yield redis


@pytest.fixture(params=[Lock, redis_lock], ids=["redis-py", "althing"])
def new_lock(request: pytest.FixtureRequest, redis: Redis, name: str) -> NewLock:
    return partial(request.param, redis, name)


@pytest.mark.parametrize("method", ["__init__", "acquire", "release", "extend", "reacquire"])
def test_the_signatures_are_equal(method: str) -> None:
    def parameters(kind: type) -> list[tuple[str, object]]:
        signature = inspect.signature(getattr(kind, method))
        return [(it.name, it.default) for it in signature.parameters.values()]

    assert parameters(redis_lock) == parameters(Lock)


def test_acquire_release_and_ownership(new_lock: NewLock) -> None:
    lock, rival = new_lock(), new_lock()
    assert (lock.locked(), lock.owned()) == (False, False)
    assert lock.acquire(blocking=False)
    assert (lock.locked(), lock.owned(), rival.locked(), rival.owned()) == (True, True, True, False)
    assert not rival.acquire(blocking=False)
    with pytest.raises(LockError):
        rival.release()
    lock.release()
    assert (lock.locked(), lock.owned()) == (False, False)
    with pytest.raises(LockError):
        lock.release()


def test_timeouts_and_context_managers(new_lock: NewLock) -> None:
    with new_lock() as lock:
        assert lock.owned()
        assert not new_lock(blocking_timeout=0.5).acquire()
        assert not new_lock().acquire(blocking_timeout=0.5)
        with pytest.raises(LockError), new_lock(blocking=False):
            pass
    assert not lock.locked()


def test_contenders_take_turns(new_lock: NewLock) -> None:
    count = [0]

    def add() -> None:
        for _ in range(5):
            with new_lock(sleep=0.005):
                seen = count[0]
                time.sleep(0.001)
                count[0] = seen + 1

    for thread in [in_thread(add) for _ in range(4)]:
        thread.result(TIMEOUT)
    assert count == [20]


def test_only_a_lock_that_is_not_thread_local_changes_threads(new_lock: NewLock) -> None:
    with new_lock() as lock:
        assert in_thread(lock.release).exception(TIMEOUT)
        assert lock.owned()
    lock = new_lock(thread_local=False)
    lock.acquire()
    in_thread(lock.release).result(TIMEOUT)
    assert not lock.locked()


def test_extending_needs_a_held_lock_with_a_timeout(new_lock: NewLock) -> None:
    with pytest.raises(LockError):
        new_lock(timeout=10).extend(10)
    with new_lock() as lock, pytest.raises(LockError):
        lock.extend(10)
    with new_lock(timeout=10) as lock:
        assert lock.extend(10)
        assert lock.reacquire()


def test_a_lost_lock_is_not_owned(new_lock: NewLock, redis: Redis) -> None:
    lock = new_lock(timeout=2)
    lock.acquire()
    redis.flushdb()
    eventually(lambda: not lock.owned())
    with pytest.raises(LockNotOwnedError):
        lock.reacquire()
    with pytest.raises(LockNotOwnedError):
        lock.release()
    with pytest.raises(LockNotOwnedError), new_lock(timeout=2):
        redis.flushdb()
    with new_lock(timeout=2, raise_on_release_error=False):
        redis.flushdb()


@pytest.mark.parametrize("timeout", [600, None])
def test_an_unreferenced_lock_stays_held(new_lock: NewLock, timeout: int | None) -> None:
    assert in_thread(lambda: new_lock(timeout=timeout).acquire(blocking=False)).result(TIMEOUT)
    assert not new_lock(timeout=timeout).acquire(blocking_timeout=0.5)


def test_an_unreferenced_lock_ends_at_its_timeout(new_lock: NewLock) -> None:
    start, lock = time.monotonic(), new_lock(timeout=2)
    assert lock.acquire()
    lock.extend(1)
    del lock
    with new_lock(blocking_timeout=TIMEOUT):
        assert time.monotonic() - start > 2.9


@pytest.mark.parametrize("reference", ["", "lock := "])
def test_an_unreleased_lock_outlasts_the_program_until_its_timeout(
    redis: Redis, redis_url: str, name: str, reference: str
) -> None:
    source = f"""
        import redis
        from althing.compat import redis_lock
        r = redis.Redis.from_url(url)
        ({reference}redis_lock(r, name, timeout=600)).acquire()
        shortened = redis_lock(r, name + "-shortened", timeout=500)
        shortened.acquire()
        shortened.extend(2, replace_ttl=True)
        redis_lock(r, name + "-endless").acquire()
        """
    with script(source, f"{redis_url}/3", name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("", "")
    assert not redis_lock(redis, f"{name}-endless").locked()
    with redis_lock(redis, f"{name}-shortened", blocking_timeout=TIMEOUT):
        assert redis_lock(redis, name).locked()
