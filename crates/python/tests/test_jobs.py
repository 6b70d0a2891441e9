"""Jobs as an executor."""

import asyncio
import signal
from concurrent.futures import CancelledError, as_completed
from pathlib import Path

import pytest

import althing
from althing import Client, aio
from functions import hang_once, power, process_id
from support import TIMEOUT, across_processes, eventually, script

WORKER = """
    import functions
    althing.connect(url).jobs(name, slots=1).work(functions.process_id, functions.hang_once)
    """


def test_it_is_an_executor(url: str, name: str) -> None:
    with althing.connect(url) as client:
        with client.jobs(name) as pool:
            assert list(pool.map(power, range(300))) == [number**2 for number in range(300)]
            futures = [pool.submit(power, 2, exponent=10), pool.submit(power, 0, -1)]
            assert set(as_completed(futures, TIMEOUT)) == set(futures)
            assert futures[0].result() == 1024
            with pytest.raises(althing.TaskFailed, match=r"(?s)ZeroDivisionError.*functions\.py"):
                futures[1].result()
            with pytest.raises(althing.Busy, match="another executor"):
                client.jobs(name).submit(power, 1)
        with pytest.raises(RuntimeError, match="after shutdown"):
            pool.submit(power, 1)
        with client.jobs(name) as pool:
            future = pool.submit(power, 3)
        assert future.result(0) == 9


def test_a_call_needs_a_name_and_json(althing_client: Client) -> None:
    with althing_client.jobs("invalid") as pool:
        with pytest.raises(althing.InvalidInput, match="define it in a module"):
            pool.submit(lambda: 1)
        with pytest.raises(TypeError, match="JSON"):
            pool.submit(len, {1})
        with pytest.raises(althing.TaskFailed, match="JSON"):
            pool.submit(set).result(TIMEOUT)


def test_calls_without_a_result_end_with_the_executor_or_client(althing_client: Client) -> None:
    cancelled, closed = althing_client.jobs("one", slots=0), althing_client.jobs("two", slots=0)
    futures = [cancelled.submit(power, 1), closed.submit(power, 1)]
    cancelled.shutdown(cancel_futures=True)
    assert isinstance(futures[0].exception(0), CancelledError)
    althing_client.close()
    assert isinstance(futures[1].exception(TIMEOUT), althing.Error)
    closed.shutdown()


def test_an_event_loop_runs_calls_in_it(althing_url: str) -> None:
    async def main() -> int:
        async with await aio.connect() as client, client.jobs("loop") as pool:
            return await asyncio.get_running_loop().run_in_executor(pool, power, 7)

    assert asyncio.run(main()) == 49


@across_processes
@pytest.mark.parametrize(("stop", "lease"), [(signal.SIGKILL, 2), (signal.SIGINT, 600)])
def test_the_call_of_a_stopped_worker_runs_elsewhere(
    url: str, name: str, tmp_path: Path, stop: signal.Signals, lease: int
) -> None:
    with althing.connect(url) as client, script(WORKER, url, name) as first:
        with client.jobs(name, slots=0) as pool:
            assert pool.submit(process_id).result(TIMEOUT) == first.pid
            with pytest.raises(althing.TaskFailed, match="lacks the function `power`"):
                pool.submit(power, 1).result(TIMEOUT)
        with client.jobs(name, slots=0, lease=lease) as pool:
            future = pool.submit(hang_once, str(tmp_path / "started"))
            eventually((tmp_path / "started").exists)
            first.send_signal(stop)
            with script(WORKER, url, name) as second:
                assert future.result(TIMEOUT) == second.pid
