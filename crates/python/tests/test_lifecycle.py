"""Cancellation, interrupts, closed event loops, garbage collection and the interpreter's exit."""

import asyncio
import gc
import pickle
import signal
import threading

import pytest
from redis import Redis

import althing
from althing import Client, aio
from support import TIMEOUT, across_processes, eventually, free_port, script


def test_an_await_that_is_cancelled_anywhere_leaves_nothing(url: str, name: str) -> None:
    async def hold(lock: aio.Lock) -> None:
        async with lock:
            await asyncio.sleep(0)

    async def main() -> None:
        async with await aio.connect(url) as client:
            # Only a release frees the lock in time.
            lock, queue = client.lock(name, lease=600), client.queue(name, lease=600)
            await queue.put("kept")
            for step in range(60):
                tasks = [asyncio.create_task(it) for it in (hold(lock), hold(lock), queue.get())]
                await asyncio.sleep(step / 20_000)
                for task in tasks:
                    task.cancel()
                delivery = (await asyncio.gather(*tasks, return_exceptions=True))[2]
                if isinstance(delivery, aio.Delivery):
                    await delivery.release()
            async with asyncio.timeout(TIMEOUT), lock, await queue.get() as delivery:
                assert delivery.attempt == 1

    asyncio.run(main())


@across_processes
@pytest.mark.parametrize(
    "waiting",
    [
        "althing.connect(url).lock(name, lease=600).acquire()",
        "asyncio.run(asyncio.run(aio.connect(url)).lock(name, lease=600).acquire())",
    ],
    ids=["sync", "aio"],
)
def test_ctrl_c_ends_a_wait(url: str, name: str, waiting: str) -> None:
    with althing.connect(url) as client, client.lock(name), script(waiting, url, name) as waiter:
        eventually(lambda: len(client.lock(name).contenders()) == 2)
        waiter.send_signal(signal.SIGINT)
        assert waiter.communicate(timeout=TIMEOUT)[1].endswith("KeyboardInterrupt\n")
        assert len(client.lock(name).contenders()) == 1


def test_a_closed_event_loop_is_no_error(redis_url: str, name: str) -> None:
    source = """
        import gc, logging, warnings
        # The collector can finalize a guard before the coroutine that would release it.
        warnings.filterwarnings("ignore", "<Guard")
        logging.getLogger("althing").addFilter(lambda it: "unreferenced" not in it.msg)
        other = althing.connect(url).lock(name)
        other.acquire()
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda *_: None)  # It would report the pending tasks.
        client = loop.run_until_complete(aio.connect(url))
        async def hold(name):
            async with client.lock(name, lease=600):
                await asyncio.Event().wait()
        tasks = [loop.create_task(hold(it)) for it in (name, name + "-held")]
        loop.run_until_complete(asyncio.sleep(0.2))
        loop.close()
        other.release()
        del tasks, loop
        gc.collect()
        for it in (name, name + "-held"):
            asyncio.run(asyncio.run(client.lock(it).hold()).release())
        print("done")
        """
    with script(source, redis_url, name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("done\n", "")


def test_an_acquired_lock_stays_held_without_a_reference(name: str) -> None:
    async def acquire() -> bool:
        return await (await aio.connect(url)).lock(f"{name}-aio").acquire()

    url = f"mem:{name}"
    with althing.connect(url) as client:
        assert althing.connect(url).lock(name).acquire(blocking=False)
        assert client.semaphore(name, 1).acquire()
        assert client.rw_lock(name).read.acquire()
        assert asyncio.run(acquire())
        gc.collect()
        rivals = [client.lock(name), client.lock(f"{name}-aio"), client.semaphore(name, 1)]
        assert not any(it.acquire(timeout=0.2) for it in [*rivals, client.rw_lock(name).write])


def test_a_collected_guard_is_released_with_a_warning(
    url: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with althing.connect(url) as client:
        guard = client.lock(name, lease=600).hold()
        guard.on_lost(print)
        with pytest.warns(ResourceWarning, match=f"{name}.* was not released"):  # noqa: PT031
            del guard
            gc.collect()
        client.lock(name, wait=TIMEOUT).hold().release()
        queue = client.queue(name, backoff=(0, 0))
        queue.put("dropped")
        queue.get()
        with queue.get() as delivery:
            assert delivery.attempt == 2
    assert f"`{name}` is released" in caplog.text
    assert f"a message of `{name}` is retried" in caplog.text


@across_processes
def test_the_interpreters_exit_releases(url: str, name: str) -> None:
    source = """
        althing.connect(url).lock(name + "-unreferenced", lease=600).acquire()
        held = althing.connect(url).lock(name, lease=600).hold()
        print(held.held)
        """
    with script(source, url, name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("True\n", "")
    with althing.connect(url) as client:
        assert not client.lock(name).locked()
        assert not client.lock(f"{name}-unreferenced").locked()


def test_the_exit_ends_the_wait_of_a_daemon_thread_silently(name: str) -> None:
    source = """
        import threading, time
        from althing._base import _release_everything
        queue = althing.connect(url).queue(name)
        waiting = threading.Thread(target=queue.get, daemon=True)
        waiting.start()
        time.sleep(0.2)
        # The interpreter can end before the thread has raised anything.
        _release_everything()
        waiting.join()
        """
    with script(source, "mem:", name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("", "")


def test_a_leader_runs_again_after_a_loss(redis_url: str, name: str) -> None:
    def lose() -> None:
        with Redis.from_url(url) as redis:
            redis.flushdb()

    url = f"{redis_url}/4"
    tokens: list[int] = []
    with althing.connect(url) as client:

        @client.elect(name, "blocking", lease=2)
        def lead(leader: althing.Guard, result: str) -> str:
            tokens.append(leader.token)
            if len(tokens) == 1:
                lose()
                assert leader.lost()
                leader.check()
            return result

        assert lead("sync") == "sync"
        assert client.election(name).run(lambda: len(client.election(name).contenders())) == 1

    async def main() -> str:
        async with await aio.connect(url) as client:

            @client.elect(name, "asyncio", lease=2)
            async def lead(leader: aio.Guard) -> str:
                tokens.append(leader.token)
                if len(tokens) == 3:
                    lose()
                    await asyncio.Event().wait()
                return "aio"

            return await lead()

    assert asyncio.run(main()) == "aio"
    assert len(tokens) == 4


def test_errors_name_the_cause_and_no_password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ALTHING_ENGINE", raising=False)
    with pytest.raises(althing.InvalidInput, match="export ALTHING_ENGINE"):
        althing.connect()
    with pytest.raises(ValueError, match="unknown engine `reddis:`"):
        althing.connect("reddis://localhost")
    with pytest.raises(ConnectionError) as caught:
        althing.connect(f"redis://:hunter2@127.0.0.1:{free_port()}")
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (type(copy), str(copy)) == (althing.Unreachable, str(caught.value))
    assert "hunter2" not in f"{copy} {copy.__notes__}"


def test_a_weak_server_setting_is_logged(redis_url: str, caplog: pytest.LogCaptureFixture) -> None:
    with Redis.from_url(redis_url) as redis:
        redis.config_set("appendfsync", "everysec")
        try:
            althing.connect(redis_url).close()
        finally:
            redis.config_set("appendfsync", "always")
    assert [(it.name, "accept=" in it.message) for it in caplog.records] == [("althing", True)]


def test_a_wait_does_not_block_other_threads(althing_client: Client) -> None:
    with althing_client.lock("gil") as held:
        threading.Timer(0.05, held.release).start()
        althing_client.lock("gil", wait=TIMEOUT).hold().release()
