"""The executor with pickle: its values, its processes, and the workers that come by themselves."""

import importlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager
from functools import cache
from itertools import repeat
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pytest
from redis import Redis

import althing
import servers
from althing import Client, Jobs, Machines
from functions import await_file, hang_once, is_running, power
from support import TIMEOUT, eventually, line, running, script


@pytest.fixture
def pool(althing_client: Client) -> Iterator[Any]:
    with althing_client.jobs("pickled", slots=1, serializer="pickle") as pool:
        yield pool


def worker(url: str, name: str, **variables: str) -> AbstractContextManager[subprocess.Popen[str]]:
    options = f"-m althing.worker --engine {url} --job {name} --serializer pickle -j 2"
    return running([sys.executable, *options.split()], env=os.environ | variables)


def test_it_runs_on_each_engine(url: str, name: str) -> None:
    with althing.connect(url) as client, client.jobs(name, serializer="pickle") as pool:
        assert list(pool.map(lambda it: -it, range(300))) == list(range(0, -300, -1))
        assert pool.submit(os.getpid).result() != os.getpid()


def test_each_call_sees_its_values_as_they_were_submitted(pool: Any) -> None:
    data = np.zeros(500_000)
    sums = []
    for position in range(1, 7):
        data[position] = 1
        sums.append(pool.submit(np.sum, data))
    assert [it.result() for it in sums] == [1, 2, 3, 4, 5, 6]

    def add(array: Any, amount: int) -> float:
        array[0] += amount
        return float(array[0])

    def refilled() -> Iterator[Any]:
        for data[0] in (10, 20):
            yield data

    assert list(pool.map(add, repeat(data), [1, 2, 3])) == [1, 2, 3]
    assert list(pool.map(add, refilled(), [1, 1])) == [11, 21]
    node = object()
    graph = {node: "found", "padding": "x" * 100_000}
    assert list(pool.map(graph.get, [node, node])) == ["found"] * 2
    assert pool.submit(dict.get, graph, node).result() == "found"


def test_an_exception_keeps_its_class_and_its_traceback(pool: Any) -> None:
    class RefusedError(OSError):
        def __init__(self, user: str, code: int) -> None:
            super().__init__(f"{user} is refused")
            self.code = code

    def refuse() -> None:
        raise RefusedError("ann", 7)

    def hide() -> None:
        raise ValueError(threading.Lock())

    error = pool.submit(refuse).exception()
    assert (type(error), str(error), error.code) == (RefusedError, "ann is refused", 7)
    assert "in refuse" in str(error.__cause__)
    with pytest.raises(althing.TaskFailed, match="ValueError"):
        pool.submit(hide).result()
    with pytest.raises(TypeError, match="its result cannot be sent"):
        pool.submit(lambda: threading.Lock()).result()
    with pytest.raises(TypeError, match="an executor cannot travel"):
        pool.submit(lambda: pool)


def test_a_future_stands_for_its_result(pool: Any) -> None:
    parts = [pool.submit(np.full, 200_000, number) for number in range(4)]
    assert pool.submit(sum, parts, start=pool.scatter(10)).result()[0] == 16
    first: Future[int] = Future()
    last = first
    for _ in range(2000):
        last = pool.submit(abs, last)
    unwanted = pool.submit(abs, first)
    after_unwanted = pool.submit(abs, unwanted)
    assert unwanted.cancel()
    first.set_exception(KeyError("first"))
    assert last.exception(TIMEOUT) is first.exception()
    assert not wait([after_unwanted], TIMEOUT).not_done
    assert after_unwanted.cancelled()


def test_a_call_that_kills_its_process_fails_alone(pool: Jobs) -> None:
    deadly = pool.submit(os._exit, 3)
    assert list(pool.map(power, range(20))) == list(map(power, range(20)))
    with pytest.raises(althing.TaskFailed, match="has died: exit status: 3"):
        deadly.result(TIMEOUT)


