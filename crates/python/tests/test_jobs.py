"""Jobs as an executor."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import CancelledError, as_completed
from pathlib import Path

import pytest

import althing
from althing import Client, _althing, aio
from functions import Outlet, Shop, double, hang_once, power, process_id, reject, times, triple
from servers import COMMAND
from support import TIMEOUT, across_processes, eventually, in_thread, line, running, script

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
            pool.submit(len, range(1))
        with pytest.raises(althing.TaskFailed, match="JSON"):
            pool.submit(object).result(TIMEOUT)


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


def test_a_method_runs_only_on_its_own_class(althing_client: Client) -> None:
    in_thread(althing_client.jobs("methods", slots=1).work, Shop.kind)
    with althing_client.jobs("methods", slots=0) as pool:
        for method in (Shop().purge, [1].pop):
            with pytest.raises(althing.InvalidInput, match="bound to an object"):
                pool.submit(method)
        assert pool.submit(Shop.kind).result(TIMEOUT) == "Shop"
    with althing_client.jobs("methods", slots=0) as pool:
        assert "not of `functions:Outlet`" in str(pool.submit(Outlet.kind).exception(TIMEOUT))
    with pytest.raises(althing.InvalidInput, match="bound to an object"):
        althing_client.jobs("methods").work(Shop().purge)


tenfold = times(10, power)


@pytest.mark.parametrize("served", [power, double, tenfold])
def test_a_wrapper_does_not_pass_for_what_it_wraps(
    althing_client: Client, served: Callable[[int], int]
) -> None:
    in_thread(althing_client.jobs("wrappers", slots=1).work, served)
    for function in (power, double, triple, tenfold):
        with althing_client.jobs("wrappers", slots=0) as pool:
            future = pool.submit(function, 5)
        if function is served:
            assert future.result() == function(5)
        else:
            assert "the worker lacks" in str(future.exception())


def test_a_wrapper_needs_a_name_in_a_module(althing_client: Client) -> None:
    with althing_client.jobs("wrappers") as pool:
        with pytest.raises(althing.InvalidInput, match="assign it to a name"):
            pool.submit(times(4, power), 5)
        futures = [pool.submit(it, 5) for it in (power, double, triple)]
        assert pool.submit(str.upper, "a").result(TIMEOUT) == "A"
    assert [it.result() for it in futures] == [25, 50, 75]


PROGRAM = """
import althing, sys
RESULT = "{result}"
result = "{file}"
def helper(): return RESULT
def run(): result = helper(); return result
def main(role):
    jobs = althing.connect("sqlite:jobs.db").jobs("nightly", slots=int(role == "work"))
    if role == "work":
        jobs.work(run)
    with jobs:
        print(jobs.submit(run).result())
if __name__ == "__main__":
    main(sys.argv[1])
