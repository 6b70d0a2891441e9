"""Tasks, and the command that runs them."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, suppress
from pathlib import Path

import pytest

import althing
import althing.aio
import chores
from althing import outbox
from althing.tasks import Tasks
from support import TESTS, TIMEOUT, across_processes, eventually, running

Report = Callable[[], list[str]]
WORKER = [sys.executable, "-m", "althing.worker"]
on_redis = pytest.mark.parametrize("url", ["redis"], indirect=True)


@pytest.fixture
def report(url: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Report:
    """Gives this process and its workers a new queue, and returns what the tasks have noted."""
    (file := tmp_path / "report").touch()
    for variable, value in {"ALTHING_ENGINE": url, "QUEUE": name, "REPORT": str(file)}.items():
        monkeypatch.setenv(variable, value)
    monkeypatch.setattr(chores.tasks, "name", name)
    monkeypatch.setattr(chores.tasks._session, "_opened", None)
    return lambda: file.read_text().splitlines()


def worker(*options: str) -> AbstractContextManager[subprocess.Popen[str]]:
    return running([*WORKER, "chores", *options], cwd=TESTS)


@across_processes
def test_workers_run_what_any_process_sends(report: Report) -> None:
    assert chores.note.options(delay=1, id="late").send("late")
    assert not chores.note.options(id="late").send("again")
    for number in range(30):
        chores.note.options(key="counted").send(str(number), times=1)
    asyncio.run(chores.note.send_async("a", times=3))
    with worker("--slots", "2"):
        eventually(lambda: chores.tasks.queue.counts().done == 32)
    assert [it for it in report() if it.isdigit()] == [str(it) for it in range(30)]
    assert sorted(it for it in report() if it.isalpha()) == ["aaa", "late"]


@on_redis
def test_one_process_runs_async_tasks_together(report: Report) -> None:
    chores.meet.options(id="first").send("a", "b")
    chores.meet.options(id="second").send("b", "a")
    with worker("--slots", "1"):
        eventually(lambda: len(report()) == 4)
    assert sorted(report()[2:]) == ["first has met", "second has met"]


@on_redis
def test_each_failure_ends_among_the_dead_with_its_reason(report: Report) -> None:
    queue, limit = chores.tasks.queue, "TimeLimitExceeded: the attempt exceeded its time limit"
    for task in (chores.fail, chores.sleep, chores.sleep_async):
        task.options(id=task.name).send()
    queue.put("hello", id="foreign")
    with worker("--slots", "1"):
        eventually(lambda: queue.counts().dead == 4)
        chores.keep_the_gil.options(id="stuck").send()
        eventually(lambda: queue.counts().dead == 5)
    assert {it.message.id: (it.attempts, it.reason.split(" (")[0]) for it in queue.dead()} == {
        "chores.fail": (3, "SystemExit: no luck"),
        "chores.sleep": (2, limit),
        "chores.sleep_async": (1, limit),
        "foreign": (1, "the message is no task"),
        "stuck": (2, "a worker has crashed during the only attempt"),
    }


@on_redis
@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_stop_waits_for_the_running_task_and_starts_no_other(
    stop: signal.Signals, report: Report
) -> None:
    chores.outlast_the_stop.send(0.3)
    with worker("--slots", "1") as process:
        eventually(report)
        chores.note.send("later")
        os.killpg(process.pid, stop)
        assert process.wait(TIMEOUT) == (-stop if stop == signal.SIGKILL else 0)
    eventually(lambda: chores.tasks.queue.counts()[1:4] == (1, 1, 0))
    assert report()[1:] == ["ends"]


@on_redis
def test_a_killed_process_costs_an_attempt_and_an_abrupt_stop_none(report: Report) -> None:
    chores.outlast_the_stop.send(120)
    with worker("--slots", "1", "--grace", "0.1") as process:
        eventually(report)
        os.kill(int(report()[0].split()[0]), signal.SIGKILL)
        eventually(lambda: len(report()) == 2)
        process.terminate()
        assert process.wait(TIMEOUT) == 0
    assert [it.attempts for it in chores.tasks.queue.peek()] == [1]


@on_redis
def test_a_crash_ends_its_programs_and_spares_the_tasks_around_it(report: Report) -> None:
    queue = chores.tasks.queue
    queue.put_all(chores.once.message(crashes=number == 20) for number in range(40))
    with worker("--slots", "1"):
        eventually(lambda: (it := queue.counts()).done + it.dead == 40)
    assert queue.counts().dead == 1
    [program] = report()
    with suppress(FileNotFoundError, ProcessLookupError):
        eventually(lambda: ") Z" in Path(f"/proc/{program}/stat").read_text())


@on_redis
def test_the_children_of_a_task_end_as_anywhere_else(report: Report) -> None:
    chores.fork.send()
    with worker("--slots", "1"):
        eventually(report)
    assert report() == ["-15 3"]


def test_a_script_names_its_tasks_as_its_module_does(tmp_path: Path) -> None:
    (tmp_path / "__init__.py").touch()
    source = "from althing.tasks import Tasks\n@Tasks('a').task\ndef b(): pass\nprint(b.name)"
    (tmp_path / "jobs.py").write_text(source)
    printed = subprocess.check_output([sys.executable, tmp_path / "jobs.py"], text=True)
    assert printed == f"{tmp_path.name}.jobs.b\n"


@on_redis
def test_each_tick_runs_on_one_of_several_workers(
    report: Report, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CRON", "* * * * * *")
    with worker("--slots", "1"), worker("--slots", "1"):
        eventually(lambda: len(report()) >= 3)
    assert len(set(ticks := report())) == len(ticks)


@on_redis
def test_a_paused_schedule_sends_only_what_is_triggered(
    report: Report, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def resume() -> None:
        async with await althing.aio.connect() as client:
            await client.resume_schedule(schedule)

    schedule = f"{name}.chores.tick"
    monkeypatch.setenv("CRON", "* * * * * *")
    with althing.connect() as client, worker("--slots", "1"):
        eventually(lambda: len(report()) > 0)
        client.pause_schedule(schedule)
        # A tick that has begun holds this lock.
        with client.lock(f"althing/schedules/{schedule}"):
            sent = chores.tasks.queue.counts().sent
        time.sleep(2)
        assert chores.tasks.queue.counts().sent == sent
        client.trigger_schedule(schedule)
        eventually(lambda: len(report()) == sent + 1)
        asyncio.run(resume())
        eventually(lambda: len(report()) > sent + 1)
        with pytest.raises(althing.InvalidInput, match="does not exist"):
            client.pause_schedule(chores.note.schedule_name)


@on_redis
@pytest.mark.parametrize(
    ("command", "variables", "error"),
    [
        ("chores.py", {}, "not the name of a module"),
        ("missing.tasks", {}, "there is no module"),
        ("functions", {}, "have no task"),
        ("chores --queue other", {}, "choose one with --queue"),
        ("chores", {"ALTHING_ENGINE": "mem:"}, "cannot reach `mem:`"),
        ("chores", {"DECORATED": "yes"}, "would skip a decorator"),
        ("chores", {"CRON": "daily"}, "daily"),
    ],
)
def test_a_wrong_command_says_why(
    command: str, variables: dict[str, str], error: str, report: Report
) -> None:
    arguments, variables = [*WORKER, *command.split()], os.environ | variables
    with running(arguments, cwd=TESTS, env=variables, stderr=subprocess.PIPE) as process:
        assert error in process.communicate(timeout=TIMEOUT)[1]
    assert process.returncode == 2


@pytest.mark.usefixtures("althing_url")
def test_a_call_that_cannot_arrive_as_it_is_fails_in_the_sender() -> None:
    # mypy reports an unused comment if it accepts one of these calls.
    with pytest.raises(TypeError, match="missing"):
        chores.note.send()  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="JSON"):
        chores.note.send(object())  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="key 1"):
        chores.note.options().send("", times=[{1: 2}])  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="`key`"):
        chores.note.options(key=7).send("")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="`backoff`"):
        Tasks("mail", backoff=5)  # type: ignore[arg-type]
    assert chores.tasks.queue.put_all([chores.note.message("a")]) == 1
    tasks = Tasks("names")
    tasks.task(name="same")(chores.note._function)
    with pytest.raises(althing.InvalidInput, match="two tasks"):
        tasks.task(name="same")(chores.fail._function)
    with pytest.raises(althing.InvalidInput, match="no name"):
        tasks.task(lambda: None)


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_a_worker_relays_the_tasks_in_its_own_database(report: Report, url: str) -> None:
    with closing(sqlite3.connect(url.removeprefix("sqlite:"))) as database, database:
        database.executescript(";".join(outbox.schema("sqlite")))
        chores.note.options(transaction=database).send("committed")
    with worker("--slots", "1"):
        eventually(lambda: report() == ["committed"])


@across_processes
def test_without_retention_an_id_is_free_when_its_task_is_done(
    url: str, name: str, tmp_path: Path
) -> None:
    source = f"from althing.tasks import Tasks\ntasks = Tasks({name!r}, retention=0)\n"
    (tmp_path / "unique.py").write_text(f"{source}tasks.task(name='check')(lambda: None)")
    sender = Tasks(name, url).task(name="check")(lambda: None).options(id="only")
    assert sender.send()
    assert not sender.send()
    with running([*WORKER, "unique", "--engine", url, "-j1", "--grace", "1m"], cwd=tmp_path):
        eventually(sender.send)


@pytest.mark.usefixtures("althing_url")
def test_a_task_replaces_only_its_own_calls() -> None:
    chores.fail.options(replace="7").send()
    for text in ["old", "new"]:
        chores.note.options(replace="7").send(text)
    bodies = [it.message.body for it in chores.tasks.queue.peek()]
    assert bodies == [chores.fail.message().body, chores.note.message("new").body]
