"""The documented behaviour of redis-py's lock. Each case runs on it and on `redis_lock`."""

import asyncio
import inspect
import pickle
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from redis import Redis, RedisCluster, Sentinel, exceptions
from redis import asyncio as aio_redis
from redis.asyncio.lock import Lock as AsyncLock
from redis.exceptions import LockError, LockNotOwnedError
from redis.lock import Lock

import althing.aio
import servers
from althing.aio import compat as aio_compat
from althing.compat import redis_lock
from support import TIMEOUT, eventually, free_port, in_thread, line, running, script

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

    own = [("with_key", False)] if method == "__init__" else []
    assert parameters(redis_lock) == parameters(Lock) + own
    assert parameters(aio_compat.redis_lock) == parameters(AsyncLock) + own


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


def test_no_renewal_at_the_exit_shortens_an_extended_lock(
    redis: Redis, redis_url: str, name: str
) -> None:
    source = """
        import atexit, redis, time
        from althing.compat import redis_lock
        lock = redis_lock(redis.Redis.from_url(url), name, timeout=2)
        lock.acquire()
        lock.extend(600)
        # The exit takes longer than the interval of the renewals.
        atexit._run_exitfuncs()
        time.sleep(2)
        """
    with script(source, f"{redis_url}/3", name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("", "")
    assert not redis_lock(redis, name).acquire(blocking_timeout=3)


def test_an_outage_raises_the_exceptions_of_redis_py(tmp_path: Path) -> None:
    with servers.redis(tmp_path) as url:
        held = redis_lock(Redis.from_url(url), "a", timeout=2)
        held.acquire()
    fresh = redis_lock(Redis.from_url(url), "a")
    for call in (fresh.acquire, fresh.locked, held.acquire, held.locked):
        with pytest.raises((exceptions.ConnectionError, exceptions.TimeoutError)) as raised:
            call()
        assert isinstance(pickle.loads(pickle.dumps(raised.value)), althing.Error)


def assert_excludes(redis: Redis | RedisCluster, url: str) -> None:
    with redis, redis_lock(redis, "shared"), althing.connect(url) as client:
        assert not client.lock("shared").acquire(blocking=False)


def assert_excludes_with_asyncio(connect: Callable[[], Any], url: str) -> None:
    async def main() -> None:
        redis = connect()
        async with aio_compat.redis_lock(redis, "shared"), await althing.aio.connect(url) as client:
            assert not await client.lock("shared").acquire(blocking=False)
        await redis.aclose()

    asyncio.run(main())


def test_it_takes_the_tls_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    leaf = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for rest in (
        "-keyout ca.key -out ca -subj /CN=ca",
        f"-CA ca -CAkey ca.key -keyout key -out cert -subj /CN=leaf {leaf}",
    ):
        subprocess.run(f"{new} {rest}".split(), check=True)
    port, files = free_port(), "--tls-cert-file cert --tls-key-file key --tls-ca-cert-file ca"
    with running(servers.redis_command(0, f"--tls-port {port} {files}")):
        options = "ssl_ca_certs=ca&ssl_certfile=cert&ssl_keyfile=key"
        url = servers.answering(f"rediss://127.0.0.1:{port}?{options}")
        assert_excludes(Redis.from_url(url), url)
        assert_excludes_with_asyncio(lambda: aio_redis.Redis.from_url(url), url)
        client = partial(Redis, "127.0.0.1", port, ssl=True, ssl_certfile="cert", ssl_keyfile="key")
        assert_excludes(client(ssl_ca_data=Path("ca").read_text()), url)
        assert_excludes(client(ssl_cert_reqs="none"), url)
        with pytest.raises(exceptions.ConnectionError, match=r"ignores .*`ssl_ca_path`"):
            redis_lock(client(ssl_ca_path="."), "shared").acquire()
        with pytest.raises(althing.Unsupported, match="ssl_password"):
            redis_lock(client(ssl_password="secret"), "shared")


def test_it_takes_a_client_of_sentinel(redis_url: str, tmp_path: Path) -> None:
    port, primary = free_port(), redis_url.rpartition(":")[2]
    settings = f"port {port}\nrequirepass p@ss\nsentinel monitor shop 127.0.0.1 {primary} 1\n"
    (tmp_path / "sentinel.conf").write_text(f"bind 127.0.0.1\n{settings}")
    program = str(servers.folder_of("redis") / "redis-server")
    with running([program, "sentinel.conf", "--sentinel"], cwd=tmp_path):
        servers.answering(f"redis+sentinel://127.0.0.1:{port}/shop?sentinel_password=p%40ss")
        sentinel = Sentinel([("127.0.0.1", port)], sentinel_kwargs={"password": "p@ss"})
        assert_excludes(sentinel.master_for("shop", db=4), f"{redis_url}/4")
        awaited = aio_redis.Sentinel([("127.0.0.1", port)], sentinel_kwargs={"password": "p@ss"})
        assert_excludes_with_asyncio(lambda: awaited.master_for("shop", db=4), f"{redis_url}/4")


def test_it_takes_a_client_of_a_cluster(tmp_path: Path) -> None:
    port = free_port()
    options = f"--cluster-enabled yes --cluster-port {free_port()} --cluster-announce-ip 127.0.0.1"
    with running(servers.redis_command(port, options), cwd=tmp_path):
        node = [str(servers.folder_of("redis") / "redis-cli"), "-p", str(port), "cluster"]
        eventually(lambda: subprocess.run([*node, "addslotsrange", "0", "16383"]).returncode == 0)
        eventually(lambda: b"state:ok" in subprocess.check_output([*node, "info"]))
        url = f"redis+cluster://127.0.0.1:{port}"
        assert_excludes(RedisCluster("127.0.0.1", port), url)
        assert_excludes_with_asyncio(lambda: aio_redis.RedisCluster("127.0.0.1", port), url)


def test_with_its_key_it_excludes_the_lock_of_redis_py(redis: Redis, name: str) -> None:
    old, new = Lock(redis, name, timeout=600), redis_lock(redis, name, timeout=600, with_key=True)
    with old:
        assert new.locked()
        assert not new.acquire(blocking=False)
        assert not new.acquire(blocking_timeout=0.2)
    assert new.acquire(blocking=False)
    assert not old.acquire(blocking=False)
    assert not redis_lock(redis, name).acquire(blocking=False)
    new.extend(600)
    assert redis.ttl(name) > 600
    redis.delete(name)
    assert not new.owned()
    with pytest.raises(LockNotOwnedError):
        new.release()
    assert not new.locked()


def test_the_asyncio_twin(redis_url: str, name: str) -> None:
    async def add(lock: aio_compat.RedisLock | AsyncLock) -> None:
        async with lock:
            assert await lock.owned()
            assert await lock.locked()
            assert await lock.reacquire()
            seen = count[0]
            await asyncio.sleep(0.01)
            count[0] = seen + 1

    async def main() -> None:
        async with aio_redis.Redis.from_url(redis_url) as redis:
            new = [aio_compat.redis_lock(redis, name, 600, 0.01, with_key=True) for _ in range(5)]
            old = [AsyncLock(redis, name, 600, 0.01) for _ in range(5)]
            await asyncio.gather(*map(add, new), *map(add, old))
            async with old[0]:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(new[0].acquire(), 0.2)
            assert await new[1].acquire(blocking_timeout=TIMEOUT)
            await new[1].release()
            with pytest.raises(LockError):
                await new[1].release()

    count = [0]
    asyncio.run(main())
    assert count == [10]


def test_a_cancellation_during_a_write_ends_the_wait_for_a_key(redis_url: str, name: str) -> None:
    class Cancelling(aio_redis.Connection):
        async def _send_packed_command(self, command: Any) -> None:
            await super()._send_packed_command(command)
            if waiters and name.encode() in b"".join(command):
                waiters.pop().cancel()

    async def main() -> None:
        async with aio_redis.Redis.from_url(redis_url, socket_timeout=TIMEOUT) as redis:
            lock = aio_compat.redis_lock(redis, name, with_key=True)
            redis.connection_pool.connection_class = Cancelling
            async with AsyncLock(redis, name):
                assert not await lock.acquire(blocking=False)
                assert not await lock.acquire(blocking_timeout=0.3)
                waiters.append(asyncio.create_task(lock.acquire(blocking_timeout=TIMEOUT)))
                with pytest.raises(asyncio.CancelledError):
                    await waiters[0]
            assert await lock.acquire(blocking_timeout=TIMEOUT)
            await lock.release()

    waiters: list[asyncio.Task[bool]] = []
    asyncio.run(main())


def test_an_interrupted_acquire_leaves_no_key(redis: Redis, redis_url: str, name: str) -> None:
    class Interrupted(Redis):
        def set(self, *args: Any, **kwargs: Any) -> Any:
            super().set(*args, **kwargs)
            raise KeyboardInterrupt

    class Cancelled(aio_redis.Redis):
        async def set(self, *args: Any, **kwargs: Any) -> Any:
            await super().set(*args, **kwargs)
            raise asyncio.CancelledError

    async def main() -> None:
        async with Cancelled.from_url(f"{redis_url}/3") as client:
            await aio_compat.redis_lock(client, name, with_key=True).acquire()

    with Interrupted.from_url(f"{redis_url}/3") as client, pytest.raises(KeyboardInterrupt):
        redis_lock(client, name, with_key=True).acquire()
    assert not redis.exists(name)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert not redis.exists(name)
    redis.set(name, "shared")
    with Interrupted.from_url(f"{redis_url}/3") as client, pytest.raises(KeyboardInterrupt):
        redis_lock(client, name, with_key=True).acquire(token="shared")
    assert redis.exists(name), "another holder has the same token"


def test_with_key_takes_any_name_but_not_any_client(redis: Redis, name: str) -> None:
    with redis_lock(redis, key := name.encode() + b"\xff", with_key=True):
        assert redis.exists(key)
    twin = aio_redis.Redis()
    for kind, client in [
        (redis_lock, twin),
        (redis_lock, redis.pipeline()),
        (aio_compat.redis_lock, redis),
        (aio_compat.redis_lock, twin.pipeline()),
    ]:
        with pytest.raises(althing.InvalidInput, match="with_key"):
            kind(client, name, with_key=True)


def test_a_release_in_an_outage_raises_before_the_timeout(tmp_path: Path, name: str) -> None:
    source = """
        from redis import Redis, RedisError
        from althing.compat import redis_lock
        lock = redis_lock(Redis.from_url(url), name, timeout=3600)
        print(lock.acquire())
        input()
        try:
            lock.release()
        except RedisError as error:
            print(error)
        """
    with ExitStack() as stack:
        with servers.redis(tmp_path) as url:
            process = stack.enter_context(script(source, url, name))
            assert line(process) == "True"
        print(file=process.stdin, flush=True)
        assert "does not confirm the release" in line(process)