"""


@pytest.mark.parametrize(
    ("submitter", "worker", "is_same"),
    [
        ("shop.billing", "shop.cleanup", False),
        ("shop.billing", "shop/cleanup.py", False),
        ("shop/billing.py", "shop.cleanup", False),
        ("shop/billing.py", "shop/cleanup.py", False),
        ("shop/billing.py", "shop.billing", True),
        ("shop.billing", "shop/billing.py", True),
        ("shop/billing.py", "shop/duplicate.py", True),
    ],
)
def test_a_worker_runs_no_function_of_another_module(
    submitter: str, worker: str, is_same: bool, tmp_path: Path
) -> None:
    def command(program: str, role: str) -> list[str]:
        imported = ["-c", f"import {program} as it; it.main('{role}')"]
        return [sys.executable, *([program, role] if program.endswith(".py") else imported)]

    (tmp_path / "shop").mkdir()
    for file, result in [("billing", "billed"), ("duplicate", "billed"), ("cleanup", "deleted")]:
        (tmp_path / f"shop/{file}.py").write_text(PROGRAM.format(file=file, result=result))
    with running(command(worker, "work"), cwd=tmp_path):
        submit = command(submitter, "submit")
        ran = subprocess.run(submit, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT)
    expected = ("billed\n", False) if is_same else ("", True)
    assert (ran.stdout, "the worker has `run` of" in ran.stderr) == expected, ran.stderr


def test_a_call_of_an_earlier_release_has_no_origin_and_runs(url: str, name: str) -> None:
    with althing.connect(url) as client:
        job = _althing.Job(client._session.connection, name)
        submission, storing = job.submit(15)
        submission.push(json.dumps({"function": "power", "args": [3], "kwargs": {}})).wait()
        submission.close()
        storing.wait()
        in_thread(client.jobs(name, slots=1).work, power)
        assert job.results().next().wait() == [(0, "9", None)]


@pytest.mark.parametrize(
    "ending",
    [
        "submit()",
        "submit().shutdown(wait=False)",
        "submit(); sys.exit()",
        "child = multiprocessing.get_context('fork').Process(target=submit); child.start()",
    ],
)
def test_the_exit_waits_for_the_calls(ending: str, tmp_path: Path) -> None:
    source = f"""
        import functions, multiprocessing
        def submit():
            pool = althing.connect(url).jobs("exit", slots=1)
            for number in range(2):
                pool.submit(functions.touch_later, f"{{name}}/done-{{number}}")
            return pool
        {ending}
        """
    with script(source, f"sqlite:{tmp_path}/jobs.db", str(tmp_path)) as process:
        _, errors = process.communicate(timeout=TIMEOUT)
    assert (process.returncode, len(list(tmp_path.glob("done-*")))) == (0, 2), errors


def test_ctrl_c_does_not_wait_for_the_calls(name: str) -> None:
    source = """
        import time
        althing.connect(url).jobs(name, slots=0).submit(abs, 1)
        print("submitted")
        # One long wait would miss a signal that comes just before its system call.
        while True:
            time.sleep(0.05)
        """
    with script(source, "mem:", name) as process:
        line(process)
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT) == -signal.SIGINT


def test_closing_the_client_reports_the_dropped_calls(
    althing_client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    future = althing_client.jobs("dropped", slots=0).submit(power, 1)
    althing_client.close()
    assert future.exception(TIMEOUT)
    assert "drops 1 calls of `dropped`" in caplog.text


def test_a_bad_call_fails_alone(url: str, name: str) -> None:
    with althing.connect(url) as client, client.jobs(name, slots=1) as pool:
        failing = pool.submit(reject, "caf\udce9.txt")
        with pytest.raises(althing.InvalidInput, match="the limit is") as refused:
            pool.submit(len, "x" * 20_000_000)
        size, limit = map(int, re.findall(r"\d+", str(refused.value)))
        largest = 20_000_000 - (size - limit)
        assert pool.submit(len, "x" * largest).result(TIMEOUT) == largest
        assert str(failing.exception(TIMEOUT)) == r"ValueError: caf\udce9.txt"


def test_a_drained_worker_returns(redis_url: str, name: str) -> None:
    with (
        althing.connect(redis_url) as client,
        script(WORKER, redis_url, name) as worker,
        client.jobs(name, slots=0) as pool,
    ):
        assert pool.submit(process_id).result(TIMEOUT) == worker.pid
        drain = [
            COMMAND,
            "--engine",
            redis_url,
            "worker",
            "drain",
            f"{os.uname().nodename}:{worker.pid}",
        ]
        eventually(lambda: subprocess.call(drain) == 0)
        assert worker.wait(TIMEOUT) == 0


def test_a_worker_leaves_a_function_that_it_lacks_to_the_submitter(
    althing_client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    in_thread(althing_client.jobs("partly", slots=2).work, process_id)
    with althing_client.jobs("partly", slots=1) as pool:
        while "lacks the function `power`" not in caplog.text:
            assert list(pool.map(power, range(50))) == list(map(power, range(50)))
