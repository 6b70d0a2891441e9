"""Django's connections, its transactions, and its own tasks."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import servers
from applications import notes, run, save, worker

pytestmark = pytest.mark.usefixtures("project")

DJANGO_TASK = """
from django.tasks import task
def note(*words):
    with open("notes", "a") as file:
        print(*words, file=file)
"""
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "tasks.db"}


def configure(monkeypatch: pytest.MonkeyPatch, database: object, **backends: object) -> None:
    applications = ["althing.django", "django.contrib.contenttypes"]
    settings = {
        "INSTALLED_APPS": applications,
        "DATABASES": {"default": database},
        "TASKS": backends,
    }
    Path("settings.py").write_text(f"globals().update({settings})")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    run("import django.core.management as it; it.execute_from_command_line(['', 'migrate', '-v0'])")


def backend(**settings: object) -> dict[str, object]:
    return {"BACKEND": "althing.django.Backend", **settings}


@pytest.fixture
def database(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[object]:
    """The settings of Django's database, which is the engine unless it is `apart`."""
    with ExitStack() as stack:
        if request.param == "postgres":
            monkeypatch.setenv("ALTHING_ENGINE", engine := stack.enter_context(servers.postgres()))
            url = urlsplit(engine)
            place = {"HOST": url.hostname, "PORT": url.port, "NAME": url.path[1:]}
            yield {"ENGINE": "django.db.backends.postgresql", "USER": url.username, **place}
        else:
            yield SQLITE | ({"NAME": "other.db"} if request.param == "apart" else {})


@pytest.mark.parametrize("package", ["django.tasks", "django_tasks"])
def test_a_project_for_djangos_tasks_changes_only_its_settings(
    monkeypatch: pytest.MonkeyPatch, package: str
) -> None:
    settings = """
        INSTALLED_APPS = ["shop"]
        TASKS = {"default": {"BACKEND": "althing.django.Backend", "QUEUES": ["default", "mail"]}}
    """
    source = f"""
        from {package} import task
        @task(priority=2, queue_name="mail", takes_context=True)
        def mail(context, to):
            return context.attempt, to
        @task
        async def fail():
            raise KeyError
    """
    script = """
        import althing, datetime, django, time
        django.setup()
        from shop.tasks import *
        later = datetime.datetime.now(datetime.UTC) + datetime.timedelta(1)
        waiting = mail.using(run_after=later).enqueue("bob")
        results = [waiting, mail.enqueue(to="ann"), fail.enqueue()]
        for result in results[1:]:
            while not result.is_finished:
                time.sleep(0.02)
                result.refresh()
        results[0].refresh()
        assert [it.status for it in results] == ["READY", "SUCCESSFUL", "FAILED"]
        assert mail.get_result(results[1].id).return_value == [1, "ann"]
        assert [it.exception_class for it in results[2].errors] == [KeyError]
        althing.connect().queue("mail.high").cancel(waiting.id)
        waiting.refresh()
        assert [it.exception_class for it in waiting.errors] == [althing.TaskFailed]
    """
    save("settings.py", settings, "")
    save("shop/tasks.py", source, "")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    with worker(""):
        run(script)


def test_eager_async_code_stays_in_the_transaction_of_a_django_test() -> None:
    source = """
        from asgiref.sync import async_to_sync, sync_to_async
        from django.conf import settings
        from django.db import connection, transaction
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}
        settings.configure(DATABASES={"default": database})
        tasks.eager = True
        @tasks.task
        def plain(): note(connection.in_atomic_block)
        @tasks.task
        async def later(): await sync_to_async(plain)()
        with transaction.atomic():
            async_to_sync(plain.send_async)()
            later.send()
    """
    save("app.py", source)
    run("import app")
    assert notes(2) == ["True", "True"]


def test_a_task_can_be_in_any_module_queue_and_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    source = """
        @task(queue_name="any name")
        def echo(value):
            return {1: value}
        def no_task():
            note("runs")
    """
    script = """
        import django, time
        django.setup()
        from invoices import echo
        from althing.tasks import Tasks
        forged = Tasks("default").task(name="invoices.no_task", keep_result=60)(lambda: None)
        forged._details = "{}"
        forged.submit()
        for task in echo, echo.using(backend="second", queue_name="mail"):
            result = task.enqueue({2: 3})
            while not result.is_finished:
                time.sleep(0.02)
                result.refresh()
            assert result.return_value == {"1": {"2": 3}}
            assert result.task.queue_name == task.queue_name
        assert forged._tasks.queue.counts().delayed == 1
    """
    configure(monkeypatch, SQLITE, default=backend(QUEUES=[]), second=backend(QUEUES=["mail"]))
    save("invoices.py", source, DJANGO_TASK)
    with worker(""):
        run(script)
    assert notes(0) == []


