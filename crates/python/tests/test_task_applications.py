"""Workers of whole applications: with hooks, Sentry, OpenTelemetry and Django's tasks."""

import gzip
import json
import os
import signal
import subprocess
import sys
from contextlib import AbstractContextManager, closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

import servers
from support import TIMEOUT, eventually, free_port, in_thread, running

START = """
import asyncio, logging
from althing.tasks import *
tasks = Tasks("app", attempts=2, backoff=(0.01, 0.01))
def note(*words):
    with open("notes", "a") as file:
        file.write(" ".join(map(str, words)) + "\\n")
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ALTHING_ENGINE", "sqlite:tasks.db")
    Path("notes").touch()


def save(path: str, source: str, start: str = START) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(start + dedent(source))


def run(source: str) -> None:
    subprocess.run([sys.executable, "-c", dedent(source)], check=True, timeout=TIMEOUT)


def worker(line: str, **options: Any) -> AbstractContextManager[subprocess.Popen[str]]:
    return running([sys.executable, "-m", "althing.worker", "-j1", *line.split()], **options)


def notes(count: int) -> list[str]:
    eventually(lambda: Path("notes").read_text().count("\n") >= count)
    return Path("notes").read_text().splitlines()


def test_hooks_surround_each_kind_of_task_and_swallow_nothing() -> None:
    source = """
        import contextvars
        tenant = contextvars.ContextVar("tenant")
        @around_process
        def life():
            note("start")
            yield
            note("end")
        @around_send
        def mark(outgoing):
            outgoing.headers["tenant"] = outgoing.task
            yield
        @around_attempt
        def scope(attempt):
            token = tenant.set(attempt.message.headers["tenant"])
            try:
                yield
                note(attempt.result)
            except Exception as error:
                note(error, attempt.is_final(error))
            tenant.reset(token)
        @around_async_attempt
        async def inner(attempt):
            note("async")
            yield
        @tasks.task
        def plain():
            logging.getLogger("app").info("its own line")
            raise OSError(tenant.get())
        @tasks.task
        async def later():
            return tenant.get()
        @tasks.task
        def hidden():
            return later()
    """
    save("app.py", source)
    run("from app import *; [it.options(key='k').send() for it in (plain, later, hidden)]")
    with worker("app -v", stderr=subprocess.PIPE) as process:
        notes(7)
        process.terminate()
        log = process.communicate(timeout=TIMEOUT)[1]
    expected = "start,app.plain False,app.plain True,async,app.later,async,app.hidden,end"
    assert notes(8) == expected.split(",")
    assert [log.count(it) for it in ["its own line", "starts attempt", "has returned"]] == [2, 4, 2]


def test_each_dead_task_is_one_event_of_sentry_in_the_trace_of_its_request() -> None:
    events: list[Any] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            events.extend(it for it in map(json.loads, body.splitlines()) if "tags" in it)
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        in_thread(server.serve_forever)
        source = f"""
            import sentry_sdk
            sentry_sdk.init("http://key@127.0.0.1:{server.server_port}/1")
            from earlier import login
            login = tasks.task(login)
            @tasks.task
            async def fail():
                raise KeyError
            @tasks.task
            def refuse():
                current().reject("no card")
            @tasks.task(keep_result=60)
            def unsendable():
                return object()
            @tasks.task
            def crash():
                sentry_sdk.flush()
                __import__("os")._exit(1)
            on_dead(lambda dead: note(dead.task, type(dead.error).__name__))
        """
        earlier = """
            import sentry_sdk
            def login():
                sentry_sdk.set_user({"id": "annette"})
                sentry_sdk.add_breadcrumb(message="annette")
        """
        save("earlier.py", earlier, "")
        save("app.py", source, START.replace("attempts=2", "attempts=2, lease=1"))
        run("from app import *; login.send(); note(fail.submit().id, sentry_sdk.get_traceparent())")
        with worker("app") as process:
            eventually(lambda: events)
            run("from app import *; refuse.send(); unsendable.submit()")
            eventually(lambda: len(events) == 3)
            run("from app import *; crash.send()")
            eventually(lambda: len(events) == 4)
            process.terminate()
            process.wait(TIMEOUT)
        server.shutdown()
    deaths = ["crash NoneType", "fail KeyError", "refuse NoneType", "unsendable TypeError"]
    assert sorted(notes(5)[1:]) == [f"app.{it}" for it in deaths]
    assert sorted(it["tags"]["task"] for it in events) == [f"app.{it.split()[0]}" for it in deaths]

    event = events[0]
    assert event["exception"]["values"][0]["type"] == "KeyError"
    assert notes(1)[0].startswith(
        f"{event['tags']['task_id']} {event['contexts']['trace']['trace_id']}"
    )
    assert "annette" not in json.dumps(event)


def test_one_trace_spans_the_request_the_send_and_the_attempt() -> None:
    source = """
        from opentelemetry import trace
        from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
        class Noting(SpanProcessor):
            def on_end(self, span):
                parent = span.parent and span.parent.span_id
                note(span.context.trace_id, span.context.span_id, parent, span.name)
        provider = TracerProvider()
        provider.add_span_processor(Noting())
        trace.set_tracer_provider(provider)
        @tasks.task
        def work(): pass
        def request():
            with trace.get_tracer("app").start_as_current_span("request"):
                asyncio.run(work.send_async())
    """
    save("app.py", source)
    run("import app; app.request()")
    with worker("app"):
        send, request, attempt = (it.split() for it in notes(3))
    assert send == [request[0], attempt[2], request[1], "send", "app.work"]
    assert (attempt[0], attempt[3]) == (request[0], "process")


def test_a_worker_finds_its_modules_and_takes_their_changes() -> None:
    source = "@tasks.task\ndef work(): note('{}')"
    save("shop/mail/tasks.py", source.format("old"))
    save("shop/script.py", "raise SystemExit(1)")
    send = "from shop.mail.tasks import work; work.send()"
    with worker("--find shop --reload"):
        run(send)
        assert notes(1) == ["old"]

        def runs_the_change() -> bool:
            run(send)
            return "newer" in notes(1)

        save("shop/mail/tasks.py", source.format("newer"))
        eventually(runs_the_change)


def test_a_worker_waits_for_its_engine(monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    monkeypatch.setenv("ALTHING_ENGINE", f"redis://127.0.0.1:{port}")
    save("app.py", "@tasks.task(cron='* * * * * *')\ndef tick(): note('tick')")
    server = servers.redis_command(port)
    with worker("app", stderr=subprocess.PIPE) as process:
        assert process.stderr
        assert "waiting for the engine" in process.stderr.readline()
        with running(server):
            assert notes(1)[0] == "tick"
            process.terminate()
            assert process.wait(TIMEOUT) == 0


def test_a_project_for_djangos_tasks_changes_only_its_settings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    settings = """
        INSTALLED_APPS = ["shop"]
        TASKS = {"default": {"BACKEND": "althing.django.Backend", "QUEUES": ["default", "mail"]}}
    """
    source = """
        try:
            from django.tasks import task
        except ImportError:
            from django_tasks import task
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


