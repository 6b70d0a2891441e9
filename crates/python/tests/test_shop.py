"""The Django example sends one e-mail for each order while its processes are killed."""

import os
import random
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import psycopg
import pytest

import althing
from servers import COMMAND, uwsgi_command
from support import TESTS, TIMEOUT, eventually, in_thread, running


@pytest.mark.timeout(240)
@pytest.mark.parametrize("server", ["gunicorn", "uwsgi"])
def test_each_order_gets_one_email(
    server: str, postgres_url: str, name: str, tmp_path: Path
) -> None:
    with psycopg.connect(postgres_url, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE shop_{name}".encode())
    url = f"{postgres_url.rpartition('/')[0]}/shop_{name}"
    variables = os.environ | {"ALTHING_ENGINE": url, "HOME": str(tmp_path)}
    examples, confirmed, is_ordering = TESTS.parent / "examples", [], True
    subprocess.run([sys.executable, "shop.py"], cwd=examples, env=variables, check=True)

    def order(port: int) -> None:
        opener = build_opener(ProxyHandler({}))
        while is_ordering:
            address = f"http://127.0.0.1:{port}/orders"
            with (
                suppress(OSError, HTTPException),
                opener.open(address, b"customer=a", TIMEOUT) as response,
            ):
                confirmed.append(response.status)
            time.sleep(0.02)

    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        descriptor, port = listener.fileno(), listener.getsockname()[1]
        gunicorn = f"-m gunicorn -k gevent -b fd://{descriptor} shop:application".split()
        commands = [
            [sys.executable, *gunicorn]
            if server == "gunicorn"
            else uwsgi_command(descriptor, "shop"),
            [COMMAND, "outbox", "relay", "--from", url, "--to", url, "--lease", "2s"],
            [sys.executable, "-m", "althing.worker", "shop", "--slots", "1"],
        ]

        def start(command: list[str]) -> subprocess.Popen[str]:
            return stack.enter_context(
                running(command, cwd=examples, env=variables, pass_fds=[descriptor])
            )

        processes = [start(it) for it in commands]
        database = stack.enter_context(psycopg.connect(url, autocommit=True))
        queue = stack.enter_context(althing.connect(url)).queue("receipts")
        queue.create()
        customers = [in_thread(order, port) for _ in range(2)]
        try:
            for index in [0, 1, 2] * 2:
                done = queue.counts().done
                eventually(lambda: queue.counts().done > done + 10)  # noqa: B023
                time.sleep(random.random() / 10)
                pid = processes[index].pid
                for victim in [
                    pid,
                    *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()),
                ]:
                    os.kill(victim, signal.SIGKILL)
                processes[index] = start(commands[index])
        finally:
            is_ordering = False
        for customer in customers:
            customer.result(2 * TIMEOUT)
        waiting = "SELECT FROM althing_outbox"
        eventually(
            lambda: (
                not database.execute(waiting).rowcount and (it := queue.counts()).done == it.sent
            )
        )
        emails = "SELECT (SELECT count(*) FROM shop_email WHERE order_id = o.id) FROM shop_order o"
        counts = [count for (count,) in database.execute(emails)]
    assert set(counts) == {1}
    assert len(counts) >= len(confirmed)