@pytest.mark.parametrize("database", ["sqlite", "postgres", "apart"], indirect=True)
def test_enqueue_follows_the_transaction(
    database: dict[str, object], monkeypatch: pytest.MonkeyPatch
) -> None:
    source = """
        @task
        def mail(word):
            from django.contrib.contenttypes.models import ContentType
            note(word, ContentType.objects.filter(model=word).exists())
    """
    script = """
        import django, os, time
        django.setup()
        from django.contrib.contenttypes.models import ContentType
        from django.db import connection, transaction
        from shop import mail
        def order(word):
            ContentType.objects.create(app_label="shop", model=word)
            result = mail.enqueue(word)
            result.refresh()
            assert result.status == "READY"
            transaction.set_rollback(word == "undone")
        with transaction.atomic():
            order("undone")
        with transaction.atomic():
            if connection.settings_dict["NAME"] != "other.db":
                # The outbox needs no step after the commit.
                transaction.on_commit(lambda: os._exit(0))
            with transaction.atomic():
                order("undone")
            order("committed")
            time.sleep(0.5)
    """
    configure(monkeypatch, database, default=backend())
    save("shop.py", source, DJANGO_TASK)
    with worker(""):
        run(script)
        assert notes(1) == ["committed True"]


@pytest.mark.parametrize("database", ["sqlite", "apart"], indirect=True)
def test_a_committed_task_has_a_result_before_any_worker_runs(
    database: dict[str, object], monkeypatch: pytest.MonkeyPatch
) -> None:
    script = """
        import django, pytest
        django.setup()
        from django.db import connection, transaction
        from shop import mail
        with transaction.atomic():
            id = mail.using(priority=3).enqueue("atomic").id
        result = mail.get_result(id)
        assert (result.status, result.args, result.task.priority) == ("READY", ["atomic"], 3)

        transaction.set_autocommit(False)
        if connection.settings_dict["NAME"] == "other.db":
            with transaction.atomic(), pytest.warns(RuntimeWarning, match="before the commit"):
                mail.enqueue("manual")
        else:
            mail.enqueue("undone")
            transaction.rollback()
            mail.enqueue("manual")
        transaction.commit()
    """
    configure(monkeypatch, database, default=backend())
    save("shop.py", "@task\ndef mail(word): note(word)", DJANGO_TASK)
    run(script)
    with worker(""):
        assert sorted(notes(2)) == ["atomic", "manual"]


def test_djangos_async_tasks_run_side_by_side(monkeypatch: pytest.MonkeyPatch) -> None:
    source = """
        import asyncio, sys
        from django.contrib.contenttypes.models import ContentType
        both = asyncio.Barrier(2)
        @task
        async def meet(fails):
            await both.wait()
            return 1 / (not fails)
        def finished(task_result, **_):
            note(task_result.status, ContentType.objects.exists())
        signals = sys.modules[task.__module__.removesuffix("base") + "signals"]
        signals.task_finished.connect(finished)
    """
    configure(monkeypatch, SQLITE, default=backend())
    save("shop.py", source, DJANGO_TASK)
    run("import django; django.setup(); from shop import *; meet.enqueue(0); meet.enqueue(1)")
    with worker(""):
        assert sorted(notes(2)) == ["FAILED True", "SUCCESSFUL True"]


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_each_async_attempt_has_its_own_connection(
    database: dict[str, object], monkeypatch: pytest.MonkeyPatch
) -> None:
    source = """
        from asgiref.sync import sync_to_async
        from django.db import connection
        @sync_to_async
        def ask(query):
            with connection.cursor() as cursor:
                cursor.execute(query)
                return cursor.fetchone()[0]
        @tasks.task(keep_result=60, attempts=1)
        async def inner():
            return await ask("SELECT pg_backend_pid()")
        @tasks.task(attempts=1)
        async def outer():
            own = await ask("SELECT pg_backend_pid()")
            other = await (await inner.submit_async()).result_async()
            while await ask(f"SELECT count(*) FROM pg_stat_activity WHERE pid = {other}"):
                await asyncio.sleep(0.02)
            note(own != other, own == await ask("SELECT pg_backend_pid()"))
    """
    configure(monkeypatch, database | {"CONN_MAX_AGE": None})
    save("app.py", source)
    run("import app; app.outer.send()")
    with worker("app"):
        assert notes(1) == ["True True"]
