"""A lock that was taken before a fork is not held in the child, and the child's calls work."""

import json
import os
import re
import socket
import sys
from pathlib import Path
from subprocess import PIPE
from urllib.request import ProxyHandler, build_opener

import pytest
from celery import Celery

import althing
from servers import uwsgi_command
from support import TESTS, TIMEOUT, across_processes, eventually, line, running, script

UWSGI_APPLICATION = """
import althing
client, guards = althing.connect("sqlite:locks.db"), []
def application(_, start_response):
    guards.append(client.lock("worker", lease=600).hold())
    start_response("204 No Content", [])
    return []
"""
MULTIPROCESSING = """
import forked, multiprocessing, time
multiprocessing.get_context("fork").Pool(2).apply(forked.report)
time.sleep(3600)
"""


@across_processes
@pytest.mark.parametrize("parent", ["multiprocessing", "gunicorn", "celery"])
def test_a_preloaded_application(
    parent: str, url: str, name: str, redis_url: str, tmp_path: Path
) -> None:
    report = tmp_path / "report"
    variables = {"ALTHING_ENGINE": url, "LOCK_NAME": name, "REPORT": str(report)}
    variables = {**os.environ, **variables, "BROKER": redis_url, "HOME": str(tmp_path)}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        descriptor, port = listener.fileno(), listener.getsockname()[1]
        arguments = {
            "multiprocessing": ["-c", MULTIPROCESSING],
            "gunicorn": f"-m gunicorn --preload -w 2 -b fd://{descriptor} forked:wsgi".split(),
            "celery": f"-m celery -A forked worker -P prefork -c 2 -Q {name}".split(),
        }[parent]
        command = [sys.executable, *arguments]
        with running(command, cwd=TESTS, env=variables, pass_fds=[descriptor]) as process:
            if parent == "gunicorn":
                opener = build_opener(ProxyHandler({}))
                opener.open(f"http://127.0.0.1:{port}", timeout=TIMEOUT).close()
            if parent == "celery":
                with Celery(broker=redis_url) as celery:
                    celery.send_task("report", queue=name)
            eventually(report.exists)
            seen = json.loads(report.read_text())
            assert seen == {"held": False, "acquired": False, "is_own_process": True}
            with althing.connect(url) as client:
                [holder] = client.lock(name).contenders()
            assert holder.payload.endswith(b":%d" % process.pid)


def test_a_child_that_exits_leaves_the_parents_lock_and_message(url: str, name: str) -> None:
    source = """
        client = althing.connect(url)
        queue = client.queue(name)
        queue.put("parent's")
        async def child():
            async with (await aio.connect(url)).lock(name + "-child") as guard:
                return guard.held
        asyncio.run(child())
        with client.lock(name) as held, queue.get() as delivery:
            if os.fork() == 0:
                queue.put("child's")
                with queue.get() as own:
                    print(held.held, delivery.held, own.text, asyncio.run(child()))
                sys.exit()
            print(os.wait()[1], held.held, client.lock(name).locked(), queue.counts().leased)
        """
    with script(source, url, name) as process:
        output, errors = process.communicate(timeout=TIMEOUT)
    assert output.splitlines() == ["False False child's True", "0 True True 1"], errors
    assert process.returncode == 0, errors


def test_children_of_a_busy_parent_take_turns_on_sqlite_after_its_exit(
    tmp_path: Path, name: str
) -> None:
    source = """
        import threading
        client = althing.connect(url)
        is_forking = True
        def write():
            while is_forking:
                client.kv.put("noise", "")
        writer = threading.Thread(target=write)
        writer.start()
        for _ in range(10):
            if os.fork() == 0:
                client.kv.put("connected", "")
                os.read(0, 1)
                with client.lock(name):
                    count = client.kv.get("count")
                    client.kv.put("count", (count.value if count else b"") + b"x")
                os._exit(0)
        is_forking = False
        writer.join()
        print("forked")
        """
    url = f"sqlite:{tmp_path}/althing.db"
    with script(source, url, name) as parent:
        assert line(parent) == "forked"
        parent.wait(TIMEOUT)
        _, errors = parent.communicate("x" * 10, TIMEOUT)
    with althing.connect(url) as client:
        assert [entry.value for entry in client.kv.list("count")] == [b"x" * 10], errors