def test_a_module_has_the_version_of_the_submitter(
    pool: Jobs,
    tmp_path: Path,
    name: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    file = tmp_path / f"m{name}.py"
    file.write_text("def version(): return 1")
    module = importlib.import_module(file.stem)
    process = pool.submit(os.getpid).result()
    assert pool.submit(os.getpid).result() == process

    file.write_text("def version(): return 20")
    eventually(lambda: pool.submit(os.getpid).result() != process)
    assert pool.submit(module.version).result() == 1
    assert "calls run the loaded text until a reload" in caplog.text
    with althing.connect("mem:").jobs(name, slots=1, serializer="pickle") as later:
        assert later.submit(module.version).result() == 1

    importlib.reload(module)
    assert pool.submit(module.version).result() == 20
    process = pool.submit(os.getpid).result()
    importlib.reload(importlib.import_module("colorsys"))
    pool.submit(abs, 0).result()
    importlib.reload(sys.modules["colorsys"])
    eventually(lambda: pool.submit(os.getpid).result() != process)


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGINT])
def test_no_process_outlives_the_submitter(stop: signal.Signals) -> None:
    source = """
        import subprocess, time
        def spin():
            child = subprocess.Popen(["sleep", "600"], start_new_session=True)
            print(os.getpid(), child.pid, flush=True)
            sum(range(10**15))
        with althing.connect(url).jobs(name, serializer="pickle") as pool:
            pool.submit(spin)
            while True:
                time.sleep(0.05)
        """
    with script(source, "mem:", "spinning") as submitter:
        processes = line(submitter).split()
        assert all(map(is_running, processes))
        submitter.send_signal(stop)
        eventually(lambda: not any(map(is_running, processes)))


def test_workers_come_and_go(redis_url: str, name: str, tmp_path: Path) -> None:
    with (
        althing.connect(redis_url) as client,
        client.jobs(name, slots=0, serializer="pickle") as pool,
    ):
        with worker(redis_url, name, TMPDIR=str(tmp_path)):
            large: Any = pool.submit(np.ones, 300_000)
            assert set(pool.map(np.sum, [large] * 5)) == {300_000}
            [copy] = [it for it in tmp_path.glob("*/*") if it.stat().st_size == 2_400_000]
            del large
            eventually(lambda: not copy.exists())
            interrupted = pool.submit(hang_once, str(tmp_path / "started"))
            eventually((tmp_path / "started").exists)
        with worker(redis_url, name) as second:
            assert interrupted.result(TIMEOUT)
            last = pool.submit(await_file, str(tmp_path / "go"))
            eventually((tmp_path / "go.awaited").exists)
            second.terminate()
            (tmp_path / "go").touch()
            assert (last.result(TIMEOUT), second.wait(TIMEOUT)) == (None, 0)


def test_a_call_waits_for_a_machine_that_can_load_it(redis_url: str, name: str) -> None:
    class Variable:
        def __reduce__(self) -> Any:
            return lambda: os.environ["ONLY_THERE"], ()

    with (
        althing.connect(redis_url) as client,
        client.jobs(name, slots=1, serializer="pickle") as pool,
    ):
        assert isinstance(pool.submit(str, Variable()).exception(TIMEOUT), KeyError)
        with worker(redis_url, name, ONLY_THERE="yes"):
            eventually(lambda: not pool.submit(str, Variable()).exception(TIMEOUT))
            assert set(pool.map(str, [Variable()] * 20)) == {"yes"}


def test_both_sides_choose_pickle(redis_url: str, name: str) -> None:
    source = "althing.connect(url).jobs(name).work(abs)"
    with althing.connect(redis_url) as client, script(source, redis_url, name) as plain:
        with client.jobs(name, slots=0, serializer="pickle") as pool:
            future = pool.submit(abs, -1)
            assert plain.stderr
            assert "runs no pickled calls" in plain.stderr.readline()
            assert future.cancel()
        with client.jobs(name, slots=0) as pool:
            assert pool.submit(abs, -1).result(TIMEOUT) == 1
        with pytest.raises(althing.InvalidInput, match="needs an executor with"):
            client.jobs(name, machines=Machines("host"))
    command = [sys.executable, "-m", "althing.worker", "--engine", redis_url, "--job", name]
    assert subprocess.call(command, timeout=TIMEOUT) == 2


