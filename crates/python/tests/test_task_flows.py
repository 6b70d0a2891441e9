"""Rules, results and flows of tasks, with workers and without. Workers import this module too."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from redis import Redis

import althing
import servers
from althing import outbox
from althing.tasks import Attempt, Retry, Submitted, Tasks, around_attempt, chain, current, group
from support import TESTS, TIMEOUT, across_processes, eventually, running

tasks = Tasks("flows", attempts=3, backoff=(3600, 3600), other_queues=["flows.slow"])
AT_ONCE = (0.01, 0.01)


@tasks.task(keep_result=3600)
def add(one: Any, other: Any) -> Any:
    return one + other


@tasks.task(queue="flows.sums", backoff=AT_ONCE)
async def total(numbers: list[Decimal]) -> object:
    return numbers, sum(numbers), current().queue


@tasks.task(backoff=AT_ONCE)
def twice(number: int) -> Decimal:
    return Decimal(number)


@tasks.task(keep_result=3600, retry_on=OSError, backoff=AT_ONCE)
def fail(is_transient: bool) -> None:
    raise (OSError if is_transient else KeyError)(current().attempt)


@tasks.task(keep_result=3600, retry_on=())
def insist() -> int:
    if current().attempt < 3:
        raise Retry("not yet", delay=0.01)
    return current().attempt


@tasks.task(keep_result=3600)
def process(mebibytes: int = 0) -> int:
    assert len(b"x" * (mebibytes << 20)) >= 0
    return os.getpid()


@tasks.task(keep_result=3600, attempts=1, time_limit=0.5)
def spin() -> None:
    while True:
        time.sleep(0.01)


arrived: set[str] = set()


@tasks.task(keep_result=3600)
def meet(count: int) -> int:
    arrived.add(current().id)
    eventually(lambda: len(arrived) == count)
    return os.getpid()


@around_attempt
def commit(attempt: Attempt) -> Iterator[None]:
    yield
    if attempt.result == "uncommitted":
        raise KeyError(attempt.result)


@tasks.task
def postpone() -> None:
    current().postpone("not yet", delay=3600)


@tasks.task(keep_result=3600, attempts=1)
def fill(url: str) -> None:
    with Redis.from_url(url) as server:
        server.config_set("maxmemory", 1)


@tasks.task(keep_result=3600)
def report(month: str) -> str:
    current().set_progress({"month": month})
    current().done()
    return month


@tasks.task(keep_result=3600)
def unsendable() -> object:
    return object()


@Tasks("flows.rust").task(name="square")
def square(number: int) -> int:
    raise NotImplementedError("`front_end.rs` has it")


steady = Tasks("flows.steady", attempts=100, lease=1)


@steady.task
def increment(number: int) -> int:
    time.sleep(0.02)
    return number + 1


@steady.task
def collect(results: list[int], day: date) -> tuple[list[int], date]:
    return results, day


@pytest.fixture
def worker(url: str, monkeypatch: pytest.MonkeyPatch) -> Callable[..., AbstractContextManager[Any]]:
    monkeypatch.setenv("ALTHING_ENGINE", url)
    command = [sys.executable, "-m", "althing.worker", __name__]
    queues = "--queue flows,flows.slow,flows.sums,flows.steady"
    return lambda options: running([*command, *f"{queues} {options}".split()], cwd=TESTS)


on_sqlite = pytest.mark.parametrize("url", ["sqlite"], indirect=True)


@across_processes
def test_the_callback_of_a_group_gets_the_values_of_its_members(worker: Any) -> None:
    members = group(twice.call(it) for it in range(20))
    flow = chain(add.call(1, 2), members, total.step(), add.options(queue="flows.slow").step((1,)))
    submitted = flow.submit(keep_result=60)
    empty = chain(group([]), add.step([1])).submit(keep_result=60)
    with worker("-j2 --threads 3"):
        assert submitted.result(TIMEOUT) == (list(range(20)), 190, "flows.sums", 1)
        assert asyncio.run(empty.result_async(TIMEOUT)) == [1]
        eventually(lambda: tasks.queue.counts().done == 22)
    with althing.connect() as client:
        assert [client.queue(it).counts().sent for it in ["flows.sums", "flows.slow"]] == [1, 1]


@on_sqlite
def test_each_task_has_its_own_retries_and_a_result_says_how_it_has_ended(worker: Any) -> None:
    waiting = add.options(delay=3600).submit(1, 2)
    with pytest.raises(TimeoutError):
        waiting.result(0.05)
    assert waiting.cancel()
    expired = add.options(expires=0).step(1)
    failures = {
        "cancelled": waiting,
        "expired": add.options(expires=0).submit(1, 2),
        "add`: the message has expired": chain(add.call(1, 2), expired).submit(keep_result=60),
        "OSError: 3": fail.submit(True),
        "KeyError: 1": chain(fail.call(False), add.call(1, 2)).submit(keep_result=60),
    }
    with worker("-j1"):
        assert insist.submitted(insist.options(queue="flows.slow").submit().id).result(TIMEOUT) == 3
        for reason, submitted in failures.items():
            with pytest.raises(althing.TaskFailed, match=reason):
                submitted.result(TIMEOUT)


@on_sqlite
def test_threads_run_together_and_a_time_limit_spares_their_process(worker: Any) -> None:
    with worker("-j1 --threads 3"):
        met = {it.result(TIMEOUT) for it in [meet.submit(3) for _ in range(3)]}
        with pytest.raises(althing.TaskFailed, match="exceeded its time limit"):
            spin.submit().result(TIMEOUT)
        assert met == {process.submit().result(TIMEOUT)}


@on_sqlite
def test_a_process_is_replaced_after_its_tasks_or_its_memory(worker: Any) -> None:
    with worker("-j1 --max-tasks 2 --max-memory 600M"):
        ids = [process.submit(size).result(TIMEOUT) for size in [0, 0, 600, 0]]
    assert [ids.index(it) for it in ids] == [0, 0, 2, 3]


@pytest.mark.usefixtures("althing_eager")
def test_an_eager_task_runs_in_its_sender() -> None:
    assert chain(group([twice.call(2)]), total.step()).submit(keep_result=60).result(0)[1] == 2
    assert asyncio.run(insist.submit_async()).result(0) == 3
    with pytest.raises(OSError, match="3"):
        fail.send(True)


def test_a_test_drains_the_queues(althing_drain: Callable[..., int]) -> None:
    flow = chain(add.call([1], [2]), total.options(delay=3600).step()).submit(keep_result=60)
    assert (althing_drain(), flow.done()) == (1, False)
    assert (althing_drain(delayed=True), flow.result(0)[1]) == (1, 3)
    chain(add.call("un", "committed"), add.call(1, 2)).submit()
    with pytest.raises(KeyError):
        althing_drain()
    postpone.send()
    assert (althing_drain(), tasks.queue.counts().delayed) == (1, 1)
    with pytest.raises(althing.InvalidInput, match="other_queues"):
        add.options(queue="slow")
    with pytest.raises(althing.InvalidInput, match="first stage"):
        chain(add.step(1)).submit()


@on_sqlite
def test_flows_nest(worker: Any) -> None:
    inner = chain(group([add.step(1), twice.step()]), add.step([0]))
    members = group([chain(twice.step(), add.step(10)), inner, group([]), group([add.step(5)])])
    nested = chain(add.call(1, 2), members, add.step(["end"])).submit(keep_result=60)
    failing = group([chain(add.call(0, 0), fail.step())]).submit(keep_result=60)
    with worker("-j1 --threads 3"):
        assert nested.result(TIMEOUT) == [13, [4, 3, 0], [], [8], "end"]
        with pytest.raises(althing.TaskFailed, match="KeyError"):
            failing.result(TIMEOUT)


def test_a_cancelled_flow_sends_no_further_step(althing_drain: Callable[..., int]) -> None:
    flow = chain(add.call([1], [2]), total.step()).submit(keep_result=60)
    [running_already] = tasks.queue.peek("ready")
    assert (flow.cancel(), flow.cancel()) == (True, False)
    tasks.queue.put_all([running_already.message])
    assert althing_drain() == 1
    with pytest.raises(althing.TaskFailed, match="cancelled"):
        flow.result(0)


def test_a_flow_with_a_former_id_is_a_new_flow(
    althing_drain: Callable[..., int], althing_client: althing.Client
) -> None:
    for number in [1, 2]:
        flow = chain(group([twice.call(number)]), total.step())
        both = [flow.submit(id="weekly", keep_result=60) for _ in range(2)]
        assert (althing_drain(), [it.result(0)[1] for it in both]) == (2, [number] * 2)
        assert tasks.flow("weekly").result(0)[1] == number
        assert Submitted(tasks, "weekly", None, [], True).result(0)[1] == number
        althing_client.kv.delete("althing/task-flows/weekly")


@on_sqlite
def test_a_flow_waits_for_a_full_engine(
    worker: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with servers.redis(tmp_path) as url, Redis.from_url(url) as server:
        monkeypatch.setenv("ALTHING_ENGINE", url)
        flow = chain(fill.call(url), add.call(1, 2)).submit(keep_result=60)
        with worker("-j1"):
            eventually(lambda: "errorstat_OOM" in server.info("errorstats"))
            server.config_set("maxmemory", 0)
            assert flow.result(TIMEOUT) == 3


@on_sqlite
def test_a_flow_passes_through_rust_and_python_while_their_workers_are_killed(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ["LEASE", "GRACE", "LIMIT"]:
        monkeypatch.setenv(name, "1")
    rust = [str(servers.folder_of("examples") / "front_end"), "step"]
    day = date(2027, 1, 4)

    def flow(start: int) -> Any:
        chained = chain(increment.call(start), square.step(), increment.step())
        members = [it.step() for it in [square, increment] * 5]
        return chain(chained, group(members), collect.step(day)).submit(keep_result=60)

    flows = [flow(start) for start in range(6)]
    for finished in range(0, 75, 15):
        with ExitStack() as stack:
            processes = [stack.enter_context(it) for it in [worker("-j1"), running(rust)]]
            queues = [steady.queue, square._tasks.queue]
            eventually(lambda: sum(it.counts().done for it in queues) > finished)  # noqa: B023
            for pid in [pid for it in processes for pid in family(it.pid)]:
                os.kill(pid, signal.SIGKILL)

    with worker("-j1"), running(rust):
        for start, submitted in enumerate(flows):
            middle = (start + 1) ** 2 + 1
            assert submitted.result(TIMEOUT) == ([middle**2, middle + 1] * 5, day)
    assert [it.counts().sent for it in queues] == [6 * 8, 6 * 6]


def family(pid: int) -> list[int]:
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, check=False).stdout
    return [pid, *map(int, children.split())]


@on_sqlite
def test_a_task_in_the_outbox_has_a_state_and_can_be_cancelled(worker: Any, url: str) -> None:
    tasks.queue.create()
    with closing(sqlite3.connect(url.removeprefix("sqlite:"))) as database:
        database.executescript(";".join(outbox.schema("sqlite")))
        with database:
            cancelled = report.options(id="report", transaction=database).submit("February")
            steps = chain(add.call(1, 2), add.step(3))
            flow = steps.submit(id="sum", keep_result=60, transaction=database)
            with pytest.raises(althing.InvalidInput, match="the limit is"):
                report.options(transaction=database).send("x" * (2 << 20))
            add.options(replace="page", transaction=database).send("ol", "der")
            assert (cancelled.done(), cancelled.status().state) == (False, "unknown")
        with database:
            database.execute("CREATE TABLE orders (id)")
            assert not report.options(id="report", transaction=database).send("a duplicate")
        assert [it.status().state for it in [cancelled, flow]] == ["waiting"] * 2
        assert report.submitted("report").cancel()
        newer = add.options(replace="page", delay=1).submit("new", "er")
        with database:
            march = report.options(id="report", transaction=database).submit("March")

    with worker("-j1"):
        assert (march.result(TIMEOUT), flow.result(TIMEOUT)) == ("March", 6)
        assert newer.result(TIMEOUT) == "newer"
    assert march.status() == althing.tasks.Status("done", {"month": "March"}, None)
    assert cancelled.status().state == "cancelled"


@on_sqlite
def test_submissions_in_the_outbox_with_one_id_are_one(worker: Any, url: str) -> None:
    def submit_flow(id: str) -> Submitted:
        return chain(add.call(1, 2), add.step(3)).submit(
            id=id, transaction=database, keep_result=60
        )

    tasks.queue.create()
    with closing(sqlite3.connect(url.removeprefix("sqlite:"))) as database:
        database.executescript(";".join(outbox.schema("sqlite")))
        direct = chain(add.call(1, 2), add.step(3)).submit(id="by ID", keep_result=60)
        with database:
            flows = [submit_flow(it) for it in ["by ID", "by ID", "by handle", "by handle"]]
            twins = [report.options(id="twin", transaction=database).submit(it) for it in "ab"]
            withdrawn = [report.options(id="gone", transaction=database).submit(it) for it in "cd"]
            assert not withdrawn[0].cancel()

        dropped = report.options(id="twin", transaction=database).submit("e")
        dropped_flow = submit_flow("kept")
        database.rollback()
        with database:
            kept = submit_flow("kept")
    assert not dropped.cancel()
    dropped_flow.cancel()
    assert tasks.flow("by ID").cancel()
    assert flows[3].cancel()
    assert tasks.queue.cancel("gone")

    with worker("-j1"):
        assert [it.result(TIMEOUT) for it in [*twins, kept]] == ["a", "a", 6]
    assert {it.status().state for it in [direct, *flows, *withdrawn]} == {"cancelled"}


def test_a_test_sees_states_and_the_callback_for_a_failure(
    althing_drain: Callable[..., int], monkeypatch: pytest.MonkeyPatch
) -> None:
    callback = add.options(queue="flows.slow").step("!")
    flow = chain(unsendable.call(), add.step(1)).submit(on_failure=callback)
    with pytest.raises(TypeError):
        althing_drain()
    assert flow.status().state == "failed"
    assert "cannot pass the result on: TypeError" in str(flow.status().reason)
    assert althing_drain() == 1

    monkeypatch.setattr(Tasks, "eager", True)
    done = report.submit("May")
    assert (done.cancel(), twice.submit(1).cancel(), done.result(0)) == (False, False, "May")


def test_a_broker_refuses_a_task_with_a_result(nats_url: str, name: str) -> None:
    on_broker = Tasks(name, nats_url)
    with pytest.raises(althing.Unsupported, match="a broker has none"):
        on_broker.task(name="kept", keep_result=60)(lambda: None).submit()
    assert on_broker.task(name="plain")(lambda: None).send()
