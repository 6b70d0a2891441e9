"""Workers of whole applications: with hooks, Sentry and OpenTelemetry."""

import gzip
import json
import os
import signal
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

import servers
from applications import START, notes, run, save, worker
from support import TIMEOUT, eventually, free_port, in_thread, running

pytestmark = pytest.mark.usefixtures("project")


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


def test_a_hook_sees_the_id_and_the_arguments_of_every_send() -> None:
    source = """
        import os
        @around_send
        def record(outgoing):
            if outgoing.is_scheduled and not os.path.exists("refused"):
                open("refused", "w").close()
                raise OSError("the first tick fails")
            outgoing.headers["seen"] = f"{outgoing.id} {outgoing.args} {outgoing.kwargs}"
            yield
        @tasks.task
        def work(*args, **kwargs):
            attempt = current()
            is_same = attempt.message.headers["seen"] == f"{attempt.id} {[*args]} {kwargs}"
            note(is_same, *args)
            if args == (7,):
                attempt.reject("it has a callback")
        if os.path.exists("ticking"):
            tasks.task(name="tick", cron="* * * * * *")(lambda: work("tick"))
    """
    script = """
        from app import *
        work.send(1, to="ann")
        asyncio.run(work.submit_async(2))
        tasks.queue.put_all([work.message(3)])
        members = [chain(work.call(4), work.call(5)), work.call(6)]
        chain(group(members), work.call(7)).submit(on_failure=work.call(8))
    """
    save("app.py", source)
    run(script)
    with worker("app"):
        assert sorted(notes(8)) == [f"True {number}" for number in range(1, 9)]

    save("app.py", source.replace('work("tick")', 'note(current().message.headers["seen"])'))
    Path("ticking").touch()
    with worker("app"):
        assert notes(9)[8].startswith("app.tick@")
    assert Path("refused").exists()


def test_a_library_declares_tasks_for_the_queue_of_its_application() -> None:
    source = """
        from althing.tasks import current, shared_task
        @shared_task(keep_result=60)
        def where():
            return current().queue, current().is_last
    """
    script = """
        import althing, library, pytest
        with pytest.raises(althing.InvalidInput, match="shared=True"):
            library.where.send()
        import app
        assert library.where.submit().result(60) == ("app", True)
        with pytest.raises(althing.InvalidInput, match="only once"):
            app.Tasks("other", shared=True)
    """
    save("library.py", source, "")
    save("app.py", "", START.replace("attempts=2", "attempts=1, shared=True"))
    with worker("library app"):
        run(script)


@pytest.mark.parametrize("options", ["", "--threads 2"])
def test_a_task_may_catch_its_soft_time_limit(options: str) -> None:
    source = """
        import time
        limited = tasks.task(soft_time_limit=0.2, keep_result=60, retry_on=())
        @limited
        def plain(caught):
            try:
                while True:
                    time.sleep(0.05)
            except SoftTimeLimitExceeded if caught else ():
                time.sleep(0.5)
                return current().attempt
        @limited
        async def later(caught):
            try:
                await asyncio.wait_for(asyncio.sleep(600), 600)
            except SoftTimeLimitExceeded if caught else ():
                await asyncio.sleep(0.5)
                return current().attempt
    """
    script = """
        import althing, pytest
        from app import *
        for task in plain, later:
            assert task.submit(True).result(60) == 1
            with pytest.raises(althing.TaskFailed, match="soft time limit"):
                task.submit(False).result(60)
        with pytest.raises(althing.InvalidInput, match="below `time_limit`"):
            tasks.task(soft_time_limit=5, time_limit=5)
    """
    save("app.py", source)
    with worker(f"app {options}"):
        run(script)


WAITING = """
    import time
    @tasks.task(keep_result=60)
    def child(seconds):
        time.sleep(seconds)
        return "done"
    @tasks.task(keep_result=60, retry_on=())
    def parent(seconds):
        return child.submit(seconds).result()
"""


def test_a_task_fails_only_if_it_waits_for_its_subtask_in_vain() -> None:
    save("app.py", WAITING)
    save("roomy.py", WAITING, START.replace('"app"', '"roomy"'))
    script = """
        import althing, app, pytest, roomy
        slow = roomy.parent.submit(16)
        with pytest.raises(althing.TaskFailed, match="Deadlock: .* each worker of its queue"):
            app.parent.submit(0).result(60)
        assert slow.result(60) == "done"
    """
    with worker("app"), worker("roomy"), worker("roomy"):
        run(script)


def test_an_eager_task_can_cancel_its_subtask_but_not_wait_for_it() -> None:
    source = """
        import pytest
        tasks.eager = True
        @tasks.task
        def plain(): note("runs")
        recorded = tasks.task(name="recorded", keep_result=60)(lambda: note("runs"))
        @tasks.task
        def regret():
            sent = [plain.submit(), recorded.submit()]
            note(*(it.cancel() for it in sent), sent[1].status().state)
        with pytest.raises(Deadlock, match="without a worker"):
            parent.send(0)
        regret.send()
        note(child.submit(0).cancel(), child.submitted("none").cancel(), tasks.queue.cancel("none"))
    """
    save("app.py", dedent(WAITING) + dedent(source))
    run("import app")
    assert notes(2) == ["True True cancelled", "False False False"]


@pytest.mark.parametrize("timeout", [None, 600])
def test_a_process_at_its_limit_runs_the_task_that_one_of_its_own_waits_for(timeout: int) -> None:
    source = f"""
        import os
        @tasks.task(keep_result=60)
        def child(): return os.getpid()
        @tasks.task(keep_result=60)
        async def parent(): return await (await child.submit_async()).result_async({timeout})
    """
    script = """
        from app import *
        first = tasks.submitted(parent.submit().id).result()
        assert {child.submit().result() for _ in range(2)} != {first}
        assert tasks.submitted("none") is None
    """
    save("app.py", source)
    with worker("app --max-tasks 1"):
        run(script)


def test_a_preloaded_worker_imports_its_application_once_for_each_slot() -> None:
    source = """
        import os, numpy.random
        note("import")
        @around_process
        async def pool():
            global loop
            loop = asyncio.get_running_loop()
            yield
            note("closed")
        @tasks.task
        async def work():
            assert loop is asyncio.get_running_loop()
            note("task", os.getpid(), numpy.random.random())
    """
    save("app.py", source)
    run("import app; [app.work.send() for _ in range(3)]")
    with worker("app --max-tasks 1 --preload") as process:
        notes(9)
        process.terminate()
        assert process.wait(TIMEOUT) == 0
    assert notes(9).count("import") == 3
    _, processes, numbers = zip(*(it.split() for it in notes(9) if "task" in it), strict=True)
    assert len(set(processes)) == len(set(numbers)) == 3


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