@pytest.mark.timeout(300)
@pytest.mark.parametrize("engine", ["mariadb", "zookeeper", "cluster", "nats", "rabbitmq", "redis"])
def test_a_child_connects_again_also_after_closing_its_descriptors(
    engine: str, request: pytest.FixtureRequest, name: str
) -> None:
    source = """
        client = althing.connect(url)
        def use(text):
            if not url.startswith(("amqp", "nats")):
                with client.lock(name, wait=50):
                    client.kv.put(name, text)
            if not url.startswith("zookeeper"):
                queue = client.queue(name)
                queue.put(text)
                with queue.get() as delivery:
                    text = delivery.text
                queue.close()
            print(text)
        use("parent")
        for last in (2, 1023):
            if os.fork() == 0:
                os.closerange(3, last + 1)
                use("child")
                sys.exit()
            assert os.wait()[1] == 0
        use("parent")
        """
    with script(source, request.getfixturevalue(f"{engine}_url"), name) as process:
        output, errors = process.communicate(timeout=2 * TIMEOUT)
    assert output.split() == ["parent", "child", "child", "parent"], errors


def test_a_worker_of_uwsgi_frees_its_lock_when_it_ends(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(UWSGI_APPLICATION)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        descriptor, port = listener.fileno(), listener.getsockname()[1]
        command = uwsgi_command(descriptor, "app", "--max-requests 1 --min-worker-lifetime 0")
        with running(command, cwd=tmp_path, pass_fds=[descriptor], stderr=PIPE) as uwsgi:
            for _ in range(3):
                opener = build_opener(ProxyHandler({}))
                opener.open(f"http://127.0.0.1:{port}", timeout=TIMEOUT).close()
            uwsgi.terminate()
            log = uwsgi.communicate(timeout=TIMEOUT)[1]
    assert not re.search("panicked|killed by signal|Traceback", log), log


def test_a_child_keeps_the_files_that_replace_its_inherited_descriptors(name: str) -> None:
    source = """
        import socket
        althing.connect(url).kv.put(name, "parent")
        for count in (100, 400):
            if os.fork() == 0:
                os.closerange(3, 1024)
                pairs = [socket.socketpair() for _ in range(count)]
                ends = [end for pair in pairs for end in pair]
                [end.send(b"mine") for end in ends]
                try:
                    althing.connect(url).kv.put(name, "child")
                except OSError as error:
                    print("has closed Althing's descriptor" in str(error))
                print(all(end.recv(4, socket.MSG_DONTWAIT) == b"mine" for end in ends))
                os._exit(0)
            assert os.wait()[1] == 0
        """
    with script(source, "mem:", name) as process:
        assert process.communicate(timeout=TIMEOUT)[0].split() == ["True"] * 3


@pytest.mark.parametrize("url", ["sqlite", "redis", "postgres"], indirect=True)
def test_a_daemon_that_does_not_fork_connects_again(url: str, name: str) -> None:
    source = """
        import tempfile, time
        from contextlib import suppress
        from pathlib import Path
        def other_threads():
            others = sorted(set(os.listdir("/proc/self/task")) - {str(os.getpid())})
            text = "".join(Path(f"/proc/self/task/{it}/status").read_text() for it in others)
            return [it for it in text.splitlines() if it.startswith("State") or "ctxt" in it]
        def is_idle():
            # A thread also sleeps in the pause between two calls, but it wakes from that one.
            with suppress(OSError):
                before = other_threads()
                time.sleep(0.02)
                all_sleep = all("(sleeping)" in it for it in before if it.startswith("State"))
                is_closed = os.listdir("/proc/self/fd") == descriptors
                return all_sleep and is_closed and other_threads() == before
        althing.connect("mem:").close()
        descriptors = os.listdir("/proc/self/fd")
        with althing.connect(url) as client:
            client.kv.put(name, "before")
        # The connection ends in the background.
        while not is_idle():
            time.sleep(0.01)
        os.closerange(3, 1024)
        files = [tempfile.TemporaryFile() for _ in range(20)]
        with althing.connect(url) as client, client.lock(name):
            print(client.kv.get(name).value)
        for file in files:
            with file:
                assert os.fstat(file.fileno()).st_size == 0
        """
    with script(source, url, name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("b'before'\n", "")