def test_a_worker_has_probes_metrics_and_a_json_log_and_doctor_names_its_faults() -> None:
    source = """
        import os, time
        @tasks.task(cron="* * * * * *")
        def backup():
            raise OSError("no space left")
        @tasks.task(backoff=(3600, 3600))
        def pay():
            raise KeyError("iban")
        @tasks.task
        def fine(): ...
        @tasks.task
        def hang():
            logging.warning("hanging", extra={"order": 7})
            note(os.getpid())
            while not os.path.exists("go"):
                time.sleep(0.1)
        """
    save("app.py", source)
    port = free_port()

    def get(route: str) -> str:
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as link:
            link.request("GET", route)
            response = link.getresponse()
            return f"{response.status} {response.read().decode()}"
        return ""

    def is_diagnosed() -> bool:
        command = [f"{Path(sys.executable).parent}/althing", "doctor", "--max-attempt", "1s"]
        report = subprocess.run(command, capture_output=True, text=True).stdout
        causes = ["has failed\tOSError: no space left", "hang still runs on", "has no task `"]
        return all(it in report for it in [*causes, "pay: KeyError"])

    options = f"app -j2 --listen-metrics 127.0.0.1:{port} --log-format json"
    with open("log", "w") as log, worker(options, stderr=log) as process:
        eventually(lambda: get("/readyz") == "200 ok\n")
        run("import app; app.hang.send(); app.tasks.task(name='newer')(lambda: None).send()")
        run("import app\nfor task in [app.pay, *[app.fine] * 3] * 12: task.send()")
        child = int(notes(1)[0])
        eventually(is_diagnosed)
        eventually(
            lambda: all(f'althing_worker_slots{{process="{it}"' in get("/metrics") for it in "12")
        )
        assert get("/metrics").count("# TYPE althing_worker_attempts ") == 1
        process.terminate()
        eventually(lambda: get("/readyz") == "503 it is stopping\n")
        assert get("/livez") == "200 ok\n"
        os.kill(child, signal.SIGSTOP)
        try:
            eventually(lambda: "it is silent" in get("/livez"), 2 * TIMEOUT)
        finally:
            Path("go").touch()
            os.kill(child, signal.SIGCONT)
        assert process.wait(TIMEOUT) == 0
    records = [json.loads(line) for line in Path("log").read_text().splitlines()]
    assert any(it.get("order") == 7 and it["task"].endswith("hang") for it in records)
    assert any("no space" in it.get("traceback", "") and it["attempt"] for it in records)