def test_a_call_leaves_nothing_to_the_next(pool: Jobs) -> None:
    class Memory:
        @classmethod
        def first(cls, value: int) -> object:
            cls.value = getattr(cls, "value", value)
            return cls.value

        value: int

    @cache
    def steps(count: int) -> int:
        return count if count < 2 else steps(count - 1) + steps(count - 2)

    assert list(pool.map(Memory.first, [1, 2])) == [1, 2]
    assert pool.submit(steps, 80).result() == steps(80)
    pool.submit(os.chdir, "/").result()
    assert pool.submit(os.getcwd).result() == os.getcwd()
    endless = pool.submit(time.sleep, 600)
    eventually(endless.running)
    pool.cancel(endless)
    assert (endless.cancelled(), pool.submit(abs, -1).result(TIMEOUT)) == (True, 1)


def test_writes_to_a_memmap_arrive(pool: Jobs, tmp_path: Path) -> None:
    shared = np.memmap(tmp_path / "shared", int, "w+", offset=16, shape=(2, 3))
    list(pool.map(np.copyto, [shared.T[1], np.asarray(shared)[::-1, 2]], [7, [1, 2]]))
    assert shared.tolist() == [[0, 7, 2], [0, 7, 1]]


def test_a_module_that_only_a_call_imports_has_one_version(
    pool: Jobs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    cell: dict[str, Any] = {}
    exec("def level(_):\n from lately import inner\n return inner.LEVEL", cell)
    (tmp_path / "lately").mkdir()

    def edits() -> Iterator[int]:
        for level in (1, 20):
            time.sleep(0.1)
            yield (tmp_path / "lately/inner.py").write_text(f"LEVEL = {level}")

    assert list(pool.map(cell["level"], edits())) == [1, 1]
    eventually(lambda: pool.submit(cell["level"], 0).result() == 20)
    monkeypatch.setattr(importlib.import_module("lately.inner"), "LEVEL", 3)
    assert pool.submit(cell["level"], 0).result() == 3


def test_a_grid_search_resumes(tmp_path: Path) -> None:
    source = """
        from sklearn.linear_model import Ridge
        from sklearn.model_selection import GridSearchCV
        search = GridSearchCV(Ridge(), {"alpha": range(1, 9)}, cv=2)
        with althing.connect(url).jobs(name, slots=1, serializer="pickle", resume=True).joblib():
            search.fit([[1], [2], [3], [4]], [1, 2, 3, 4])
        print(search.cv_results_["mean_fit_time"].tolist())
        """
    times = []
    for _ in range(2):
        with script(source, f"sqlite:{tmp_path}/jobs.db", "grid") as process:
            times.append(line(process))
            assert process.wait(TIMEOUT) == 0
    assert times[0] == times[1]


def test_a_long_call_outlasts_its_task(tmp_path: Path) -> None:
    with servers.redis(tmp_path) as url, althing.connect(url) as client:
        pool = client.jobs("long", slots=1, lease=2, serializer="pickle", resume=True)
        long = pool.submit(await_file, f"{tmp_path}/go")
        eventually(long.running)
        record = client.kv.get("althing/jobs/long")
        assert record
        queue = client.queue(f"job.long.{json.loads(record.value)['id']:08x}.0")
        with Redis.from_url(url, decode_responses=True) as server:
            # The state after three lost leases. A real outage costs an attempt only by chance.
            (claims,) = server.scan_iter("*:claims")
            ((position, _),) = server.hscan_iter(claims)
            server.hset(claims, position, "0 3 0")
        eventually(lambda: queue.counts().dead)
        (tmp_path / "go").touch()
        assert long.result(TIMEOUT) is None
        pool.shutdown()


def test_joblib_stops_at_an_error(pool: Jobs) -> None:
    call = joblib.delayed
    with pool.joblib():
        assert joblib.Parallel()(call(power)(it, exponent=1) for it in range(999)) == [*range(999)]
        assert joblib.Parallel()([call(os.getpid)()]) != [os.getpid()]
        with pytest.raises(TypeError, match="cannot pickle"):
            joblib.Parallel()(call(id)(it) for it in [*range(50), threading.Lock()])
        with pytest.raises(ValueError, match="non-negative"):
            joblib.Parallel(n_jobs=50)(call(time.sleep)(it) for it in [-1, *[600] * 99])
        assert pool.submit(abs, -1).result(TIMEOUT) == 1
